"""The producers that logs know: reading them, and what a group's writes change in them.

Invariant: `producers` and `known` have the same keys. A producer counts as unknown only if both lack it. Otherwise a
damaged page that hides a producer would make it look unknown, and a retry would be appended a second time.
"""

from collections.abc import Container, Iterator, Mapping
from itertools import zip_longest

from penstock.storage import layout
from penstock.storage.producers import ProducerState
from penstock.storage.rows import Rows
from penstock.storage.types import PartitionKey

Identity = tuple[int, int]
"""Data id and producer id."""


def read_producer(rows: Rows, data: int, producer_id: int) -> ProducerState | None:
    """Return what a log knows about a producer. Raises DamagedStoreError."""
    key = layout.producer_key(data, producer_id)
    body = rows.get("producers", key)
    if body is not None:
        return layout.unpack_producer(body)
    if rows.get("known", key) is not None:
        raise layout.damaged(f"the row of producer {producer_id} of local partition {data} is missing")
    return None


def state_before(
    key: PartitionKey, state: ProducerState | None, base_offset: int, head: layout.BatchHead
) -> ProducerState | None:
    """Return the state of a producer before the newest of its batches, which has this head.

    A producer that was forgotten since then stays forgotten, because it was idle before. But if a marker is undone, its
    transaction is open again, and needs its producer.
    """
    if head.header.control and (state is None or not state.batches):
        return layout.unpack_marker_undo(head.undo)[0]
    if state is None:
        return None
    if not state.batches or state.batches[-1].base_offset != base_offset:
        text = f"the batch at offset {base_offset} of producer {head.header.producer_id} is missing in the producer's"
        raise layout.damaged(f"partition {key}: {text} state")
    return layout.unpack_undo(head.undo, state)


def scan_producers(rows: Rows, data: int) -> Iterator[tuple[int, ProducerState]]:
    """Yield all producers that a log knows. Raises DamagedStoreError."""
    first = layout.LOCAL.pack(data)
    none: tuple[bytes, memoryview] = (b"", memoryview(b""))
    for (key, row), (known, _) in zip_longest(rows.scan("producers", first), rows.scan("known", first), fillvalue=none):
        if key != known:
            raise layout.damaged(f"the row of key {max(key, known).hex()} or the one before it is missing")
        yield layout.read_producer_key(key)[1], layout.unpack_producer(layout.unseal(key, row))


class ProducerRows:
    """The store's producers, with the changes of this group, which are written at its end."""

    def __init__(self, rows: Rows, cache: Mapping[Identity, ProducerState | None]) -> None:
        self.changed: dict[Identity, ProducerState | None] = {}
        self._rows = rows
        self.cache = cache

    def get(self, data: int, producer_id: int) -> ProducerState | None:
        """Return what is known about a producer."""
        identity = (data, producer_id)
        if identity in self.changed:
            return self.changed[identity]
        if identity in self.cache:
            return self.cache[identity]
        return read_producer(self._rows, data, producer_id)

    def set(self, data: int, producer_id: int, state: ProducerState | None) -> None:
        """Change what is known about a producer. None: forget it."""
        self.changed[data, producer_id] = state

    def trim(self, data: int, end: int) -> None:
        """Remove batches from `end` on from all producers.

        Used if there is no undo data that restores the earlier state.
        """
        known = {producer_id for producer_id, _ in scan_producers(self._rows, data)}
        known.update(producer_id for changed, producer_id in self.changed if changed == data)
        for producer_id in known:
            state = self.get(data, producer_id)
            if state is not None and state.batches and state.batches[-1].last_offset >= end:
                kept = tuple(batch for batch in state.batches if batch.last_offset < end)
                self.set(data, producer_id, state._replace(batches=kept) if kept else None)

    def expire(self, position: bytes, before_ms: int, max_rows: int, kept: Container[Identity]) -> bytes:
        """Forget producers that have been idle since `before_ms`, but not those in `kept`. Checks the next few from
        `position` on.

        Returns the position for the next call.
        """
        left = max_rows
        for key in self._rows.keys_from("producers", position):
            if left == 0:
                return key
            left -= 1
            identity = layout.read_producer_key(key)
            state = self.get(*identity)
            if state is not None and state.timestamp_ms < before_ms and identity not in kept:
                self.set(*identity, None)
        return b""

    def flush(self) -> None:
        """Write the changes."""
        put, database = self._rows.txn.put, self._rows.databases["producers"]
        for identity, state in self.changed.items():
            key = layout.producer_key(*identity)
            if state is None:
                self._rows.delete("producers", key)
                self._rows.delete("known", key)
                continue
            if self.cache.get(identity) is None and self._rows.get("known", key) is None:
                self._rows.put("known", key, b"")
            put(key, layout.seal(key, layout.pack_producer(state)), db=database)
