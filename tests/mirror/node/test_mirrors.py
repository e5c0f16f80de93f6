"""What a coordinator does for mirrors, in the order of its log; and the status that follows from their reports."""

import asyncio
from dataclasses import replace

import pytest

from penstock.internal.v1.offsets_pb2 import COMMIT_ORIGIN_FINAL
from penstock.node.coordinators.group.mirrors.states import PART_PARTITIONS
from penstock.node.coordinators.group.mirrors.status import mirror_status
from penstock.node.coordinators.group.offsets.mirror_state import MirrorReport, MirrorState, MirrorStateRecord
from penstock.node.coordinators.group.offsets.records import (
    OffsetCommitRecord,
    OffsetCommitValue,
    decode,
    encode,
)
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition, MetadataImage
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.v1 import group_service_pb2 as groups
from penstock.v1 import mirror_service_pb2 as pb
from tests.mirror.cluster.mirror_calls import reason, setting
from tests.node.coordinators.group.test_local_coordinators import (
    PARTITION,
    TOPIC,
    WALL_MS,
    Node,
    image_of,
    leading,
    node,  # noqa: F401  a fixture
)

# ruff: noqa: F811  the fixture is a parameter


def mirrored(mirror: str = setting("t"), partitions: int = 1) -> MetadataImage:
    image = image_of()
    topic = image.topics[TOPIC]
    topic = replace(topic, config=TopicConfig(mirror=mirror), partitions=topic.partitions * partitions)
    return replace(image, topics={**image.topics, TOPIC: topic})


def update(partition: int = 0, **state) -> pb.MirrorStateUpdate:
    return pb.MirrorStateUpdate(topic_id=TOPIC, partition=partition, token="t", state=state or None)


def copy(offset: int, *, final: bool = False) -> pb.CopyOffsetsRequest:
    return pb.CopyOffsetsRequest(
        group_id="g", final=final, offsets=[{"topic_id": TOPIC, "token": "t", "offset": offset}]
    )


async def turns() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


class HeldAppends:
    """Keeps appends from being committed until `release`."""

    def __init__(self, node: Node) -> None:
        self._partition, self._held = node.partition, []
        node.partition.append_batch = lambda *call: self._held.append(call)

    def release(self) -> None:
        del self._partition.append_batch
        for call in self._held:
            self._partition.append_batch(*call)


@pytest.mark.parametrize(
    "record",
    [
        MirrorStateRecord(PARTITION, None),
        MirrorStateRecord(PARTITION, MirrorState()),
        MirrorStateRecord(PARTITION, MirrorState(0, may_lack_tombstones=True, skipped_below=7)),
        MirrorStateRecord(PARTITION, MirrorState(report=MirrorReport(WALL_MS))),
        MirrorStateRecord(PARTITION, MirrorState(report=MirrorReport(1, 2, 3, 4, 5, bool(6), 7, 4, "why"))),
        OffsetCommitRecord("g", PARTITION, OffsetCommitValue(3, origin=COMMIT_ORIGIN_FINAL)),
    ],
)
def test_records_are_read_as_they_were_written(record) -> None:
    assert decode(*encode(record)) == record


# ---- states


async def test_updates_of_one_batch_are_merged_in_order_and_a_read_includes_them(node: Node) -> None:
    mirrors = (await leading(node, mirrored())).mirrors
    updates = [update(source_epoch=5, progress={"end_offset": 9}), update(source_epoch=3, skipped_below=2), update()]
    *_, (read,) = await asyncio.gather(*(mirrors.update([one], 10) for one in updates))
    assert read.state == pb.MirrorPartitionState(source_epoch=5, skipped_below=2, progress={"end_offset": 9})
    assert len(node.partition.batches) == 1


async def test_a_coordinator_that_cannot_commit_does_not_answer_a_read(node: Node) -> None:
    mirrors = (await leading(node, mirrored())).mirrors
    node.partition.refuses = PenstockError(Reason.NOT_ENOUGH_REPLICAS, "no")
    assert reason((await mirrors.update([update()], 10))[0]) is Reason.NOT_ENOUGH_REPLICAS
    HeldAppends(node)
    with pytest.raises(PenstockError, match="OUTCOME_UNKNOWN"):
        await mirrors.update([update()], 0.01)


