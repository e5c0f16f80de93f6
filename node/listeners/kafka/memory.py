"""The memory that the requests of all Kafka clients take in a node, and the connections that wait for some (ADR 45).

A full node reads nothing more from connections that wait for an answer. But half a request frees nothing, so the others
may finish theirs, from a reserve as large as the limit. Each takes at once all that its request still needs; one that
needs more than the reserve goes alone. Those that wait go on in the order in which they came, one in each turn of the
loop: each has read by the time that the next one is considered. Only who needs nothing passes them. When the
line stands still, slow requests make way for others, but not for each other.
"""

import asyncio
from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

from penstock.node.process.clock import loop_s

STALLED_S = 10.0
"""How long a connection that is silent or slow may keep others waiting in a full node."""


class Reader(Protocol):
    """A connection."""

    @property
    def needed_bytes(self) -> int:
        """The memory that the request which is arriving has yet to take."""
        ...

    @property
    def is_slow(self) -> bool:
        """Whether that request takes longer to arrive than others should wait."""
        ...

    def check_room(self) -> None:
        """Ask again whether to read."""
        ...


R = TypeVar("R", bound=Reader)


class RequestMemory(Generic[R]):
    """Counts bytes of requests that are unanswered or still arriving. Loop thread only."""

    def __init__(self, limit: int, now_s: Callable[[], float] = loop_s) -> None:
        self.limit = limit
        self.used = 0
        self._now_s = now_s
        self._finishing: dict[R, int] = {}
        """Who may go on with its request although the node is full, and with how much. Empty while it is not."""
        self._reserved = 0
        """The sum of these reservations."""
        self._moved_s = now_s()
        """When somebody last got a part of the reserve."""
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
        self.step_out(reader)
        return True

    def step_out(self, reader: R) -> None:
        """The connection does not wait for memory."""
        if reader in self._line:
            del self._line[reader]
            self._stuck.pop(reader, None)
            self._look_soon()

    def arrived(self, reader: R) -> None:
        """The connection holds no part of a request any more."""
        if reader in self._finishing:
            self._reserved -= self._finishing.pop(reader)
            self._look_soon()

    def leave(self, reader: R) -> None:
        """The connection has ended."""
        self.step_out(reader)
        self.arrived(reader)

    def overdue(self, now_s: float) -> list[R]:
        """Let one that is not slow go first if the line has stood still for STALLED_S. Return who must end for it.

        These are as few slow ones as leave it enough of the reserve; none, if all of them would not.
        """
        waiter = next((reader for reader in self._stuck if not reader.is_slow), None)
        if waiter is None or now_s - max(self._stuck[waiter], self._moved_s) <= STALLED_S:
            return []
        self._stuck = {waiter: self._stuck[waiter]} | self._stuck
        self._look_soon()
        slow = sorted((reader for reader in self._finishing if reader.is_slow), key=self._finishing.__getitem__)
        ending, reserved = list[R](), self._reserved
        while not self._fits(waiter.needed_bytes, reserved):
            if not slow:
                return []
            ending.append(slow.pop())
            reserved -= self._finishing[ending[-1]]
        return ending

    def _fits(self, size: int, reserved: int) -> bool:
        return not reserved or reserved + size <= self.limit

    def _reserve(self, reader: R) -> bool:
        """Return whether the connection has all that its request needs. That grows once, when its size is known."""
        size = reader.needed_bytes
        if reader in self._finishing and size <= self._finishing[reader]:
            return True
        self.arrived(reader)
        if size:
            if next(iter(self._stuck), reader) is not reader or not self._fits(size, self._reserved):
                return False
            self._moved_s = self._now_s()
        self._finishing[reader] = size
        self._reserved += size
        return True

    def _look_soon(self) -> None:
        if not self._is_due and (self._stuck if self.is_full else self._line):
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._tell_next)

    def _tell_next(self) -> None:
        self._is_due = False
        reader = next(iter(self._stuck if self.is_full else self._line), None)
        if reader is not None and (not self.is_full or self._reserve(reader)):
            self.step_out(reader)
            reader.check_room()
