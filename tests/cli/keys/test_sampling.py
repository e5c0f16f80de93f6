"""The sample is fair: all partitions, their whole length, and no record has a better chance."""

from hypothesis import given
from hypothesis import strategies as st

from penstock.cli.keys.sampling import LEAST_RECORDS, PartitionBounds, select

EXTENTS = st.lists(st.tuples(st.integers(0, 10**9), st.integers(0, 10**7), st.floats(0, 1)), min_size=1, max_size=30)


@given(EXTENTS, st.integers(1, 10**6))
def test_windows_are_in_the_log_in_order_and_stand_for_all_of_it(found, wanted: int) -> None:
    extents = [
        PartitionBounds(at, start, start + length, int(length * dense))
        for at, (start, length, dense) in enumerate(found)
    ]
    selections = select(extents, wanted)
    assert list(selections) == [extent.partition for extent in extents if extent.start < extent.end]
    for at, (windows, weight) in selections.items():
        extent = extents[at]
        ends = [extent.start, *(place for window in windows for place in (window.start, window.stop)), extent.end]
        assert ends == sorted(ends)
        assert all(windows)
        assert abs(sum(map(len, windows)) * weight - (extent.end - extent.start)) < 1e-3


def test_a_sample_has_about_the_size_that_was_asked_for_and_reaches_both_ends() -> None:
    large, small = PartitionBounds(0, 500, 1_000_500, 1_000_000), PartitionBounds(1, 0, 300, 300)
    selections = select([large, small], 10_000)
    windows = selections[0].windows
    assert 9_000 < sum(map(len, windows)) < 11_000
    assert len(windows) == 25
    assert windows[0].start < 500 + 40_000
    assert windows[-1].stop > 1_000_500 - 40_000
    assert sum(map(len, selections[1].windows)) >= LEAST_RECORDS


def test_everything_is_read_if_it_is_no_more_than_asked_for() -> None:
    extents = [PartitionBounds(0, 5, 1005, 20), PartitionBounds(1, 7, 7, 0)]
    assert select(extents, 20) == select(extents, None) == {0: ((range(5, 1005),), 1)}


def test_each_offset_is_read_as_often_as_others_over_many_logs() -> None:
    """Of logs with different lengths: no fifth of their lengths is preferred."""
    parts = [0] * 5
    for length in range(20_000, 40_000, 97):
        for window in select([PartitionBounds(0, 0, length, length)], 2_000)[0].windows:
            for offset in window:
                parts[offset * 5 // length] += 1
    assert max(parts) < 1.02 * min(parts)
