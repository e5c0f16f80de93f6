"""The benchmark of restore points counts the right waits, and really hits the pause."""

import pytest

from benchmarks.storage.restore_point import Span, main, waits_ms

pytestmark = pytest.mark.long


def test_a_wait_that_outlasts_its_window_counts_in_full():
    writes = [Span(0, 1), Span(1, 3), Span(3, 7), Span(7, 8)]
    assert waits_ms(writes, [Span(2, 4)]) == [2000, 4000]


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_a_backup_that_dies_in_its_pause_is_seen_to_hold_commits_back(tmp_path, capsys):
    main(["--partitions", "5", "--groups", "2", "--rounds", "1", "--nodes", "1", "--path", str(tmp_path)])
    rows = [line.split("|") for line in capsys.readouterr().out.splitlines() if "in its pause" in line]
    assert [float(row[3]) > 500 for row in rows] == [True, True]
