"""The event loop reads only so many records and headers of a batch. A thread reads a batch with more."""

import threading
from typing import Any

import pytest

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.records import produce
from penstock.node.process.clock import wall_ms
from penstock.protocol import kafka_survey
from penstock.protocol.batch import BatchHeader
from penstock.protocol.compression import COMPRESSIONS
from penstock.protocol.kafka_batch import seal_kafka
from penstock.protocol.kafka_compression import compress_for_kafka
from penstock.protocol.kafka_records import KafkaRecords, encode_kafka_headers, encode_records
from penstock.v1 import common_pb2
from tests.kafka.listener.test_append_lists import Node, Producer
from tests.waiting import until


def batch(count: int, headers: int, compression: str = "none") -> bytes:
    """Return a payload whose records differ in size, so that each is read."""
    values, encoded = [bytes(n % 3) for n in range(count)], encode_kafka_headers([[("", None)] * headers] * count)
    data = encode_records(KafkaRecords(range(count), [0] * count, values, values, encoded))
    header = BatchHeader(
        COMPRESSIONS[compression], count, 0, wall_ms(), wall_ms(), -1, -1, -1, transactional=False, control=False
    )
    return seal_kafka(header, count - 1, compress_for_kafka(data, header.compression))


@pytest.fixture
def read_on_loop(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The numbers of the records that the event loop has read to their ends."""
    numbers, read = [], kafka_survey._read

    def noting(data: bytes, at: int, block: range, *rest: Any) -> Any:
        found = read(data, at, block, *rest)
        if threading.current_thread() is threading.main_thread():
            numbers.extend(block)
        return found

    monkeypatch.setattr(kafka_survey, "_read", noting)
    monkeypatch.setattr(produce, "perf_counter", float)  # so the loop always has time left
    return numbers


@pytest.mark.parametrize("compression", ["none", "zstd"])
@pytest.mark.parametrize(("count", "headers"), [(10_001, 0), (1, 30_001), (5_000, 7)])
async def test_a_batch_with_many_records_or_headers_is_left_to_a_thread_and_keeps_its_place(
    count: int, headers: int, compression: str, read_on_loop: list[int]
) -> None:
    node = Node(cleanup_policy=common_pb2.CLEANUP_POLICY_COMPACT)
    producer = Producer(node)
    producer.send_batch(batch(count, headers, compression)).send_batch(batch(1, 0))
    for end in (count, count + 1):
        await until(lambda end=end: node.end >= end)
        await node.replicate()
    assert (producer.errors, producer.offsets) == ([ErrorCode.NONE] * 2, [0, count])
    assert len(read_on_loop) <= 1 + min(count - 1, 2 * kafka_survey.BLOCK_RECORDS)


@pytest.mark.parametrize(("count", "headers"), [(10_000, 3), (1, 30_000), (5_000, 5)])
async def test_a_batch_within_the_limits_is_appended_at_once(count: int, headers: int, read_on_loop: list[int]) -> None:
    node = Node()
    Producer(node).send_batch(batch(count, headers))
    assert (node.end, read_on_loop) == (count, list(range(count)))
