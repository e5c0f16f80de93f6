"""Blocks give back the batches that they were made of, with the right sums, and show any damage."""

from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from penstock.storage import DamagedStoreError, LogBatch, blocks, layout
from penstock.storage.blocks import COMPRESSED_FROM, DecodedBlock, EncodedBlock, encode, pack_block, unpack_block
from penstock.storage.layout import BATCH_ROW_BYTES, NO_TIME, BatchRow
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_APPEND, TIMESTAMP_TYPE_CREATE
from tests.storage.support import batch

DATA = 7
ENDLESS = 2**62
shapes = st.tuples(
    st.lists(st.integers(-1, 9_000), min_size=1, max_size=3),
    st.sampled_from([0, 10, 700, 3_000]),
    st.sampled_from([TIMESTAMP_TYPE_CREATE, TIMESTAMP_TYPE_APPEND]),
    st.binary(max_size=20),
    st.sampled_from([NO_TIME, 5, 9]),
)


def row_of(made: LogBatch, undo: bytes = b"", since_ms: int = NO_TIME) -> BatchRow:
    key = layout.offset_key(DATA, made.base_offset)
    return key, layout.pack_batch(key, made, 0, undo, since_ms), made.payload


def decoded(encoded: EncodedBlock) -> DecodedBlock:
    return DecodedBlock(DATA, encoded.block, encoded.heads, encoded.payloads)


@settings(max_examples=40)
@given(st.lists(shapes, min_size=1, max_size=14))
def test_rows_and_sums_come_back(drawn: list[tuple[list[int], int, int, bytes, int]]) -> None:
    made, rows, end = [], [], 100
    for timestamps, size, timestamp_type, undo, since_ms in drawn:
        made.append(batch(end, timestamps, value=bytes(size), timestamp_type=timestamp_type))
        rows.append(row_of(made[-1], undo, since_ms))
        end += len(timestamps)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(blocks, "BLOCK_BYTES", 2_500)
        patch.setattr(blocks, "BLOCK_BATCHES", 6)
        encoded = encode(rows)
    assert [row for each in encoded for row in decoded(each).rows(0, ENDLESS)] == rows
    assert [found for each in encoded for found, _ in decoded(each).batches(0, ENDLESS)] == made
    assert all(one.block.end == other.block.base for one, other in pairwise(encoded))
    for block, heads, _ in encoded:
        inside = [head for _, head in DecodedBlock(DATA, block, heads).heads(0, ENDLESS)]
        assert len(inside) <= 6
        assert len(inside) == 1 or max(head.row_bytes for head in inside) < 2_500
        assert block.end == inside[-1].last_offset + 1
        assert block.size_bytes == block.payload_bytes + BATCH_ROW_BYTES * len(inside)
        assert block.record_count == block.end - block.base
        assert block.max_time_ms == max(head.max_time_ms for head in inside)
        assert block.tombstones_since_ms == min({head.tombstones_since_ms for head in inside} - {NO_TIME} or {NO_TIME})
        assert unpack_block(layout.offset_key(DATA, block.base), pack_block(block)) == block


def test_a_range_has_the_batches_that_it_touches() -> None:
    (encoded,) = encode(row_of(batch(base, [1, 2, 3])) for base in (10, 13, 16))
    for start in range(8, 19):
        for end in range(start + 1, 22):
            expected = [base for base in (10, 13, 16) if start < base + 3 and base < end]
            assert [base for base, _ in decoded(encoded).heads(start, end)] == expected


def test_no_block_spans_a_gap() -> None:
    assert [each.block[:2] for each in encode(row_of(batch(base)) for base in (0, 1, 5))] == [(0, 2), (5, 6)]
    assert encode([]) == []


@pytest.mark.parametrize("count", [1, COMPRESSED_FROM])
def test_every_changed_or_missing_byte_shows(count: int) -> None:
    ((block, heads, payloads),) = encode(row_of(batch(base)) for base in range(count))
    content = heads + bytes(payloads)
    for at in range(len(content)):
        for changed in (content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :], content[:at]):
            with pytest.raises(DamagedStoreError, match="replace-store"):
                list(DecodedBlock(DATA, block, changed[: len(heads)], changed[len(heads) :]).rows(0, count))
