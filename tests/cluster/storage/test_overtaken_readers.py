"""Readers that stop at an end, while a real node compacts beyond it (rule 110 of replication-rules.md)."""

import asyncio
from datetime import UTC, datetime, timedelta

import grpc
import pytest

from penstock.cli.copying.copier import TopicCopier
from penstock.cli.keys.reader import count_keys
from penstock.cli.keys.sampling import PartitionBounds, select
from penstock.cli.records import consume
from penstock.client import (
    Admin,
    Consumer,
    NewRecord,
    OffsetOutOfRangeError,
    Producer,
    Timestamp,
    TopicPartition,
    read_pieces,
    read_table,
)
from penstock.client.consumer import end_offsets
from penstock.client.tables.scan import TopicScan
from penstock.v1.consumer_service_pb2 import SubscribeRequest
from penstock.v1.consumer_service_pb2_grpc import ConsumerServiceStub
from penstock.v1.group_service_pb2 import FetchOffsetsRequest
from penstock.v1.group_service_pb2_grpc import GroupServiceStub
from tests.cluster.compacted import BUSY_KEYS, KEYS, CompactedTopic
from tests.cluster.conftest import CALM
from tests.commands import run_process
from tests.names import new_name

pytestmark = pytest.mark.long

END = len(KEYS)
OPTIONS = {"request_timeout_ms": 60_000, "address_map": None, "isolation": "read_uncommitted"}
AS_BYTES = {"key_format": "bytes", "value_format": "bytes"}


@pytest.fixture(scope="module")
def bootstrap(start_cluster):
    limits = {"offsets_topic_partitions": 1, "transactions_topic_partitions": 1, "compaction_interval_ms": 100}
    return start_cluster(1, **limits, **CALM).bootstrap


@pytest.fixture
async def topic(bootstrap):
    async with Admin(bootstrap) as admin, Producer(bootstrap) as producer:
        topic = CompactedTopic(new_name("state"), admin, producer)
        await admin.create_topic(topic.name, 1)
        await topic.fill()
        yield topic


def before_consumers_open(monkeypatch, action):
    """The commands have looked up their ends by then."""
    open_consumer = Consumer.open

    async def act_and_open(consumer):
        await action()
        await open_consumer(consumer)

    monkeypatch.setattr(Consumer, "open", act_and_open)


async def printed_keys(bootstrap, topic, until=None, *, exit_at_end=True):
    printed = []
    job = consume.StandaloneConsumeJob(bootstrap, (topic.name,), (), "earliest", until, exit_at_end, None, OPTIONS)
    await consume.read_topics(job, printed.extend)
    return [record.key for record in printed]


@pytest.mark.parametrize(
    ("until", "exit_at_end", "expected"),
    [(None, True, KEYS), ("latest", False, KEYS), (END + 1, True, KEYS[:8]), (Timestamp(1 << 42), True, KEYS)],
)
@pytest.mark.nightly
async def test_rule_110_consume_reads_on_but_not_past_a_named_end(
    bootstrap, topic, monkeypatch, until, exit_at_end, expected
):
    async def overtake_and_write():
        await topic.overtake()
        await topic.write([b"later"], b"")

    before_consumers_open(monkeypatch, overtake_and_write)
    assert await printed_keys(bootstrap, topic, until, exit_at_end=exit_at_end) == expected


async def test_an_end_stays_if_nothing_is_compacted(bootstrap, topic, monkeypatch):
    before_consumers_open(monkeypatch, lambda: topic.write(BUSY_KEYS))
    assert await printed_keys(bootstrap, topic) == KEYS


@pytest.mark.nightly
async def test_rule_110_consume_reads_on_in_a_group(bootstrap, topic, monkeypatch):
    before_consumers_open(monkeypatch, topic.overtake)
    monkeypatch.setattr(consume, "POLL_RECORDS", 1)
    printed = []
    job = consume.GroupConsumeJob(
        bootstrap,
        topic.name,
        (topic.name,),
        "earliest",
        commits=True,
        exit_at_end=True,
        max_records=None,
        options=OPTIONS,
    )
    await consume.read_in_group(job, printed.extend)
    assert [record.key for record in printed] == KEYS


