"""Counts the producers that the state store (LMDB) has for each data id, so that their space can be attributed.

A data id prefixes the keys of a log (see `layout`). Each request id is a producer. The counts are stored in the
transaction that changes the rows, so a start need not read the producers. If the counts do not add up to the number
of rows, as in a store that an older version has written, sweeps count them again in the background.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import islice

from penstock.storage import layout
from penstock.storage.rows import ChecksummedRows

PRODUCER_BYTES = 220
"""What a request id takes of a store's capacity: its three rows, and the unused parts of their pages."""
COUNTED_AT_ONCE = 512
"""The number of rows that one sweep counts, so that it never delays appends for long."""
_PREFIX = b"prod"
"""The beginning of the keys of the counts in the key space `store`. The data id follows."""


class StoredProducerCounts:
    """The number of rows in `producers` by data id, also of garbage. It belongs to the thread that commits."""

    def __init__(self, rows: ChecksummedRows) -> None:
        self.by_data = Counter(_stored_counts(rows))
        self.uncounted_from: bytes | None = None
        """While the rows are counted again: the first key that `by_data` does not include."""
        if self.by_data.total() != rows.count("producers"):
            self.by_data, self.uncounted_from = Counter(), b""

    def includes(self, key: bytes) -> bool:
        """Return whether a row with this key is counted already, so that its creation or deletion changes a count."""
        return self.uncounted_from is None or key < self.uncounted_from

    def write(self, rows: ChecksummedRows, changes: Mapping[int, int]) -> None:
        """Store the counts as they are after these changes. Incomplete ones are not stored."""
        if self.uncounted_from is None:
            _put_counts(rows, ((data, self.by_data[data] + change) for data, change in changes.items()))

    def apply(self, changes: Mapping[int, int]) -> None:
        """Apply changes that were committed."""
        for data, change in changes.items():
            self.by_data[data] += change
            if self.by_data[data] <= 0:
                del self.by_data[data]

    def count_next(self, rows: ChecksummedRows, first: bytes) -> set[int]:
        """Count some rows from `uncounted_from` on, which is `first`. Return their data ids, or none at the end."""
        keys = list(islice(rows.keys_from("producers", first), COUNTED_AT_ONCE))
        counted = Counter(layout.read_producer_key(key)[0] for key in keys)
        self.apply(counted)
        self.uncounted_from = keys[-1] + b"\0" if keys else first
        return set(counted)

    def write_all(self, rows: ChecksummedRows) -> None:
        """Replace the stored counts, when all rows have been counted again."""
        _put_counts(rows, [(data, self.by_data[data]) for data in {*_stored_counts(rows), *self.by_data}])


def _stored_counts(rows: ChecksummedRows) -> dict[int, int]:
    return {
        layout.LOCAL.unpack(key.removeprefix(_PREFIX))[0]: layout.U64.unpack(body)[0]
        for key, body in [(key, layout.unseal(key, row)) for key, row in rows.scan("store", _PREFIX)]
    }


def _put_counts(rows: ChecksummedRows, counts: Iterable[tuple[int, int]]) -> None:
    for data, count in counts:
        key = _PREFIX + layout.LOCAL.pack(data)
        if count > 0:
            rows.put("store", key, layout.U64.pack(count))
        else:
            rows.delete("store", key)
