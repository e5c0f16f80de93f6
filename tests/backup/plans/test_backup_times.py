"""Which backup is the last before a time, when clocks were right and when they were not."""

import json
import os
from itertools import accumulate

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.backup.formats.backup_format import BackupManifest, encode_manifest, name_at, name_of, path_of
from penstock.backup.plans.backup_times import BackupTimes, last_before, worth_reading
from penstock.cli import run

MINUTE, HOUR, YEAR = 60_000, 3_600_000, 365 * 86_400_000
START = 1_700_000_000_000
SKEWS = st.sampled_from([0, 0, 0, *(sign * ms for sign in (1, -1) for ms in (7 * MINUTE, 2 * HOUR, 3 * YEAR))])
RUNS = st.lists(st.tuples(st.sampled_from([5 * MINUTE, HOUR, 24 * HOUR]), SKEWS, st.booleans()), min_size=1)


def history(times, skews, *, is_local=False, asks=False):
    """Return the backups of runs at these true times. A local folder has the run's clock."""
    backups, name_ms = [], 0
    for ms, skew in zip(times, skews, strict=True):
        name_ms = max(ms + skew, name_ms + 1)
        stored_ms = ms + skew * is_local
        backups.append(BackupTimes(name_at(name_ms), name_ms, ms + skew, stored_ms, ms if asks and skew else None))
    return backups


def chosen(backups, before_ms):
    """Choose as a command does, which reads only some manifests."""
    read = worth_reading(backups, before_ms)
    return last_before([one if one.name in read else one._replace(own_ms=one.name_ms) for one in backups], before_ms)


@given(RUNS, st.sampled_from(["location", "cluster", "both"]), st.data())
def test_the_choice_is_right_or_in_doubt_if_any_clock_was_right(runs, right, data):
    gaps, skews, stays = zip(*runs, strict=True)
    times = [START + ms for ms in accumulate(gaps)]
    made = history(times, skews, is_local=right == "cluster", asks=right != "location")
    kept = [(one, ms) for one, ms, does in zip(made, times, stays, strict=True) if does or one is made[-1]]
    before_ms = data.draw(st.sampled_from(times)) + data.draw(st.sampled_from([-MINUTE, MINUTE]))
    expected = max((one.name for one, ms in kept if ms < before_ms), default=None)
    choice = chosen([one for one, _ in kept], before_ms)
    assert choice.name == expected or (choice.doubt and right != "both")
    if right == "cluster":  # nothing may show which of the two clocks was right
        assert (choice.name or "") <= (expected or "")
    if right == "both" or not any(skews):
        assert not choice.doubt


@pytest.mark.parametrize("skew", [2 * HOUR, 3 * YEAR, -2 * HOUR, -3 * YEAR])
def test_one_wrong_clock_in_a_local_folder_gives_a_doubt(skew):
    times = [START + at * 5 * MINUTE for at in range(40)]
    backups = history(times, [skew * (at == 20) for at in range(40)], is_local=True)
    choice = chosen(backups, times[23] + MINUTE)
    assert choice.name == backups[23].name
    assert "a clock was wrong" in choice.doubt


@pytest.mark.parametrize("skew", [-7 * MINUTE, 7 * MINUTE])
@pytest.mark.parametrize("place", ["folder", "copy", "bucket"])
def test_a_wrong_clock_of_the_cluster_never_brings_a_later_backup(place, skew):
    backups = [
        one._replace(
            cluster_ms=one.own_ms + skew,
            newest_record_ms=one.own_ms + skew,
            stored_ms=START + YEAR if place == "copy" else one.stored_ms,
            is_in_bucket=place == "bucket",
        )
        for one in history([START + at * 5 * MINUTE for at in range(5)], [0] * 5)
    ]
    choice = chosen(backups, backups[2].own_ms + MINUTE)
    assert choice.name == backups[2 if skew < 0 or place == "bucket" else 0].name
    assert bool(choice.doubt) == (place != "bucket")


def test_times_in_the_future_only_raise_a_doubt():
    backups = history([START, START + 5 * MINUTE], [2 * HOUR] * 2, is_local=True, asks=True)
    choice = last_before(backups, START + MINUTE, now_ms=START + HOUR)
    assert (choice.name, choice.doubt) == (backups[0].name, "by another clock, no backup is that old")


def test_a_backup_is_not_older_than_its_records():
    first, second = history([START, START + 24 * HOUR], [0, -2 * HOUR], is_local=True)
    choice = last_before([first, second._replace(newest_record_ms=START + 24 * HOUR - 1)], START + 23 * HOUR)
    assert (choice.name, choice.doubt) == (first.name, f"by another clock, it is {second.name}")


@pytest.mark.parametrize("is_copy", [False, True])
def test_right_clocks_cost_six_manifests_and_leave_no_doubt(is_copy):
    times = [START + at * 5 * MINUTE for at in range(2_000)]
    backups = history(times, [0] * len(times))
    if is_copy:
        backups = [one._replace(stored_ms=START + YEAR + at * 7 % 1_000) for at, one in enumerate(backups)]
    assert len(worth_reading(backups, times[700] + 1)) == 6
    assert chosen(backups, times[700] + 1) == (backups[700].name, times[700], "")


@pytest.fixture
def names(tmp_path):
    """Four backups, five minutes apart, without the cluster's times. The second had a clock two hours ahead."""
    backups = history([START + at * 5 * MINUTE for at in range(4)], [0, 2 * HOUR, 0, 0])
    for folder in ("backups", "metadata"):
        (tmp_path / folder).mkdir()
    (tmp_path / "metadata" / name_of(b"")).touch()
    for one in backups:
        path = tmp_path / path_of(one.name)
        path.write_bytes(encode_manifest(BackupManifest(one.name, one.own_ms, "c", name_of(b""), (), (), inexact=())))
        os.utime(path, (one.stored_ms / 1000,) * 2)
    return [one.name for one in backups]


def test_verify_shows_the_time_in_utc_beside_the_backup(tmp_path, names, capsys):
    assert run(["backup", "verify", str(tmp_path), "--before", "2023-11-15T00:25+02:00", "--format", "json"]) == 0
    out, err = capsys.readouterr()
    before, made = "2023-11-14T22:25:00.000Z", "2023-11-14T22:23:20.000Z"
    assert err == f"--before is {before} (UTC); the last backup before that time is {names[2]}, made at {made}\n"
    fields = {"time": before, "backup": names[2], "backup_time": made, "is_future": False, "doubt": None}
    assert (json.loads(out)["backups"], json.loads(out)["before"]) == ([names[2]], fields)


def test_a_time_in_the_future_gives_a_warning_about_the_zone(tmp_path, names, capsys):
    assert run(["backup", "verify", str(tmp_path), "--before", "2200-01-01T00:00"]) == 0
    said = capsys.readouterr().err
    assert all(text in said for text in (names[-1], "is in the future", "without a zone is read as UTC"))


def test_list_shows_the_true_times_and_keeps_the_columns_of_tsv(tmp_path, names, capsys):
    assert run(["backup", "list", str(tmp_path)]) == 0
    rows = capsys.readouterr().out.splitlines()
    assert rows[3].startswith(names[2])
    assert rows[3].endswith("2023-11-14T22:23:20.000Z")
    assert run(["backup", "list", str(tmp_path), "--format", "tsv"]) == 0
    assert capsys.readouterr().out.startswith("backup\ttopics\tpartitions\tgroups\tbytes\tqueues\n")
