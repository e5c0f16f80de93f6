"""Counts records and bytes by partition and by key, in bounded memory however many there are. Pure.

`KeyCounter` feeds two sketches: one finds the heaviest keys, the other estimates the number of distinct keys.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import NamedTuple
from zlib import crc32

from penstock.client.records import Record
from penstock.protocol.keys import murmur2

# ---- Finds the heaviest keys of any number of records, in bounded memory.
#
# The Misra-Gries sketch for weights, as in "A High-Performance Algorithm for Identifying Frequent Items in Data
# Streams" (Anderson and others, 2017): each key has a counter; when there are too many, the lighter keys are dropped,
# and the others lose as much as the heaviest of those had. So a counter is too low by at most what was taken off,
# which is known. Until then all counts are exact. Here each key has two counters, of records and of bytes, and is kept
# if either is high enough.

MAX_COUNTED_KEYS = 32_768
"""The most keys that have counters. A counter is too low by at most 4/MAX_COUNTED_KEYS of the total: 0.012 %."""
LONGEST_KEY = 256
"""Longer keys are kept as their beginning and a digest."""
SEVERAL = -1
"""Stands in for a key's partition if its records are in more than one."""


class HeavyKeyCount(NamedTuple):
    """A key and its counters."""

    key: bytes
    """The key, or only its beginning if it is long. See `identity_of`."""
    records: float
    size: float
    partition: int
    """Where its records are, or SEVERAL."""


class HeavyKeySketch:
    """A Misra-Gries sketch of the keys with the most records or bytes."""

    def __init__(self, capacity: int = MAX_COUNTED_KEYS) -> None:
        self.missing_records = 0.0
        """The most records that a key may have beyond its counter. If it is 0, all counts are exact."""
        self.missing_size = 0.0
        self._capacity = capacity
        self._keys: dict[bytes, tuple[float, float, int]] = {}
        """Records, bytes and partition by the key's identity. Plain tuples are faster to update for each record."""

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, partition: int, counted: Mapping[bytes, tuple[int, int]], weight: float = 1) -> list[bytes]:
        """Count records and bytes of keys in a partition, `weight` times.

        Return the keys that are new here, or new in this partition.
        """
        keys, new_keys = self._keys, []
        for key, (records, size) in counted.items():
            identity = key if len(key) <= LONGEST_KEY else identity_of(key)
            known = keys.get(identity)
            if known is None:
                keys[identity] = (records * weight, size * weight, partition)
                new_keys.append(key)
                continue
            records_before, bytes_before, key_partition = known
            if key_partition not in (partition, SEVERAL):
                key_partition = SEVERAL
                new_keys.append(key)
            keys[identity] = (records_before + records * weight, bytes_before + size * weight, key_partition)
        while len(self._keys) > self._capacity:
            self._drop_light()
        return new_keys

    def heaviest(self, count: int) -> list[HeavyKeyCount]:
        """Return the keys with the most records, then those that are among the first in bytes only."""
        keys = [HeavyKeyCount(key, *counters) for key, counters in self._keys.items()]
        by_size = sorted(keys, key=lambda key: (-key.size, key.key))[:count]
        by_records = sorted(keys, key=lambda key: (-key.records, key.key))[:count]
        return list(dict.fromkeys([*by_records, *by_size]))

    def _drop_light(self) -> None:
        """Drop at least half of the keys: a quarter at most is heavy in records, and another one in bytes."""
        cutoff = len(self._keys) * 3 // 4
        cutoff_records = sorted([counters[0] for counters in self._keys.values()])[cutoff]
        cutoff_size = sorted([counters[1] for counters in self._keys.values()])[cutoff]
        self._keys = {
            identity: (max(0.0, counters[0] - cutoff_records), max(0.0, counters[1] - cutoff_size), counters[2])
            for identity, counters in self._keys.items()
            if counters[0] > cutoff_records or counters[1] > cutoff_size
        }
        self.missing_records += cutoff_records
        self.missing_size += cutoff_size


