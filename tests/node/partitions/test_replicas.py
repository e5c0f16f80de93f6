"""What the replicas of a node cost when they start, and while nothing happens in them. Over a store in memory."""

import asyncio
import gc
import random
import weakref
from dataclasses import replace
from typing import Any
from unittest import mock

import pytest

from penstock.node.partitions import Partition, replicas
from penstock.node.partitions.replicas import (
    CHECKPOINT_TICKS,
    TICK_MS,
    ReplicaManager,
    ReplicaManagerDependencies,
    ReplicationOptions,
)
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import NO_LEADER, Address, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.storage import Outcome, PartitionKey, StoreFullError, Write
from tests.mutation import SourceMutant
from tests.node.partitions.replica import request
from tests.simulation.store.memory_disk import MemoryDisk

TOPIC = bytes(15) + b"t"
PARTITIONS = 3 * CHECKPOINT_TICKS


class Node:
    """Leads all partitions of a topic, without followers."""

    def __init__(self) -> None:
        disk = MemoryDisk()
        disk.format("c", 1, lambda: bytes(16))
        self.store, self._committer = disk.open()
        self._queue: list[Write] = []
        self.now_ms = 0
        unused: Any = None
        dependencies = ReplicaManagerDependencies(
            lambda: self.now_ms, random.Random(1), *[unused] * 5, lambda: False, unused, None, *[unused] * 3
        )
        self._new = lambda: ReplicaManager(("c", 1), self.store, self._queue.append, ReplicationOptions(), dependencies)
        self.replicas = self._new()
        node = NodeInfo(1, 1, b"s", b"t", Address("h", 1), Address("h", 2))
        partitions = tuple(PartitionInfo(index, (1,), (1,), (), 1, 0, 0, 1) for index in range(PARTITIONS))
        topic = TopicInfo(TOPIC, "t", TopicConfig(min_insync_replicas=1), partitions)
        self.image = MetadataImage(1, "c", 1, {1: node}, {TOPIC: topic}, {"t": TOPIC})
        with mock.patch.object(replicas, "CREATED_AT_ONCE", PARTITIONS):
            self.replicas.apply(self.image, 1)
        self.flush()

    def start_again(self) -> None:
        self.replicas = self._new()
        self.replicas.apply(self.image, 1)

    def change(self, **fields: Any) -> None:
        """Apply metadata in which all partitions have these fields."""
        topic = self.image.topics[TOPIC]
        partitions = tuple(replace(info, **fields) for info in topic.partitions)
        self.replicas.apply(replace(self.image, topics={TOPIC: replace(topic, partitions=partitions)}), 1)

    async def rest(self) -> None:
        """Let the loop turn more often than the replicas need it."""
        for _ in range(PARTITIONS):
            await asyncio.sleep(0)
            self.flush()

    def led(self) -> int:
        return sum(partition.is_leader for partition in self.replicas.partitions())

    def flush(self) -> None:
        while self._queue:
            writes = list(self._queue)
            self._queue.clear()
            self.replicas.on_outcomes(self._committer.commit(writes))

    def refuse(self) -> None:
        """Let the waiting writes fail, as on a disk without any space."""
        writes = list(self._queue)
        self._queue.clear()
        self.replicas.on_outcomes([Outcome(write, None, StoreFullError("no space")) for write in writes])

    def tick(self) -> None:
        self.now_ms += TICK_MS
        self.replicas.tick(self.now_ms)
        self.flush()


