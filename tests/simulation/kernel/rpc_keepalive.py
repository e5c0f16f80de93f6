"""The pings of the simulated gRPC, by the options of a channel or server, with gRPC's defaults.

As its transport chttp2 has it in 1.86: a side pings when it has read nothing for `keepalive_time_ms`, and closes when
that ping has no answer within `http2.ping_timeout_ms`, whatever else arrives. `keepalive_timeout_ms` is only the
socket's TCP_USER_TIMEOUT. Pings run on the loop of their process, so one that is paused answers none.
Unlike it: no pings measure the bandwidth. They would only let a silence be noticed sooner.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from tests.simulation.kernel.network import TCP_GIVES_UP_S

Options = Sequence[tuple[str, Any]]
THROTTLED_S = 60.0
"""Between the pings of a client that has sent `max_pings_without_data`."""
TWO_HOURS_MS = 7_200_000


@dataclass(frozen=True, slots=True)
class KeepaliveOptions:
    """What the options of one side say about pings. A limit of 0 is none."""

    time_s: float
    ping_timeout_s: float
    user_timeout_s: float
    permit_without_calls: bool
    max_pings_without_data: int
    max_ping_strikes: int
    min_ping_interval_s: float

    @classmethod
    def of(cls, options: Options, *, is_client: bool) -> KeepaliveOptions:
        given = dict(options)
        time_ms = given.get("grpc.keepalive_time_ms", math.inf if is_client else TWO_HOURS_MS)
        timeout_s = given.get("grpc.keepalive_timeout_ms", 20_000) / 1000
        return cls(
            time_s=time_ms / 1000,
            ping_timeout_s=given.get("grpc.http2.ping_timeout_ms", 60_000) / 1000,
            user_timeout_s=TCP_GIVES_UP_S if time_ms == math.inf else timeout_s,
            permit_without_calls=bool(given.get("grpc.keepalive_permit_without_calls", 0)),
            max_pings_without_data=given.get("grpc.http2.max_pings_without_data", 2) if is_client else 0,
            max_ping_strikes=0 if is_client else given.get("grpc.http2.max_ping_strikes", 2),
            min_ping_interval_s=given.get("grpc.http2.min_ping_interval_without_data_ms", 300_000) / 1000,
        )


class Keepalive:
    """The pings of one side of a connection. Its wire sets `read_at` and `has_sent_data`."""

    def __init__(
        self,
        options: KeepaliveOptions,
        loop: asyncio.AbstractEventLoop,
        has_calls: Callable[[], bool],
        ping: Callable[[], None],
        give_up: Callable[[str], None],
    ) -> None:
        self.read_at = loop.time()
        self.has_sent_data = False
        """Since the last ping, in either direction."""
        self._options = options
        self._loop = loop
        self._has_calls = has_calls
        self._ping = ping
        self._give_up = give_up
        self._pings = self._strikes = 0
        """Sent, and received too early, since data was sent."""
        self._sent_at = self._received_at = -math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._wait_until(self.read_at + options.time_s)

    def stop(self) -> None:
        """The connection has ended."""
        if self._timer is not None:
            self._timer.cancel()

    def on_answer(self) -> None:
        """The ping was answered."""
        self.stop()
        self._wait_until(self._loop.time() + self._options.time_s)

    def on_ping(self) -> None:
        """The other side has pinged. A server closes the connection of a client that does so too often."""
        options, now = self._options, self._loop.time()
        self._count_anew_after_data()
        is_allowed = options.permit_without_calls or self._has_calls()
        self._strikes += now < self._received_at + (options.min_ping_interval_s if is_allowed else TWO_HOURS_MS / 1000)
        self._received_at = now
        if 0 < options.max_ping_strikes < self._strikes:
            self._give_up("too many pings")

    def _count_anew_after_data(self) -> None:
        if self.has_sent_data:
            self.has_sent_data = False
            self._pings = self._strikes = 0
            self._received_at = -math.inf

    def _wait_until(self, when: float) -> None:
        if when != math.inf:
            self._timer = self._loop.call_at(when, self._look, when)

    def _look(self, due: float) -> None:
        options, now = self._options, self._loop.time()
        self._count_anew_after_data()
        is_throttled = 0 < options.max_pings_without_data <= self._pings and now < self._sent_at + THROTTLED_S
        if self.read_at + options.time_s > due:
            self._wait_until(self.read_at + options.time_s)
        elif is_throttled or not (options.permit_without_calls or self._has_calls()):
            self._wait_until(now + options.time_s)
        else:
            self._pings += 1
            self._sent_at = now
            self._timer = self._loop.call_later(options.ping_timeout_s, self._give_up, "ping timeout")
            self._ping()
