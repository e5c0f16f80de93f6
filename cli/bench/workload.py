"""The workload of a benchmark: which records each producer sends, when, and what they contain."""

import random
import struct
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any, NamedTuple

from penstock.client.producer.options import ProducerOptions
from penstock.protocol.keys import partition_of

# ---- The work of a benchmark's producer: how many records it sends, when each is due, and to which partition. Pure.
#
# Times are nanoseconds of the monotonic clock, which the processes of one machine share.

NS = 1_000_000_000
MIN_STAMPED_BYTES = 16
"""Minimum size of a record that contains its due time (see STAMP_BYTES)."""
RECORD_MEMORY = 1024
"""Upper bound of the producer's memory for a record, without its value."""


class BenchmarkPlanError(ValueError):
    """The options contradict each other; the message says how."""


@dataclass(frozen=True, slots=True)
class BenchmarkPhase:
    """Length of a phase: it ends with the limit that is reached first. A producer's plan has exactly one limit."""

    seconds: float | None = None
    records: int | None = None


@dataclass(frozen=True, slots=True)
class BenchmarkPlan:
    """The work of one producer, or of all producers before `share` divides it."""

    topic: str
    partitions: int
    record_bytes: int
    """Size of a record's value."""
    phase: BenchmarkPhase
    """The measured phase."""
    rate: float | None = None
    """Records per second, with due times that do not depend on the cluster. None means as fast as possible."""
    warmup_s: float = 0.0
    """Duration of the same load before the measured phase."""
    keys: int = 0
    """The number of different keys, which are used in turn. With 0, records have no key."""
    compressible: bool = False
    run_id: str = ""
    """8 bytes in hex. Each value starts with them and its due time. If this is empty, values have no such stamp."""
    options: ProducerOptions = field(default_factory=ProducerOptions)
    producer: int = 0
    producers: int = 1

    def check(self) -> None:
        """Raise BenchmarkPlanError if the options contradict each other."""
        if (self.phase.seconds is None) == (self.phase.records is None):
            raise BenchmarkPlanError("give either a duration or a number of records, not both")
        if self.phase.records is not None and self.phase.records < self.producers:
            raise BenchmarkPlanError(
                f"{self.producers} producers need at least {self.producers} records, not {self.phase.records}"
            )
        if self.run_id and self.record_bytes < MIN_STAMPED_BYTES:
            raise BenchmarkPlanError(
                f"records need at least {MIN_STAMPED_BYTES} bytes, because each contains its due time"
            )
        memory = self.options.get("buffer_bytes")
        if memory is not None and memory < self.record_bytes + RECORD_MEMORY:
            raise BenchmarkPlanError(f"{memory} bytes of memory are too few for a record of {self.record_bytes} bytes")

    def share(self, producer: int) -> BenchmarkPlan:
        """Return the part of one producer. All parts together are the whole plan."""
        share = replace(self, producer=producer, rate=None if self.rate is None else self.rate / self.producers)
        records = self.phase.records
        return share if records is None else replace(share, phase=replace(self.phase, records=share.part_of(records)))

    def part_of(self, records: int) -> int:
        """Return how many of all producers' records this one sends. Producers take turns."""
        return records // self.producers + (self.producer < records % self.producers)

    def due_records(self, phase: BenchmarkPhase) -> int:
        """Return how many records are due in a phase. Only for one producer's plan that has a rate."""
        if phase.records is not None:
            return phase.records
        return self.part_of(max(1, round((phase.seconds or 0) * (self.rate or 0) * self.producers)))

    def schedule(self, start_ns: int) -> SendSchedule:
        """Return the due times from `start_ns` on. Producers take turns. Only for a plan with a rate."""
        rate = self.rate or 1.0
        return SendSchedule(start_ns + int(self.producer * NS / (rate * self.producers)), rate)

    def to_json(self) -> dict[str, Any]:
        """Return the plan as a JSON object."""
        return asdict(self)

    @classmethod
    def from_json(cls, content: dict[str, Any]) -> BenchmarkPlan:
        """Create a plan from the output of `to_json`."""
        return cls(**{**content, "phase": BenchmarkPhase(**content["phase"])})