async def test_rule_63_what_waits_for_the_log_is_refused_when_the_token_changes(node: Node) -> None:
    coordinator = await leading(node, mirrored())
    held = HeldAppends(node)
    first = asyncio.create_task(coordinator.mirrors.update([update(source_epoch=1)], 10))
    await turns()
    waiting = asyncio.gather(
        coordinator.mirrors.update([update(source_epoch=2)], 10), coordinator.copy_offsets(copy(1))
    )
    await turns()
    node.show(mirrored(setting("other")))
    held.release()
    (state,), offsets = await waiting
    assert [reason(one) for one in (*await first, state, *offsets.results)] == [None, *[Reason.MIRROR_FENCED] * 2]
    assert not coordinator.offsets("g")
    assert not coordinator.membership.is_committing("g")


@pytest.mark.parametrize("end", ["promoted", "deleted"])
async def test_states_are_deleted_with_the_mirror_also_while_they_are_written(node: Node, end: str) -> None:
    count = 2 * PART_PARTITIONS + 1
    mirrors = (await leading(node, mirrored(partitions=count))).mirrors
    held = HeldAppends(node)
    writing = asyncio.create_task(mirrors.update([update(index, source_epoch=1) for index in range(count)], 10))
    await turns()
    after = image_of()
    if end == "deleted":
        del after.topics[TOPIC]
    node.show(after)
    held.release()
    await writing
    await turns()
    assert dict(node.partition.written()) == {GroupPartition(TOPIC, index): None for index in range(count)}


async def test_the_next_coordinator_deletes_what_is_left_and_nothing_expires(node: Node) -> None:
    gone, state = GroupPartition(bytes(16), 0), MirrorState(3)
    node.partition.holds(MirrorStateRecord(PARTITION, state), MirrorStateRecord(gone, state))
    mirrors = (await leading(node, replace(mirrored(), groups={}))).mirrors
    node.now_ms += 10**12
    node.coordinators.tick(10**12)
    await turns()
    assert node.partition.written()[2:] == [MirrorStateRecord(gone, None)]
    assert (await mirrors.update([update()], 10))[0].state.source_epoch == 3


async def test_the_age_of_a_report_is_never_negative(node: Node) -> None:
    mirrors = (await leading(node, mirrored())).mirrors
    await mirrors.update([update(progress={"age_ms": 77})], 10)
    for node.now_ms, age_ms in ((WALL_MS + 30, 30), (WALL_MS - 30, 0)):
        assert (await mirrors.update([update()], 10))[0].state.progress.age_ms == age_ms


# ---- offsets


async def test_rule_66_a_commit_in_the_same_batch_is_not_replaced(node: Node) -> None:
    coordinator = await leading(node, mirrored())
    own = groups.CommitOffsetsRequest(group_id="g", offsets=[{"topic_id": TOPIC, "offset": 9}])
    _, copied = await asyncio.gather(
        coordinator.commit_outside_stream(own), coordinator.copy_offsets(copy(4, final=True))
    )
    assert copied.results[0].kept
    assert coordinator.offsets("g")[PARTITION].offset == 9
    assert len(node.partition.batches) == 1


async def test_rule_66_a_staged_offset_holds_a_copy_up_and_then_stays(node: Node) -> None:
    coordinator = await leading(node, mirrored())
    staged = groups.StageOffsetsRequest(group_id="g", producer_id=1, offsets=[{"topic_id": TOPIC, "offset": 9}])
    _, same_batch = await asyncio.gather(coordinator.stage(staged), coordinator.copy_offsets(copy(4)))
    later = await coordinator.copy_offsets(copy(4))
    assert reason(same_batch.results[0]) is reason(later.results[0]) is Reason.GROUP_IN_TRANSACTION
    await coordinator.end_transaction("g", TransactionKey(1, 0), committed=True)
    assert (await coordinator.copy_offsets(copy(4))).results[0].kept


async def test_rule_65_an_offset_is_refused_if_the_leader_does_not_tell_its_end(node: Node) -> None:
    async def silence(queries, _timeout_s):
        return [PenstockError(Reason.LEADER_NOT_AVAILABLE, "no") for _ in queries]

    coordinator = await leading(node, mirrored())
    coordinator._dependencies.ends._find = silence
    assert reason((await coordinator.copy_offsets(copy(1_001))).results[0]) is Reason.LEADER_NOT_AVAILABLE
    assert reason((await coordinator.copy_offsets(copy(1_000))).results[0]) is None
    assert not coordinator.offsets("g")[PARTITION].HasField("leader_epoch")


