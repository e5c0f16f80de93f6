"""Tracks a subscriber's unacknowledged responses, and which offsets may therefore be committed. Pure.

Responses may be acknowledged in any order. Invariant: what is committed for a partition never passes a record of a
response that is not acknowledged. So nothing is lost if the client stops in the middle.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

type Partition = tuple[str, int]
"""A topic's name and a partition's number."""


class ResponseEndOffset(NamedTuple):
    """Where the records of a response end in a partition."""

    offset: int
    """The offset of the next record."""
    leader_epoch: int
    """The leader epoch of the last record."""


@dataclass(slots=True)
class _UnacknowledgedResponse:
    """A response that is not acknowledged."""

    records: int
    sent_ms: int
    partitions: frozenset[Partition]
    lost: set[Partition] = field(default_factory=set)
    """The response's partitions that the member no longer owns."""


class UnacknowledgedDeliveryTracker:
    """The responses of one stream that are not acknowledged, and the offsets that may be committed."""

    def __init__(self) -> None:
        self.records = 0
        """The number of unacknowledged records."""
        self._last = 0
        self._sent: dict[int, _UnacknowledgedResponse] = {}
        """The unacknowledged responses by number, oldest first."""
        self._waiting: dict[Partition, deque[tuple[int, ResponseEndOffset]]] = {}
        """For each partition, number and end offset of the responses that cannot be committed yet, oldest first."""
        self._done: dict[Partition, ResponseEndOffset] = {}
        """The offsets that may be committed and are not yet."""

    def send(self, ends: Mapping[Partition, ResponseEndOffset], records: int, now_ms: int) -> int:
        """Note that a response is sent. Return its number."""
        self._last += 1
        self._sent[self._last] = _UnacknowledgedResponse(records, now_ms, frozenset(ends))
        self.records += records
        for partition, end in ends.items():
            self._waiting.setdefault(partition, deque()).append((self._last, end))
        return self._last

    def acknowledge(self, number: int, *, all_before: bool = False) -> tuple[Partition, ...]:
        """Note that a response is processed. Return those of its partitions that the member has lost.

        Raises INVALID_ARGUMENT if there was no such response. Repeating it changes nothing.
        """
        if not 0 < number <= self._last:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"the stream has sent no response with the number {number}")
        lost = set[Partition]()
        for acknowledged in [earlier for earlier in self._sent if earlier <= number] if all_before else [number]:
            sent = self._sent.pop(acknowledged, None)
            if sent is not None:
                self.records -= sent.records
                lost |= sent.lost
                for partition in sent.partitions - sent.lost:
                    self._advance(partition)
        return tuple(sorted(lost))

    def _advance(self, partition: Partition) -> None:
        """Advance a partition's committable offset up to its first unacknowledged response."""
        waiting = self._waiting[partition]
        while waiting and waiting[0][0] not in self._sent:
            self._done[partition] = waiting.popleft()[1]
        if not waiting:
            del self._waiting[partition]

    def due(self) -> dict[Partition, ResponseEndOffset]:
        """Return the offsets that may be committed and are not yet."""
        return dict(self._done)

    def committed(self, ends: Mapping[Partition, ResponseEndOffset]) -> None:
        """Note that these offsets are committed."""
        for partition, end in ends.items():
            if self._done.get(partition) == end:
                del self._done[partition]

    def lose(self, partitions: Iterable[Partition]) -> None:
        """Forget partitions that the member has lost. Their next owners get the unacknowledged records again."""
        for partition in partitions:
            for number, _ in self._waiting.pop(partition, ()):
                if number in self._sent:
                    self._sent[number].lost.add(partition)
            self._done.pop(partition, None)

    def has(self, partitions: Iterable[Partition]) -> bool:
        """Whether some records of these partitions are not acknowledged."""
        return any(partition in self._waiting for partition in partitions)

    @property
    def responses(self) -> int:
        """How many responses are not acknowledged."""
        return len(self._sent)

    @property
    def oldest_ms(self) -> int | None:
        """When the oldest unacknowledged response was sent, or None if all are acknowledged."""
        return next((sent.sent_ms for sent in self._sent.values()), None)


# ---- Lingering: how long a group member's next response waits for more records.
# Many clients handle one response, acknowledge it, and read the next. If each record came in a response of its own,
# they would wait for a commit after each, and fall behind. So while a response is not acknowledged, the next one waits
# a little for more records. The more responses a client has not acknowledged, the longer it takes to reach a new one,
# and the longer the next one waits.

STEP_S = 0.05
"""The wait for each unacknowledged response."""
MOST_S = 0.25


def gathering_s(unacknowledged: int, fetched: int, most: int) -> float:
    """Return how long to wait for more records. The caller stops waiting once all responses are acknowledged.

    `unacknowledged` counts responses, `fetched` the records that are ready, `most` those that fit in a response.
    """
    return 0.0 if fetched >= most or most == 1 else min(unacknowledged * STEP_S, MOST_S)
