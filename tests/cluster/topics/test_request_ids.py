"""Records with request ids, through the Python clients and the Produce stream of a real node."""

import asyncio
from collections.abc import Callable

import grpc
import pytest

from penstock.client import Admin, Consumer, InvalidRequestError, PenstockError, Producer, TopicPartition, blocking
from penstock.client.local.cluster import DevCluster
from penstock.protocol.batch import NewRecord, ProducerStamp, build
from penstock.protocol.errors import from_status
from penstock.protocol.reasons import Reason
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.common_pb2 import ACKS_ALL, ACKS_LEADER
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def node(start_cluster: Callable[..., DevCluster]) -> str:
    return start_cluster(1).bootstrap


async def create(node: str, name: str, partitions: int = 1) -> bytes:
    async with Admin(node) as admin:
        return (await admin.create_topic(name, partitions)).topic_id


async def stored(node: str, topic: str, partition: int = 0) -> list:
    place, records = TopicPartition(topic, partition), []
    async with Consumer(node) as consumer:
        await consumer.assign([place], start="earliest")
        while (await consumer.lag())[place]:
            records += await consumer.poll()
    return records


async def test_records_with_and_without_ids_keep_their_order_and_a_repeat_appends_only_what_is_new(node: str) -> None:
    await create(node, "mixed")

    async def send(numbers: range) -> list:
        async with Producer(node, compression="lz4", on_batch=batches.append) as producer:
            sent = [
                await producer.send(
                    "mixed",
                    b"%d" % number,
                    key=b"k" if number % 2 else None,
                    headers=[("n", b"%d" % number)] * (number % 5 == 0),
                    timestamp_ms=1_000 + number,
                    request_id=f"row-{number}" if number % 7 < 4 else None,
                )
                for number in numbers
            ]
            return await asyncio.gather(*sent)

    batches = []
    first, second = await send(range(1_000)), await send(range(990, 1_010))
    assert [(one.offset, one.timestamp_ms, one.duplicate) for one in first] == [
        (n, 1_000 + n, False) for n in range(1_000)
    ]
    repeated = [number for number in range(990, 1_000) if number % 7 < 4]
    assert [one.offset for one in second if one.duplicate] == repeated
    numbers = [*range(1_000), *(number for number in range(990, 1_010) if number not in repeated)]
    assert [(one.value, one.key, list(one.headers), one.timestamp_ms) for one in await stored(node, "mixed")] == [
        (b"%d" % n, b"k" if n % 2 else None, [("n", b"%d" % n)] * (n % 5 == 0), 1_000 + n) for n in numbers
    ]
    assert sum(one.record_count for one in batches if not one.duplicate) == len(numbers)


async def test_both_clients_and_publish_share_their_ids_and_partitions(node: str) -> None:
    await create(node, "shared", 8)
    async with grpc.aio.insecure_channel(node) as channel:
        requests = [pb.PublishRequest(topic="shared", request_id=f"é{n}", records=[{"value": b"a"}]) for n in range(9)]
        published = [(await ProducerServiceStub(channel).Publish(request)).records[0] for request in requests]

    def repeat() -> list:
        with blocking.Producer(node) as producer:
            return [producer.send_and_wait("shared", b"b", request_id=f"é{n}") for n in range(9)]

    deliveries = await asyncio.to_thread(repeat)
    assert [(partition, offset) for _, partition, offset, _, _ in deliveries] == [
        (one.partition, one.offset) for one in published
    ]
    assert all(one.duplicate for one in deliveries)


async def test_an_id_that_comes_with_another_key_fails_alone(node: str) -> None:
    await create(node, "reused")
    async with Producer(node) as producer:
        sent = [
            await producer.send("reused", b"v", key=key, request_id=name)
            for key, name in ((b"1", "a"), (b"2", "a"), (b"1", "a"), (b"3", "b"))
        ]
        first, other, again, last = await asyncio.gather(*sent, return_exceptions=True)
    assert isinstance(other, InvalidRequestError)
    assert "request_id 'a' was used for the records at offsets 0 to 0" in other.message
    assert [(one.offset, one.duplicate) for one in (first, again, last)] == [(0, False), (0, True), (1, False)]


@pytest.mark.parametrize(
    ("topic", "value", "stamp"), [("by-node", b"", 2**60), ("by-client", bytes(9 << 20), None)], ids=["node", "client"]
)
async def test_no_record_overtakes_one_that_was_refused_and_is_sent_again(node: str, topic, value, stamp) -> None:
    async with Admin(node) as admin:
        await admin.create_topic(topic, 1, config={"timestamp_after_max_ms": 3_600_000})
    async with Producer(node) as producer:

        def send(wrong: int | None) -> None:
            for row in range(1_000):
                content, time_ms = (value, stamp) if row == wrong else (b"%d" % row, None)
                producer.send_nowait(topic, content, timestamp_ms=time_ms, request_id=f"row-{row}")

        send(300)
        with pytest.raises(PenstockError, match="'row-300'"):
            await producer.flush()
        send(None)
        await producer.flush()
    assert [int(one.value) for one in await stored(node, topic)] == list(range(1_000))


