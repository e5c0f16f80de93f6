"""Computes how a topic's records spread over partitions and keys, and the advice of `penstock topic keys`. Pure."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from penstock.cli.keys.sketches import SEVERAL, KeyCounter
from penstock.protocol.printable import command_line


class LogSize(NamedTuple):
    """The number of records and bytes in the log of a partition."""

    partition: int
    records: int
    size: int | None
    """The stored size in bytes, or None if the leader did not report it."""


@dataclass(frozen=True, slots=True)
class PartitionShare:
    """The records and bytes of a partition, and its share of the topic."""

    partition: int
    records: int
    """The number of records in the log. Unless all were read, transaction markers are counted too."""
    size: int | None
    """See LogSize."""
    share: float
    """The partition's share of the topic's records."""


@dataclass(frozen=True, slots=True)
class HeavyKeyShare:
    """A key with many records or bytes, and its shares of the topic."""

    key: bytes
    """The key. A long key is shortened to its beginning and a digest."""
    records_share: float
    size_share: float
    partition: int | None
    """The key's partition, or None if its records are in several."""


@dataclass(frozen=True, slots=True)
class KeyDistribution:
    """The distribution of a topic's records over partitions and keys. Without records, all shares are 0."""

    partitions: tuple[PartitionShare, ...]
    keys: tuple[HeavyKeyShare, ...]
    """The keys with the most records, followed by those that are heavy only in bytes."""
    error: float
    """By how much the shares of keys may be too low, because not all keys could be counted; not the sample's error."""
    read: int
    """Records that were read."""
    is_complete: bool
    """All records of the topic were read."""
    keyless_share: float
    different_keys: int
    is_exact: bool
    """`different_keys` is an exact count, not an estimate."""
    elsewhere_share: float
    """The share of keys that have records in another partition than producers choose now."""

    @property
    def records(self) -> int:
        """Records in the topic."""
        return sum(one.records for one in self.partitions)


def spread_of(tally: KeyCounter, logs: Iterable[LogSize], shown_keys: int, *, is_complete: bool) -> KeyDistribution:
    """Turn the counts into shares. If all records were read (`is_complete`), `logs` supply only the sizes in bytes."""
    counts = tally.partitions
    if is_complete:
        logs = [one._replace(records=counts[one.partition].read if one.partition in counts else 0) for one in logs]
    logs = list(logs)
    total = max(1, sum(records for _, records, _ in logs))
    records, size = tally.records or 1, tally.size or 1
    different, heavy = tally.different, tally.heavy
    keys = [
        HeavyKeyShare(
            one.key, one.records / records, one.size / size, None if one.partition == SEVERAL else one.partition
        )
        for one in heavy.heaviest(shown_keys)
    ]
    # The keys after the first `shown_keys` are heavy only in bytes. They stay if their records are large.
    keys[shown_keys:] = [one for one in keys[shown_keys:] if one.size_share >= 2 * one.records_share]
    return KeyDistribution(
        tuple(PartitionShare(partition, count, size_bytes, count / total) for partition, count, size_bytes in logs),
        tuple(keys),
        max(heavy.missing_records / records, heavy.missing_size / size),
        sum(one.read for one in counts.values()),
        is_complete,
        tally.keyless / records,
        different.count,
        different.is_exact,
        different.share_elsewhere(len(logs)),
    )


# ---- Says what the spread of a topic's keys will lead to, and what to do.

BUSY = 1.5
"""A partition with this many times the average number of records is a bottleneck."""
UNEVEN = 2.0
"""Replaces BUSY if there is no heavy key, because smaller differences are then due to chance."""
FEW_RECORDS = 1_000
"""With fewer records, differences between partitions say nothing."""
NOTEWORTHY = 0.01
SHOWN_KEYS = 3
SHOWN_PARTITIONS = 8


class KeySkewFinding(StrEnum):
    """The kinds of findings about the distribution of keys."""

    EMPTY = "EMPTY"
    HEAVY_KEY = "HEAVY_KEY"
    UNEVEN = "UNEVEN"
    FEW_KEYS = "FEW_KEYS"
    IDLE_PARTITIONS = "IDLE_PARTITIONS"
    KEYS_ELSEWHERE = "KEYS_ELSEWHERE"
    NO_KEYS = "NO_KEYS"
    SOME_WITHOUT_KEY = "SOME_WITHOUT_KEY"
    EVEN = "EVEN"


class KeySkewAdvice(NamedTuple):
    """A finding in words."""

    finding: KeySkewFinding
    text: str


def advise(topic: str, spread: KeyDistribution, name: Callable[[bytes], str]) -> list[KeySkewAdvice]:
    """Return the findings, the most important first. `name` formats a key."""
    if not spread.records:
        return [KeySkewAdvice(KeySkewFinding.EMPTY, "there are no records yet")]
    findings = [*_heavy(spread, name)] or [*_uneven(spread)]
    findings += [*_idle(spread), *_elsewhere(topic, spread), *_keyless(spread)]
    return findings or [KeySkewAdvice(KeySkewFinding.EVEN, "the keys are spread well: nothing to do")]


