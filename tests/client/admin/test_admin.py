"""The admin client over real gRPC: all calls, their retries, and calls that must not be retried."""

import asyncio
from collections import deque
from dataclasses import replace

import pytest

from penstock.client import (
    Admin,
    BrokerLogs,
    ClientClosedError,
    InvalidRequestError,
    OutcomeUnknownError,
    RequestTimeoutError,
    Timestamp,
    TopicExistsError,
    TrimmedPartition,
    UnknownPartitionError,
    UnknownTopicError,
)
from penstock.client.clock import SystemClock
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.reasons import Reason
from tests.client.conftest import HOUR_MS, with_clock
from tests.client.reference_server import Cluster, PartitionLog
from tests.waiting import until

pytestmark = pytest.mark.long


async def test_topics_from_creation_to_deletion(cluster: Cluster) -> None:
    async with Admin(cluster.bootstrap()) as admin:
        made = await admin.create_topic("orders", 3, config={"retention.ms": "5000"})
        assert [partition.leader for partition in made.partitions] == [1, 2, 3]
        assert made.config.retention_ms == 5000
        assert await admin.describe_topic("orders") == made
        assert await admin.list_topics() == [made]
        assert (await admin.alter_topic("orders", {"max_batch_bytes": 99})).config.max_batch_bytes == 99
        assert (await admin.alter_topic("orders", reset=["retention_ms"])).config.retention_ms is None
        assert (await admin.alter_topic("orders", {"retention_ms": 7})).config.retention_ms == 7
        assert (await admin.alter_topic("orders", {"retention.ms": "-1"})).config.retention_ms is None
        assert len((await admin.add_partitions("orders", 5)).partitions) == 5
        await admin.delete_topic("orders", validate_only=True)
        await admin.delete_topic("orders")
        with pytest.raises(UnknownTopicError):
            await admin.describe_topic("orders")
        assert (await admin.create_topic("dry", validate_only=True)).name == "dry"
        assert await admin.list_topics() == []


async def test_no_read_shows_less_than_one_before(cluster: Cluster) -> None:
    async with Admin(cluster.bootstrap()) as one, Admin(cluster.bootstrap()) as other:
        await other.create_topic("orders", 1)
        await one.describe_topic("orders")
        assert one._caller.version == other._caller.version > 0