@pytest.mark.nightly
async def test_rule_110_a_subscription_reads_on(bootstrap, topic):
    async with grpc.aio.insecure_channel(bootstrap, [("grpc.http2.bdp_probe", 0)]) as channel:
        request, keys = SubscribeRequest(topics=[topic.name], until_end=True, max_records=1), []
        async for response in ConsumerServiceStub(channel).Subscribe(request, timeout=120):
            if not keys:
                await topic.overtake()
            keys += [record.key for record in response.records]
    assert set(keys) == set(KEYS)


@pytest.mark.nightly
async def test_rule_110_a_copy_reads_on(bootstrap, topic, monkeypatch):
    monkeypatch.setattr("penstock.cli.copying.copier.POLL_RECORDS", 1)
    await topic.admin.create_topic(name := new_name("copy"), 1)
    await topic.overtake()
    consumer = Consumer(bootstrap, group=name, topics=topic.name, isolation="read_committed", auto_commit=False)
    async with Producer(bootstrap, transactional_id=name) as producer, consumer:
        copier = TopicCopier(consumer, producer, topic.name, name, {0: range(END)})
        await copier.run(follows=False)
    assert (copier.copied, copier.is_complete) == (len(KEYS), True)


@pytest.mark.nightly
async def test_a_copy_that_compaction_stays_ahead_of_is_not_complete(bootstrap, topic, monkeypatch):
    monkeypatch.setattr(end_offsets, "MAX_MOVES", 0)
    monkeypatch.setattr("penstock.cli.copying.copier.POLL_RECORDS", 1)
    await topic.admin.create_topic(name := new_name("copy"), 1)
    await topic.overtake()
    consumer = Consumer(bootstrap, group=name, topics=topic.name, auto_commit=False)
    async with Producer(bootstrap, transactional_id=name) as producer, consumer:
        copier = TopicCopier(consumer, producer, topic.name, name, {0: range(END)})
        await copier.run(follows=False)
    assert (copier.is_done, copier.is_complete) == (True, False)
    assert "keys may be missing" in copier.doubts[0]


@pytest.mark.nightly
async def test_rule_110_all_keys_are_counted(bootstrap, topic):
    await topic.overtake()
    async with Consumer(bootstrap) as consumer:
        plans = select([PartitionBounds(0, 0, END, END)], None)
        tally = await count_keys(consumer, topic.name, plans, 60, lambda _: None)
    assert tally.different.count == len(KEYS)


@pytest.mark.nightly
async def test_reading_on_ends_with_a_warning_if_compaction_stays_ahead(bootstrap, topic, monkeypatch, caplog):
    monkeypatch.setattr(end_offsets, "MAX_MOVES", 1)
    partition = TopicPartition(topic.name, 0)
    async with Consumer(bootstrap) as consumer:
        ends = end_offsets.EndOffsetTracker.of(consumer)
        await ends.add({partition: END})
        for expected in ([], [partition]):
            await topic.overtake()
            assert await ends.reached(dict(ends.offsets)) == expected
        ends.warn()
    assert "keys may be missing" in caplog.text


@pytest.mark.nightly
async def test_rule_110_a_table_is_read_again_if_tombstones_go_meanwhile(bootstrap, topic, monkeypatch, caplog):
    await topic.admin.alter_topic(topic.name, {"delete_retention_ms": 1})
    loop, reached = asyncio.get_running_loop(), end_offsets.EndOffsetTracker.reached

    async def delete_a_key():
        await topic.write(KEYS[:1], None)
        await topic.overtake()
        await topic.overtake(records_left=len(KEYS) - 1)

    async def delete_and_ask(ends, positions):
        if any(positions.values()):
            monkeypatch.setattr(end_offsets.EndOffsetTracker, "reached", reached)
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(delete_a_key(), loop))
        return await reached(ends, positions)

    monkeypatch.setattr(end_offsets.EndOffsetTracker, "reached", delete_and_ask)
    monkeypatch.setitem(Consumer.__init__.__kwdefaults__, "prefetch_bytes", 1 << 20)  # not up to the tombstone
    monkeypatch.setitem(Consumer.__init__.__kwdefaults__, "max_response_bytes", 1 << 19)
    table = await asyncio.to_thread(read_table, bootstrap, topic.name, latest=True, **AS_BYTES)
    assert table["_key"].to_pylist() == KEYS[1:]
    assert "deleted keys" not in caplog.text


