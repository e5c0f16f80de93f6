"""Clients go on in time when the names of brokers have led them to other nodes for a moment."""

import math

import pytest

from penstock.client.network import connection
from tests.simulation import silence
from tests.simulation.cluster.machine import CLIENT_PORT, OTHER_CLIENT_PORT, Machine
from tests.simulation.cluster.plan import WARM_UP_S, Action
from tests.simulation.cluster.world import Result
from tests.simulation.silence.world import GO_ON_S, WATCHED_S, SilentFaults, SilentWorld

pytestmark = pytest.mark.long


class LateNames(SilentFaults):
    def _late_names(self, _: Machine, seconds: float) -> None:
        """The connections of clients break, and for so long each name leads them to the next node."""
        world, network = self._world, self._world.network
        hosts = [machine.host for machine in world.machines.values()]
        clients = [client.site.host for client in world.workload.clients]
        wrong, connect = dict(zip(hosts, hosts[1:] + hosts[:1], strict=True)), network.connect

        def connect_wrongly(dialing, host, port, answer, address=None):
            if dialing in clients and port in {CLIENT_PORT, OTHER_CLIENT_PORT} and host in wrong:
                world.checks.count("connections to wrong nodes")
                return connect(dialing, wrong[host], port, answer)
            return connect(dialing, host, port, answer, address)

        network.connect = connect_wrongly
        for client in clients:
            for host in hosts:
                network.cut(client, host, reset=True)
                network.heal(client, host)
        world.later(seconds, wrong.clear)
        world.later(seconds, world.silence_ends)


def run(seed: int, seconds: float) -> Result:
    begin = WARM_UP_S + 2.0
    plan = Action(begin, "late_names", 1, value=seconds), Action(begin + seconds + WATCHED_S + GO_ON_S + 0.1, "heal")
    world = SilentWorld(seed, plan, silence.options_of(seed), record=False)
    world.faults = LateNames(world)
    return world.run()


@pytest.mark.parametrize(
    ("seed", "seconds"), [(1, 0.5), *(pytest.param(*case, marks=pytest.mark.nightly) for case in ((2, 3.0), (3, 12.0)))]
)
def test_clients_go_on_soon_after_the_names_are_right(seed, seconds):
    result = run(seed, seconds)
    assert result.failure is None
    assert result.facts["silences judged"]
    assert 0 < result.facts["connections to wrong nodes"] <= 9 * (seconds + 2)  # three clients, three nodes


@pytest.mark.nightly
def test_they_would_not_if_they_kept_their_channels(monkeypatch):
    monkeypatch.setattr(connection, "REPLACE_MISLED_AFTER_S", math.inf)
    assert "late" in str(run(1, 0.5).failure)
