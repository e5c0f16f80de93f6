"""KeyService on real nodes, through plain stubs."""

import asyncio
import signal
import zlib

import confluent_kafka
import pytest

from penstock.client import Producer
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.limits import MAX_HISTORY_RECORDS, MAX_KEYS_BYTES, MAX_READ_KEYS
from penstock.protocol.reasons import Reason
from penstock.v1 import key_service_pb2 as pb
from penstock.v1.producer_service_pb2 import PublishRequest
from tests.cluster.compacted import AT_REST
from tests.cluster.conftest import CALM
from tests.cluster.keys.calling import Keys, key_of, refusal
from tests.kafka.conftest import kafka  # noqa: F401  a fixture
from tests.waiting import PATIENCE_S, until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def kafka_limits():
    return CALM | {"compaction_interval_ms": 100}


@pytest.fixture
def cluster(kafka):  # noqa: F811  the fixture
    return kafka


@pytest.fixture
async def topic(cluster):
    async with Keys(cluster) as keys:
        yield keys


async def test_each_node_has_each_write_as_soon_as_it_is_acknowledged(topic):
    keys = [key_of(partition) for partition in range(3)]
    assert await topic.get(*keys) == [None] * 3
    for number in range(12):
        key, value = keys[number % 3], b"%d" % number
        offset = await topic.put(key, b"former", value)
        for (record,) in await asyncio.gather(*(topic.get(key, node=node) for node in topic.nodes)):
            assert (record.partition, record.offset, record.value) == (number % 3, offset, value)
    await topic.put(keys[1], None)
    await topic.put(b"", b"")
    found = await topic.get(keys[2], b"absent", keys[1], b"", keys[0], keys[2])
    assert [record and record.value for record in found] == [b"11", None, None, b"", b"9", b"11"]


async def test_a_record_has_its_time_and_headers(topic):
    headers = [{"key": "a", "value": b"1"}, {"key": "b"}]
    await topic.call(PublishRequest(records=[{"key": b"k", "value": b"v", "timestamp_ms": 7, "headers": headers}]))
    expected = pb.KeyRecord(partition=partition_of(b"k", 3), timestamp_ms=7, value=b"v", headers=headers)
    assert await topic.get(b"k") == [expected]
    assert await topic.pages(b"k") == [[expected]]


async def test_a_history_comes_in_pages_with_its_tombstones(topic):
    key, other, offsets = key_of(1), key_of(1, prefix=b"other"), []
    for values in ([b"0", b"1"], [None], [b"3", b"4"]):
        offsets.append(await topic.put(key, *values))
        await topic.put(other, b"x")
    assert [len(page) for page in await topic.pages(key, max_records=2)] == [2, 2, 1]
    assert [len(page) for page in await topic.pages(key, max_records=5)] == [5]
    assert await topic.history(key, max_records=2) == [b"0", b"1", None, b"3", b"4"]
    assert await topic.history(key, from_offset=offsets[1]) == [None, b"3", b"4"]
    assert await topic.history(key, from_offset=offsets[-1] + 1) == await topic.history(b"absent") == []
    assert (await refusal(topic.history(key, from_offset=10**9))).reason is Reason.OFFSET_ABOVE_END


async def test_large_records_come_in_answers_that_any_client_takes(topic):
    keys, value = [b"%d" % number for number in range(9)], bytes(1_500_000)
    for key in [*keys, keys[0], keys[0]]:
        await topic.put(key, key + value)
    small = asyncio.create_task(topic.get(b"absent", node=1))
    found = []
    while len(found) < len(keys):
        found += (answer := await topic.get(*keys[len(found) :], node=1))
        assert len(answer) == min(2, len(keys) - len(found) + len(answer))
    assert [record.value for record in found] == [key + value for key in keys]
    assert await small == [None]
    assert [len(page) for page in await topic.pages(keys[0])] == [2, 1]


async def test_keys_of_librdkafkas_default_partitioner_are_found_and_never_split(topic):
    keys = [b"key-%d" % number for number in range(30)]

    def produce():
        producer = confluent_kafka.Producer({"bootstrap.servers": topic.cluster.bootstrap, "compression.type": "lz4"})
        for key in keys:
            producer.produce(topic.name, key * 20, key, headers={"from": b"kafka"})
        assert not producer.flush(PATIENCE_S)

    await asyncio.to_thread(produce)
    found = await topic.get(*keys)
    assert [(one.partition, one.value, one.headers[0].value) for one in found] == [
        (zlib.crc32(key) % 3, key * 20, b"kafka") for key in keys
    ]
    stray, record = next(
        (key, one) for key, one in zip(keys, found, strict=True) if one.partition != partition_of(key, 3)
    )
    both = ",".join(map(str, sorted({record.partition, partition_of(stray, 3)})))
    assert await topic.history(stray) == [stray * 20]
    for expected_offset in (None, record.offset):
        error = await refusal(topic.append(stray, expected_offset, b"v"))
        assert (error.reason, error.metadata) == (Reason.KEY_IN_OTHER_PARTITION, {"partitions": both})
    await topic.append(stray, record.offset, b"there", partition=record.partition)
    assert await topic.value(stray) == b"there"


