"""The memory that the requests of all Kafka clients take in a node, and the connections that wait for some (ADR 45).

A full node reads nothing more from connections that wait for an answer. But half a request frees nothing, so the others
may finish theirs, from a reserve as large as the limit. Each takes at once all that its request still needs; one that
needs more than the reserve goes alone. Those that wait go on in the order in which they came, one in each turn of the
loop: each has read by the time that the next one is considered. Only who needs nothing passes them.
"""

import asyncio
from collections.abc import Callable
from typing import Generic, NamedTuple, Protocol, TypeVar

from penstock.node.process.clock import loop_s

STALLED_S = 10.0
"""How long a connection may keep others waiting in a full node."""


class Reader(Protocol):
    """A connection."""

    @property
    def held_bytes(self) -> int:
        """The memory of the request that is arriving."""
        ...

    @property
    def needed_bytes(self) -> int:
        """What that request will take beyond this."""
        ...

    def check_room(self) -> None:
        """Ask again whether to read."""
        ...


R = TypeVar("R", bound=Reader)


class _Reservation(NamedTuple):
    size: int
    since_s: float


class RequestMemory(Generic[R]):
    """Counts bytes of requests that are unanswered or still arriving. Loop thread only."""

    def __init__(self, limit: int, now_s: Callable[[], float] = loop_s) -> None:
        self.limit = limit
        self.used = 0
        self._now_s = now_s
        self._finishing: dict[R, _Reservation] = {}
        """Who may go on with its request although the node is full. Empty while it is not."""
        self._reserved = 0
        """The sum of these reservations."""
        self._line: dict[R, None] = {}
        """Who waits for room."""
        self._stuck: dict[R, float] = {}
        """Those of them that wait for no answer, which would free some of their memory, and since when."""
        self._is_due = False

    @property
    def is_full(self) -> bool:
        """Whether more than the limit is used."""
        return self.used > self.limit

    def count(self, size: int) -> None:
        """So much more is used; less, if negative."""
        self.used += size
        if self._finishing and not self.is_full:
            self._finishing.clear()
            self._reserved = 0
        self._look_soon()

    def may_read(self, reader: R, *, has_unanswered: bool) -> bool:
        """Return whether a connection that holds memory may take more. If not, it is told when to ask again."""
        if self.is_full and (has_unanswered or not self._reserve(reader)):
            self._line[reader] = None
            if not has_unanswered:
                self._stuck.setdefault(reader, self._now_s())
            return False
        self._step_out(reader)
        return True

    def arrived(self, reader: R) -> None:
        """The connection holds no part of a request any more."""
        if reader in self._finishing:
            self._reserved -= self._finishing.pop(reader).size
            self._look_soon()

    def leave(self, reader: R) -> None:
        """The connection has ended."""
        self._step_out(reader)
        self.arrived(reader)

    def overdue(self, now_s: float) -> list[R]:
        """Return those whose requests have been arriving in a full node for STALLED_S, if others suffer from it.

        Others do if one has waited as long for the reserve, or if any wait while these take most of the memory.
        """
        long_ago_s = now_s - STALLED_S
        slow = [reader for reader, reservation in self._finishing.items() if reservation.since_s < long_ago_s]
        if self._line and sum(reader.held_bytes for reader in slow) > self.limit // 2:
            return slow
        if next(iter(self._stuck.values()), now_s) < long_ago_s:
            return [reader for reader in slow if self._finishing[reader].size]
        return []

    def _reserve(self, reader: R) -> bool:
        """Return whether the connection has all that its request needs. That grows once, when its size is known."""
        size = reader.needed_bytes
        if reader in self._finishing and size <= self._finishing[reader].size:
            return True
        self.arrived(reader)
        is_next = next(iter(self._stuck), reader) is reader
        if size and not (is_next and (not self._reserved or self._reserved + size <= self.limit)):
            return False
        self._finishing[reader] = _Reservation(size, self._now_s())
        self._reserved += size
        return True

    def _step_out(self, reader: R) -> None:
        if reader in self._line:
            del self._line[reader]
            self._stuck.pop(reader, None)
            self._look_soon()

    def _look_soon(self) -> None:
        if not self._is_due and (self._stuck if self.is_full else self._line):
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._tell_next)

    def _tell_next(self) -> None:
        self._is_due = False
        reader = next(iter(self._stuck if self.is_full else self._line), None)
        if reader is not None and (not self.is_full or self._reserve(reader)):
            self._step_out(reader)
            reader.check_room()
