"""Says what the spread of a topic's keys will lead to, and what to do. Pure."""

from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum
from typing import NamedTuple

from penstock.client.keys.spread import KeySpread, Spread
from penstock.protocol.printable import command_line

BUSY = 1.5
"""A partition with so many times the average is a limit."""
UNEVEN = 2.0
"""The same without a heavy key: smaller differences are chance."""
FEW_RECORDS = 1_000
"""With fewer records, differences between partitions say nothing."""
NOTEWORTHY = 0.01
SHOWN_KEYS = 3
SHOWN_PARTITIONS = 8


class Finding(StrEnum):
    """What is worth knowing."""

    EMPTY = "EMPTY"
    HEAVY_KEY = "HEAVY_KEY"
    UNEVEN = "UNEVEN"
    FEW_KEYS = "FEW_KEYS"
    IDLE_PARTITIONS = "IDLE_PARTITIONS"
    KEYS_ELSEWHERE = "KEYS_ELSEWHERE"
    NO_KEYS = "NO_KEYS"
    SOME_WITHOUT_KEY = "SOME_WITHOUT_KEY"
    EVEN = "EVEN"


class Advice(NamedTuple):
    """A finding in words."""

    finding: Finding
    text: str


def advise(topic: str, spread: Spread, name: Callable[[bytes], str]) -> list[Advice]:
    """Return what to say, the most important first. `name` shows a key."""
    if not spread.records:
        return [Advice(Finding.EMPTY, "there are no records yet")]
    found = [*_heavy(spread, name)] or [*_uneven(spread)]
    found += [*_idle(spread), *_elsewhere(topic, spread), *_keyless(spread)]
    return found or [Advice(Finding.EVEN, "the keys are spread well: nothing to do")]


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


def _heavy(spread: Spread, name: Callable[[bytes], str]) -> Iterator[Advice]:
    """Keys that make their partition a limit: with their share and its part of the rest it is far above the average."""
    if len(spread.partitions) == 1:
        return
    least = (BUSY - 1) / (len(spread.partitions) - 1)
    keys = [one for one in spread.keys if one.partition is not None and _weight(one) >= least]
    keys = [one for one in keys if _weight(one) * 2 >= max(map(_weight, keys))][:SHOWN_KEYS]
    if not keys:
        return
    texts = [f"key `{name(key.key)}` has {_most(key)}" for key in keys]
    places = named(sorted({key.partition for key in keys if key.partition is not None}))
    yield Advice(
        Finding.HEAVY_KEY,
        f"{', '.join(texts)}: {places} will be the limit. More partitions do not help. Give such a key a second part "
        "that still keeps the order you need, such as a customer's number",
    )


def _weight(key: KeySpread) -> float:
    return max(key.records_share, key.size_share)


def _most(key: KeySpread) -> str:
    if key.records_share * 2 >= key.size_share:
        return f"{percent(key.records_share)} of the records"
    return f"{percent(key.size_share)} of the bytes"


def _uneven(spread: Spread) -> Iterator[Advice]:
    most = max(spread.partitions, key=lambda one: one.records)
    times = most.share * len(spread.partitions)
    is_known = spread.records >= FEW_RECORDS and spread.keyless_share < 0.5  # producers fill one batch after the other
    if times >= UNEVEN and is_known and _most_possible(spread) == len(spread.partitions):
        yield Advice(
            Finding.UNEVEN,
            f"partition {most.partition} has {times:.1f} times the average, and no single key is the cause: busy keys "
            "meet there by chance, or producers name the partition. Another number of partitions spreads the keys anew",
        )


def _most_possible(spread: Spread) -> int:
    """How many partitions can have records."""
    partitions = len(spread.partitions)
    return partitions if spread.keyless_share else min(partitions, spread.different_keys)


def _idle(spread: Spread) -> Iterator[Advice]:
    idle = [one.partition for one in spread.partitions if not one.records]
    if not idle:
        return
    if spread.is_complete and _most_possible(spread) < len(spread.partitions):
        count = spread.different_keys
        text = f"there {'is' if count == 1 else 'are'} only {count} different key{'s' * (count != 1)}"
        yield Advice(Finding.FEW_KEYS, f"{text}, so {named(idle)} cannot get records. Choose a finer key")
    else:
        yield Advice(Finding.IDLE_PARTITIONS, f"{named(idle)} ha{'s' if len(idle) == 1 else 've'} no records")


def _elsewhere(topic: str, spread: Spread) -> Iterator[Advice]:
    if spread.elsewhere_share >= NOTEWORTHY:
        yield Advice(
            Finding.KEYS_ELSEWHERE,
            f"{percent(spread.elsewhere_share)} of the keys have records outside of their partition: partitions were "
            "added later, or a producer chooses them in another way. The order of these keys is not kept. "
            f"`{command_line('penstock topic copy', topic, 'NEW')}` puts each key into one partition",
        )


def _keyless(spread: Spread) -> Iterator[Advice]:
    if spread.keyless_share == 1:
        text = "no record has a key: only records of the same partition have an order. Partitions can be added freely"
        yield Advice(Finding.NO_KEYS, text)
    elif spread.keyless_share >= NOTEWORTHY:
        text = f"{percent(spread.keyless_share)} of the records have no key: they go to any partition, in no order"
        yield Advice(Finding.SOME_WITHOUT_KEY, text)