async def test_a_key_in_two_partitions_is_refused_unless_one_is_named(topic):
    key, other = key_of(0), key_of(1)
    await topic.put(other, b"other")
    first = await topic.append(key, None, b"home", request_id="first")
    await topic.put(key, None, partition=2)
    calls = topic.get(other, key, node=1), topic.history(key), topic.append(key, first.base_offset, b"v")
    beside, *errors = await asyncio.gather(topic.value(other, node=1), *map(refusal, calls))
    assert beside == b"other"
    assert [(one.reason, one.metadata) for one in errors] == [
        (Reason.KEY_IN_OTHER_PARTITION, {"partitions": "0,2"})
    ] * 3
    assert [await topic.value(key, partition=partition) for partition in range(3)] == [b"home", None, None]
    assert await topic.history(key, partition=2) == [None]
    assert (await topic.append(key, None, b"home", request_id="first")).duplicate


async def test_an_append_needs_the_keys_latest_offset_and_a_repeat_gets_its_first_result(topic):
    key, neighbour = key_of(2), key_of(2, prefix=b"other")

    async def conflict(expected_offset):
        error = await refusal(topic.append(key, expected_offset, b"refused"))
        assert error.reason is Reason.KEY_CHANGED
        return error.metadata

    assert await conflict(0) == {"partition": "2"}
    assert await topic.append(key, None, b"0", b"1", request_id="a") == pb.AppendToKeyResponse(partition=2)
    await topic.put(neighbour, b"x")
    assert await conflict(None) == await conflict(0) == await conflict(2) == {"partition": "2", "offset": "1"}
    assert (await topic.append(key, 1, None)).base_offset == 3
    assert await conflict(1) == {"partition": "2"}
    assert (await topic.append(key, 3, None)).base_offset == 4
    assert (await topic.append(key, None, b"5")).base_offset == 5
    repeat = await topic.append(key, None, b"0", b"1", request_id="a")
    assert repeat == pb.AppendToKeyResponse(partition=2, duplicate=True)
    assert (await topic.append(neighbour, 2, b"0", b"1", request_id="a")).base_offset == 6
    reused = await refusal(topic.append(key, 5, b"0", b"other", request_id="a"))
    assert (reused.reason, reused.metadata["request_id"]) == (Reason.INVALID_ARGUMENT, "a")
    assert await topic.history(key) == [b"0", b"1", None, None, b"5"]


async def test_racing_writers_count_exactly(topic):
    async def increment(key):
        while True:
            (record,) = await topic.get(key)
            try:
                return await topic.append(
                    key, record and record.offset, b"%d" % (int(record.value) + 1 if record else 1)
                )
            except PenstockError as error:
                if error.reason is not Reason.KEY_CHANGED:
                    raise

    keys = [key_of(0), key_of(1)]
    await asyncio.gather(*(increment(key) for key in keys for _ in range(12)))
    for key in keys:
        assert await topic.history(key) == [b"%d" % number for number in range(1, 13)]


async def test_copies_of_one_call_at_all_nodes_append_once(topic):
    results = await asyncio.gather(*(topic.append(b"k", None, b"v", request_id="a") for _ in range(9)))
    assert sorted((one.base_offset, one.duplicate) for one in results) == [(0, False)] + [(0, True)] * 8


async def test_only_committed_transactions_are_seen_and_an_append_waits_for_an_open_one(topic):
    key, other = key_of(0), key_of(0, prefix=b"other")
    before = await topic.put(key, b"before")
    async with Producer(topic.cluster.bootstrap, transactional_id=topic.name) as producer:
        async with producer.transaction() as transaction:
            await (await transaction.send(topic.name, b"aborted", key=key))
            await topic.put(other, b"behind")
            assert [one.value for one in await topic.get(key, other)] == [b"before", b"behind"]
            assert await topic.history(key) == [b"before"]
            request = pb.AppendToKeyRequest(key=key, expected_offset=before, records=[{"value": b"early"}])
            error = await until(
                lambda: refusal(topic.once(request, timeout_s=1)), lambda one: "transaction" in one.message
            )
            assert error.reason is Reason.KEY_NOT_READY
            waiting = asyncio.create_task(topic.append(key, before, b"after"))
            await transaction.abort()
        after = (await waiting).base_offset
        async with producer.transaction() as transaction:
            delivery = await (await transaction.send(topic.name, b"committed", key=key))
            waiting = asyncio.create_task(refusal(topic.append(key, after, b"late")))
            assert await topic.value(key) == b"after"
    assert await topic.value(key) == b"committed"
    assert (await waiting).metadata["offset"] == str(delivery.offset)
    assert await topic.history(key) == [b"before", b"after", b"committed"]