def identity_of(key: bytes) -> bytes:
    """Return the key, or the beginning of a long one with its digest."""
    if len(key) <= LONGEST_KEY:
        return key
    return key[: LONGEST_KEY // 2] + "…".encode() + blake2b(key, digest_size=16).hexdigest().encode()


# ---- Estimates how many different keys there are, and keeps a fair selection of them, in bounded memory.
#
# Adaptive sampling (Wegman; Flajolet 1990): a key is selected if its hash is below a limit, however often it comes.
# When there are too many, the limit is halved. So each different key has the same chance, whether it has one record
# or most.

MAX_SAMPLED_KEYS = 8_192
"""The most keys in the sample. At least about half as many remain, so the estimate is off by 1 or 2 % on average."""
_ALL = 1 << 32
_MIX = 0x9E3779B1
"""An odd number near 2**32 divided by the golden ratio. A CRC alone is too regular: it is linear."""


class SampledKey(NamedTuple):
    """A key in the sample of distinct keys."""

    digest: int
    """The key's hash for sampling. The key is in the sample because this is below the limit."""
    murmur: int
    """The key's murmur hash, which decides its partition."""
    partition: int
    """Where its records are, or SEVERAL."""

    def partition_of(self, partitions: int) -> int:
        """Return the partition that producers choose. See penstock.protocol.keys.partition_of."""
        return (self.murmur & 0x7FFFFFFF) % partitions


class DistinctKeyEstimator:
    """An estimate of the number of distinct keys, with a fair sample of them."""

    def __init__(self, capacity: int = MAX_SAMPLED_KEYS) -> None:
        self.selected: dict[bytes, SampledKey] = {}
        """The sampled keys, by identity."""
        self._capacity = capacity
        self._limit = _ALL

    def add(self, partition: int, keys: Iterable[bytes]) -> None:
        """Note that these keys have records in this partition."""
        for key in keys:
            digest = crc32(key) * _MIX % _ALL
            if digest < self._limit:
                self._select(key, digest, partition)

    def _select(self, key: bytes, digest: int, partition: int) -> None:
        identity = identity_of(key)
        known = self.selected.get(identity)
        if known is not None:
            if known.partition != partition:
                self.selected[identity] = known._replace(partition=SEVERAL)
            return
        self.selected[identity] = SampledKey(digest, murmur2(key), partition)
        while len(self.selected) > self._capacity:
            self._limit //= 2
            self.selected = {name: one for name, one in self.selected.items() if one.digest < self._limit}

    @property
    def is_exact(self) -> bool:
        """Whether the sample has all keys."""
        return self._limit == _ALL

    @property
    def count(self) -> int:
        """The approximate number of distinct keys."""
        return len(self.selected) * (_ALL // self._limit)

    def share_moved(self, before: int, after: int) -> float:
        """Return which share of the keys gets another partition when their number changes."""
        keys = self.selected.values()
        return sum(key.partition_of(before) != key.partition_of(after) for key in keys) / max(1, len(keys))

    def share_elsewhere(self, partitions: int) -> float:
        """Return which share of the keys has records that are not where producers put the key now."""
        keys = self.selected.values()
        return sum(key.partition != key.partition_of(partitions) for key in keys) / max(1, len(keys))


# ---- The counts of a topic.


@dataclass(slots=True)
class PartitionSampleCounts:
    """The number of records read of a partition, and the records and bytes that they stand for."""

    read: int = 0
    """Records that were read."""
    records: float = 0.0
    size: float = 0.0
    """The uncompressed size of keys, values and headers in bytes."""
    keyless: float = 0.0
    """Those of `records` that have no key."""

    def add(self, counted: Mapping[bytes | None, tuple[int, int]], weight: float) -> None:
        """Add records and bytes by key, `weight` times."""
        read = sum([one[0] for one in counted.values()])
        self.read += read
        self.records += read * weight
        self.size += sum([one[1] for one in counted.values()]) * weight
        self.keyless += counted.get(None, (0, 0))[0] * weight


@dataclass(slots=True)
class KeyCounter:
    """A counter of records and bytes by partition and by key."""

    partitions: dict[int, PartitionSampleCounts] = field(default_factory=dict)
    heavy: HeavyKeySketch = field(default_factory=HeavyKeySketch)
    different: DistinctKeyEstimator = field(default_factory=DistinctKeyEstimator)

    def add(self, partition: int, records: Iterable[Record], weight: float = 1) -> None:
        """Count records of a partition. Each stands for `weight` records: 1 if all are read."""
        counted: dict[bytes | None, tuple[int, int]] = {}
        for record in records:
            _, _, _, _, key, value, headers, _ = record
            size = len(value or b"") + len(key or b"")
            if headers:
                size += sum(len(name) + len(content or b"") for name, content in headers)
            if key in counted:
                records_before, bytes_before = counted[key]
                counted[key] = records_before + 1, bytes_before + size
            else:
                counted[key] = 1, size
        total = self.partitions.setdefault(partition, PartitionSampleCounts())
        total.add(counted, weight)
        keyed = {key: one for key, one in counted.items() if key is not None}
        self.different.add(partition, self.heavy.add(partition, keyed, weight))

    @property
    def records(self) -> float:
        """How many records there are in all."""
        return sum(one.records for one in self.partitions.values())

    @property
    def size(self) -> float:
        """How many bytes they have."""
        return sum(one.size for one in self.partitions.values())

    @property
    def keyless(self) -> float:
        """How many of them have no key."""
        return sum(one.keyless for one in self.partitions.values())
