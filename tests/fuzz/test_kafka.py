"""Requests of Kafka's protocol: whatever arrives, the node says that it is malformed, or reads a message."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.node.kafka.server.frames import (
    BUFFER_BYTES,
    FrameReader,
    GrpcPrefaceError,
    client_id_of,
    header_of,
)
from penstock.node.kafka.wire import KafkaDecodeError
from tests.fuzz.damage import damaged, few
from tests.kafka.listener.generated import MESSAGES, SCHEMAS, both_ways, committed
from tests.kafka.listener.test_messages import values, written

pytestmark = pytest.mark.nightly

REQUESTS = [name for name in MESSAGES if name.endswith("Request")]


@pytest.mark.hypothesis
@pytest.mark.parametrize("name", REQUESTS)
def test_each_message(name: str) -> None:
    schema, layouts, ours = SCHEMAS[name], both_ways(name), committed(name)
    classes = layouts.readers[schema.versions.last].__globals__

    @given(st.data(), st.sampled_from(sorted(ours.readers)))
    @few
    def reads(data: st.DataObject, version: int) -> None:
        valid = values(schema, name, version, classes).map(lambda message: written(layouts, version, message))
        frame = data.draw(damaged(valid))
        with contextlib.suppress(KafkaDecodeError):
            ours.read(version, memoryview(frame))

    reads()


@given(damaged(st.binary(min_size=8, max_size=100)), st.booleans())
@few
def test_headers(frame: bytes, flexible: bool) -> None:
    if len(frame) >= 8:  # a shorter frame ends the connection before
        header_of(memoryview(frame))
        with contextlib.suppress(KafkaDecodeError):
            _, end = client_id_of(memoryview(frame), flexible=flexible)
            assert 8 < end <= len(frame)


def framed(content: bytes) -> bytes:
    return len(content).to_bytes(4, "big") + content


@given(damaged(st.lists(st.binary(min_size=8, max_size=50).map(framed)).map(b"".join)), st.data())
@few
def test_frames(stream: bytes, data: st.DataObject) -> None:
    """In whatever pieces they arrive."""
    frames, left = FrameReader(memoryview(bytearray(BUFFER_BYTES))), stream
    with contextlib.suppress(KafkaDecodeError, GrpcPrefaceError):
        while left:
            count = min(data.draw(st.integers(1, 60)), len(left), len(frames.free_space()))
            frames.free_space()[:count] = left[:count]
            left = left[count:]
            frames.received(count)
            while (frame := frames.following()) is not None:
                assert len(frame) >= 8