def before_first_scan(monkeypatch, before):
    """Run a coroutine function on this loop when a scan in another thread has found its ends."""
    loop, chunks = asyncio.get_running_loop(), TopicScan.chunks

    def act_and_read(scan):
        monkeypatch.setattr(TopicScan, "chunks", chunks)
        asyncio.run_coroutine_threadsafe(before(), loop).result()
        return chunks(scan)

    monkeypatch.setattr(TopicScan, "chunks", act_and_read)


@pytest.mark.parametrize(("until", "expected"), [("latest", (KEYS, END + 3)), (END, (KEYS[:7], END))])
async def test_rule_110_a_table_has_each_key_or_warns(bootstrap, topic, monkeypatch, caplog, until, expected):
    before_first_scan(monkeypatch, topic.overtake)
    (piece,) = await asyncio.to_thread(list, read_pieces(bootstrap, topic.name, latest=True, until=until, **AS_BYTES))
    assert (piece.table["_key"].to_pylist(), piece.offsets[0].offset) == expected
    assert ("keys may be missing" in caplog.text) == (until == END)


async def test_a_table_that_compaction_stays_ahead_of_is_an_error(bootstrap, topic, monkeypatch):
    monkeypatch.setattr(end_offsets, "MAX_MOVES", 0)
    before_first_scan(monkeypatch, topic.overtake)
    with pytest.raises(OffsetOutOfRangeError, match="keys may be missing"):
        await asyncio.to_thread(read_table, bootstrap, topic.name, latest=True, **AS_BYTES)


@pytest.mark.parametrize("is_reached", [False, pytest.param(True, marks=pytest.mark.nightly)])
async def test_rule_110_a_table_reads_on_up_to_a_time(bootstrap, topic, monkeypatch, caplog, is_reached):
    until = datetime.now(UTC) + timedelta(minutes=30)

    async def overtake():
        if is_reached:
            late_ms = int(until.timestamp() + 1) * 1000
            await topic.producer.append(topic.name, 0, [NewRecord(b"", key=b"late", timestamp_ms=late_ms)])
        await topic.overtake(len(KEYS) + is_reached)

    before_first_scan(monkeypatch, overtake)
    (piece,) = await asyncio.to_thread(list, read_pieces(bootstrap, topic.name, latest=True, until=until, **AS_BYTES))
    expected = (KEYS[:7], END) if is_reached else (KEYS, END + 3)
    assert (piece.table["_key"].to_pylist(), piece.offsets[0].offset) == expected
    assert ("keys may be missing" in caplog.text) == is_reached


async def test_rule_133_a_seek_that_moves_nothing_accepts_missed_deletions(bootstrap, topic):
    async def reading_since_ms():
        async with grpc.aio.insecure_channel(bootstrap) as channel:
            answer = await GroupServiceStub(channel).FetchOffsets(FetchOffsetsRequest(group_id=topic.name))
        return answer.offsets[0].committed.reading_since_ms

    await topic.admin.alter_offsets(topic.name, {TopicPartition(topic.name, 0): 3})
    before = await reading_since_ms()
    words = ("group", "seek", topic.name, "--topic", topic.name, "--to", "+0", "--yes", "-b", bootstrap)
    assert (await asyncio.to_thread(run_process, *words)).code == 0
    assert await reading_since_ms() > before > 0


async def test_rule_133_the_tombstones_of_a_copy_wait_until_their_time_is_named(bootstrap, topic):
    async def waits():
        async with Consumer(bootstrap, topics=[copy]) as consumer:
            return consumer._runtime.session.metadata.catalog.topics[copy].tombstones_wait

    copy = new_name("copy")
    assert (await asyncio.to_thread(run_process, "topic", "copy", topic.name, copy, "-b", bootstrap)).code == 0
    assert await waits()
    await topic.admin.alter_topic(copy, {"delete_retention_ms": 86_400_000})
    assert not await waits()
