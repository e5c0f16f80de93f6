"""`penstockd` with deliberate bugs of `make mutants` built in: python -m tests.chaos.broken_node MUTANT… -- start …"""

import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack
from functools import partial

from penstock.node import main as penstockd
from penstock.raft import cluster, journal
from tests.chaos import broken_dropping, broken_groups, broken_queues, broken_store
from tests.mutation import Mutant, applied
from tests.node.partitions.followers.mutants import CHANGES
from tests.simulation.cluster import mutants as whole
from tests.simulation.consensus import mutants as consensus

PLACES: Mapping[str, tuple[object, str]] = {
    "machine": (cluster, "RaftMachine"),
    "outbox": (cluster, "RaftOutbox"),
    "journal": (journal, "RaftJournal"),
}
"""Where a node takes the class from that a mutant of consensus replaces."""


def _replace(mutant: Mutant) -> AbstractContextManager[None]:
    return applied(*((*PLACES[what], kind) for what, kind in mutant.worlds.options.items()))


BUGS = {**broken_dropping.BUGS, **broken_groups.BUGS, **broken_queues.BUGS, **broken_store.BUGS}
OF_FOLLOWERS = "high watermark for stable offset"
BREAKS: Mapping[str, Callable[[], AbstractContextManager[None]]] = {
    **{mutant.name: partial(_replace, mutant) for mutant in consensus.MUTANTS},
    **{mutant.name: mutant.apply for mutant in whole.MUTANTS},
    **{name: bug.apply for name, bug in BUGS.items()},
    OF_FOLLOWERS: CHANGES[OF_FOLLOWERS].applied,
}
"""All that are built into a whole node or client: the code is broken while the context lasts."""

WHAT: Mapping[str, str] = {
    **{mutant.name: mutant.what for mutant in consensus.MUTANTS},
    **{mutant.name: mutant.what for mutant in whole.MUTANTS},
    **{name: bug.what for name, bug in BUGS.items()},
    OF_FOLLOWERS: "followers serve records of open transactions (rule 86)",
}
"""What is wrong then."""


def main() -> None:
    """Break the code, then run the server as ever."""
    mark = sys.argv.index("--")
    with ExitStack() as broken:
        for name in sys.argv[1:mark]:
            broken.enter_context(BREAKS[name]())
        sys.argv = ["penstockd", *sys.argv[mark + 1 :]]
        penstockd.main()


if __name__ == "__main__":
    main()