async def test_compaction_takes_old_records_out_of_the_answers(cluster):
    async with Keys(cluster, assignments=[[1]], **AT_REST) as topic:
        for key, value in [(b"k", b"1"), (b"deleted", b"v"), (b"k", b"2"), (b"deleted", None)]:
            await topic.once(PublishRequest(records=[{"key": key, "value": value}]))  # a request id would keep it
        assert (await topic.history(b"k"), await topic.history(b"deleted")) == ([b"1", b"2"], [b"v", None])
        await topic.admin.alter_topic(topic.name, {"min_compaction_lag_ms": 0})

        async def histories():
            assert [one and one.value for one in await topic.get(b"k", b"deleted")] == [b"2", None]
            return await topic.history(b"k"), await topic.history(b"deleted")

        await until(histories, lambda found: found == ([b"2"], [None]), every_s=0.1)
        await topic.append(b"deleted", None, b"again")


async def test_records_from_before_the_setting_are_found(cluster):
    async with Keys(cluster, key_index=False) as topic:
        await topic.put(b"k", b"v")
        for call in (topic.get(b"k"), topic.history(b"k"), topic.append(b"k", None, b"v")):
            assert (await refusal(call)).reason is Reason.NO_KEY_INDEX
        await topic.admin.alter_topic(topic.name, {"key_index": True})
        assert [await topic.value(b"k", node=node) for node in topic.nodes] == [b"v"] * 3


async def test_bad_requests_are_refused_and_append_nothing(topic):
    get, history, append, one = pb.GetKeysRequest, pb.GetKeyHistoryRequest, pb.AppendToKeyRequest, [{"value": b"v"}]
    await topic.admin.alter_topic(topic.name, {"max_batch_bytes": 10_000})
    await until(
        lambda: asyncio.gather(
            *(refusal(topic.once(append(records=[{"value": bytes(9_999)}], expected_offset=1))) for _ in "abc")
        ),
        lambda errors: {error.reason for error in errors} == {Reason.RECORD_TOO_LARGE},
    )
    for request, reason in [
        (get(), Reason.INVALID_ARGUMENT),
        (get(keys=[b""] * (MAX_READ_KEYS + 1)), Reason.INVALID_ARGUMENT),
        (get(keys=[b""], partition=3), Reason.UNKNOWN_PARTITION),
        (get(keys=[b""], topic="absent"), Reason.UNKNOWN_TOPIC),
        (history(from_offset=-1), Reason.INVALID_ARGUMENT),
        (history(max_records=MAX_HISTORY_RECORDS + 1), Reason.INVALID_ARGUMENT),
        (history(partition=2**32 - 1), Reason.UNKNOWN_PARTITION),
        (append(), Reason.INVALID_ARGUMENT),
        (append(records=[{"key": b"own"}]), Reason.INVALID_ARGUMENT),
        (append(records=[{"key_text": "own"}]), Reason.INVALID_ARGUMENT),
        (append(records=one, expected_offset=-1), Reason.INVALID_ARGUMENT),
        (append(records=one, request_id="x" * 257), Reason.INVALID_ARGUMENT),
        (append(records=one, partition=3), Reason.UNKNOWN_PARTITION),
        (append(records=[{"timestamp_ms": 2**62}]), Reason.INVALID_TIMESTAMP),
        (append(records=[{}] * 100_000, key=bytes(MAX_KEYS_BYTES)), Reason.RECORD_TOO_LARGE),
        (append(records=one, key=bytes(MAX_KEYS_BYTES + 1)), Reason.INVALID_ARGUMENT),
    ]:
        assert (await refusal(topic.call(request))).reason is reason, request.ListFields()[:1]
    assert await topic.get(*[b""] * MAX_READ_KEYS) == [None] * MAX_READ_KEYS


async def test_an_append_needs_the_topics_schema(cluster):
    async with Keys(cluster, 1, value_schema_validation=True) as topic:
        assert (await refusal(topic.append(b"k", None, b"plain"))).reason is Reason.SCHEMA_MISMATCH


@pytest.mark.nightly
async def test_a_frozen_leader_tells_nothing_old_and_a_partition_without_a_leader_is_named(start_cluster):
    cluster = start_cluster(preferred_leader_delay_ms=3_600_000)
    async with Keys(cluster, assignments=[[1, 2, 3]]) as topic, Keys(cluster, assignments=[[2], [1]]) as lonely:
        old = await topic.put(b"k", b"old")
        assert await topic.value(b"k", node=1) == b"old"
        cluster.signal(1, signal.SIGSTOP)
        topic.nodes = lonely.nodes = [2, 3]
        try:
            new = (await topic.append(b"k", old, b"new")).base_offset
            error = await until(
                lambda: refusal(lonely.once(pb.GetKeysRequest(keys=[key_of(0, 2)]), timeout_s=0.5)),
                lambda one: f"partition 1 of {lonely.name!r}" in one.message,
            )
            assert error.reason is Reason.LEADER_NOT_AVAILABLE
            assert await lonely.value(key_of(0, 2), partition=0) is None
            read = asyncio.create_task(topic.value(b"k", node=1))
            append = asyncio.create_task(topic.append(b"k", new, b"new", node=1))
            assert await topic.value(b"k") == b"new"  # meanwhile these calls reach the socket of the frozen node
        finally:
            cluster.signal(1, signal.SIGCONT)
        assert await read == b"new"
        assert (await append).base_offset == new + 1
