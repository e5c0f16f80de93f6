"""Cutting what a connection receives into requests."""

import random

import pytest

from penstock.node.kafka.server.frames import (
    BUFFER_BYTES,
    FIRST_PIECE_BYTES,
    MAX_FRAME_BYTES,
    MAX_OTHER_BYTES,
    FrameReader,
    GrpcPrefaceError,
    client_id_of,
    header_of,
)
from penstock.node.kafka.wire import KafkaDecodeError

pytestmark = pytest.mark.long


def request(key: int, size: int) -> bytes:
    """A request of `size` bytes, whose content is different at each place."""
    body = key.to_bytes(2, "big") + random.Random(size).randbytes(size - 2)
    return len(body).to_bytes(4, "big") + body


def receive(frames: FrameReader, data: bytes, piece: int) -> list[bytes]:
    """Hand over the data in pieces, as a socket would, and return the requests in it."""
    found = []
    while data:
        space = frames.free_space()
        count = min(piece, len(space), len(data))
        space[:count] = data[:count]
        data = data[count:]
        frames.received(count)
        while (frame := frames.following()) is not None:
            found.append(bytes(frame))
    return found


@pytest.fixture
def frames() -> FrameReader:
    return FrameReader(memoryview(bytearray(BUFFER_BYTES)))


@pytest.mark.parametrize("piece", [1, 3, 4, 7, 1000, 10**6])
def test_requests_come_out_as_they_went_in(frames, piece):
    sizes = (8, 9, 100, 8, 5000) + ((BUFFER_BYTES, 3 * BUFFER_BYTES + 1, 8) if piece >= 1000 else ())
    requests = [request(0, size) for size in sizes]
    assert receive(frames, b"".join(requests), piece) == [found[4:] for found in requests]


def test_there_is_space_for_more_when_all_that_was_read_is_part_of_one_request(frames):
    large = request(0, 5 * BUFFER_BYTES)
    frames.free_space()[:] = large[:BUFFER_BYTES]
    frames.received(BUFFER_BYTES)
    assert frames.following() is None
    assert len(frames.free_space()) > 0
    assert receive(frames, large[BUFFER_BYTES:], 10**6) == [large[4:]]


def test_a_size_that_no_request_has_is_refused_before_memory_is_taken(frames):
    for size in (MAX_FRAME_BYTES + 1, 2**31 - 1, 7, 0, -1):
        with pytest.raises(KafkaDecodeError):
            receive(frames, size.to_bytes(4, "big", signed=True), 4)
        frames = FrameReader(memoryview(bytearray(100)))


def test_a_stated_size_alone_takes_no_memory(frames):
    assert receive(frames, request(0, MAX_FRAME_BYTES)[:1000], 1000) == []
    assert frames.held_bytes == FIRST_PIECE_BYTES


def test_only_produce_may_be_large(frames):
    with pytest.raises(KafkaDecodeError, match="API 3"):
        receive(frames, request(3, MAX_OTHER_BYTES + 1), 10**6)
    large = request(0, MAX_OTHER_BYTES + 1)
    assert receive(FrameReader(memoryview(bytearray(BUFFER_BYTES))), large, 10**6) == [large[4:]]


def test_a_request_without_lists_is_small(frames):
    with pytest.raises(KafkaDecodeError, match="API 12"):
        receive(frames, request(12, BUFFER_BYTES + 1)[:6], 6)


def test_a_request_that_is_put_back_comes_before_all_that_arrives_later(frames):
    sent = [request(0, size) for size in (50, 60, 70)]
    frames.free_space()[:118] = sent[0] + sent[1]
    frames.received(118)
    frames.put_back(frames.following())
    assert (frames.keep(), frames.is_behind) == (114, True)
    assert receive(frames, sent[2], 1000) == [one[4:] for one in sent]


@pytest.mark.parametrize("piece", [1, 100])
def test_a_grpc_connection_is_recognized_with_all_that_it_sent(frames, piece):
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    with pytest.raises(GrpcPrefaceError):
        receive(frames, preface, piece)
    assert preface.startswith(frames.rest())
    assert len(frames.rest()) >= 4


def test_what_is_kept_outlives_the_shared_memory(frames):
    first, second = request(0, 50), request(0, 60)
    frames.free_space()[:118] = first + second
    frames.received(118)
    assert bytes(frames.following()) == first[4:]
    frames.keep()
    frames.free_space()[:118] = bytes(118)
    assert frames.held_bytes == 64
    assert bytes(frames.following()) == second[4:]


def test_a_request_that_must_wait_is_copied_only_out_of_shared_memory(frames):
    data = request(0, 100) + request(0, 40)
    frames.free_space()[: len(data) - 1] = data[:-1]
    frames.received(len(data) - 1)
    first = frames.lasting(frames.following())
    assert frames.following() is None
    frames.free_space()[:1] = data[-1:]
    frames.received(1)
    second = frames.following()
    assert frames.lasting(second) is second
    receive(frames, request(1, 200), 1000)
    assert [first, second] == [request(0, 100)[4:], request(0, 40)[4:]]


def test_headers():
    header = b"\x00\x03\x00\x09\x00\x00\x00\x07"
    assert header_of(memoryview(header)) == (3, 9, 7)
    assert client_id_of(memoryview(header + b"\x00\x02me\x00"), flexible=True) == ("me", 13)
    assert client_id_of(memoryview(header + b"\xff\xff"), flexible=False) == ("", 10)
    with pytest.raises(KafkaDecodeError):
        client_id_of(memoryview(header + b"\x00\x09me"), flexible=False)
