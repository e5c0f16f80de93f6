"""Stores the state of idempotent producers in the state store (LMDB), and collects a group commit's changes to it.

`data` is the data id, which prefixes a log's keys (see `layout`).

Invariant: the key spaces `producers` and `known` have the same keys. A producer counts as unknown only if both lack it.
Otherwise a damaged page that hides a producer would make it look unknown, and a retry would be appended a second time.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Iterator, Mapping
from itertools import islice, takewhile, zip_longest
from typing import Protocol

from penstock.storage import layout
from penstock.storage.memtable import Memtable
from penstock.storage.producers import ProducerState
from penstock.storage.rows import ChecksummedRows
from penstock.storage.types import LOWEST_PRODUCER_ID

Identity = tuple[int, int]
"""Data id and producer id."""


def read_producer(rows: ChecksummedRows, data: int, producer_id: int) -> ProducerState | None:
    """Return what a log knows about a producer. Raises DamagedStoreError."""
    key = layout.producer_key(data, producer_id)
    body = rows.get("producers", key)
    if body is not None:
        return layout.unpack_producer(body)
    if rows.get("known", key) is not None:
        raise layout.damaged(f"the row of producer {producer_id} of local partition {data} is missing")
    return None


def state_before(
    row: layout.LogRow, state: ProducerState | None, base_offset: int, head: layout.BatchHead
) -> ProducerState | None:
    """Return a producer's state before its newest batch, from the undo data in `head`, that batch's metadata.

    A producer that was forgotten since then stays forgotten, because it was idle before. But if a marker is undone, its
    transaction is open again, and needs its producer.

    Where a repair has rewritten the log, the state may have later batches that were given up (rule 77). Nothing undoes
    those, so they are left out here. A marker that was made for a lost one may even follow them.
    """
    if state is not None and base_offset < row.rewritten_end:
        state = None if head.header.control else _below(state, head.last_offset + 1)
    if head.header.control and (state is None or not state.batches):
        return layout.unpack_marker_undo(head.undo)[0]
    if state is None:
        return None
    if not state.batches or state.batches[-1].base_offset != base_offset:
        text = f"the batch at offset {base_offset} of producer {head.header.producer_id} is missing in the producer's"
        raise layout.damaged(f"partition {row.key}: {text} state")
    return layout.unpack_undo(head.undo, state)


def _below(state: ProducerState, end: int) -> ProducerState | None:
    """Return a producer's state without its batches from `end` on, or None if it has no others."""
    kept = tuple(batch for batch in state.batches if batch.last_offset < end)
    return state._replace(batches=kept) if kept else None


def scan_producers(
    rows: ChecksummedRows, data: int, first_id: int = LOWEST_PRODUCER_ID
) -> Iterator[tuple[int, ProducerState]]:
    """Yield the stored producers of a log from an id on, by rising id. Raises DamagedStoreError."""
    first = layout.producer_key(data, first_id)
    none: tuple[bytes, memoryview] = (b"", memoryview(b""))
    for (key, row), (known_key, _) in zip_longest(
        rows.scan("producers", first), rows.scan("known", first), fillvalue=none
    ):
        if key != known_key:
            raise layout.damaged(f"the row of key {max(key, known_key).hex()} or the one before it is missing")
        yield layout.read_producer_key(key)[1], layout.unpack_producer(layout.unseal(key, row))


def write_producer(rows: ChecksummedRows, data: int, producer_id: int, state: ProducerState | None) -> int:
    """Store what a log knows about a producer, and return by how many the producers have grown. None deletes it."""
    key = layout.producer_key(data, producer_id)
    if state is None:
        rows.delete("known", key)
        return -1 if rows.delete("producers", key) else 0
    old_row = rows.txn.replace(key, layout.seal(key, layout.pack_producer(state)), db=rows.databases["producers"])
    if old_row is None:
        rows.put("known", key, b"")
    if old_row is None or layout.unpack_producer(layout.unseal(key, old_row)).timestamp_ms > state.timestamp_ms:
        rows.put("expiry", layout.expiry_key(state.timestamp_ms, data, producer_id), b"")
    return 1 if old_row is None else 0


def take_expired(rows: ChecksummedRows, after: bytes, before_ms: int, max_rows: int) -> list[bytes]:
    """Remove and return the next keys of `expiry` that are before a time. Their producers may have written since."""
    limit = layout.expiry_key(before_ms, 0, -(2**63))
    later = (key for key in rows.keys_from("expiry", after) if key != after)
    keys = list(islice(takewhile(lambda key: key < limit, later), max_rows))
    for key in keys:
        rows.delete("expiry", key)
    return keys


def list_again(rows: ChecksummedRows, data: int, producer_id: int) -> None:
    """Put a stored producer back into `expiry`. `write_producer` relies on a time no later than that of its row."""
    if (stored := read_producer(rows, data, producer_id)) is not None:
        rows.put("expiry", layout.expiry_key(stored.timestamp_ms, data, producer_id), b"")


class StateRowSource(Protocol):
    """The state store (StateStoreTransaction)."""

    @property
    def rows(self) -> ChecksummedRows:
        """The rows of the state store."""
        ...


class ProducerStateTable:
    """The store's producers, with the changes of this group, which are written at its end."""

    def __init__(
        self, stored: StateRowSource, cache: Mapping[Identity, ProducerState | None], memtables: Mapping[int, Memtable]
    ) -> None:
        self.changed: dict[Identity, ProducerState | None] = {}
        self.cache = cache
        self._stored = stored
        self._memtables = memtables

    def get(self, data: int, producer_id: int) -> ProducerState | None:
        """Return what is known about a producer."""
        identity = (data, producer_id)
        if identity in self.changed:
            return self.changed[identity]
        if identity in self.cache:
            return self.cache[identity]
        memtable = self._memtables.get(data)
        if memtable is not None and producer_id in memtable.producers:
            return memtable.producers[producer_id]
        return read_producer(self._stored.rows, data, producer_id)

    def set(self, data: int, producer_id: int, state: ProducerState | None) -> None:
        """Change what is known about a producer. A state of None deletes it."""
        self.changed[data, producer_id] = state

    def trim(self, data: int, end: int) -> None:
        """Remove batches from `end` on from all producers of a log. Its memtable must be flushed first.

        Used if there is no undo data that restores the earlier state.
        """
        producer_ids = {producer_id for producer_id, _ in scan_producers(self._stored.rows, data)}
        producer_ids.update(producer_id for changed, producer_id in self.changed if changed == data)
        for producer_id in producer_ids:
            state = self.get(data, producer_id)
            if state is not None and state.batches and state.batches[-1].last_offset >= end:
                self.set(data, producer_id, _below(state, end))