class SendSchedule(NamedTuple):
    """The times at which records are due at a fixed rate: record i at start + i / rate."""

    start_ns: int
    rate: float

    def due(self, now_ns: int) -> int:
        """Return how many records are due at a time."""
        return int((now_ns - self.start_ns) * self.rate / NS) + 1 if now_ns >= self.start_ns else 0

    def due_ns(self, index: int) -> int:
        """Return when a record is due."""
        return self.start_ns + int(index * NS / self.rate)


class RoundRobinPartitions:
    """Assigns a producer's records to partitions in turn, and computes which record is the n-th of a partition.

    With this the due time of an acknowledged record is known without storing anything for each record: the records of a
    partition are acknowledged in the order in which they were sent.
    """

    def __init__(self, partitions: int, keys: Sequence[bytes] = (), first: int = 0) -> None:
        """With keys, record i has key i mod len(keys). Without, it goes to partition (first + i) mod partitions."""
        self.keys: Sequence[bytes | None] = keys or (None,)
        self.partitions: Sequence[int | None]
        """Record i goes to the partition in entry i mod len(partitions). For None, the client chooses by the key."""
        if keys:
            self.partitions = (None,)
            turns = [partition_of(key, partitions) for key in keys]
        else:
            turns = [(first + index) % partitions for index in range(partitions)]
            self.partitions = turns
        # The assignment repeats after `_turns` records. `_slots` has each partition's positions in that cycle.
        self._turns = len(turns)
        self._slots: list[list[int]] = [[] for _ in range(partitions)]
        for slot, partition in enumerate(turns):
            self._slots[partition].append(slot)

    def indexes(self, partition: int, done: int, count: int) -> Sequence[int]:
        """Return the indexes of a partition's next `count` records, after the first `done` ones."""
        slots = self._slots[partition]
        size, turns = len(slots), self._turns
        if size == 1:
            return range(slots[0] + done * turns, slots[0] + (done + count) * turns, turns)
        return [n // size * turns + slots[n % size] for n in range(done, done + count)]


# ---- Keys and values, created before the load begins, and the stamp with a record's due time.
#
# The values in a batch are different from each other, so that they compress only if `compressible` was requested.

POOL_BYTES = 8 * 1024 * 1024
"""Total size of the different values. It is larger than the window in which compression finds repetitions."""
MAX_VALUES = 1 << 16
_WORDS = ("order", "customer", "created", "shipped", "amount", "currency", "address", "pending", "total", "item")
_TEXT_BYTES = 1 << 18
_STAMP = struct.Struct("<8sq")
STAMP_BYTES = _STAMP.size


def make_values(size: int, *, compressible: bool, seed: int) -> list[bytes]:
    """Return different values of `size` bytes: random bytes, or text of a few words. Deterministic for a seed."""
    rng = random.Random(seed)  # noqa: S311 - test data, no secret
    count = min(MAX_VALUES, max(2, POOL_BYTES // max(size, 1)))
    if not compressible:
        pool = rng.randbytes(count * size)
        return [pool[at : at + size] for at in range(0, count * size, size)] if size else [b""]
    text = " ".join(rng.choices(_WORDS, k=_TEXT_BYTES // 8)).encode()
    text *= size // len(text) + 2
    return [text[at : at + size] for at in (rng.randrange(_TEXT_BYTES // 2) for _ in range(min(count, 4096)))]


def make_keys(count: int) -> list[bytes]:
    """Return `count` different keys."""
    return [b"key-%d" % number for number in range(count)]


def stamp(run_id: bytes, due_ns: int) -> bytes:
    """Return the first bytes of a stamped value."""
    return _STAMP.pack(run_id, due_ns)


def due_ns_of(value: bytes, run_id: bytes) -> int | None:
    """Return when the record was due; None if it is from another run."""
    if not value.startswith(run_id) or len(value) < STAMP_BYTES:
        return None
    due_ns: int = _STAMP.unpack_from(value)[1]
    return due_ns
