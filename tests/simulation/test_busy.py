"""Busy worlds: one that ends well, what keeps a world from its rest, and that seeds of other worlds mean the same."""

import dataclasses
from typing import Any
from unittest import mock

import pytest

from tests.simulation import busy
from tests.simulation.busy import options_of
from tests.simulation.cluster import rest
from tests.simulation.cluster.world import Result, World
from tests.simulation.kernel.rpc_channel import SimChannel

SEED = 4


@pytest.fixture(scope="module")
def played() -> tuple[Result, dict[SimChannel, set[str]]]:
    """The result of a world, and the methods that were called on each of its channels."""
    called: dict[SimChannel, set[str]] = {}
    usual = SimChannel.unary_unary

    def noted(channel: SimChannel, method: str, *codec: Any, **named: Any) -> Any:
        called.setdefault(channel, set()).add(method.rpartition("/")[2])
        return usual(channel, method, *codec, **named)

    with mock.patch.object(SimChannel, "unary_unary", noted):
        return busy.run(SEED), called


def test_a_busy_world_comes_to_rest_and_ends_well(played) -> None:
    result, _ = played
    assert result.failure is None, f"replay: make replay WORLD=busy SEED={SEED}"
    assert result.facts["compactions"]


def test_a_nodes_session_and_isr_changes_share_no_channel_with_calls_of_clients(played) -> None:
    _, called = played
    of_nodes = [methods for channel, methods in called.items() if "Publish" not in methods]  # clients make all stubs
    own = {"Register", "Heartbeat", "Leave", "AlterPartitions", "ReportUnreachable"}
    assert any("Heartbeat" in methods for methods in of_nodes)
    assert any(methods - own for methods in of_nodes)
    assert all(methods <= own for methods in of_nodes if methods & own)


class Disturbed(World):
    """A world without faults. Once it is at rest, one thing after another is not."""

    def _come_to_rest(self) -> None:
        super()._come_to_rest()
        self.found = [rest.unrest(self.checks)]
        key = next(key for key in self.checks.partitions() if self.checks.truth(key).end)
        info = self.checks.partition(key)
        assert info is not None
        machine = self.machines[info.leader]
        assert machine.broker is not None
        partition = machine.broker.replicas.find(key)
        partition.is_waiting = True
        self.found.append(rest.unrest(self.checks))
        partition.is_waiting = False
        partition.shell.core.leader.move_start(1)  # the followers have not heard of it
        self.found.append(rest.unrest(self.checks))
        partition.shell.core.leader._start.announced = 0
        self.found.append(rest.unrest(self.checks))
        row = machine.disk.row(key)
        assert row is not None
        with mock.patch.object(machine.disk, "row", return_value=row._replace(first=row.stop)):
            self.found.append(rest.unrest(self.checks))


def test_waiting_work_and_other_records_keep_a_world_from_its_rest() -> None:
    world = Disturbed(3, (), options=dataclasses.replace(options_of(3), cleanup=False, restless=False))
    assert world.run().failure is None
    at_rest, waits, works, again, differs = world.found
    assert at_rest is again is None
    assert waits is not None
    assert "somebody waits" in waits
    assert works is not None
    assert "has work left" in works
    assert differs is not None
    assert "the replicas differ" in differs