async def test_refusals(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Admin(cluster.bootstrap()) as admin:
        with pytest.raises(TopicExistsError):
            await admin.create_topic("orders")
        with pytest.raises(InvalidRequestError) as caught:
            await admin.create_topic("other", replication_factor=9)
        assert caught.value.reason is Reason.INVALID_REPLICATION_FACTOR
        with pytest.raises(InvalidRequestError):
            await admin.add_partitions("orders", 1)
        with pytest.raises(InvalidRequestError, match="setting 'x' is unknown"):
            await admin.create_topic("other", config={"x": 1})
    with pytest.raises(ClientClosedError):
        await admin.list_topics()


async def test_many_pages_are_one_list(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.client.admin.cluster.PAGE_SIZE", 2)
    for number in range(5):
        cluster.create(f"t{number}")
    async with Admin(cluster.bootstrap()) as admin:
        assert [topic.name for topic in await admin.list_topics()] == [f"t{number}" for number in range(5)]
        assert [broker.node_id for broker in await admin.list_brokers()] == [1, 2, 3]


async def test_the_cluster_and_its_health(cluster: Cluster) -> None:
    cluster.create("orders", 2)
    async with Admin(cluster.bootstrap()) as admin:
        described = await admin.describe_cluster()
        assert (described.cluster_id, described.controller, len(described.topics)) == ("reference", 1, 1)
        assert described.brokers[0].durability == "commit"
        assert (await admin.health()).healthy
        await cluster.brokers[2].stop()
        report = await admin.health()
        assert [problem.reason for problem in report.problems] == ["BROKER_FENCED"]


async def test_each_broker_tells_its_usage_or_why_not(cluster: Cluster) -> None:
    cluster.of_an_older_version.add(2)
    await cluster.brokers[3].stop()
    async with Admin(cluster.bootstrap()) as admin:
        told, old, down = await admin.broker_usage()
    assert (told.node_id, told.resident_bytes, told.error) == (1, 64 << 20, None)
    assert told.cpu_time_ms is not None
    assert (told.store_state, told.store_used_bytes, told.store_capacity_bytes) == ("nearly-full", 85, 100)
    assert (told.disk_free_bytes, told.retention_paused) == (7, True)
    assert (old.store_state, old.store_used_bytes, down.retention_paused) == (None, None, None)
    assert old.error is not None
    assert (old.node_id, old.cpu_time_ms, old.error.reason) == (2, None, Reason.UNSUPPORTED)
    assert down.error is not None
    assert (down.node_id, down.uptime_ms, down.error.reason) == (3, None, Reason.NOT_SERVING)


async def test_offsets_by_position_and_time(cluster: Cluster) -> None:
    cluster.create("orders", 2)
    cluster.log("orders", 1).append(build([NewRecord(None, b"", 1000 + number) for number in range(4)]))
    async with Admin(cluster.bootstrap()) as admin:
        assert [found.offset for found in await admin.list_offsets("orders")] == [0, 4]
        (found,) = await admin.list_offsets("orders", Timestamp(1002), partitions=[1])
        assert (found.offset, found.timestamp_ms) == (2, 1002)
        cluster.lead("orders", 1, 3, tell=False)
        assert [found.offset for found in await admin.list_offsets("orders", "earliest")] == [0, 0]
        with pytest.raises(UnknownPartitionError):
            await admin.list_offsets("orders", partitions=[2])
        with pytest.raises(UnknownTopicError):
            await admin.list_offsets("nope")


def fill(cluster: Cluster, topic: str, partition: int = 0, batches: int = 1) -> None:
    for _ in range(batches):
        cluster.log(topic, partition).append(build([NewRecord(None, b"v", 1000 + number) for number in range(4)]))


async def test_places_can_be_named_as_on_the_command_line(cluster: Cluster) -> None:
    cluster.create("orders", 2)
    fill(cluster, "orders", 0, 2)
    fill(cluster, "orders", 1)
    async with Admin(cluster.bootstrap()) as admin:
        assert [found.offset for found in await admin.list_offsets("orders", "-5")] == [3, 0]
        assert [found.offset for found in await admin.list_offsets("orders", "-2h")] == [8, 4]
        with pytest.raises(InvalidRequestError, match="is an offset already"):
            await admin.list_offsets("orders", "5")
        with pytest.raises(InvalidRequestError, match="'everythin' is not"):  # it was taken for the end of the log
            await admin.trim_topic("orders", "everythin")
        assert [cluster.log("orders", index).log_start_offset for index in range(2)] == [0, 0]
        assert [one.log_start_offset for one in await admin.trim_topic("orders", "-2")] == [6, 2]


async def test_a_topic_is_trimmed_by_offset_time_and_as_a_whole(cluster: Cluster) -> None:
    cluster.create("orders", 3)
    for partition in range(3):
        fill(cluster, "orders", partition, 2)
    async with Admin(cluster.bootstrap()) as admin:
        assert await admin.trim_topic("orders", 2) == [TrimmedPartition("orders", index, 2) for index in range(3)]
        assert [one.log_start_offset for one in await admin.trim_topic("orders", Timestamp(1003))] == [3, 3, 3]
        assert await admin.trim_topic("orders", 1, partitions=[1]) == [TrimmedPartition("orders", 1, 3)]
        points = {2: "everything", 0: 5}
        mixed = await admin.trim_topic("orders", points)  # type: ignore[arg-type]  # str is as good as the Literal
        assert [(one.partition, one.log_start_offset) for one in mixed] == [(0, 5), (2, 8)]
        assert await admin.trim_topic("orders", {}) == []
        with pytest.raises(InvalidRequestError):
            await admin.trim_topic("orders", {0: 1}, partitions=[0])
        with pytest.raises(UnknownPartitionError):
            await admin.trim_topic("orders", {0: 6, 3: 6})
        with pytest.raises(UnknownTopicError):
            await admin.trim_topic("nope", 1)
    assert [cluster.log("orders", index).log_start_offset for index in range(3)] == [5, 3, 8]


async def test_each_partition_that_is_not_trimmed_says_why(cluster: Cluster) -> None:
    cluster.create("orders", 3)
    for partition in (0, 2):
        fill(cluster, "orders", partition)
    async with Admin(cluster.bootstrap()) as admin:
        first, empty, last = await admin.trim_topic("orders", 4)
    assert (first.log_start_offset, last.log_start_offset) == (4, 4)
    assert empty.log_start_offset is None
    assert empty.error is not None
    assert empty.error.reason is Reason.OFFSET_ABOVE_END


async def test_trimming_follows_leaders_and_repeats_what_is_unknown(cluster: Cluster) -> None:
    cluster.create("orders", 2)
    for partition in range(2):
        fill(cluster, "orders", partition)
    cluster.lead("orders", 1, 3, tell=False)
    cluster.trim_faults.extend([Reason.OUTCOME_UNKNOWN, Reason.LEADER_NOT_AVAILABLE, Reason.OUTCOME_UNKNOWN])
    async with Admin(cluster.bootstrap()) as admin:
        assert [one.log_start_offset for one in await admin.trim_topic("orders", "everything")] == [4, 4]
    assert not cluster.trim_faults


async def test_a_refusal_does_not_deny_what_an_unanswered_trim_has_deleted(cluster: Cluster) -> None:
    cluster.create("orders")
    fill(cluster, "orders")
    cluster.trim_faults.extend([Reason.OUTCOME_UNKNOWN, Reason.ACCESS_DENIED])
    async with Admin(cluster.bootstrap()) as admin:
        (done,) = await admin.trim_topic("orders", 1)
    assert isinstance(done.error, OutcomeUnknownError)
    assert "ACCESS_DENIED" in str(done.error)


async def test_everything_is_what_was_there_when_the_call_began(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first attempt trims, and its answer is lost. The second one keeps the records appended meanwhile."""
    cluster.create("orders")
    fill(cluster, "orders")
    log = cluster.log("orders")
    trim = log.trim

    def append_then_trim(start: int) -> None:
        trim(start)
        fill(cluster, "orders")

    monkeypatch.setattr(log, "trim", append_then_trim)
    cluster.trim_faults.append(Reason.OUTCOME_UNKNOWN)
    async with Admin(cluster.bootstrap()) as admin:
        (done,) = await admin.trim_topic("orders", "everything")
    assert (done.log_start_offset, log.end) == (4, 12)


async def test_a_trim_without_an_answer_in_time_says_what_is_known(cluster: Cluster) -> None:
    cluster.create("orders")
    fill(cluster, "orders")
    errors = []
    for first in (Reason.LEADER_NOT_AVAILABLE, Reason.OUTCOME_UNKNOWN):
        async with with_clock(Admin(cluster.bootstrap())) as (admin, clock):
            cluster.trim_faults = faults = deque([first, *[Reason.LEADER_NOT_AVAILABLE] * 1_000])
            trimming = asyncio.create_task(admin.trim_topic("orders", 1))
            await until(lambda faults=faults: len(faults) <= 999)
            clock.skip(HOUR_MS)
            (done,) = await trimming
            errors.append(type(done.error))
    assert errors == [RequestTimeoutError, OutcomeUnknownError]


async def test_a_topic_of_the_same_name_is_not_trimmed_instead(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.create("orders")
    fill(cluster, "orders")

    def replace(start: int) -> None:
        cluster.drop("orders")
        cluster.create("orders")
        fill(cluster, "orders")

    monkeypatch.setattr(cluster.log("orders"), "trim", replace)
    cluster.trim_faults.append(Reason.OUTCOME_UNKNOWN)
    async with Admin(cluster.bootstrap()) as admin:
        (done,) = await admin.trim_topic("orders", 3)
    assert isinstance(done.error, UnknownTopicError)
    assert cluster.log("orders").log_start_offset == 0


async def test_each_node_lists_its_logs_or_says_why_not(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.client.admin.partition_logs.PAGE_SIZE", 2)
    cluster.create("orders", 3)
    cluster.create("other")
    fill(cluster, "orders", 1, 2)
    cluster.log("orders", 1).trim(5)
    cluster.of_an_older_version.add(2)
    await cluster.brokers[3].stop()
    async with Admin(cluster.bootstrap()) as admin:
        told, old, down = await admin.list_logs()
        assert [
            (log.topic, log.partition) for log in sorted(told.logs, key=lambda log: (log.topic, log.partition))
        ] == [
            ("orders", 0),
            ("orders", 1),
            ("orders", 2),
            ("other", 0),
        ]
        (log,) = [log for log in told.logs if (log.topic, log.partition) == ("orders", 1)]
        assert (log.node_id, log.log_start_offset, log.log_end_offset, log.record_count) == (1, 5, 8, 4)
        assert log.size_bytes > 0
        assert [log.leader for log in told.logs if log.topic == "orders"] == [True, False, False]
        assert old.error is not None
        assert old.error.reason is Reason.UNSUPPORTED
        assert down.error is not None
        assert down.error.reason is Reason.NOT_SERVING
        (only,) = await admin.list_logs([1], topics=["other"])
        assert [log.topic for log in only.logs] == ["other"]
        assert await admin.list_logs([1], topics=[]) == [BrokerLogs(1, ())]
        with pytest.raises(InvalidRequestError, match="no node 9 is registered"):
            await admin.list_logs([1, 9])
        with pytest.raises(UnknownTopicError):
            await admin.list_logs(topics=["nope"])


async def test_strays_are_told_apart(cluster: Cluster) -> None:
    cluster.create("orders")
    cluster.brokers[1].strays[b"x" * 16, 7] = PartitionLog(b"x" * 16, 7, 1)
    async with Admin(cluster.bootstrap()) as admin:
        (all_,) = await admin.list_logs([1])
        (strays,) = await admin.list_logs([1], strays_only=True)
    assert [(log.topic, log.stray) for log in all_.logs] == [("orders", False), (None, True)]
    assert strays.logs == all_.logs[1:]


async def test_what_did_not_happen_is_tried_again(cluster: Cluster) -> None:
    cluster.unary_faults.extend([Reason.NO_CONTROLLER, Reason.NOT_SERVING])
    async with Admin(cluster.bootstrap()) as admin:
        await admin.create_topic("orders")
        cluster.unary_faults.append(Reason.NO_CONTROLLER)
        await admin.delete_topic("orders")


async def test_a_creation_is_repeated_after_a_lost_answer_and_a_deletion_is_not(cluster: Cluster) -> None:
    async with Admin(cluster.bootstrap()) as admin:
        cluster.unary_faults.extend([Reason.OUTCOME_UNKNOWN])
        assert (await admin.create_topic("orders")).name == "orders"
        cluster.unary_faults.append(Reason.OUTCOME_UNKNOWN)
        with pytest.raises(OutcomeUnknownError):
            await admin.delete_topic("orders")
        assert "orders" in cluster.topics


async def test_a_dead_broker_is_passed_over(cluster: Cluster) -> None:
    cluster.create("orders")
    await cluster.brokers[1].stop()
    await cluster.brokers[3].stop()
    async with Admin(cluster.bootstrap()) as admin:
        await admin.delete_topic("orders")


class PausesClock(SystemClock):
    """Time passes only while the client pauses, however long its attempts take."""

    now_ms = 0.0

    def monotonic_ms(self) -> int:
        return int(self.now_ms)

    async def sleep_ms(self, duration_ms: float) -> None:
        self.now_ms += duration_ms


async def test_nobody_there_is_a_timeout_that_had_no_effect(cluster: Cluster) -> None:
    for broker in cluster.brokers.values():
        await broker.stop()
    admin = Admin(cluster.bootstrap(), timeout_ms=100)
    admin._dependencies = replace(admin._dependencies, clock=PausesClock())
    async with admin:
        with pytest.raises(RequestTimeoutError, match=r"last error: .* refuses connections"):
            await admin.delete_topic("orders")


async def test_during_an_upgrade_a_broker_answers_that_knows_the_call(cluster: Cluster) -> None:
    cluster.of_an_older_version |= {1, 2}
    async with Admin(cluster.bootstrap()) as admin:
        assert (await admin.check_downtime(1)).objections == ("said by 3",)