async def test_no_record_that_waits_for_memory_overtakes_one_that_was_refused(node: str) -> None:
    """The rows wait for the topic's metadata first. With their long ids they then do not all fit into the buffer."""
    async with Admin(node) as admin:
        await admin.create_topic("tight", 1, config={"timestamp_after_max_ms": 3_600_000})
    async with Producer(node, buffer_bytes=100_000, batch_bytes=50_000) as producer:
        for row in range(150):
            producer.send_nowait("tight", b"", timestamp_ms=None if row else 2**60, request_id=f"{row:200}")
        with pytest.raises(InvalidRequestError, match=" 0'"):
            await producer.flush()
    assert len(await stored(node, "tight")) == 0


@pytest.mark.parametrize(
    ("settings", "request_id", "kind", "text"),
    [
        ({}, 17, TypeError, "request_id is an int, not a str"),
        ({}, "", InvalidRequestError, "must have 1 to 256"),
        ({}, "x" * 257, InvalidRequestError, "must have 1 to 256"),
        ({}, "\ud800", InvalidRequestError, "not valid Unicode"),
        ({"acks": "leader"}, "a", InvalidRequestError, "needs a producer with idempotence"),
    ],
)
async def test_an_id_that_cannot_be_kept_is_refused_at_once(node, settings, request_id, kind, text) -> None:
    async with Producer(node, **settings) as producer:
        with pytest.raises(kind, match=text):
            await producer.send("any", b"v", request_id=request_id)

    def send() -> None:
        with blocking.Producer(node, **settings) as producer, pytest.raises(kind, match=text):
            producer.send("any", b"v", request_id=request_id)

    await asyncio.to_thread(send)


async def test_a_transaction_refuses_ids(node: str) -> None:
    async with Producer(node, transactional_id="with-ids") as producer, producer.transaction() as tx:
        with pytest.raises(InvalidRequestError, match="of a transaction cannot have a request_id"):
            await tx.send("any", b"v", request_id="a")


def with_ids(*ids: str, **producer: int) -> dict:
    batches = [pb.RequestBatch(request_id=one, batch=build([NewRecord(None, one.encode(), 1)])) for one in ids]
    return {"requests": pb.RequestBatches(batches=batches, **producer)}


def numbered(value: bytes, *stamp: int) -> dict:
    return {"batch": build([NewRecord(None, value, 1)], stamp=ProducerStamp(*stamp))}


async def outcomes(node: str, topic_id: bytes, *batches: dict, acks: int = ACKS_ALL) -> list[Reason | None]:
    """Send each batch after the answer to the one before it."""
    found = []
    async with grpc.aio.insecure_channel(node) as channel:
        call = ProducerServiceStub(channel).Produce()
        for batch in batches:
            await call.write(pb.ProduceRequest(acks=acks, batches=[pb.PartitionBatch(topic_id=topic_id, **batch)]))
            (result,) = (await call.read()).results
            found.append(from_status(result.error).reason if result.HasField("error") else None)
        call.cancel()
    return found


async def test_rule_25_what_a_producer_has_given_up_is_not_appended_after_its_later_records(node: str) -> None:
    topic_id = await create(node, "late")
    assert await outcomes(
        node,
        topic_id,
        with_ids("first", producer_id=7, producer_epoch=1),
        numbered(b"late", 7, 0, 0),
        with_ids("late", producer_id=7, producer_epoch=0),
        numbered(b"second", 7, 2, 0),
        with_ids("late too", producer_id=7, producer_epoch=1),
    ) == [None, Reason.PRODUCER_FENCED, Reason.PRODUCER_FENCED, None, Reason.PRODUCER_FENCED]
    assert [one.value for one in await stored(node, "late")] == [b"first", b"second"]


async def test_wrong_requests_append_nothing(node: str) -> None:
    topic_id = await create(node, "wrong")
    damaged, stamped = with_ids("a", "b"), with_ids("a", "b")
    damaged["requests"].batches[1].batch.crc32c ^= 1
    stamped["requests"].batches[1].batch.CopyFrom(numbered(b"v", 7, 0, 0)["batch"])
    invalid = [
        with_ids(*map(str, range(1_001))),
        with_ids("a", ""),
        with_ids("a", producer_id=-2),
        with_ids(producer_id=1),
        with_ids("a") | numbered(b"v", 7, 0, 0),
        with_ids("a") | {"expected_offset": 0},
    ]
    assert await outcomes(node, topic_id, *invalid) == [Reason.INVALID_ARGUMENT] * len(invalid)
    assert await outcomes(node, topic_id, with_ids("a"), acks=ACKS_LEADER) == [Reason.INVALID_ARGUMENT]
    assert await outcomes(node, topic_id, damaged, stamped) == [Reason.CORRUPT_BATCH, Reason.INVALID_BATCH]
    assert await stored(node, "wrong") == []
