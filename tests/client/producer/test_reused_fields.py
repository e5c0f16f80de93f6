"""A record is fixed when the call that sends it returns, whatever the program then does with the objects in it."""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from functools import total_ordering
from typing import Any

import pytest

from penstock.client import Producer, TopicPartition, blocking, log_relay
from penstock.client.producer import held_records
from penstock.testing import LocalBroker
from tests.client.conftest import ServedCluster
from tests.client.reference_server import Cluster

Fields = Iterator[dict[str, Any]]
TENANTS = [b"0", b"1", b"2"]
EACH_ITS_OWN = [[("tenant", tenant)] for tenant in TENANTS]


def one_list() -> Fields:
    headers = [("tenant", b"")]
    for tenant in TENANTS:
        headers[0] = "tenant", tenant
        yield {"headers": headers}
    headers.clear()


def one_pair() -> Fields:
    pair = ["tenant", b""]
    for tenant in TENANTS:
        pair[1] = tenant
        yield {"headers": (pair,)}
    pair[1] = b"later"


def items_of_one_dict() -> Fields:
    headers = {}
    for tenant in TENANTS:
        headers["tenant"] = tenant
        yield {"headers": headers.items()}
    headers.clear()


def a_list_that_is_filled_later() -> Fields:
    headers: list[tuple[str, bytes]] = []
    yield {"headers": headers}
    headers.append(("tenant", b"later"))


REUSES = pytest.mark.parametrize(
    ("reuse", "expected"),
    [
        pytest.param(one_list, EACH_ITS_OWN, id="list"),
        pytest.param(one_pair, EACH_ITS_OWN, id="pair"),
        pytest.param(items_of_one_dict, EACH_ITS_OWN, id="items"),
        pytest.param(a_list_that_is_filled_later, [[]], id="empty"),
    ],
)
CALLS = pytest.mark.parametrize("call", ["send", "send_nowait"])
TRANSACTIONAL = pytest.mark.parametrize("name", [None, "billing"], ids=["plain", "transaction"])


def stored_headers(cluster: Cluster) -> list[list[tuple[str, bytes]]]:
    """Return the headers of the records whose values begin with "v". That leaves out the markers of transactions."""
    records = [record for record in cluster.records("orders") if record.value.startswith(b"v")]
    return [[(header.key, header.value) for header in record.headers] for record in records]


@REUSES
@CALLS
@TRANSACTIONAL
async def test_headers_of_records_that_wait_for_their_topic(
    cluster: Cluster, reuse: Callable[[], Fields], expected: object, call: str, name: str | None
) -> None:
    cluster.create("orders")
    async with (
        Producer(cluster.bootstrap(), transactional_id=name) as producer,
        producer.transaction() if name else nullcontext(producer) as sender,
    ):
        for fields in reuse():
            if (sending := getattr(sender, call)("orders", b"v", **fields)) is not None:
                await sending
    assert stored_headers(cluster) == expected


@REUSES
@CALLS
@TRANSACTIONAL
def test_headers_of_records_that_wait_for_the_background_thread(
    served: ServedCluster, reuse: Callable[[], Fields], expected: object, call: str, name: str | None
) -> None:
    served.cluster.create("orders")
    with (
        blocking.Producer(served.cluster.bootstrap(), transactional_id=name) as producer,
        producer.transaction() if name else nullcontext(producer) as sender,
    ):
        sender.send_and_wait("orders", b"first")
        with sender._changed:  # the background thread takes no record meanwhile
            for fields in reuse():
                getattr(sender, call)("orders", b"v", **fields)
    assert stored_headers(served.cluster) == expected


@pytest.mark.parametrize("waits_for", ["the first topic", "memory"])
async def test_headers_that_tasks_share_while_their_calls_wait(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, waits_for: str
) -> None:
    async def send(tenant: bytes) -> None:
        headers[0] = "tenant", tenant
        await producer.send("orders", b"v" * 1000, headers=headers)

    cluster.create("orders")
    headers = [("tenant", b"")]
    if waits_for == "the first topic":
        monkeypatch.setattr(held_records, "FIRST_BYTES", 0)
    async with Producer(cluster.bootstrap(), batch_bytes=2000, buffer_bytes=2000) as producer:
        await asyncio.gather(*map(send, TENANTS))
    assert sorted(stored_headers(cluster)) == EACH_ITS_OWN


