"""What a store must hold: the store in memory, and all that it has been since the real one was last synced.

After a recovery each log is as in one of these images, whole. Logs may be as in different ones.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from itertools import combinations
from typing import Any

from penstock.storage import (
    Append,
    ExpireProducers,
    Log,
    Outcome,
    PartitionKey,
    Store,
    StoreFullError,
    StoreIdentity,
    Write,
)
from penstock.storage.producers import ProducerState
from tests.simulation.store.drawing import KEYS
from tests.simulation.store.group import MemoryGroup
from tests.simulation.store.memory import Image, MemoryLog, MemoryStore, Row
from tests.simulation.store.observing import PRODUCERS, stored_rows
from tests.violation import Violation

EVERYTHING = 2**62


class Expected:
    """Follows the real store through its commits and its ends."""

    def __init__(self, identity: StoreIdentity) -> None:
        self.store = MemoryStore(Image(identity, {}), "commit")
        self._possible = [self.store.image]  # the oldest that a recovery may find, and all later ones
        self._acknowledged = 0  # place of the last one that was acknowledged
        self._expired_ms = -EVERYTHING  # producers that are idle since before this may be gone in any of them

    def in_flight(self, writes: Sequence[Write], *, may_be_full: bool) -> None:
        """The process has ended in a commit. On a full disk a group is performed in parts, and any write can fail."""
        self._note_expiry(writes)
        for end in range(1, len(writes) + 1) if may_be_full else (len(writes),):
            for refused in _subsets(range(end)) if may_be_full else ((),):
                self._try(writes[:end], refused)

    def acknowledged(
        self, writes: Sequence[Write], refused: Collection[int], *, in_parts: bool, is_expiring: bool
    ) -> list[Outcome]:
        """Perform a group. `refused`: the places of the writes for which there was no room.

        `is_expiring`: the real store has left producers to its sweeps. Outdated rows can make it need more steps.
        """
        self._note_expiry(writes)
        for end in range(1, len(writes)) if in_parts else ():
            self._try(writes[:end], refused)
        outcomes = _perform(self.store, writes, refused)
        if self.store.expiring_ms is None:  # else the real store may have forgotten others so far
            self._possible.append(self.store.image)
            if not is_expiring:
                self._acknowledged = len(self._possible) - 1
        while self.store.expiring_ms is not None:
            _perform(self.store, [ExpireProducers(self.store.expiring_ms)], ())
        return outcomes

    def _try(self, writes: Sequence[Write], refused: Collection[int]) -> None:
        trial = MemoryStore(self.store.image, "commit")
        _perform(trial, [_for(trial, write) for write in writes], refused)
        self._possible.append(trial.image)

    def _note_expiry(self, writes: Sequence[Write]) -> None:
        """The state store forgets producers at once, even if what their logs have in the journal is lost."""
        times = (write.before_ms for write in writes if isinstance(write, ExpireProducers))
        self._expired_ms = max([self._expired_ms, *times])

    def synced(self) -> None:
        """All that was acknowledged is durable."""
        self._possible, self._acknowledged, self._expired_ms = [self.store.image], 0, -EVERYTHING

    def may_lose(self) -> None:
        """What was not synced may be gone."""
        self._acknowledged = 0

    def seen(self, store: Store) -> None:
        """The process ends, and its readers have seen these logs. At level `commit`, they must not go back."""
        for log in store.logs():
            before = self.store.image.rows.get(log.local)
            if before is not None and before.state != log.state:
                self._possible = [_without(image, before) for image in self._possible]

    def recovered(self, store: Store) -> None:
        """Go on from what a recovery has found. Raises as `rows_of`."""
        image = Image(store.identity, self.rows_of(store), store.next_id, store.start_ids())
        self.store = MemoryStore(image, "commit")
        self.synced()

    def rows_of(self, store: Store) -> dict[int, Row]:
        """Return the rows that a recovery has found. Raises Violation, DamagedStoreError."""
        images = self._possible[self._acknowledged :][::-1]
        rows = [self._row_of(store, key, images) for key in KEYS]
        if store.start_ids() not in [image.starts for image in images]:
            raise Violation("start ids: they are not those that were recorded")
        return {row.local: row for row in sorted(filter(None, rows), key=lambda row: row.local)}

    def _row_of(self, store: Store, key: PartitionKey, images: list[Image]) -> Row | None:
        log = store.log(key)
        rows = [next((row for row in image.rows.values() if row.key == key), None) for image in images]
        if log is None:
            if None in rows:
                return None
            raise Violation(f"lost: partition {key} is gone")
        content, producers = _content(log), _producers(log)
        for row in rows:
            if row is not None and row.state == log.state and self._has_only_expired(row, producers):
                left = row._replace(producers=producers)
                if _content(MemoryLog(self.store, left)) == content:
                    return left
        states = list(dict.fromkeys(row and row.state for row in rows))
        if log.state in states:
            raise Violation(f"wrong content: partition {key} at {log.state}, with the producers {producers}")
        raise Violation(f"lost or torn: partition {key} is at {log.state}, not at one of {states}")

    def _has_only_expired(self, row: Row, producers: dict[int, ProducerState]) -> bool:
        gone = {one: state for one, state in row.producers.items() if one not in producers}
        are_due = all(state.timestamp_ms < self._expired_ms and one not in row.open for one, state in gone.items())
        return are_due and producers | gone == row.producers


def _perform(store: MemoryStore, writes: Sequence[Write], refused: Collection[int]) -> list[Outcome]:
    group, error = MemoryGroup(store, None), StoreFullError("the disk is full")
    outcomes = [group.refuse(one, error) if at in refused else group.perform(one) for at, one in enumerate(writes)]
    group.publish()
    return outcomes


def _for(store: MemoryStore, write: Any) -> Write:
    """Return the write with this store's handle of its log."""
    log = next((log for log in store.logs() if hasattr(write, "log") and log.local == write.log.local), None)
    if log is None:
        return write
    return write._replace(log=log) if isinstance(write, Append) else replace(write, log=log)


def _subsets(places: range) -> Iterator[tuple[int, ...]]:
    for count in range(len(places) + 1):
        yield from combinations(places, count)


def _without(image: Image, row: Row) -> Image:
    """Return an image in which no log matches where it had this row."""
    found = image.rows.get(row.local)
    if found is None or found.state != row.state:
        return image
    return image._replace(rows={**image.rows, row.local: row._replace(state=row.state._replace(log_end_offset=-1))})


def _content(log: Log) -> list[object]:
    data = log.stored_rows(0, 0, 0).content
    return [log.local, data, stored_rows(log, 0, EVERYTHING, EVERYTHING), log.epochs(), sorted(log.open_transactions())]


def _producers(log: Log) -> dict[int, ProducerState]:
    return {one: state for one in PRODUCERS if (state := log.producer(one)) is not None}
