"""What the generated code is made of, with bytes that lie."""

import tracemalloc

import pytest

from penstock.node.kafka import wire
from penstock.node.kafka.messages.delete_topics import DELETE_TOPICS_REQUEST
from penstock.node.kafka.messages.list_offsets import LIST_OFFSETS_REQUEST

pytestmark = pytest.mark.long

HUGE = (2**31 - 1).to_bytes(4, "big")


@pytest.mark.parametrize("frame", [HUGE, HUGE + bytes(100), b"\xff\xff\xff\xfe", b"\x00\x00\x00\x02\x7f\xff"])
def test_a_count_or_size_that_does_not_fit_is_refused_before_anything_is_allocated(frame):
    with pytest.raises(wire.KafkaDecodeError):  # what only the first call allocates, as for coverage, does not count
        DELETE_TOPICS_REQUEST.read(1, memoryview(frame))
    tracemalloc.start()
    try:
        with pytest.raises(wire.KafkaDecodeError):
            DELETE_TOPICS_REQUEST.read(1, memoryview(frame))
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()


def test_an_array_of_numbers_must_fit_too():
    with pytest.raises(wire.KafkaDecodeError):
        wire.get_numbers(memoryview(bytes(100)), 0, 26, "i", 4)
    assert wire.get_numbers(memoryview(bytes(100)), 0, 25, "i", 4) == ([0] * 25, 100)


def test_items_are_counted_before_they_are_made():
    frame = memoryview((100_000).to_bytes(4, "big") + bytes(200_004))
    assert DELETE_TOPICS_REQUEST.read_within(100_000, 1, frame, 0)[1] == 100_000
    tracemalloc.start()
    try:
        with pytest.raises(wire.TooManyItemsError, match="more than 99999 items"):
            DELETE_TOPICS_REQUEST.read_within(99_999, 1, frame, 0)
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()
    assert len(DELETE_TOPICS_REQUEST.read(1, frame).topic_names) == 100_000


def test_a_compact_string_is_no_longer_than_another():
    out = bytearray()
    wire.put_cstring(out, "x" * (wire.MAX_STRING_BYTES + 1))
    with pytest.raises(wire.KafkaDecodeError, match="a string cannot have"):
        wire.get_cstring(memoryview(out), 0)


def test_null_where_something_must_be_is_refused():
    with pytest.raises(wire.KafkaDecodeError, match="null"):
        LIST_OFFSETS_REQUEST.read(1, memoryview(b"\xff\xff\xff\xff" * 2))


def test_a_varint_ends_after_five_bytes_and_32_bits():
    assert wire.get_varint(memoryview(b"\xff\xff\xff\xff\x0f"), 0) == (2**32 - 1, 5)
    for frame in (b"\xff\xff\xff\xff\x1f", b"\x80" * 6 + b"\0"):
        with pytest.raises(wire.KafkaDecodeError):
            wire.get_varint(memoryview(frame), 0)


def test_records_are_not_copied_into_a_response():
    out, batch = wire.WriteBuffer(), bytes(1000)
    wire.put_nrecords(out, [b"head", batch])
    out += b"tail"
    buffers = out.buffers()
    assert any(buffer is batch for buffer in buffers)
    assert b"".join(buffers) == (1004).to_bytes(4, "big") + b"head" + batch + b"tail"
