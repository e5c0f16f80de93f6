"""`restore --before` on a real node, after runs of `backup create` whose clock was wrong."""

import os
import time

import pytest

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.formats.backup_format import path_of
from penstock.backup.plans.expiry import HOUR_MS
from tests.backup.cluster.test_kept_backups import penstock as penstock
from tests.backup.cluster.test_kept_backups import values, write
from tests.backup.cluster.test_tiered_topics import tiered_cluster

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with tiered_cluster(tmp_path_factory.mktemp("nodes"), "") as cluster:
        yield cluster


@pytest.fixture
def create(cluster, penstock, tmp_path, monkeypatch):
    """Make a backup on a machine whose clock is wrong by so many hours, and with it that of the folder."""

    def create(hours, *options):
        with monkeypatch.context() as patch:
            patch.setattr(BackupAdmin, "now_ms", lambda _: now_ms() + hours * HOUR_MS)
            made = penstock(cluster, "create", tmp_path, *options)
        os.utime(tmp_path / path_of(made["backup"]), (time.time() + hours * 3600,) * 2)
        assert ("this machine's clock is" in made["said"]) == bool(hours)
        return made["backup"]

    return create


def now_ms():
    return time.time_ns() // 1_000_000 + 1


@pytest.mark.parametrize("hours", [(0, 2, 0, 0), (0, 2, 2), (-2, 0, -2), (20_000, 20_000)], ids=str)
def test_all_that_was_saved_before_the_time_comes_back(cluster, penstock, create, tmp_path, hours):
    topic = tmp_path.name
    for at, skew in enumerate(hours[:-1]):
        write(cluster, topic, [at])
        name = create(skew)
    before_ms = now_ms()
    write(cluster, topic, [-1])
    create(hours[-1])
    done = penstock(cluster, "restore", tmp_path, "--before", f"@{before_ms}", "--rename", f"{topic}={topic}-again")
    assert (done["backup"], done["before"]["backup"]) == (name, name)
    assert values(cluster, f"{topic}-again") == [*range(len(hours) - 1)]


def test_without_the_clusters_time_the_records_tell_that_a_clock_was_behind(cluster, penstock, create, tmp_path):
    write(cluster, "late", [0])
    name = create(-2)
    (stored,) = tmp_path.glob("backups/*.time")
    stored.unlink()
    said = penstock(cluster, "restore", tmp_path, "--before", "-1h", "--dry-run", code=1)["said"]
    assert f"That is in doubt: by another clock, it is {name}" in said


def test_the_times_of_pruned_backups_do_not_pile_up(create, tmp_path):
    for _ in range(4):
        create(2, "--keep", 1)
    assert len([*tmp_path.glob("backups/*.time")]) == 2
