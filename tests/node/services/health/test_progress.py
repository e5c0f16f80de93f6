"""When a node says that its partitions stand still or flap, and what it logs of that."""

import logging
from dataclasses import replace
from itertools import count, repeat
from types import SimpleNamespace

import pytest

from penstock.node.coordinators.group.client_assigned.core import ClassicGroupPhase
from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.coordinators.transaction.states import TransactionMetadata, TransactionPhase
from penstock.node.partitions.replication.events import LeaderAndIsr
from penstock.node.services.health.flapping import CALM_MS, CHANGES, FlappingDetector
from penstock.node.services.health.problem_log import LASTING_MS, PAUSE_MS, LastingProblemLog
from penstock.node.services.health.problems import HealthProblemAgeTracker
from penstock.node.services.health.progress import NAMED, ROUND_MS, STALL_MS, WAIT_MS, ProgressMonitor, ProgressSources
from penstock.raft.metadata.image import EMPTY_IMAGE, ConsumerGroupMetadata, GroupMemberInfo
from penstock.v1.cluster_service_pb2 import HealthProblem
from tests.mutation import SourceMutant
from tests.node.partitions.replica import KEY, Replica, request
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long

LONG_MS = STALL_MS + 2 * ROUND_MS


class Leader:
    """Node 1, which leads a real partition that node 2 follows."""

    def __init__(self):
        world = World.with_nodes(2)
        world.create("t", (1, 2))
        image = replace(world.image, topics={KEY.topic_id: replace(world.topic(), topic_id=KEY.topic_id)})
        self.replica, self.now_ms, self.is_serving = Replica(), 0, True
        self.replicas = {KEY: self.replica.partition}
        self.monitor = ProgressMonitor(
            ProgressSources(1, lambda: image, lambda: self.is_serving, self.replicas.get, list, lambda _: None, list)
        )

    def after(self, ms, each_round=lambda: None):
        for _ in range(ms // ROUND_MS):
            each_round()
            self.now_ms += ROUND_MS
            self.monitor.tick(self.now_ms)
        return list(self.monitor.found().problems)

    def append(self):
        self.replica.send(request())
        self.replica.flush()

    def in_sync(self, partition_epoch, *isr):
        self.replica.partition.shell.on_view(LeaderAndIsr(1, 1, partition_epoch, (1, 2), frozenset(isr), 1, 2), 1)


def test_an_append_that_waits_names_the_follower_until_it_is_acknowledged():
    node = Leader()
    node.append()
    assert node.after(STALL_MS) == []
    (found,) = node.after(ROUND_MS)
    assert found.message == "broker 1 acknowledges nothing in partition 0 of 't': it waits for brokers [2]"
    assert (found.reason, dict(found.metadata)) == ("PARTITION_STALLED", {"node_id": "1", "peer_id": "2"})
    node.replica.fetch()
    assert node.after(ROUND_MS) == []


def test_a_leader_whose_disk_hangs_blames_no_follower():
    node = Leader()
    node.replica.send(request())
    (found,) = node.after(LONG_MS)
    assert "its own disk" in found.message


def test_a_leadership_that_never_begins_is_a_stall():
    node = Leader()
    node.replicas.clear()
    assert [one.reason for one in node.after(LONG_MS)] == ["PARTITION_STALLED"]


def test_a_partition_that_is_idle_or_always_busy_is_no_problem():
    node = Leader()
    assert node.after(LONG_MS) == []
    assert node.after(LONG_MS, lambda: (node.replica.fetch(), node.append())) == []


def test_an_append_waits_on_while_a_follower_leaves_and_joins():
    node = Leader()
    node.append()
    node.in_sync(2, 1)
    assert node.after(LONG_MS) == []  # UNDER_MIN_ISR says it
    node.in_sync(3, 1, 2)
    assert len(node.after(ROUND_MS)) == 1


def test_time_without_enough_replicas_is_not_held_against_a_later_append():
    node = Leader()
    node.in_sync(2, 1)
    node.after(LONG_MS)
    node.in_sync(3, 1, 2)
    node.append()
    assert node.after(ROUND_MS) == []


def test_a_node_that_does_not_serve_says_so_until_the_moment_it_does():
    node = Leader()
    node.is_serving = False
    assert node.after(ROUND_MS) == []
    assert [one.reason for one in node.after(LONG_MS)] == ["BROKER_NOT_SERVING"]
    node.is_serving = True
    assert node.after(0) == []


# ---- coordinators


def coordinator(kind, state=CoordinatorState.ACTIVE, **parts):
    """Return a coordinator with what the monitor looks at. tests/cluster/operations has tests with real ones."""
    made = object.__new__(kind)
    vars(made).update(state=state, partition=Replica().partition, **parts)
    return made


def watched(one, ms, image=lambda: EMPTY_IMAGE):
    monitor = ProgressMonitor(ProgressSources(1, image, lambda: True, {}.get, lambda: [one], lambda _: None, list))
    for now_ms in range(0, ms + 1, ROUND_MS):
        monitor.tick(now_ms)
    return [problem.reason for problem in monitor.found().problems], [one.reason for one in monitor.found().warnings]


def test_a_coordinator_that_does_not_load_is_a_problem():
    loading = coordinator(GroupCoordinator, CoordinatorState.LOADING)
    assert watched(loading, STALL_MS) == ([], [])
    assert watched(loading, 2 * STALL_MS) == (["COORDINATOR_STALLED"], [])


def test_a_transaction_is_its_programs_fault_until_it_is_decided():
    for phase, said in (
        (TransactionPhase.OPEN, ([], ["TRANSACTION_OPEN"])),
        (TransactionPhase.COMMITTING, (["TRANSACTION_STUCK"], [])),
    ):
        one = coordinator(TransactionCoordinator, unfinished={"shop": TransactionMetadata(1, 0, phase)}.copy)
        assert watched(one, ROUND_MS) == ([], [])
        assert watched(one, WAIT_MS + ROUND_MS) == said


def rebalance(owned, target, *, is_committing=False, phase=None, epochs=None):
    member = GroupMemberInfo("m", owned=dict.fromkeys(owned, 1), target=frozenset(target))
    groups = (ConsumerGroupMetadata("g", epoch, members={"m": member}) for epoch in epochs or repeat(1))
    one = coordinator(
        GroupCoordinator,
        client_assigned=SimpleNamespace(find=lambda _: phase and SimpleNamespace(phase=phase)),
        membership=SimpleNamespace(is_committing=lambda _: is_committing),
    )
    return watched(one, WAIT_MS + ROUND_MS, lambda: SimpleNamespace(topics={}, groups_of=lambda _: [next(groups)]))


def test_a_rebalance_is_the_clusters_fault_only_if_it_waits_for_nobody():
    waits = ([], ["REBALANCE_WAITS"])
    assert rebalance([0], [0]) == ([], [])
    assert rebalance([0], []) == waits
    assert rebalance([], [], phase=ClassicGroupPhase.JOINING) == waits
    assert rebalance([], [0], is_committing=True) == waits
    assert rebalance([], [0]) == (["COORDINATOR_STALLED"], [])
    assert rebalance([], [0], epochs=count()) == ([], [])


# ---- flapping


class Watched:
    """Three nodes with a partition, which is looked at after each step."""

    def __init__(self):
        self.world, self.detector, self.now_ms = World.with_nodes(3), FlappingDetector(), 0
        self.world.create("t")
        self.after(0)

    def after(self, ms):
        self.now_ms += ms
        self.detector.observe(self.world.image, self.now_ms)
        return [one.metadata["node_id"] for one in self.detector.problems(self.now_ms)]


def test_changes_between_two_looks_count_and_the_leader_is_named():
    cluster = Watched()
    for _ in range(CHANGES // 2):
        assert cluster.after(1_000) == []
        cluster.world.alter_isr([1, 2])
        cluster.world.alter_isr([1, 2, 3])
    assert cluster.after(1_000) == ["1"]
    assert cluster.after(CALM_MS - 1) == ["1"]
    assert cluster.after(1) == []


def test_the_one_follower_that_comes_and_goes_is_named():
    cluster = Watched()
    for isr in [[1, 2], [1, 2, 3]] * CHANGES:
        cluster.world.alter_isr(isr)
        found = cluster.after(3_000)
    assert found == ["3"]


def test_the_leader_that_its_followers_leave_is_blamed_and_not_its_successor():
    cluster = Watched()
    world = cluster.world
    for _ in range(3):
        for step in (
            lambda: world.elect(1, [1, 2, 3]),
            lambda: world.alter_isr([1]),
            lambda: world.elect(2, [2]),
            lambda: world.alter_isr([1, 2, 3]),
        ):
            step()
            cluster.after(1_000)
    assert [problem.metadata["node_id"] for problem in cluster.detector.problems(cluster.now_ms)] == ["1"]


def test_restarts_are_no_flapping():
    cluster = Watched()
    for start in range(CHANGES):
        cluster.world.fence(3)
        assert cluster.after(1_000) == []
        cluster.world.restart(3, f"again-{start}")
        cluster.world.alter_isr([1, 2, 3])
        assert cluster.after(1_000) == []


def test_a_node_that_keeps_starting_is_named_until_it_has_stayed_up():
    cluster = Watched()
    for start in range(4):
        assert not list(cluster.detector.warnings(cluster.now_ms))
        cluster.world.restart(3, f"again-{start}")
        cluster.after(10_000)
    (warning,) = cluster.detector.warnings(cluster.now_ms)
    assert (warning.message, warning.age_ms) == ("broker 3 has started 4 times in the last 5 minutes", 30_000)
    cluster.after(270_000)
    assert not list(cluster.detector.warnings(cluster.now_ms))


def test_moves_are_no_flapping():
    cluster = Watched()
    cluster.world.register(4)
    for target in [[1, 2, 4], [1, 2, 3]] * CHANGES:
        cluster.world.reassign(target)
        cluster.after(1_000)
        cluster.world.alter_isr([1, 2, 3, 4])
        cluster.world.complete()
        assert cluster.after(1_000) == []


# ---- the log


def logged(seconds):
    """Show the log these problems, a list for each second. Return the level and the first word of its lines."""
    lines, log = [], LastingProblemLog()
    with pytest.MonkeyPatch.context() as patch:
        for level in ("warning", "info"):
            logger = logging.getLogger("penstock.node.services.health.problem_log")
            patch.setattr(logger, level, lambda _, name, *__, level=level: lines.append((level, name.split()[0])))
        for second, problems in enumerate(seconds):
            log.observe(problems, 1_000 * second)
    return lines


FENCED = [HealthProblem(reason="BROKER_FENCED", metadata={"node_id": "3"})]
MINUTE, PAUSE = LASTING_MS // 1000, PAUSE_MS // 1000


def test_short_problems_are_not_logged():
    assert logged(([FENCED] * (MINUTE - 1) + [[]] * PAUSE) * 3) == []


def test_a_problem_that_flaps_is_logged_once_and_so_is_its_end():
    flapping = ([FENCED] + [[]] * 5) * 20 + ([FENCED] + [[]] * 40) * 5
    assert logged(flapping + [[]] * MINUTE) == [("warning", "BROKER_FENCED"), ("info", "BROKER_FENCED")]


def test_the_partitions_of_a_lost_node_leave_one_warning():
    world, onsets = World.with_nodes(3), HealthProblemAgeTracker()
    world.create("t", *[(1, 2, 3)] * 5)
    world.fence(3)
    onsets.observe(world.image, 1, 0)
    assert logged([onsets.summary] * 2 * MINUTE) == [("warning", "BROKER_FENCED"), ("warning", "UNDER_REPLICATED")]


MUTANTS = [
    SourceMutant(
        test_an_append_that_waits_names_the_follower_until_it_is_acknowledged,
        ProgressMonitor,
        "_waited_ms",
        "self._former.get(key) or ",
        "",
    ),
    SourceMutant(test_a_leadership_that_never_begins_is_a_stall, ProgressMonitor, "_stalled_ms", "mark + 1", "mark"),
    SourceMutant(
        test_a_partition_that_is_idle_or_always_busy_is_no_problem,
        ProgressMonitor,
        "_stalled_ms",
        "del self._former[key]",
        "pass",
    ),
    SourceMutant(
        test_an_append_waits_on_while_a_follower_leaves_and_joins,
        ProgressMonitor,
        "_stalled_ms",
        " and mark >= end:",
        ":",
    ),
    SourceMutant(
        test_time_without_enough_replicas_is_not_held_against_a_later_append,
        ProgressMonitor,
        "_stalled_ms",
        "mark >= end:",
        "False:",
    ),
    SourceMutant(
        test_a_node_that_does_not_serve_says_so_until_the_moment_it_does,
        ProgressMonitor,
        "tick",
        "self._node.is_serving()",
        "True",
    ),
    SourceMutant(
        test_changes_between_two_looks_count_and_the_leader_is_named,
        FlappingDetector,
        "_count",
        "new.partition_epoch - old.partition_epoch",
        "1",
    ),
    SourceMutant(
        test_changes_between_two_looks_count_and_the_leader_is_named,
        FlappingDetector,
        "observe",
        "row.last_ms",
        "row.since_ms",
    ),
    SourceMutant(
        test_a_coordinator_that_does_not_load_is_a_problem, ProgressMonitor, "_of_coordinator", ", is_problem=True", ""
    ),
    SourceMutant(
        test_a_transaction_is_its_programs_fault_until_it_is_decided,
        ProgressMonitor,
        "_of_transactions",
        "state.is_decided and ",
        "",
    ),
    SourceMutant(
        test_a_rebalance_is_the_clusters_fault_only_if_it_waits_for_nobody,
        ProgressMonitor,
        "_of_group",
        "group.group_epoch",
        "0",
    ),
    SourceMutant(
        test_a_rebalance_is_the_clusters_fault_only_if_it_waits_for_nobody,
        ProgressMonitor,
        "_of_group",
        "coordinator.membership.is_committing(name)",
        "False",
    ),
    SourceMutant(test_restarts_are_no_flapping, FlappingDetector, "observe", "if new_starts", "if False"),
    SourceMutant(
        test_moves_are_no_flapping,
        FlappingDetector,
        "_count",
        " and old.replicas == new.replicas and not old.target",
        "",
    ),
    SourceMutant(test_short_problems_are_not_logged, LastingProblemLog, "observe", "else PAUSE_MS", "else LASTING_MS"),
    SourceMutant(
        test_a_problem_that_flaps_is_logged_once_and_so_is_its_end,
        LastingProblemLog,
        "observe",
        "not seen.is_logged and ",
        "",
    ),
    SourceMutant(
        test_a_problem_that_flaps_is_logged_once_and_so_is_its_end,
        LastingProblemLog,
        "observe",
        "else PAUSE_MS",
        "else 1",
    ),
]


@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_broken_rule_is_noticed(mutant):
    mutant.check()


def test_stalls_beyond_those_that_are_named_are_counted():
    waiting = [(f"g{number}", 0) for number in range(NAMED + 3)]
    monitor = ProgressMonitor(ProgressSources(1, lambda: EMPTY_IMAGE, lambda: True, None, list, None, lambda: waiting))
    for now_ms in (WAIT_MS, WAIT_MS + ROUND_MS):
        monitor.tick(now_ms)
        rest = [(one.reason, one.message) for one in monitor.found().warnings[NAMED:]]
        assert rest == [("SUBSCRIBER_STALLED", "broker 1 has 3 more of this kind than the 10 that it names")]
