"""Pauses and resumes the socket of a Kafka connection, and judges how fast its requests arrive. Loop thread only."""

import asyncio
import contextlib
import socket
from collections.abc import Callable

from penstock.node.kafka.server.frames import FrameReader
from penstock.node.kafka.server.request_memory import STALLED_S
from penstock.node.kafka.server.send_times import SendTimeEstimator

SLOW_S = 60.0
"""A request is slow if it takes longer than this to arrive, at the pace that it has had for at least STALLED_S."""
ARRIVAL_S = 60.0
SLOWEST_BYTES_S = 1024
"""A request must arrive at this rate, with ARRIVAL_S of grace. Nor may it stand still for ARRIVAL_S."""
PIECE_BYTES = 64 << 10
"""The loop wakes up when this much has arrived. With a higher value, a slow client would look silent."""
TLS_RECORD_BYTES = (16 << 10) + 300
"""The largest TLS record. This much may have arrived and still count as missing, since it cannot be decrypted yet."""


class ReceiveLowWatermark:
    """A socket's SO_RCVLOWAT: how much must arrive before the event loop is told.

    The operating system buffers a long request, so that the loop wakes up for large pieces only. Clients send with TLS
    in small pieces: without this, a node would be woken six times as often for the same bytes. The node never waits for
    more than the client is about to send: the rest of a request that has begun.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self._socket: socket.socket | None = transport.get_extra_info("socket")
        self._undecrypted_bytes = 0 if transport.get_extra_info("sslcontext") is None else TLS_RECORD_BYTES
        self._least = 1

    def expect(self, missing: int) -> None:
        """Set the watermark for a partial request that lacks `missing` bytes. 0 means that there is none."""
        watermark = max(1, min(missing - self._undecrypted_bytes, PIECE_BYTES))
        if watermark == self._least or self._socket is None:
            return
        self._least = watermark
        with contextlib.suppress(OSError):  # the connection has ended
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, watermark)


class SocketReader:
    """The receiving side of one connection. The time for which it is paused is not held against the client."""

    def __init__(self, transport: asyncio.Transport, frames: FrameReader, now_s: Callable[[], float]) -> None:
        self._transport, self._frames, self._now_s = transport, frames, now_s
        self.low_watermark = ReceiveLowWatermark(transport)
        self.is_reading = True
        self.received_s = now_s()
        """When something arrived last."""
        self._resumed_s = 0.0  # when reading went on after a pause
        self._arriving_s = 0.0  # for how long the request that is arriving was read, until `received_s`
        self._send_times: SendTimeEstimator | None = None  # from the first pause on

    def received(self, size: int, unparsed_bytes: int) -> None:
        """Note that `size` bytes have arrived, after `unparsed_bytes` that the connection still holds."""
        now_s = self._now_s()
        self._arriving_s = self._arriving_s + self.silent_s(now_s) if unparsed_bytes else 0.0
        self.received_s = now_s
        if self._send_times is not None:
            self._send_times.received(size, now_s - self._resumed_s)

    def pause(self) -> None:
        """Stop reading, so that TCP slows the client down."""
        self.is_reading, self._send_times = False, self._send_times or SendTimeEstimator()
        self._send_times.stopped(self._now_s())
        self._transport.pause_reading()

    def resume(self) -> None:
        """Read again."""
        self.is_reading, self._resumed_s = True, self._now_s()
        self._transport.resume_reading()

    def sent_s(self) -> float:
        """Return the earliest time at which the client may have sent what arrived last."""
        return self.received_s if self._send_times is None else self._send_times.sent_s(self.received_s)

    def silent_s(self, now_s: float) -> float:
        """Return the time since something arrived, or reading was resumed."""
        return now_s - max(self.received_s, self._resumed_s)

    @property
    def is_slow(self) -> bool:
        """Whether the arriving request will take more than SLOW_S."""
        return self._arriving_s > max(STALLED_S, SLOW_S * self._frames.arrived_share)

    @property
    def is_overdue(self) -> bool:
        """Whether the arriving request takes too long even for a node that is not full."""
        if not self._frames.arrived_bytes or not self.is_reading:
            return False
        silent_s = self.silent_s(self._now_s())
        return max(silent_s, silent_s + self._arriving_s - self._frames.arrived_bytes / SLOWEST_BYTES_S) > ARRIVAL_S