def percent(share: float) -> str:
    """Return a share in whole percent; small ones with a digit more."""
    return f"{share * 100:.0f} %" if share >= 0.1 or not share else f"{max(share * 100, 0.1):.1f} %"


def named(numbers: Iterable[int]) -> str:
    """Name partitions: "partition 3", "partitions 3, 4 and 7"."""
    texts = [str(number) for number in numbers]
    if len(texts) > SHOWN_PARTITIONS:
        texts = [*texts[: SHOWN_PARTITIONS - 1], f"{len(texts) - SHOWN_PARTITIONS + 1} others"]
    if len(texts) == 1:
        return f"partition {texts[0]}"
    return f"partitions {', '.join(texts[:-1])} and {texts[-1]}"


def _heavy(spread: KeyDistribution, name: Callable[[bytes], str]) -> Iterator[KeySkewAdvice]:
    """Find keys that make their partition a bottleneck: with such a key, it has BUSY times the average load."""
    if len(spread.partitions) == 1:
        return
    min_share = (BUSY - 1) / (len(spread.partitions) - 1)
    keys = [one for one in spread.keys if one.partition is not None and _weight(one) >= min_share]
    keys = [one for one in keys if _weight(one) * 2 >= max(map(_weight, keys))][:SHOWN_KEYS]
    if not keys:
        return
    texts = [f"key `{name(key.key)}` has {_share_text(key)}" for key in keys]
    where = named(sorted({key.partition for key in keys if key.partition is not None}))
    yield KeySkewAdvice(
        KeySkewFinding.HEAVY_KEY,
        f"{', '.join(texts)}: {where} will be the limit. More partitions do not help. Give such a key a second part "
        "that still keeps the order you need, such as a customer's number",
    )


def _weight(key: HeavyKeyShare) -> float:
    return max(key.records_share, key.size_share)


def _share_text(key: HeavyKeyShare) -> str:
    if key.records_share * 2 >= key.size_share:
        return f"{percent(key.records_share)} of the records"
    return f"{percent(key.size_share)} of the bytes"


def _uneven(spread: KeyDistribution) -> Iterator[KeySkewAdvice]:
    top = max(spread.partitions, key=lambda one: one.records)
    times = top.share * len(spread.partitions)
    is_known = spread.records >= FEW_RECORDS and spread.keyless_share < 0.5  # producers fill one batch after the other
    if times >= UNEVEN and is_known and _usable_partitions(spread) == len(spread.partitions):
        yield KeySkewAdvice(
            KeySkewFinding.UNEVEN,
            f"partition {top.partition} has {times:.1f} times the average, and no single key is the cause: busy keys "
            "meet there by chance, or producers name the partition. Another number of partitions moves the keys",
        )


def _usable_partitions(spread: KeyDistribution) -> int:
    """How many partitions can have records."""
    partitions = len(spread.partitions)
    return partitions if spread.keyless_share else min(partitions, spread.different_keys)


def _idle(spread: KeyDistribution) -> Iterator[KeySkewAdvice]:
    idle = [one.partition for one in spread.partitions if not one.records]
    if not idle:
        return
    if spread.is_complete and _usable_partitions(spread) < len(spread.partitions):
        count = spread.different_keys
        text = f"there {'is' if count == 1 else 'are'} only {count} different key{'s' * (count != 1)}"
        yield KeySkewAdvice(KeySkewFinding.FEW_KEYS, f"{text}, so {named(idle)} cannot get records. Choose a finer key")
    else:
        yield KeySkewAdvice(
            KeySkewFinding.IDLE_PARTITIONS, f"{named(idle)} ha{'s' if len(idle) == 1 else 've'} no records"
        )


def _elsewhere(topic: str, spread: KeyDistribution) -> Iterator[KeySkewAdvice]:
    if spread.elsewhere_share >= NOTEWORTHY:
        yield KeySkewAdvice(
            KeySkewFinding.KEYS_ELSEWHERE,
            f"{percent(spread.elsewhere_share)} of the keys have records outside of their partition: partitions were "
            "added later, or a producer chooses them in another way. The order of these keys is not kept. "
            f"`{command_line('penstock topic copy', topic, 'NEW')}` puts each key into one partition",
        )


def _keyless(spread: KeyDistribution) -> Iterator[KeySkewAdvice]:
    if spread.keyless_share == 1:
        text = "no record has a key: only records of the same partition have an order. Partitions can be added freely"
        yield KeySkewAdvice(KeySkewFinding.NO_KEYS, text)
    elif spread.keyless_share >= NOTEWORTHY:
        text = f"{percent(spread.keyless_share)} of the records have no key: they go to any partition, in no order"
        yield KeySkewAdvice(KeySkewFinding.SOME_WITHOUT_KEY, text)
