"""All that is left of three voters is a snapshot of one. New nodes with other ids take the place of the lost ones."""

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.client import blocking
from penstock.client.local.plan import ClusterPlan, NodePlan, make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.remedies.operating import LIMITS, Operator, follows, operating
from tests.cluster.replication.test_identities import copy_disk
from tests.nodes import formatted
from tests.waiting import wait_until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]
TIERED = {"remote_storage": True, "local_retention_bytes": 1}


class ThreeVoters(ClusterPlan):
    """The plan of a cluster whose other nodes come later."""

    @property
    def voters(self) -> tuple[NodePlan, ...]:
        return self.nodes[:3]


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    plan = make_plan(free_ports(10))
    plan = ThreeVoters(plan.cluster_id, plan.nodes, limits=LIMITS, tier_location=str(tmp_path / "backups"))
    cluster = formatted(tmp_path / "cluster", plan)
    for node_id in (4, 5):
        shutil.rmtree(cluster.data_dir(node_id))
    with operating(cluster, 1, 2, 3) as made:
        yield made


def name_voters(operator: Operator, node_id: int, *voters: int) -> None:
    operator.cluster._write_settings(operator.cluster.plan.nodes[node_id - 1])
    lines = "".join(f'{voter} = "{operator.cluster.plan.nodes[voter - 1].peer}"\n' for voter in voters)
    file = operator.config(node_id)
    file.write_text(re.sub(r"(?<=\[voters\]\n)[^[]*", lines, file.read_text()))


def lose_all_but_a_snapshot(operator: Operator) -> str:
    """Return the name of the cluster's last backup."""
    cluster = operator.cluster
    with blocking.Admin(cluster.bootstrap) as admin:
        admin.create_topic("orders", assignments=[[2, 1, 3]])
        admin.create_topic("urgent", assignments=[[3, 2, 1]])
        admin.create_topic("old", assignments=[[1, 2, 3]], config=TIERED)
        admin.create_topic("gone", assignments=[[2, 3]], config=TIERED)
    for topic in ("orders", "urgent", "old", "gone"):
        operator.write(topic, b"first", b"second")
    assert operator.read("orders", "--group billing") == ["first", "second"]
    operator.run(f"penstock backup create {cluster.plan.tier_location}")
    (backup,) = json.loads(operator.run(f"penstock backup list {cluster.plan.tier_location} --format json"))["backups"]
    operator.wait_healthy()
    copy_disk(cluster, 1, cluster.home / "snapshot")
    operator.write("orders", b"after-the-snapshot")
    for node_id in (1, 2, 3):
        cluster.kill(node_id)
        shutil.rmtree(cluster.data_dir(node_id))
    shutil.move(cluster.home / "snapshot", cluster.data_dir(1))
    return str(backup["backup"])


@follows(
    "If the disks of most voters are lost",
    "The command `recover-cluster`",
    "Stop all nodes that are left",
    "Run `penstockd check-store",
    "Keep that report",
    "Format new nodes",
    "Run `penstock cluster add-voter",
    "After step 3",
    "`EMPTY`",
    "**All nodes on snapshots**",
)
def test_one_snapshot_becomes_a_whole_cluster_again(operator: Operator) -> None:
    cluster, location = operator.cluster, operator.cluster.plan.tier_location
    backup = lose_all_but_a_snapshot(operator)

    operator.type("penstockd check-store", on=1)
    report = operator.type("penstockd recover-cluster --config", on=1, answer="n", code=1)
    assert re.search(r"gone/0 .* EMPTY", report)
    assert re.search(r"orders/0 .* complete on node 1", report)
    operator.type("penstockd recover-cluster --config", "--yes", on=1, answer="n")
    operator.start(1)
    assert operator.read("orders") == ["first", "second"]
    operator.page_says("To write earlier, lower that setting of the topic")
    operator.run("penstock topic alter urgent --config min_insync_replicas=1")
    operator.write("urgent", b"early")

    for node_id in (4, 5):
        names = {"DIR": cluster.data_dir(node_id), "ID": node_id, "CLUSTER": cluster.plan.cluster_id}
        operator.type("penstockd format --join", fill=names)
        name_voters(operator, node_id, 1)
    operator.start(4, 5)
    wait_until(lambda: operator.type("penstock broker list"), lambda text: re.search(r"(?ms)^ *4 .*^ *5 ", text))
    operator.type("penstock broker replace 2")
    operator.type("penstock broker replace 3")
    for node_id in (2, 3):
        operator.type("penstock broker decommission", fill={"ID": node_id})

    for node_id in (4, 5):
        operator.type("penstock cluster add-voter", fill={"ID": node_id})
    for node_id in (1, 4, 5):
        name_voters(operator, node_id, 1, 4, 5)
    taken = operator.type("penstock backup create", fill={"LOCATION": location}, code=10)
    assert "topic gone, partition 0, offsets 0 to 1" in taken
    operator.wait_healthy()
    operator.type("penstock cluster health")
    names = {"LOCATION": location, "NAME": backup, "OLD=NEW": "gone=found"}
    operator.type("penstock backup restore", fill=names)

    # The new nodes have it all, and go on without the survivor.
    operator.wait_healthy()
    cluster.kill(1)
    operator.write("orders", b"new")
    assert operator.read("orders", "--group billing") == ["new"]
    assert operator.read("urgent") == ["first", "second", "early"]
    assert operator.read("old") == operator.read("found") == ["first", "second"]
    operator.start(1)
    operator.wait_healthy()
