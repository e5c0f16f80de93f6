"""Batches in the other form: converted once, kept within a bound, and large ones in pieces."""

import asyncio

import pytest

from penstock.node.partitions import batch_formats
from penstock.node.partitions.batch_formats import BatchConversionCache
from penstock.node.partitions.transactions import visible
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.protocol.kafka_batch import is_kafka, parse_kafka
from penstock.protocol.payload import Conversion, record_batch_of
from penstock.protocol.transcoding import PIECE_RECORDS
from penstock.storage import LogBatch, PartitionKey
from penstock.v1 import common_pb2, record_pb2
from tests.storage.support import as_kafka, batch

HERE = PartitionKey(b"t" * 16, 0)
PLAIN = [batch(0, [10, 11]), as_kafka(batch(2, [12])), batch(3, [13])]


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record what is converted, and how."""
    seen: list[str] = []
    at_once, in_pieces = batch_formats._at_once, batch_formats._in_pieces

    def once(conversion: Conversion) -> bytes | None:
        seen.append("at once")
        return at_once(conversion)

    async def pieces(conversion: Conversion) -> bytes:
        seen.append("in pieces")
        return await in_pieces(conversion)

    monkeypatch.setattr(batch_formats, "_at_once", once)
    monkeypatch.setattr(batch_formats, "_in_pieces", pieces)
    return seen


def large(count: int, compression: int = record_pb2.COMPRESSION_NONE, size: int = 1) -> LogBatch:
    message = build([NewRecord(b"k", b"v" * size, number) for number in range(count)], compression)
    return LogBatch(0, count - 1, 4, 99, header_of(message), message.SerializeToString())


async def test_kafkas_clients_get_kafkas_batches_in_order(steps: list[str]) -> None:
    converted = BatchConversionCache()
    for _ in range(2):
        buffers = await converted.kafka_bytes(HERE, PLAIN)
        assert buffers[3] is PLAIN[1].payload, "it is not touched"
        found = [parse_kafka(buffers[at] + buffers[at + 1]) for at in (0, 2, 4)]
        assert [header.record_count for header, _ in found] == [2, 1, 1]
        assert [int.from_bytes(buffers[at][:8]) for at in (0, 2, 4)] == [0, 2, 3]
        assert steps == ["at once"] * 2, "once each"


async def test_released_clients_get_record_batches(steps: list[str]) -> None:
    converted = BatchConversionCache()
    for _ in range(2):
        found = await converted.record_batches(HERE, PLAIN)
        assert not any(is_kafka(one.payload) for one in found)
        assert (found[0], found[2]) == (PLAIN[0], PLAIN[2])
        assert found[1]._replace(payload=b"") == PLAIN[1]._replace(payload=b"")
        assert record_batch_of(found[1].payload) == record_batch_of(PLAIN[1].payload)
    assert steps == ["at once"]


async def test_empty_batches_are_left_out() -> None:
    batches = [batch(at, [at]) for at in range(4)]
    shown = visible(batches, frozenset({1, 3}))
    buffers = await BatchConversionCache().kafka_bytes(HERE, shown)
    assert [int.from_bytes(prefix[:8]) for prefix in buffers[::2]] == [0, 2]


async def test_append_times_are_told() -> None:
    one = batch(0, [5], append_time_ms=77, timestamp_type=common_pb2.TIMESTAMP_TYPE_APPEND)
    _, payload = await BatchConversionCache().kafka_bytes(HERE, [one])
    assert payload == as_kafka(one).payload


async def test_the_same_place_of_another_partition_or_another_batch_there_is_another_batch(steps: list[str]) -> None:
    converted = BatchConversionCache()
    one, other = batch(0, [1], value=b"one"), batch(0, [1], value=b"two")
    made = [(await converted.kafka_bytes(HERE, [found]))[1] for found in (one, other)]
    assert made == [as_kafka(one).payload, as_kafka(other).payload]
    await converted.kafka_bytes(HERE._replace(partition=1), [one])
    assert len(steps) == 3


async def test_no_more_is_kept_than_said(steps: list[str]) -> None:
    converted = BatchConversionCache(kept_bytes=3 * 1500)
    batches = [batch(at, [at], value=b"v" * 1000) for at in range(4)]
    for one in (*batches, batches[3], batches[0]):
        await converted.kafka_bytes(HERE, [one])
    assert len(steps) == 5, "the first one was forgotten"
    assert converted._used == sum(len(kept) + batch_formats.ENTRY_BYTES for kept in converted._kept.values()) <= 4500


@pytest.mark.parametrize("codec", [record_pb2.COMPRESSION_NONE, record_pb2.COMPRESSION_ZSTD])
async def test_large_batches_leave_time_for_others(steps: list[str], codec: int) -> None:
    converted = BatchConversionCache()
    turns: list[int] = []
    others = asyncio.create_task(count(turns))
    many = large(3 * PIECE_RECORDS, codec)
    payloads = await asyncio.gather(*(converted.kafka_bytes(HERE, [many]) for _ in range(3)))
    others.cancel()
    assert len(turns) >= 3
    assert steps == ["in pieces"], "the others have waited for it"
    assert {payload for _, payload in payloads} == {as_kafka(many).payload}
    back = as_kafka(many)
    (found,) = await converted.record_batches(HERE, [back])
    assert record_batch_of(found.payload).record_count == many.header.record_count


async def test_many_small_batches_leave_time_for_others_too(steps: list[str]) -> None:
    one = large(PIECE_RECORDS // 2)
    batches = [
        one._replace(base_offset=at, last_offset=at + one.last_offset) for at in range(0, 10**4, one.last_offset)
    ]
    turns: list[int] = []
    other = asyncio.create_task(count(turns))
    await BatchConversionCache().kafka_bytes(HERE, batches)
    other.cancel()
    assert steps == ["at once"] * len(batches)
    assert len(turns) >= len(batches) // 2 - 1


async def count(turns: list[int]) -> None:
    while True:
        turns.append(1)
        await asyncio.sleep(0)


async def test_few_records_may_be_large_too(steps: list[str]) -> None:
    few = large(3, record_pb2.COMPRESSION_ZSTD, size=batch_formats.AT_ONCE_BYTES)
    await BatchConversionCache().record_batches(HERE, [as_kafka(few)])
    assert steps == ["at once", "in pieces"]


async def test_what_is_not_readable_stays_so_for_its_readers_alone() -> None:
    broken = large(2)
    message = record_pb2.RecordBatch.FromString(broken.payload)
    message.records = b"\x0b"
    buffers = await BatchConversionCache().kafka_bytes(
        HERE, [broken._replace(payload=message.SerializeToString()), PLAIN[2]]
    )
    assert len(buffers) == 4
