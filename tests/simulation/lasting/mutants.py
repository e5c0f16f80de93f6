"""Rules of healing and of health that are left out. Worlds with lasting faults must show each."""

from collections.abc import Iterable
from dataclasses import dataclass

from penstock.node.services.admin import cluster_service
from penstock.node.services.health.cluster_health import ClusterHealthReporter
from penstock.v1 import cluster_service_pb2 as pb
from tests.simulation.lasting import run
from tests.simulation.lasting.plan import KINDS
from tests.simulation.transactions.mutants import Mutant, Patch

WORLDS = "tests.simulation.lasting"
TRIES = 5
"""So many worlds with the kind of fault are tried."""


@dataclass(frozen=True)
class LastingMutant(Mutant):
    """`rule` is how the name of the demand begins that must fail."""

    kind: str = ""
    """Only worlds whose first fault is of this kind are tried."""


def caught(mutant: LastingMutant, seeds: Iterable[int]) -> int | None:
    """Return the first of these seeds whose world shows the bug."""
    tried = (seed for seed in seeds if KINDS[seed % len(KINDS)] == mutant.kind)
    with mutant.apply():
        return next((seed for seed in tried if (run(seed).failure or "").startswith(mutant.rule)), None)


def _mutant(name: str, demand: str, what: str, first_seed: int, *patches: Patch) -> LastingMutant:
    """The kind of fault is that of `first_seed`, whose world passes without the mutant."""
    return LastingMutant(name, demand, what, patches, TRIES * len(KINDS), first_seed, KINDS[first_seed % len(KINDS)])


_report = ClusterHealthReporter.report


async def _always_healthy(reporter):
    return pb.GetHealthResponse(healthy=True, problems=(await _report(reporter)).problems)


async def _naming_nobody(reporter):
    return pb.GetHealthResponse(healthy=(await _report(reporter)).healthy)


async def _never_healthy(_):
    return pb.GetHealthResponse(healthy=False)


MUTANTS = [
    _mutant(
        "always healthy",
        "H1-green",
        "health says healthy beside its problems",
        11,
        (ClusterHealthReporter, "report", _always_healthy),
    ),
    _mutant(
        "health names nobody",
        "H1-names",
        "health says only that something is wrong",
        11,
        (ClusterHealthReporter, "report", _naming_nobody),
    ),
    _mutant(
        "never healthy",
        "H2-red",
        "health says unhealthy without a problem",
        0,
        (ClusterHealthReporter, "report", _never_healthy),
    ),
    _mutant(
        "any node may go",
        "H3-stop",
        "restart-check never objects",
        11,
        (cluster_service, "check_downtime", lambda *_: pb.CheckDowntimeResponse()),
    ),
]
