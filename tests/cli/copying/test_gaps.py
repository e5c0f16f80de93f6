"""Each gap of a copy counts once, whatever is committed, aborted or resumed."""

import pytest

from penstock.cli.copying.gaps import CopyGaps, lost_in


def test_a_gap_counts_when_a_commit_passes_it():
    gaps = CopyGaps({0: 2}, {})
    assert gaps.skip(0, range(10, 15))
    assert [lost_in(gaps.point(*at).metadata) for at in ((0, 9), (0, 15), (1, 15))] == [2, 7, 0]
    counts = []
    for offsets in ({0: 9, 1: 15}, {0: 15}, {0: 20}):
        gaps.committed(offsets)
        counts.append(gaps.count)
    assert counts == [2, 7, 7]


def test_a_gap_that_is_met_again_after_an_abort_counts_once():
    gaps = CopyGaps({}, {})
    gaps.skip(0, range(10, 15))
    gaps.aborted()
    gaps.skip(0, range(8, 15))
    gaps.committed({0: 15})
    assert gaps.count == 7


def test_only_what_expires_where_a_new_copy_begins_is_no_gap():
    gaps = CopyGaps({}, {0: 10})
    assert (gaps.skip(0, range(10, 15)), gaps.skip(0, range(20, 21))) == (False, True)
    gaps.committed({0: 30})
    assert gaps.count == 1


@pytest.mark.parametrize("metadata", ["", "7", "lost=", "lost=-1", "lost=many"])
def test_other_metadata_has_no_count(metadata):
    assert lost_in(metadata) == 0