# ---- status

FRESH = MirrorReport(WALL_MS, 10, 0, 14, behind_ms=300, has_caught_up=True, interval_ms=1_000)
STOPPED = FRESH._replace(stop_cause=pb.MIRROR_STOP_CAUSE_GAP, problem="a gap")


def status(*reports: MirrorReport | None, after_ms: int = 0, is_closing: bool = False) -> pb.MirroredTopic:
    topic = mirrored(setting("t", is_closing=is_closing), len(reports)).topics[TOPIC]
    return mirror_status(topic, {at: MirrorState(report=one) for at, one in enumerate(reports)}, WALL_MS + after_ms)


def test_the_worst_status_counts() -> None:
    copying = FRESH._replace(has_caught_up=False, problem="slow")
    assert status(FRESH, FRESH).status == pb.MIRROR_STATUS_FOLLOWING
    assert status(FRESH, copying).status == pb.MIRROR_STATUS_FIRST_COPY
    assert status(None, copying).status == pb.MIRROR_STATUS_NOT_RUNNING
    assert status(STOPPED, is_closing=True).status == pb.MIRROR_STATUS_PROMOTING
    stopped = status(None, copying, STOPPED)
    assert (stopped.status, stopped.stopped_partitions, stopped.problem) == (pb.MIRROR_STATUS_STOPPED, 1, "a gap")
    assert status(FRESH, copying).problem == "slow"


@pytest.mark.parametrize(("interval_ms", "fresh_ms"), [(1_000, 15_000), (10_000, 30_000)])
def test_the_lag_grows_with_the_age_of_its_report(interval_ms: int, fresh_ms: int) -> None:
    report = FRESH._replace(interval_ms=interval_ms)
    fresh, overdue = status(report, after_ms=fresh_ms), status(report, after_ms=fresh_ms + 1)
    assert (fresh.status, fresh.behind_ms) == (pb.MIRROR_STATUS_FOLLOWING, 300 + fresh_ms)
    assert (overdue.status, overdue.behind_ms) == (pb.MIRROR_STATUS_NOT_RUNNING, 301 + fresh_ms)


@pytest.mark.parametrize(
    ("changes", "status_name"),
    [
        ({"behind_ms": 60_000, "offsets_behind_ms": 60_000}, "FOLLOWING"),
        ({"behind_ms": 60_001}, "INCOMPLETE"),
        ({"behind_ms": 90_000, "interval_ms": 30_000}, "FOLLOWING"),
        ({"offsets_behind_ms": 60_001}, "INCOMPLETE"),
        ({"left_out": "topic t"}, "INCOMPLETE"),
        ({"behind_ms": 60_001, "has_caught_up": False}, "FIRST_COPY"),
        ({"behind_ms": 60_001, "has_caught_up": False, "problem": "no answer"}, "INCOMPLETE"),
    ],
)
def test_a_copy_that_lacks_more_than_its_last_minute_is_incomplete(changes, status_name) -> None:
    assert status(FRESH, FRESH._replace(**changes)).status == getattr(pb, f"MIRROR_STATUS_{status_name}")


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"behind_ms": 60_001}, "it is more than a minute behind"),
        ({"offsets_behind_ms": 60_001}, "the offsets of its groups and queues are more than a minute behind"),
        ({"behind_ms": 60_001, "left_out": "topic t"}, "topic t"),
    ],
)
def test_an_incomplete_copy_has_its_cause(changes, cause) -> None:
    assert status(FRESH, FRESH._replace(**changes)).problem == cause


def test_the_lag_is_unknown_as_far_as_reports_are_missing_or_overdue() -> None:
    found = status(FRESH), status(FRESH, after_ms=15_001), status(STOPPED, after_ms=15_001), status(FRESH, None)
    assert [one.is_behind_records_unknown for one in found] == [False, True, True, True]
    assert [one.is_behind_ms_unknown for one in found] == [False, False, False, True]


def test_records_that_the_source_has_not_do_not_count_and_no_sum_overflows() -> None:
    assert status(FRESH, FRESH._replace(source_start_offset=13), FRESH._replace(end_offset=20)).behind_records == 5
    huge = FRESH._replace(source_end_offset=2**63 - 1, behind_ms=2**64 - 1)
    found = status(huge, huge, huge, after_ms=10**6)
    assert found.behind_records == found.behind_ms == 2**63 - 1
