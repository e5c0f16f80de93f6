"""What is said about topics, from their records on."""

from collections.abc import Iterable

import pytest

from penstock.cli.keys.distribution import (
    KeyDistribution,
    KeySkewFinding,
    LogSize,
    advise,
    named,
    percent,
    spread_of,
)
from penstock.cli.keys.sketches import KeyCounter
from penstock.protocol.keys import partition_of
from tests.cli.keys.test_counting import record


def spread(keys: Iterable[bytes | None], partitions: int, now: int | None = None) -> KeyDistribution:
    """Place records as producers do, those without a key in turn. `now`: partitions were added since."""
    tally = KeyCounter()
    for number, key in enumerate(keys):
        at = number % partitions if key is None else partition_of(key, partitions)
        tally.add(at, [record(key, b"value")])
    return spread_of(tally, [LogSize(at, 0, None) for at in range(now or partitions)], 10, is_complete=True)


def findings(found: KeyDistribution) -> list[KeySkewFinding]:
    return [one.finding for one in advise("orders", found, bytes.decode)]


MANY = [b"%d" % number for number in range(4000)]


def test_a_heavy_key_is_named_with_its_partition() -> None:
    found = spread([*MANY[:390], *[b"eu"] * 610], 6)
    (one,) = advise("orders", found, bytes.decode)
    assert one.finding is KeySkewFinding.HEAVY_KEY
    assert one.text.startswith(
        f"key `eu` has 61 % of the records: partition {partition_of(b'eu', 6)} will be the limit"
    )


def test_a_key_that_is_heavy_in_bytes_only_is_named() -> None:
    tally = KeyCounter()
    for key in MANY[:100]:
        tally.add(partition_of(key, 4), [record(key, b"x" * (100_000 if key == b"7" else 10))])
    found = spread_of(tally, [LogSize(at, 0, None) for at in range(4)], 3, is_complete=True)
    assert "key `7` has 99 % of the bytes" in advise("orders", found, bytes.decode)[0].text


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (spread([], 3), [KeySkewFinding.EMPTY]),
        (spread(MANY, 6), [KeySkewFinding.EVEN]),
        (spread([b"eu"] * 50, 1), [KeySkewFinding.EVEN]),
        (spread([None] * 50, 3), [KeySkewFinding.NO_KEYS]),
        (spread([None] * 50 + MANY, 3), [KeySkewFinding.SOME_WITHOUT_KEY]),
        (spread(MANY, 3, now=4), [KeySkewFinding.IDLE_PARTITIONS, KeySkewFinding.KEYS_ELSEWHERE]),
        (spread([b"a", b"b", b"c"] * 9, 12), [KeySkewFinding.HEAVY_KEY, KeySkewFinding.FEW_KEYS]),
        (spread([key for key in MANY if partition_of(key, 4) != 3 or key < b"12"], 4), [KeySkewFinding.EVEN]),
        (spread([key for key in MANY if partition_of(key, 4) == 3 or key < b"12"], 4), [KeySkewFinding.UNEVEN]),
    ],
)
def test_each_case_is_recognized(found: KeyDistribution, expected: list[KeySkewFinding]) -> None:
    assert findings(found) == expected


def test_numbers_read_well() -> None:
    assert [percent(share) for share in (0, 0.0001, 0.014, 0.61, 1)] == ["0 %", "0.1 %", "1.4 %", "61 %", "100 %"]
    assert [named(range(count)) for count in (1, 2, 8, 20)] == [
        "partition 0",
        "partitions 0 and 1",
        "partitions 0, 1, 2, 3, 4, 5, 6 and 7",
        "partitions 0, 1, 2, 3, 4, 5, 6 and 13 others",
    ]
