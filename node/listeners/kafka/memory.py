"""The memory that the requests of all Kafka clients take in a node, and the connections that wait for some.

A full node reads nothing more from connections that already hold something. But half a request frees nothing, so one
connection at a time may finish its own. Those that wait go on in the order in which they came, one in each turn of the
loop: each has read by the time that the next one is considered.
"""

import asyncio
from typing import Protocol


class Reader(Protocol):
    """A connection."""

    def check_room(self) -> None:
        """Ask again whether to read."""
        ...


class RequestMemory:
    """Counts bytes of requests that are unanswered or still arriving. Loop thread only."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.used = 0
        self.finishing: Reader | None = None
        """Who may go on with its request although the node is full."""
        self._line: dict[Reader, bool] = {}
        """Who waits, and whether it waits for no answer, which would free some of its memory."""
        self._is_due = False

    def count(self, size: int) -> None:
        """So much more is used; less, if negative."""
        self.used += size
        self._look_soon()

    def may_read(self, reader: Reader, *, has_unanswered: bool) -> bool:
        """Return whether a connection that holds memory may take more. If not, it is told when to ask again."""
        if self.used > self.limit:
            if has_unanswered or self.finishing not in (None, reader):
                self._line[reader] = not has_unanswered
                return False
            self.finishing = reader
        self._line.pop(reader, None)
        return True

    def arrived(self, reader: Reader) -> None:
        """The connection holds no part of a request any more."""
        if self.finishing is reader:
            self.finishing = None
            self._look_soon()

    def leave(self, reader: Reader) -> None:
        """The connection has ended."""
        self._line.pop(reader, None)
        self.arrived(reader)

    def _look_soon(self) -> None:
        if self._line and not self._is_due and (self.used <= self.limit or self.finishing is None):
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._tell_next)

    def _tell_next(self) -> None:
        self._is_due = False
        has_room, may_finish = self.used <= self.limit, self.finishing is None
        reader = next((one for one, is_stuck in self._line.items() if has_room or (is_stuck and may_finish)), None)
        if reader is not None:
            del self._line[reader]
            reader.check_room()
            self._look_soon()
