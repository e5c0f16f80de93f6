"""The sketches against exact counts: bounds that are stated hold for any records."""

from collections import Counter, defaultdict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.cli.keys.sketches import LONGEST_KEY, SEVERAL, DistinctKeyEstimator, HeavyKeySketch, KeyCounter
from penstock.client.records import Record
from penstock.protocol.keys import partition_of

pytestmark = pytest.mark.long

KEYS = st.integers(0, 60).map(lambda number: b"%d" % (number * number // 60))
PARTS = st.tuples(st.integers(0, 3), st.dictionaries(KEYS, st.tuples(st.integers(1, 50), st.integers(0, 500))))


def record(key: bytes | None, value: bytes | None = b"", partition: int = 0, headers=()) -> Record:
    return Record("orders", partition, 0, 0, key, value, headers, 0)


@given(st.lists(PARTS, max_size=20), st.integers(1, 30))
def test_a_counter_is_never_too_high_and_too_low_by_no_more_than_it_says(parts, capacity: int) -> None:
    heavy = HeavyKeySketch(capacity)
    records, size = Counter[bytes](), Counter[bytes]()
    places = defaultdict(set)
    for partition, counted in parts:
        heavy.add(partition, counted)
        for key, (count, length) in counted.items():
            records[key] += count
            size[key] += length
            places[key].add(partition)
        assert len(heavy) <= capacity
    found = {one.key: one for one in heavy.heaviest(1000)}
    for key, true in records.items():
        counted = found[key].records if key in found else 0
        assert counted <= true <= counted + heavy.missing_records
        counted = found[key].size if key in found else 0
        assert counted <= size[key] <= counted + heavy.missing_size
        if heavy.missing_records == heavy.missing_size == 0:
            assert {found[key].partition} == (places[key] if len(places[key]) == 1 else {SEVERAL})
    if len(records) <= capacity:
        assert heavy.missing_records == heavy.missing_size == 0


def test_a_heavy_key_is_found_among_many_and_memory_stays() -> None:
    heavy = HeavyKeySketch(capacity=1000)
    for part in range(200):
        heavy.add(0, {b"%d" % number: (1, 10) for number in range(part * 1000, part * 1000 + 1000)})
        heavy.add(1, {b"busy": (20, 0), b"large": (1, 900)})
    assert len(heavy) <= 1000
    assert heavy.missing_records <= 4 / 1000 * 200 * 1021, "the error that the module states"
    assert [one.key for one in heavy.heaviest(1)] == [b"busy", b"large"]


def test_long_keys_take_little_memory_and_stay_different() -> None:
    heavy = HeavyKeySketch()
    long = [b"k" * 1_000_000 + b"%d" % number for number in range(3)]
    heavy.add(0, {key: (number + 1, 0) for number, key in enumerate(long)})
    found = heavy.heaviest(10)
    assert [one.records for one in found] == [3, 2, 1]
    assert all(len(one.key) < LONGEST_KEY and long[0].startswith(one.key[:100]) for one in found)


def test_different_keys_are_exact_and_then_estimated() -> None:
    for kind in (b"%d", b"customer-%08d", b"%d@example.com"):
        different = DistinctKeyEstimator(capacity=2000)
        different.add(0, [kind % (number % 2000) for number in range(6000)])
        assert (different.count, different.is_exact) == (2000, True)
        different.add(0, [kind % number for number in range(100_000)])
        assert not different.is_exact
        assert len(different.selected) <= 2000
        assert abs(different.count - 100_000) < 10_000


@given(st.sets(st.binary(max_size=8), min_size=1), st.integers(1, 12), st.integers(1, 12))
def test_the_share_of_moved_keys_is_that_of_the_real_partitioner(keys, before: int, after: int) -> None:
    different = DistinctKeyEstimator()
    for key in keys:
        different.add(partition_of(key, before), [key])
    moved = sum(partition_of(key, before) != partition_of(key, after) for key in keys)
    assert different.share_moved(before, after) == moved / len(keys)
    assert different.share_elsewhere(before) == 0
    assert different.share_elsewhere(after) == moved / len(keys)


def test_a_key_in_two_partitions_is_elsewhere() -> None:
    different = DistinctKeyEstimator()
    for partition in (0, 1):
        different.add(partition, [b"a"])
    assert different.share_elsewhere(2) == 1


def test_the_tally_counts_tombstones_headers_and_records_without_key() -> None:
    tally = KeyCounter()
    tally.add(0, [record(b"ab", b"cde", headers=[("h", b"1"), ("i", None)]), record(b"ab", None), record(None, b"x")])
    tally.add(1, [record(b"", None)], weight=2.5)
    assert (tally.records, tally.size, tally.keyless) == (5.5, 2 + 3 + 3 + 2 + 1, 1)
    assert {one.key: (one.records, one.size, one.partition) for one in tally.heavy.heaviest(5)} == {
        b"ab": (2, 10, 0),
        b"": (2.5, 0, 1),
    }
    assert tally.partitions[1].read == 1
