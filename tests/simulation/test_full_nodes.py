"""While disks are full, programs work off what is there, and partitions move where that costs no copy."""

import gc

import pytest

from penstock.node.coordinators.group.membership.core import ConsumerGroupCore
from penstock.node.coordinators.group.membership.shell import GroupMembershipManager
from penstock.node.coordinators.internal_log.coordinator import BaseCoordinator
from penstock.node.coordinators.queue.queue import Queue
from penstock.node.partitions import Partition
from penstock.node.partitions.replication.shell import ReplicaShell
from tests.simulation.cluster import working_off
from tests.simulation.cluster.filling import LateReserves, Scene, with_full_nodes

SEEDS = range(3 * len(Scene))


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.long if seed < 2 else pytest.mark.nightly) for seed in SEEDS]
)
def test_rule_122_partitions_move_while_disks_are_full(seed: int) -> None:
    result = with_full_nodes(seed).run()
    assert result.failure is None
    assert result.facts["stores noted as full"]


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.nightly if seed else pytest.mark.long) for seed in range(6)]
)
def test_rule_124_a_full_replica_joins_if_a_move_needs_it(seed):
    result = with_full_nodes(seed, part_type=LateReserves).run()
    assert result.failure is None
    assert result.facts["moves off full nodes have ended"]


def _tier(seed):
    return pytest.param(seed, marks=pytest.mark.long if seed < 3 else pytest.mark.nightly)


@pytest.mark.parametrize("seed", [_tier(seed) for seed in range(3 * len(working_off.Scene))])
def test_rule_124_programs_work_off_what_full_disks_hold(seed):
    result = working_off.with_reserves(seed).run()
    assert result.failure is None
    assert result.facts["programs have worked on full disks"]


class _Moving(working_off.WorkingOff):
    """Looks for garbage once leaderships have moved, and a topic, a group and a queue were deleted."""

    def check(self):
        super().check()
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        large = (Partition, ReplicaShell, BaseCoordinator, Queue, ConsumerGroupCore, GroupMembershipManager)
        self.left = {type(one).__name__ for one in gc.garbage if isinstance(one, large)}

    def prepare(self):
        """One node after the other loses its leaderships."""
        super().prepare()
        for machine in self.machines.values():
            machine.disk.full = False
        for machine in self.machines.values():
            self._pass(2.0)
            machine.disk.full = True
            self._pass(1.0)
            machine.disk.full = False


@pytest.mark.long
def test_what_a_node_no_longer_has_needs_no_garbage_collection():
    gc.collect()
    gc.disable()
    try:
        world = working_off.with_reserves(0, part_type=_Moving)
        assert world.run().failure is None
        assert world.part(_Moving).left == set()
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()
