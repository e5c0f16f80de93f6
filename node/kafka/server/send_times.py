"""Estimates for how long the requests of a connection have waited, unread, in the operating systems' buffers. Pure.

A client's timeout starts when it writes a request to its socket. While the node keeps reading, that is about when the
request arrives. After a pause in reading, a request may have been sent as early as the start of the pause. This holds
until the node has caught up, or has read more than the socket buffers can hold.
"""

from collections import deque

BUFFERED_BYTES = 16 << 20
"""What the socket buffers at both ends hold with Linux's defaults, plus a request that the client is writing."""
CAUGHT_UP_S = 1.0
"""A node that has read for this long without a pause has emptied the sockets."""
MAX_STOPS = 256
"""How many pauses are remembered. Leaving one out makes requests seem older than they are, never younger."""


class SendTimeEstimator:
    """An estimate of when a connection's requests were sent. Times are seconds of any clock that never goes back."""

    __slots__ = ("_read_bytes", "_stops")

    def __init__(self) -> None:
        self._read_bytes = 0
        self._stops: deque[tuple[float, int]] = deque()
        """For each pause in reading: when it began, and how much had been read by then."""

    def stopped(self, now_s: float) -> None:
        """Note that reading has paused."""
        stops = self._stops
        # Pauses that are close together count as one.
        if not stops or self._read_bytes - stops[-1][1] >= BUFFERED_BYTES // MAX_STOPS:
            stops.append((now_s, self._read_bytes))

    def received(self, size: int, reading_s: float) -> None:
        """Note that `size` bytes were read, `reading_s` after the end of the last pause."""
        stops = self._stops
        if not stops:
            return
        self._read_bytes += size
        if reading_s > CAUGHT_UP_S:
            stops.clear()
        # Forget the oldest pause once more has been read since the next one than the buffers can have held then.
        while len(stops) > 1 and stops[1][1] + BUFFERED_BYTES <= self._read_bytes:
            stops.popleft()

    def sent_s(self, now_s: float) -> float:
        """Return the earliest time at which the client may have sent what was read last."""
        return self._stops[0][0] if self._stops else now_s
