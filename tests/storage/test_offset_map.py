"""The table of the latest offset of each key."""

import random
import tracemalloc

import pytest

from penstock.storage.compaction import ENTRY_BYTES, OffsetMap


@pytest.mark.parametrize("capacity", [0, 1, 12, 13, 16, 100, 2_000])
def test_it_answers_as_a_dict_until_it_is_full_and_then_takes_only_known_keys(capacity: int) -> None:
    rng, table, expected = random.Random(capacity), OffsetMap(capacity, b"salt"), dict[bytes, int]()
    names = [b"", *(b"%d" % number for number in range(capacity + 5))]
    for offset in range(0, 20 * len(names), 3):
        keys = rng.choices(names, k=rng.randrange(4))
        fits = len(set(keys).difference(expected)) <= capacity - len(expected)
        assert table.put_all(keys, range(offset, offset + len(keys))) == fits
        if fits:
            expected.update((key, at) for at, key in enumerate(keys, offset))
    assert len(table) == len(expected) == capacity
    assert table.get_all(names) == [expected.get(name, -1) for name in names]


def test_a_key_takes_the_stated_memory_however_long_it_is() -> None:
    tracemalloc.start()
    try:
        table = OffsetMap(5_000, b"salt")
        assert all(table.put_all([b"%500d" % number], [2**62 + number]) for number in range(5_000))
        (traced, _) = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert traced <= 5_000 * ENTRY_BYTES + 10_000


def test_the_digest_of_a_key_depends_on_the_salt() -> None:
    assert OffsetMap(1, b"one")._digests_of([b"key"]) != OffsetMap(1, b"other")._digests_of([b"key"])
