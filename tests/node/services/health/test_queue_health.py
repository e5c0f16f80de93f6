"""When a node reports its queues, and when it keeps quiet."""

from dataclasses import replace

import pytest

from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from penstock.node.coordinators.queue.partition import MAX_DYING, Entry
from penstock.node.process.scheduling import TURN_ITEMS
from penstock.node.services.health.queue_health import (
    DAY_MS,
    NAMED_QUEUES,
    PATIENCE_MS,
    QUEUE_ITEMS,
    ROUND_MS,
    VANISHED_MS,
    QueueHealthMonitor,
    WatchedCoordinator,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_QUEUES
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.queues import QueueInfo, QueueSettings
from penstock.v1.common_pb2 import CLEANUP_POLICY_COMPACT, CLEANUP_POLICY_DELETE
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long

SESSION_MS = 3_000
LONG_MS = PATIENCE_MS + SESSION_MS
ERROR = PenstockError(Reason.LEADER_NOT_AVAILABLE, "no leader")


class Node:
    """One coordinator, whose queues have both partitions of a topic."""

    def __init__(self):
        world = World.with_nodes(3)
        world.create("t")
        (topic,) = world.image.topics.values()
        self.topic = replace(topic, partitions=(topic.partitions[0],) * 2)
        self.image = replace(world.image, topics={topic.topic_id: self.topic})
        self.now_ms, self.write_error = 0, None
        self.elect()
        self.monitor = QueueHealthMonitor(1, lambda: [WatchedCoordinator(self.core, self.write_error)], SESSION_MS)

    def elect(self):
        self.core = QueueCoordinatorCore(1)
        self.core.context.image = self.image

    def set_policy(self, policy):
        altered = replace(self.topic, config=replace(self.topic.config, cleanup_policy=policy))
        self.core.context.image = replace(self.image, topics={altered.topic_id: altered})

    def queue(self, name="q"):
        info = QueueInfo(name, len(self.core.queues), 0, QueueSettings(max_open=5))
        queue = self.core.queues[info.queue_id] = self.core.view(info)
        queue.meet(self.topic, [0, 0])
        return queue

    def after(self, span_ms=ROUND_MS):
        """Return what is reported after this time."""
        for _ in range(span_ms // ROUND_MS):
            self.now_ms += ROUND_MS
            self.monitor.tick(self.now_ms)
        return [(one.reason, one.is_problem, one.message) for one in self.monitor.conditions]


TROUBLES = {
    "max_open": (
        lambda node, queue, holds: setattr(queue.context, "open_jobs", 4 + holds),
        ("QUEUE_FULL", False, "queue 'q' is full: 5 jobs are open, and its max_open is 5"),
    ),
    "dying": (
        lambda node, queue, holds: setattr(queue.context, "dying", MAX_DYING - 1 + holds),
        ("QUEUE_FULL", False, "queue 'q' is full: 10000 dead letters are not written yet, and the limit is 10000"),
    ),
    "letters": (
        lambda node, queue, holds: setattr(queue, "dead_letter_error", ERROR if holds else None),
        ("DEAD_LETTERS_REFUSED", False, "queue 'q' cannot write 0 dead letters: no leader"),
    ),
    "read": (
        lambda node, queue, holds: setattr(queue.all_partitions()[1], "error", ERROR if holds else None),
        ("QUEUE_CANNOT_READ", True, "queue 'q' cannot read partition 1 of 't': no leader"),
    ),
    "clock": (
        lambda node, queue, holds: setattr(queue.context, "scheduled", int(holds)),
        (
            "QUEUE_WAITS_FOR_CLOCK",
            False,
            "queue 'q' holds back its delayed jobs, because its coordinator does not know the time",
        ),
    ),
    "compaction": (
        lambda node, queue, holds: node.set_policy(CLEANUP_POLICY_COMPACT if holds else CLEANUP_POLICY_DELETE),
        (
            "QUEUE_READS_COMPACTED",
            False,
            "queue 'q' reads a compacted topic, so jobs may be deleted without being counted",
        ),
    ),
    "write": (
        lambda node, queue, holds: setattr(node, "write_error", ERROR if holds else None),
        ("QUEUE_CANNOT_WRITE", True, "queue 'q' stands still: no leader"),
    ),
}


@pytest.mark.parametrize("trouble", TROUBLES)
def test_only_what_lasts_is_reported(trouble):
    node, (make, expected) = Node(), TROUBLES[trouble]
    queue = node.queue()
    for _ in range(2):
        make(node, queue, holds=True)
        assert not node.after(LONG_MS)
        make(node, queue, holds=False)
        assert not node.after()
    make(node, queue, holds=True)
    assert node.after(LONG_MS + ROUND_MS) == [expected]
    make(node, queue, holds=False)
    assert not node.after()


def test_partitions_that_fail_one_after_the_other_are_not_reported():
    node = Node()
    first, second = node.queue().all_partitions()
    for first.error, second.error in [(ERROR, None), (None, ERROR)] * 2:
        assert not node.after(LONG_MS)


def test_a_topic_that_is_being_restored_is_not_reported_again():
    node = Node()
    node.queue().all_partitions()[0].error = ERROR
    restoring = replace(node.topic, config=replace(node.topic.config, restoring="backup"))
    node.core.context.image = replace(node.image, topics={restoring.topic_id: restoring})
    assert not node.after(2 * LONG_MS)


def test_a_coordinator_that_cannot_write_is_one_problem():
    node = Node()
    for name in "cab":
        node.queue(name).dead_letter_error = ERROR
    node.write_error = ERROR
    ((_, _, message),) = node.after(2 * LONG_MS)
    assert message == "queue 'a' and 2 more of its coordinator stand still: no leader"


def test_vanished_jobs_are_reported_for_some_time_and_not_again_by_the_next_coordinator():
    node = Node()
    assert not node.after()
    partition = node.queue().all_partitions()[0]
    for start, lost in ((1, "1 unsettled job"), (8, "8 unsettled jobs")):
        partition.on_log_start(start)
        expected = [("JOBS_VANISHED", False, f"queue 'q' has lost {lost} to retention, a trim or compaction")]
        assert node.after(VANISHED_MS - ROUND_MS) == expected
    assert node.after() == expected
    assert not node.after()
    node.elect()
    partition = node.queue().all_partitions()[0]
    partition.on_log_start(8)
    assert not node.after()
    partition.clear(8)  # a reset
    assert not node.after()
    partition.on_log_start(10)
    assert "has lost 2 unsettled jobs" in node.after()[0][2]


def test_names_and_errors_cannot_control_a_terminal():
    node = Node()
    node.queue("a\x1b[2J\nb").dead_letter_error = PenstockError(Reason.ACCESS_DENIED, "user \x1b[2J")
    ((_, _, message),) = node.after(2 * LONG_MS)
    assert message.isprintable()


def test_many_queues_take_many_ticks_and_few_lines():
    node = Node()
    assert not node.after()
    for number in reversed(range(MAX_QUEUES)):
        node.queue(f"q{number:04}").all_partitions()[0].on_log_start(1)
    assert not node.after(MAX_QUEUES * (QUEUE_ITEMS + 2) // TURN_ITEMS * ROUND_MS)
    *named, (_, _, rest) = node.after()
    assert [message.split("'")[1] for _, _, message in named] == [f"q{number:04}" for number in range(NAMED_QUEUES)]
    assert rest == "further queues with jobs that were deleted before they were settled on broker 1: 9990"


def test_a_paused_queue_is_not_full_and_warns_only_of_retention():
    node = Node()
    queue = node.queue()
    queue.context.info = replace(queue.info, settings=queue.info.settings._replace(paused=True))
    queue.context.open_jobs = 5
    partition, retention_ms = queue.all_partitions()[0], 3_600_000
    limited = replace(node.topic, config=replace(node.topic.config, retention_time_ms=retention_ms))
    node.core.context.image = replace(node.image, topics={limited.topic_id: limited})
    partition.end_offset, partition.next_append_time_ms = 1, 0
    node.core.context.wall_ms = retention_ms // 2
    assert node.after(2 * LONG_MS) == []
    node.core.context.wall_ms = retention_ms * 4 // 5
    text = "queue 'q' is paused, and retention may soon delete jobs that wait in it"
    assert node.after(2 * LONG_MS) == [("PAUSED_JOBS_EXPIRE", False, text)]


BY_DEFAULT = {"retention_time_ms": 7 * DAY_MS, "explicit": frozenset({"retention_time:default"})}


def with_waiting_job(config, days, node=None):
    """Return a node, and the partition of its queue in which a job has waited for so long."""
    node = node or Node()
    topic = replace(node.topic, config=replace(node.topic.config, **config))
    node.core.context.image = replace(node.image, topics={topic.topic_id: topic})
    partition = node.queue().all_partitions()[0]
    partition.end_offset, partition.next_append_time_ms = 1, 0
    node.core.context.wall_ms = node.core.context.trusted_ms = int(days * DAY_MS)
    return node, partition


def reasons(node):
    return [reason for reason, _, _ in node.after(2 * LONG_MS)]


@pytest.mark.parametrize(
    ("config", "quiet_days", "days"),
    [
        (BY_DEFAULT, 6.9, 7),
        (BY_DEFAULT | {"retention_time_ms": 3_600_000}, 1.9, 2),
        ({"retention_bytes": 1, "explicit": frozenset({"retention_bytes:default"})}, 3.9, 4),
        ({"finished_retention_ms": 0}, 3.9, 4),
    ],
)
def test_a_forgotten_queue_is_named_but_none_that_waits_for_the_night(config, quiet_days, days):
    assert reasons(with_waiting_job(config, quiet_days)[0]) == []
    text = f"queue 'q' has a job that has waited for {days} days, and no worker takes it"
    assert with_waiting_job(config, days)[0].after(2 * LONG_MS) == [("QUEUE_FORGOTTEN", False, text)]


@pytest.mark.parametrize("config", [{}, {"retention_time_ms": 90 * DAY_MS}, BY_DEFAULT | {"mirror": "m"}])
def test_a_queue_that_keeps_no_records_is_not_forgotten(config):
    assert reasons(with_waiting_job(config, 30)[0]) == []


def test_a_queue_with_workers_is_forgotten_only_while_it_is_paused():
    node, partition = with_waiting_job(BY_DEFAULT, 30)
    (queue,) = node.core.queues.values()
    queue.reads.activate(partition)
    assert reasons(node) == []
    queue.context.info = replace(queue.info, settings=queue.info.settings._replace(paused=True))
    assert reasons(node) == ["QUEUE_FORGOTTEN"]  # and no job expires


def test_a_new_queue_has_time_for_its_first_workers():
    node = Node()
    node.after()
    with_waiting_job(BY_DEFAULT, 7, node)
    assert reasons(node) == []
    node.now_ms += 2 * DAY_MS
    assert reasons(node) == ["QUEUE_FORGOTTEN"]


def test_a_delayed_job_waits_only_from_when_it_is_due():
    node, partition = with_waiting_job(BY_DEFAULT, 29)
    entry = partition.entries[0] = Entry(partition, 0, 1, 0, 0, due_ms=30 * DAY_MS)
    partition.cursor = partition.read_offset = 1
    partition._enter(entry)
    assert reasons(node) == []
    node.core.context.trusted_ms = 31 * DAY_MS
    partition.wake(entry)
    assert reasons(node) == []
    node.core.context.trusted_ms = 37 * DAY_MS
    assert reasons(node) == ["QUEUE_FORGOTTEN"]
