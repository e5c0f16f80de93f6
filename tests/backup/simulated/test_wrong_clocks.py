"""`restore --before` on a simulated node, after runs of `backup create` whose clock was wrong."""

import os
from unittest import mock

import pytest

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.formats.backup_format import path_of
from penstock.backup.plans.expiry import HOUR_MS
from tests.backup.operating import (
    penstock,
    values,
    write,
)
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.long


def create(cluster, place, hours, *options):
    """Make a backup on a machine whose clock is wrong by so many hours, and with it that of the folder."""
    with mock.patch.object(BackupAdmin, "now_ms", side_effect=lambda: now_ms(cluster) + hours * HOUR_MS):
        made = penstock(cluster, "create", place, *options)
    os.utime(place / path_of(made["backup"]), (cluster.time() + hours * 3600,) * 2)
    assert ("this machine's clock is" in made["said"]) == bool(hours)
    return made["backup"]


def now_ms(cluster):
    return int(cluster.time() * 1000) + 1


@pytest.mark.parametrize("hours", [(0, 2, 0, 0), (0, 2, 2), (-2, 0, -2), (20_000, 20_000)], ids=str)
@simulated(nodes=1)
def test_all_that_was_saved_before_the_time_comes_back(cluster, tmp_path, hours):
    topic = "orders"
    for at, skew in enumerate(hours[:-1]):
        write(cluster, topic, [at])
        name = create(cluster, tmp_path, skew)
    before_ms = now_ms(cluster)
    write(cluster, topic, [-1])
    create(cluster, tmp_path, hours[-1])
    done = penstock(cluster, "restore", tmp_path, "--before", f"@{before_ms}", "--rename", f"{topic}={topic}-again")
    assert (done["backup"], done["before"]["backup"]) == (name, name)
    assert values(cluster, f"{topic}-again") == [*range(len(hours) - 1)]


@simulated(nodes=1)
def test_without_the_clusters_time_the_records_tell_that_a_clock_was_behind(cluster, tmp_path):
    write(cluster, "late", [0])
    name = create(cluster, tmp_path, -2)
    (stored,) = tmp_path.glob("backups/*.time")
    stored.unlink()
    said = penstock(cluster, "restore", tmp_path, "--before", "-1h", "--dry-run", code=1)["said"]
    assert f"That is in doubt: by another clock, it is {name}" in said


@simulated(nodes=1)
def test_the_times_of_pruned_backups_do_not_pile_up(cluster, tmp_path):
    for _ in range(4):
        create(cluster, tmp_path, 2, "--keep", 1)
    assert len([*tmp_path.glob("backups/*.time")]) == 2