@pytest.fixture
def looks(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The partitions that ticks have looked at."""
    seen: list[int] = []
    expire = Partition.expire

    def counted(partition: Partition, now_ms: int) -> None:
        seen.append(partition.key.partition)
        expire(partition, now_ms)

    monkeypatch.setattr(Partition, "expire", counted)
    return seen


async def test_a_tick_only_looks_at_partitions_in_which_something_happens(looks: list[int]) -> None:
    node = Node()
    for _ in range(2 * CHECKPOINT_TICKS):
        node.tick()
    looks.clear()
    for _ in range(CHECKPOINT_TICKS):
        node.tick()
    assert sorted(looks) == list(range(PARTITIONS)), "each one once, when it is its turn"
    busy = node.replicas.find(PartitionKey(TOPIC, 7))
    assert busy is not None
    answers: list[Any] = []
    busy.append_batch(request(), answers.append)
    looks.clear()
    node.tick()
    assert 7 in looks
    assert len(looks) <= 1 + PARTITIONS // CHECKPOINT_TICKS
    assert answers, "acknowledged"


async def test_rule_71_readers_at_the_end_of_a_log_look_again_when_waits_end() -> None:
    node, woken = Node(), mock.Mock()
    for _ in range(2 * CHECKPOINT_TICKS):
        node.tick()
    node.replicas.find(PartitionKey(TOPIC, 7)).on_progress(woken)
    node.replicas.end_waits()
    woken.assert_called_once_with()


@pytest.mark.parametrize("internal", [False, True])
async def test_rule_71_only_the_appends_of_coordinators_wait_on_when_waits_end(*, internal: bool) -> None:
    """A coordinator closes after an unknown outcome, and would stay closed if its node got its session back."""
    node, answers = Node(), list[Any]()
    node.image = replace(node.image, topics={TOPIC: replace(node.image.topics[TOPIC], internal=internal)})
    node.start_again()
    await node.rest()
    node.replicas.find(PartitionKey(TOPIC, 7)).append_batch(request(), answers.append)
    assert not answers
    node.replicas.end_waits()
    assert [answer.reason for answer in answers] == ([] if internal else [Reason.OUTCOME_UNKNOWN])


async def test_one_tick_only_looks_at_so_many_busy_partitions(
    looks: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replicas, "BUSY_PER_TICK", 10)
    node = Node()  # in all of which something has happened
    for _ in range(PARTITIONS // 10 + 1):
        before = len(looks)
        node.tick()
        assert len(looks) - before <= 10 + PARTITIONS // CHECKPOINT_TICKS
    assert set(looks) == set(range(PARTITIONS)), "and each had its turn"


PORTION = 10


@pytest.fixture(name="node")
async def _node(monkeypatch: pytest.MonkeyPatch) -> Node:
    """A node that has its logs, and creates few replicas at once when it starts again."""
    node = Node()
    monkeypatch.setattr(replicas, "CREATED_AT_ONCE", PORTION)
    return node


async def test_replicas_are_created_in_portions_and_none_is_a_stray_meanwhile(node: Node) -> None:
    node.start_again()
    for count in range(PORTION, PARTITIONS, PORTION):
        assert len(list(node.replicas.partitions())) == count
        assert node.replicas.strays() == []
        await asyncio.sleep(0)
    await node.rest()
    assert node.led() == PARTITIONS


async def test_leaderships_end_at_once_and_late_replicas_get_the_newest_metadata(node: Node) -> None:
    node.start_again()
    node.flush()
    assert node.led() == PORTION
    node.change(leader=NO_LEADER, leader_epoch=1, partition_epoch=1)
    assert node.led() == 0
    await node.rest()
    assert (len(list(node.replicas.partitions())), node.led()) == (PARTITIONS, 0)


async def test_no_replica_is_created_for_a_partition_that_has_moved_meanwhile(node: Node) -> None:
    node.start_again()
    node.change(replicas=(2,), isr=(2,), leader=2, leader_epoch=1, partition_epoch=1)
    await node.rest()
    assert (list(node.replicas.partitions()), len(node.replicas.strays())) == ([], PARTITIONS)


async def test_a_deleted_topic_loses_also_the_logs_whose_replicas_were_not_created_yet(node: Node) -> None:
    node.start_again()
    node.replicas.apply(replace(node.image, topics={}, topic_ids={}), 1)
    await node.rest()
    assert (list(node.replicas.partitions()), node.store.logs()) == ([], [])


async def test_a_deletion_that_fails_is_logged_and_repeated(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    node.replicas.apply(replace(node.image, topics={}, topic_ids={}), 1)
    for _ in range(2 * CHECKPOINT_TICKS):
        node.refuse()
        node.replicas.tick(0)
    node.refuse()
    assert (len(node.store.logs()), node.replicas.strays()) == (PARTITIONS, [])
    assert caplog.text.count("will retry: no space") == 1
    for _ in range(CHECKPOINT_TICKS):
        node.tick()
    assert node.store.logs() == []


@pytest.mark.parametrize("is_back_first", [False, True])
async def test_rule_28_a_failed_deletion_is_not_repeated_for_a_partition_that_has_come_back(
    node: Node, *, is_back_first: bool
) -> None:
    topic = node.image.topics[TOPIC]
    away = tuple(replace(info, replicas=(2,), isr=(2,), leader=2) for info in topic.partitions[:1])
    node.replicas = node._new()
    node.replicas.apply(replace(node.image, topics={TOPIC: replace(topic, partitions=away)}), 1)
    (drop,) = node._queue
    node._queue.clear()
    steps = [
        lambda: node.replicas.on_outcomes([Outcome(drop, None, StoreFullError("no space"))]),
        lambda: node.change(leader_epoch=1, partition_epoch=1),
    ]
    for step in reversed(steps) if is_back_first else steps:
        step()
    await node.rest()
    for _ in range(CHECKPOINT_TICKS):
        node.tick()
    assert len(node.store.logs()) == PARTITIONS


@pytest.mark.parametrize(("leader_epoch", "is_kept"), [(2, True), (3, False)])
async def test_rule_28_metadata_that_is_older_than_a_log_does_not_delete_it(
    node: Node, leader_epoch: int, *, is_kept: bool
) -> None:
    """The metadata was restored from a time before the partition came to this node."""
    node.change(leader_epoch=3, partition_epoch=3)
    await node.rest()
    node.replicas = node._new()
    node.change(replicas=(2,), isr=(2,), leader=2, leader_epoch=leader_epoch)
    await node.rest()
    assert len(node.store.logs()) == len(node.replicas.strays()) == PARTITIONS * is_kept


@pytest.mark.parametrize(
    ("name", "text", "substitute", "is_back_first"),
    [
        ("_create", "self._undropped.pop(key, None)", "pass", False),
        ("_deleted", "key not in self._partitions", "True", True),
    ],
)
async def test_a_broken_rule_is_noticed(
    node: Node, monkeypatch: pytest.MonkeyPatch, name: str, text: str, substitute: str, *, is_back_first: bool
) -> None:
    test = test_rule_28_a_failed_deletion_is_not_repeated_for_a_partition_that_has_come_back
    SourceMutant(test, ReplicaManager, name, text, substitute).apply_with(monkeypatch)
    with pytest.raises(AssertionError):
        await test(node, is_back_first=is_back_first)


async def test_rule_26_no_replica_is_created_while_the_metadata_lacks_the_registration(node: Node) -> None:
    node.start_again()
    node.replicas.apply(node.image, 2)
    await node.rest()
    assert len(list(node.replicas.partitions())) == PORTION
    node.replicas.apply(replace(node.image, nodes={1: replace(node.image.nodes[1], node_epoch=2)}), 2)
    await node.rest()
    assert len(list(node.replicas.partitions())) == PARTITIONS


def test_rule_26_a_node_leads_only_when_it_has_recorded_the_epoch_and_tries_that_again() -> None:
    node = Node()
    node.change(leader_epoch=1, partition_epoch=1)
    node.replicas.tick(0)  # they are idle while they wait
    node.refuse()
    assert node.led() == 0
    node.tick()
    assert node.led() == PARTITIONS
    assert {log.state.acted_epoch for log in node.store.logs()} == {1}


def test_a_log_that_could_not_be_created_is_created_when_there_is_room() -> None:
    node = Node()
    topic = node.image.topics[TOPIC]
    more = replace(topic, partitions=(*topic.partitions, replace(topic.partitions[0], partition=PARTITIONS)))
    node.replicas.apply(replace(node.image, topics={TOPIC: more}), 1)
    node.refuse()
    assert node.led() == PARTITIONS
    node.tick()
    assert node.led() == PARTITIONS + 1


async def test_the_replicas_of_internal_topics_are_there_when_coordinators_look_for_them(node: Node) -> None:
    node.image = replace(node.image, topics={TOPIC: replace(node.image.topics[TOPIC], internal=True)})
    node.start_again()
    assert len(list(node.replicas.partitions())) == PARTITIONS


@pytest.mark.parametrize("how", ["deleted", "moved"])
def test_a_removed_replica_is_freed_at_once(how):
    node = Node()
    replicas = [weakref.ref(one) for partition in node.replicas.partitions() for one in (partition, partition.shell)]
    gc.disable()
    try:
        if how == "deleted":
            node.replicas.apply(replace(node.image, topics={}, topic_ids={}), 1)
        else:
            node.change(replicas=(2,), isr=(2,), leader=2, leader_epoch=1, partition_epoch=1)
        assert [one() for one in replicas] == [None] * 2 * PARTITIONS
    finally:
        gc.enable()
