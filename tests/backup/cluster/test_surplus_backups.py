"""Short-lived topics keep every backup: the operator hears of it, and a topic that is deleted amid them comes back."""

import subprocess
import sys
from dataclasses import replace

import pytest

from penstock.backup.formats.backup_format import decode_manifest, encode_manifest, name_at, path_of
from penstock.client import blocking
from tests.backup.cluster.test_tiered_topics import tiered_cluster
from tests.backup.operating import (
    names,
    penstock,
    values,
    write,
)
from tests.waiting import wait_until

pytestmark = pytest.mark.nightly

KEPT = ("--keep", "1", "--keep-days", "3")
WARNING = "backups stay beyond the 4 that the options count"


def add_earlier_backups(place, count):
    """Copy the only backup to the seconds before it, each time with another id for the topic `test`."""
    (name,) = names(place)
    made = decode_manifest("", (place / path_of(name)).read_bytes())
    for back in range(1, count + 1):
        at_ms = made.created_ms - 1000 * back
        topics = tuple(replace(one, topic_id=f"{back:032x}") if one.name == "test" else one for one in made.topics)
        copy = replace(made, name=name_at(at_ms), created_ms=at_ms, topics=topics)
        (place / path_of(copy.name)).write_bytes(encode_manifest(copy))


def test_the_operator_hears_of_a_surplus_and_the_deleted_topic_comes_back(tmp_path):
    place = tmp_path / "main"
    with tiered_cluster(tmp_path / "nodes", "") as cluster, blocking.Admin(cluster.bootstrap) as admin:
        write(cluster, "orders", range(3)), write(cluster, "test", range(1))
        assert WARNING not in penstock(cluster, "create", place, *KEPT)["said"]
        add_earlier_backups(place, 110)
        write(cluster, "orders", range(3, 5))
        last = penstock(cluster, "create", place, *KEPT)
        admin.delete_topic("orders")
        assert WARNING in last["said"]
        assert WARNING in penstock(None, "prune", place, *KEPT)["said"]

        command = [sys.executable, "-m", "penstock", "backup", "create", place, "--every", "1s", *KEPT]
        with subprocess.Popen(
            [*command, "-b", cluster.bootstrap], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as service:
            try:
                assert all(service.stdout.readline().startswith("backup ") for _ in range(3))
                wait_until(lambda: any(WARNING in one.message for one in admin.health().warnings))
            finally:
                service.terminate()
            assert service.communicate()[1].count(WARNING) == 1

        assert last["backup"] in penstock(cluster, "restore", place, "--topics", "orders", code=1)["said"]
        penstock(cluster, "restore", place, "--topics", "orders", "--backup", last["backup"])
        assert values(cluster, "orders") == [*range(5)]
