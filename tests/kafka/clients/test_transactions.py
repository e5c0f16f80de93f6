"""Transactions of Kafka's own clients, on real nodes: with epochs that rise (KIP-890), and with one epoch for all."""

import asyncio
import time

import confluent_kafka
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from confluent_kafka import KafkaException

from penstock.client import Consumer, blocking
from penstock.client.local.cluster import DevCluster

pytestmark = pytest.mark.long

QUIET = {"log_level": 2}
"""Librdkafka goes on looking for the nodes after a test."""
TIMEOUT_S = 60.0


@pytest.fixture(scope="module")
def boot(kafka: DevCluster) -> str:
    with blocking.Admin(kafka.bootstrap) as admin:
        for topic in ("orders", "kept", "totals"):
            admin.create_topic(topic, 2)
    return kafka.bootstrap


async def committed(boot: str, topic: str, until: bytes) -> list[bytes | None]:
    """Return the values that a gRPC client reads of committed records, up to and with the last one."""
    values = []
    async with Consumer(boot, topics=[topic], start="earliest", isolation="read_committed") as consumer:
        async for record in consumer:
            values.append(record.value)
            if record.value == until:
                return values
    return values


def producer(boot: str, name: str, **settings: int) -> confluent_kafka.Producer:
    configured = {"bootstrap.servers": boot, "transactional.id": name, "linger.ms": 1}
    made = confluent_kafka.Producer(QUIET | configured | {key.replace("_", "."): settings[key] for key in settings})
    made.init_transactions(TIMEOUT_S)
    return made


async def test_a_producer_that_keeps_its_epoch_commits_and_aborts(boot: str) -> None:
    made = producer(boot, "keeps")
    for number in range(6):
        made.begin_transaction()
        for partition in (0, 1):
            for part in ("a", "b"):
                made.produce("kept", f"{number}{part}{partition}", partition=partition)
                made.poll(0)
        if number % 3 == 2:
            made.abort_transaction(TIMEOUT_S)
        else:
            made.commit_transaction(TIMEOUT_S)
    made.begin_transaction()
    made.produce("kept", "end", partition=0)
    made.commit_transaction(TIMEOUT_S)
    values = await committed(boot, "kept", b"end")
    in_first = [value for value in values if value is not None and value.endswith(b"0")]
    assert in_first == [f"{number}{part}0".encode() for number in (0, 1, 3, 4) for part in ("a", "b")]


