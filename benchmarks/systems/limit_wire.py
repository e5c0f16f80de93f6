"""The messages between the ceiling's processes: frames with fixed headers, passed to gRPC as bytes.

A message has one or more frames, and a frame is FRAME followed by the batch. Frames that arrive while a write is in
progress are sent together in the next message. The client numbers batches; the leader assigns offsets.
"""

import asyncio
import contextlib
import struct
from collections.abc import Awaitable, Callable
from typing import Any

FRAME = struct.Struct("<IIII")
"""Number of the batch, partition, records in it, bytes that follow."""
REPLY = struct.Struct("<IQ")
"""Acknowledges a batch: its number and its base offset."""
ACK = struct.Struct("<Q")
"""Total bytes of this stream that are durable at the follower."""
SERVICE = "limit"
PRODUCE, PUSH, CONSUME, CREATE = "Produce", "Push", "Consume", "Create"
LIVE = b"live"
"""Asks Consume for batches acknowledged from now on. Any other request is a topic's name and asks for its data."""
CHANNEL_OPTIONS = (("grpc.max_send_message_length", -1), ("grpc.max_receive_message_length", -1))
MAX_MESSAGE_BYTES = 4 * 1024 * 1024
"""Frames are joined up to this size. A single frame can be larger."""


def method(name: str) -> str:
    """Return the path of a gRPC method."""
    return f"/{SERVICE}/{name}"


class Outbox:
    """Queue of messages for one stream. Joins messages that wait at the same time."""

    def __init__(self, write: Callable[[Any], Awaitable[Any]]) -> None:
        self._write = write
        self._parts: list[bytes] = []
        self._wake = asyncio.Event()

    def put(self, part: bytes) -> None:
        """Queue a part. It is sent together with everything else in the queue."""
        self._parts.append(part)
        self._wake.set()

    def put_frame(self, header: bytes, payload: bytes) -> None:
        """Queue a frame's header and payload."""
        self._parts += (header, payload)
        self._wake.set()

    async def run(self) -> None:
        """Send queued messages until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while self._parts:
                parts, self._parts = self._parts, []
                for message in _messages(parts):
                    await self._write(message)


def _messages(parts: list[bytes]) -> list[bytes]:
    """Join parts into as few messages as the limit allows. A header is not cut off from its payload."""
    if len(parts) == 1:
        return parts
    size, start, messages = 0, 0, []
    for index, part in enumerate(parts):
        size += len(part)
        if size >= MAX_MESSAGE_BYTES and len(part) > FRAME.size:
            messages.append(b"".join(parts[start : index + 1]))
            start, size = index + 1, 0
    if start < len(parts):
        messages.append(b"".join(parts[start:]))
    return messages


async def end(*tasks: asyncio.Task[Any]) -> None:
    """Cancel tasks and wait for them."""
    for task in tasks:
        task.cancel()
    for task in tasks:
        with contextlib.suppress(asyncio.CancelledError, Exception):
            await task
