"""Keeps the last record of each key, for `read_table(latest=True)`.

Within a partition, the last record is the one with the highest offset, as in compaction. A key can be in several
partitions, for example after partitions were added: among their last records, the one with the latest timestamp wins.

Only the keys stay in memory. The records wait in a temporary file until it is known which ones are the last.
"""

import logging
import pickle
from collections.abc import Iterable, Iterator
from itertools import repeat
from tempfile import SpooledTemporaryFile
from typing import IO

from penstock.client.consumer.fetched import new_record
from penstock.client.records import Record
from penstock.client.tables.options import TableConfig
from penstock.client.tables.scan import Chunk, Offsets, chunked

_LOG = logging.getLogger("penstock.client")


def latest_of(chunks: Iterable[Chunk], starts: Offsets, config: TableConfig) -> Iterator[Chunk]:
    """Yield the last record of each key that is no tombstone. All chunks but the last have the offsets `starts`."""
    return chunked(_steps(chunks, config.max_bytes), starts, config)


def _steps(chunks: Iterable[Chunk], memory_bytes: int) -> Iterator[Chunk]:
    # Maps (partition, key) to the timestamp, partition and offset of the key's last record in that partition.
    candidates: dict[tuple[int, bytes], tuple[int, int, int]] = {}
    ends: Offsets = {}
    keyless = 0
    with SpooledTemporaryFile(memory_bytes) as file:
        for records, offsets in chunks:
            last = {(one.partition, one.key): one for one in records if one.key is not None}
            candidates |= {key: (one.timestamp_ms, one.partition, one.offset) for key, one in last.items()}
            live = [tuple(one) for one in last.values() if one.value is not None]
            pickle.dump(sorted(live, key=lambda one: one[1:3]), file)  # by partition and offset
            keyless += sum(one.key is None for one in records)
            ends = offsets
        winners: dict[bytes | None, tuple[int, int, int]] = {}
        for (_, key), candidate in candidates.items():
            winners[key] = max(candidate, winners.get(key, candidate))
        for records in _read_back(file):
            yield [one for one in records if winners[one.key] == (one.timestamp_ms, one.partition, one.offset)], {}
    if keyless:
        _LOG.warning("%d records have no key, and are not among the latest values", keyless)
    yield [], ends


def _read_back(file: IO[bytes]) -> Iterator[list[Record]]:
    size = file.tell()
    file.seek(0)
    while file.tell() < size:
        yield list(map(new_record, repeat(Record), pickle.load(file)))  # noqa: S301 - this process wrote it