@total_ordering
class Number:
    """An integer that changes in place, as an array of NumPy without dimensions does."""

    def __init__(self, value: int) -> None:
        self.value = value

    def __index__(self) -> int:
        return self.value

    def __lt__(self, other: int) -> bool:
        return self.value < other


def send_and_change_numbers(producer: Any) -> None:
    partition, timestamp_ms = Number(1), Number(1000)
    producer.send_nowait("orders", b"v", partition=partition, timestamp_ms=1000)
    producer.send_nowait("orders", b"v", partition=1, timestamp_ms=timestamp_ms)
    partition.value, timestamp_ms.value = 0, 2000


def stored_times(bootstrap: str) -> list[int]:
    with blocking.Consumer(bootstrap) as consumer:
        consumer.assign([partition := TopicPartition("orders", 1)], start="earliest")
        count, records = consumer.end_offsets([partition])[partition], iter(consumer)
        return [next(records).timestamp_ms for _ in range(count)]


async def test_numbers_of_records_that_wait_for_their_topic(served: ServedCluster) -> None:
    served.cluster.create("orders", 2)
    async with Producer(served.cluster.bootstrap()) as producer:
        send_and_change_numbers(producer)
    assert await asyncio.to_thread(stored_times, served.cluster.bootstrap()) == [1000, 1000]


def test_numbers_of_records_that_wait_for_the_background_thread(served: ServedCluster) -> None:
    served.cluster.create("orders", 2)
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        producer.send_and_wait("orders", b"first", partition=0)
        with producer._changed:
            send_and_change_numbers(producer)
    assert stored_times(served.cluster.bootstrap()) == [1000, 1000]


def log_in_a_callback(producer: Any, emit: Callable[[], object], topic: str = "orders", first: object = b"1") -> None:
    """Call `emit` in a log handler on the background thread. Another thread makes the calls that have to wait."""

    class Handler(logging.Handler):
        def emit(self, _: logging.LogRecord) -> None:
            with producer._changed:  # the other thread hands over no record meanwhile
                emit()

    log = logging.Logger("program")
    log.addHandler(Handler())
    producer.send_and_wait(topic, first)  # `send_nowait` would not wait for a schema
    producer.send_nowait(topic, first, on_delivery=lambda *_: log.error("line"))
    producer.flush()
    log_relay.catch_up(60_000)


@REUSES
def test_headers_of_a_log_handler_in_a_callback(
    served: ServedCluster, reuse: Callable[[], Fields], expected: object
) -> None:
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        log_in_a_callback(producer, lambda: [producer.send_and_wait("orders", b"v", **fields) for fields in reuse()])
    assert stored_headers(served.cluster) == expected


def test_a_log_handler_in_a_callback_reports_a_wrong_type_that_is_mended_later(
    served: ServedCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    def emit() -> None:
        headers: Any = [("tenant", "text")]
        producer.send_and_wait("orders", b"v", headers=headers)
        headers.clear()

    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        log_in_a_callback(producer, emit)
    assert "header 'tenant' is a str, not bytes" in capsys.readouterr().err
    assert stored_headers(served.cluster) == []


@dataclass
class Line:
    number: int


@pytest.fixture(scope="module")
def broker() -> Iterator[LocalBroker]:
    with LocalBroker() as started:
        yield started


@pytest.mark.long
@pytest.mark.parametrize("call", ["send", "send_and_wait"])
def test_objects_of_a_log_handler_in_a_callback(broker: LocalBroker, call: str) -> None:
    """The schemas of the topic are not registered yet, so that `send` has to wait too."""

    def emit() -> None:
        line = Line(0)
        for _ in range(3):
            getattr(producer, call)(topic, line, key=line)
            line.number += 1

    schemas: dict[str, Any] = {"key_schema": Line, "value_schema": Line}
    topic = broker.new_topic()
    with blocking.Producer(broker.bootstrap, **schemas) as producer:
        log_in_a_callback(producer, emit, broker.new_topic(), Line(0))
    with blocking.Consumer(broker.bootstrap, topics=[topic], start="earliest", **schemas) as consumer:
        records = [record for _, record in zip(range(3), consumer, strict=False)]
    assert [(record.key, record.value) for record in records] == [(Line(number),) * 2 for number in range(3)]