async def test_offsets_are_committed_with_the_transaction_and_an_abort_brings_the_records_back(boot: str) -> None:
    with blocking.Producer(boot) as first:
        for number in range(4):
            first.send_and_wait("totals", b"%d" % number, partition=1)
    made = producer(boot, "copies")
    settings = {"group.id": "copiers", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer(QUIET | {"bootstrap.servers": boot, **settings})
    consumer.subscribe(["totals"])
    seen = []
    for outcome in ("abort", "commit"):
        made.begin_transaction()
        read = 0
        while read < 4:
            message = consumer.poll(1.0)
            if message is not None and message.error() is None:
                seen.append(message.value())
                made.produce("totals", b"copy " + message.value(), partition=0)
                read += 1
        made.send_offsets_to_transaction(
            consumer.position(consumer.assignment()), consumer.consumer_group_metadata(), TIMEOUT_S
        )
        if outcome == "abort":
            made.abort_transaction(TIMEOUT_S)
            for place in consumer.committed(consumer.assignment(), TIMEOUT_S):
                place.offset = max(place.offset, 0)
                consumer.seek(place)
        else:
            made.commit_transaction(TIMEOUT_S)
    assert seen == [b"0", b"1", b"2", b"3"] * 2
    with blocking.Admin(boot) as admin:
        (lag,) = [one for one in admin.describe_group("copiers").partitions if one.partition == 1]
    assert lag.committed.offset == 4
    consumer.close()
    copies = [value for value in await committed(boot, "totals", b"copy 3") if value and value.startswith(b"copy")]
    assert copies == [b"copy 0", b"copy 1", b"copy 2", b"copy 3"]


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
def test_a_reader_of_all_records_is_at_the_end(boot: str, isolation: str) -> None:
    """Programs such as Quix Streams wait for that before they use what they have read."""
    with blocking.Admin(boot) as admin:
        admin.create_topic(isolation, 2)
    made = producer(boot, isolation)
    made.begin_transaction()
    made.produce(isolation, "committed", partition=0)
    made.commit_transaction(TIMEOUT_S)
    made.begin_transaction()
    made.produce(isolation, "aborted", partition=1)
    made.flush(TIMEOUT_S)
    made.abort_transaction(TIMEOUT_S)
    settings = {"group.id": isolation, "isolation.level": isolation, "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer(QUIET | {"bootstrap.servers": boot, **settings})
    places = [confluent_kafka.TopicPartition(isolation, partition, 0) for partition in (0, 1)]
    consumer.assign(places)
    deadline = time.monotonic() + TIMEOUT_S
    while [place.offset for place in consumer.position(places)] != [2, 2] and time.monotonic() < deadline:
        consumer.poll(0.1)
    assert [place.offset for place in consumer.position(places)] == [2, 2]
    consumer.close()


def test_the_latest_producer_with_an_id_fences_the_others(boot: str) -> None:
    former = producer(boot, "shared")
    former.begin_transaction()
    former.produce("orders", "of the former one", partition=1)
    former.flush(TIMEOUT_S)
    latter = producer(boot, "shared")
    with pytest.raises(KafkaException) as refused:
        former.commit_transaction(TIMEOUT_S)
    assert refused.value.args[0].fatal()
    latter.begin_transaction()
    latter.produce("orders", "of the latter one", partition=1)
    latter.commit_transaction(TIMEOUT_S)


def see_aborted(boot: str, name: str, *, by_operator: bool) -> None:
    """Wait until the present transaction was aborted, without its program's doing."""
    with blocking.Admin(boot) as admin:
        if by_operator:
            admin.abort_transaction(name)
        while admin.describe_transaction(name).summary.state != "empty":
            time.sleep(0.1)


@pytest.mark.parametrize(
    ("then", "timeout_ms"), [("abort", 60_000), ("commit", 5_000), ("write", 60_000), ("write elsewhere", 60_000)]
)
async def test_a_producer_goes_on_after_others_have_aborted_its_transaction(
    boot: str, then: str, timeout_ms: int
) -> None:
    """Librdkafka notices the abort at its next request, whatever that is."""
    name = f"to {then}"
    made = producer(boot, name, transaction_timeout_ms=timeout_ms)
    for number in range(2):
        made.begin_transaction()
        made.produce("orders", f"{name} late {number}", partition=0)
        made.flush(TIMEOUT_S)
        see_aborted(boot, name, by_operator=timeout_ms > 5_000)
        if then.startswith("write"):
            made.produce("orders", f"{name} too late {number}", partition=int(then == "write elsewhere"))
            made.flush(TIMEOUT_S)
        if then != "abort":
            with pytest.raises(KafkaException) as refused:
                made.commit_transaction(TIMEOUT_S)
            assert refused.value.args[0].txn_requires_abort()
        made.abort_transaction(TIMEOUT_S)
        made.begin_transaction()
        made.produce("orders", f"{name} {number}", partition=0)
        made.commit_transaction(TIMEOUT_S)
    expected = [f"{name} {number}".encode() for number in range(2)]
    values = await committed(boot, "orders", expected[-1])
    assert [value for value in values if value is not None and value.startswith(f"{name} ".encode())] == expected


async def test_aiokafka_commits_transactions(boot: str) -> None:
    async with AIOKafkaProducer(bootstrap_servers=boot, transactional_id="aio") as made:
        for number in range(3):
            async with made.transaction():
                await asyncio.gather(
                    *[await made.send("orders", b"aio %d" % number, partition=partition) for partition in (0, 1)]
                )
    values = await committed(boot, "orders", b"aio 2")
    assert b"of the former one" not in values


async def test_offsets_are_committed_for_a_group_with_members_without_naming_one(boot: str) -> None:
    """Aiokafka and KafkaJS send no other form."""
    with blocking.Admin(boot) as admin:
        admin.create_topic("copied", 2)
    async with (
        AIOKafkaProducer(bootstrap_servers=boot, transactional_id="aio-copies") as made,
        AIOKafkaConsumer(
            "copied",
            bootstrap_servers=boot,
            group_id="aio-copiers",
            auto_offset_reset="earliest",
            enable_auto_commit=False,
        ) as consumer,
    ):
        async with made.transaction():
            for partition in (0, 1):
                await made.send_and_wait("copied", b"value", partition=partition)
        read = [await consumer.getone() for _ in range(2)]
        async with made.transaction():
            offsets = {TopicPartition("copied", record.partition): record.offset + 1 for record in read}
            await made.send_offsets_to_transaction(offsets, "aio-copiers")
        assert [await consumer.committed(place) for place in offsets] == [1, 1]
