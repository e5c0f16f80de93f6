"""A new producer's first burst: what a program sends before it waits for anything of its own, up to one buffer.

Without the producer's own waits, the event loop would not run during that burst, and no topic would become known. So
programs rely on getting the errors that depend on the topic from the futures or callbacks of these records. The
producer waits for its first topic all the same, because that is faster. It then holds a record that it would refuse, so
that the error takes the same way.
"""

import asyncio
from collections.abc import Iterable

from penstock.client.producer.accumulator import RECORD_OVERHEAD, PendingBatch
from penstock.client.producer.held_records import RECORD_MEMORY


class FirstBurst:
    """Knows whether the first burst goes on. The producer makes each of its own waits within `with burst:`."""

    def __init__(self, buffer_bytes: int) -> None:
        self.is_on = False
        self._left_bytes = buffer_bytes
        self._waits = 0

    def begin(self) -> None:
        """Note that senders must wait for the first topic."""
        if not self.is_on:
            self.is_on = True
            self._end_at_next_turn()

    def settled(self, batch: PendingBatch) -> None:
        """Count a batch that leaves the buffer."""
        if self.is_on:
            self._left_bytes -= _held_bytes(batch)
            self.is_on = self._left_bytes > 0

    def goes_on(self, live: Iterable[PendingBatch]) -> bool:
        """Return whether the burst is on, and one buffer could have held all its records so far."""
        return self.is_on and sum(map(_held_bytes, live)) < self._left_bytes

    def __enter__(self) -> None:
        self._waits += 1

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self._waits -= 1
        if self.is_on and error_type is not GeneratorExit:  # no loop runs when a coroutine is collected
            self._end_at_next_turn()

    def _end_at_next_turn(self) -> None:
        asyncio.get_running_loop().call_soon(self._end_unless_waiting)

    def _end_unless_waiting(self) -> None:
        if not self._waits:
            self.is_on = False


def _held_bytes(batch: PendingBatch) -> int:
    return batch.size - batch.header_bytes + batch.record_count * (RECORD_MEMORY - RECORD_OVERHEAD)
