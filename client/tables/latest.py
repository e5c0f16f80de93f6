"""Keeps the last record of each key, for `read_table(latest=True)`.

Within a partition, the last record is the one with the highest offset, as in compaction. A key can be in several
partitions, for example after partitions were added: among their last records, the one with the latest timestamp wins.
A key also has other bytes, and so may move, with each version of its schema. At equal times the newer version wins.

Only the keys stay in memory. The records wait in a temporary file until it is known which ones are the last.
"""

import logging
import pickle
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import repeat
from tempfile import SpooledTemporaryFile
from typing import IO

from penstock.client.consumer.fetched import new_record
from penstock.client.records import Record
from penstock.client.tables.options import TableConfig
from penstock.client.tables.scan import Chunk, Offsets, chunked

_LOG = logging.getLogger("penstock.client")

type _Candidate = tuple[int, int, int]
"""The timestamp, partition and offset of a record."""
type SameKeys = Callable[[Collection[bytes]], Sequence[Sequence[bytes]]]
"""A function that returns each group of keys that are one key in several versions, the oldest first."""


def latest_of(
    chunks: Iterable[Chunk], starts: Offsets, config: TableConfig, same_keys: SameKeys | None = None
) -> Iterator[Chunk]:
    """Yield the last record of each key that is no tombstone. All chunks but the last have the offsets `starts`.

    Without `same_keys`, keys are the same only if their bytes are.
    """
    return chunked(_steps(chunks, config.max_bytes, same_keys), starts, config)


def _steps(chunks: Iterable[Chunk], memory_bytes: int, same_keys: SameKeys | None) -> Iterator[Chunk]:
    # Maps (partition, key) to the key's last record in that partition.
    candidates: dict[tuple[int, bytes], _Candidate] = {}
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
        winners: dict[bytes | None, _Candidate] = {}
        for (_, key), candidate in candidates.items():
            winners[key] = max(candidate, winners.get(key, candidate))
        if same_keys is not None:
            winners.update(_across_versions(same_keys({key for _, key in candidates}), candidates))
        for records in _read_back(file):
            yield [one for one in records if winners[one.key] == (one.timestamp_ms, one.partition, one.offset)], {}
    if keyless:
        _LOG.warning("%d records have no key, and are not among the latest values", keyless)
    yield [], ends


def _across_versions(
    groups: Sequence[Sequence[bytes]], candidates: Mapping[tuple[int, bytes], _Candidate]
) -> Iterator[tuple[bytes, _Candidate]]:
    """Yield each key with the last record of its group."""
    found: dict[bytes, list[_Candidate]] = {key: [] for keys in groups for key in keys}
    for (_, key), candidate in candidates.items() if found else ():
        if key in found:
            found[key].append(candidate)
    for keys in groups:
        by_offset = sorted((at, version, ms, part) for version, key in enumerate(keys) for ms, part, at in found[key])
        last = {part: (ms, version, part, at) for at, version, ms, part in by_offset}
        timestamp_ms, _, partition, offset = max(last.values())
        yield from zip(keys, repeat((timestamp_ms, partition, offset)))


def _read_back(file: IO[bytes]) -> Iterator[list[Record]]:
    size = file.tell()
    file.seek(0)
    while file.tell() < size:
        yield list(map(new_record, repeat(Record), pickle.load(file)))  # noqa: S301 - this process wrote it
