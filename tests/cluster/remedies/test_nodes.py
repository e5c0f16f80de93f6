"""Nodes crash, lose their disks or cannot be reached. Each test has its own cluster."""

import json
import os
import re
import shutil
import socket
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import confluent_kafka
import pytest

from penstock.client import PenstockError, blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.storage.directory import DATA_FILE
from tests.cluster.remedies.operating import KEPT, LIMITS, PATIENCE_S, UNHEALTHY, Operator, follows, operating
from tests.cluster.replication.test_identities import copy_disk
from tests.nodes import formatted
from tests.waiting import wait_until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    """The operator of three voters. A fourth node is formatted, and does not run yet."""
    ports = free_ports(12)
    plan = make_plan(ports[:8], limits=LIMITS)
    nodes = tuple(replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[8:], strict=True))
    with operating(formatted(tmp_path / "cluster", replace(plan, nodes=nodes)), 1, 2, 3) as made:
        made.keep("kept", [2, 3, 1])
        yield made


# ---- Nodes that are down.


@follows(
    "Run `penstock cluster health`",
    "`refuses connections`",
    "`NOT_ENOUGH_REPLICAS`",
    "`UNDER_REPLICATED`",
    "A repaired node",
    "[a node](#a-node) has crashed",
    "A crashed node's",
)
def test_a_node_crashes(operator: Operator) -> None:
    operator.create("strict", [1, 2], min_insync_replicas=2)
    operator.wait_for("kept", "leader", 2)
    operator.cluster.kill(2)
    alone = f"penstock topic list --bootstrap-server {operator.cluster.plan.nodes[1].client}"
    assert "refuses connections" in operator.run(alone, code=None)
    operator.health_says("UNDER_REPLICATED", "UNDER_MIN_ISR", "BROKER_FENCED", code=UNHEALTHY)
    assert "penstockd start" in operator.type("penstock cluster health", code=None)
    with (
        blocking.Producer(operator.cluster.bootstrap, delivery_timeout_ms=5_000) as producer,
        pytest.raises(PenstockError, match="NOT_ENOUGH_REPLICAS"),
    ):
        producer.send_and_wait("strict", b"refused")
    operator.run("penstock topic create meanwhile")
    operator.start(2)
    operator.run(alone)
    operator.write("strict", b"taken")
    operator.wait_healthy()
    operator.type("penstock topic elect-leaders")
    operator.wait_for("kept", "leader", 2)


@follows("Start with `penstock cluster health`", "`NOT_SERVING` from all", "[most voters]", "Without a majority")
def test_most_voters_crash(operator: Operator) -> None:
    operator.cluster.kill(2)
    operator.cluster.kill(3)
    operator.health_says("NO_CONTROLLER", code=UNHEALTHY)
    assert "start node 2 or 3 again" in operator.type("penstock cluster health", code=None)
    read = partial(operator.run, "penstock consume kept --from-beginning --exit-at-end --timeout 3", code=None)
    wait_until(read, lambda text: "NOT_SERVING" in text)
    operator.start(2, 3)


@follows("`restart-check` keeps refusing")
def test_restarts_are_refused(operator: Operator) -> None:
    operator.create("strict", [1, 2], min_insync_replicas=2)
    operator.wait_healthy()
    assert "'strict'" in operator.run("penstock cluster restart-check 2", code=UNHEALTHY)
    operator.type("penstock cluster restart-check 2 --allow")
    assert "node 2 was told" in operator.run("penstock cluster restart-check 3", code=UNHEALTHY)
    operator.run("penstock cluster restart-check 2 --release")
    operator.run("penstock cluster restart-check 3 --dry-run")


# ---- Disks.


def break_file(operator: Operator, node_id: int, file: Path) -> None:
    """Overwrite the beginning of a node's file, with which the node does not start."""
    operator.cluster.kill(node_id)
    with file.open("r+b") as opened:
        opened.write(b"\xa5" * 65_536)
    assert "damaged" in operator.run("penstockd start --config node.toml", on=node_id, code=1)


@follows(
    "a node does not start",
    "[a disk](#a-disk) or a machine",
    "Check in `penstock cluster health`",
    "Give the stopped node",
    "only `store/`",
    "Start the node. The others",
    "**Wait until the cluster is healthy**",
    "`replace-store` renames",
)
def test_a_store_is_damaged(operator: Operator) -> None:
    data_dir = operator.cluster.data_dir(3)
    break_file(operator, 3, data_dir / "store" / DATA_FILE)
    operator.health_says("BROKER_FENCED", code=UNHEALTHY)
    assert "REPLICA_DAMAGED" not in operator.type("penstock cluster health", code=None)
    operator.type("penstockd replace-store", fill={"FILE": operator.config(3)})
    operator.start(3)
    operator.wait_healthy()
    operator.page_says("`store.replaced-1`")
    shutil.rmtree(data_dir / "store.replaced-1")
    assert operator.holds(3, "kept") == len(KEPT)


@follows("`raft/`, or the whole disk", "After `format --join`")
def test_a_journal_of_raft_is_damaged(operator: Operator) -> None:
    data_dir = operator.cluster.data_dir(1)
    break_file(operator, 1, max((data_dir / "raft").iterdir(), key=lambda file: file.stat().st_size))
    data_dir.rename(data_dir.with_name("damaged"))
    operator.format_to_join(1)
    operator.start(1)
    operator.wait_healthy()
    assert operator.holds(1, "kept") == len(KEPT)
    operator.cluster.kill(2)  # the others go on only if node 1 votes again
    operator.create("voted", [1, 3])
    operator.start(2)


# ---- A fourth node.


@follows("A second process with the id", "`raft/`, or the whole disk")
def test_a_machine_is_cloned(operator: Operator) -> None:
    cluster, data_dir = operator.cluster, operator.cluster.data_dir(4)
    shutil.rmtree(data_dir)
    copy_disk(cluster, 3, data_dir)
    cluster._write_settings(cluster.plan.nodes[3])
    own = operator.config(4).read_text()
    operator.config(4).write_text(own.replace("node_id = 4", "node_id = 3"))
    assert "second process" in operator.run("penstockd start --config node.toml", on=4, code=70)
    operator.config(4).write_text(own)
    shutil.rmtree(data_dir)
    operator.format_to_join(4)
    operator.start(4)


@follows("a new node stays empty", "a disk is still full after")
def test_a_new_node_stays_empty(operator: Operator) -> None:
    def logs(options: object) -> list[dict[str, int]]:
        return list(json.loads(operator.run(f"penstock broker logs {options} --format json"))["logs"])

    operator.create("orders", *([1, 2, 3] for _ in range(8)))
    with blocking.Producer(operator.cluster.bootstrap) as producer:
        for number in range(80):
            producer.send("orders", os.urandom(10_000), key=b"key-%d" % number)
    operator.start(4)
    operator.wait_healthy()
    assert not logs(4)
    operator.type("penstock cluster balance")
    with blocking.Admin(operator.cluster.bootstrap) as admin:
        wait_until(admin.list_reassignments, lambda moves: not moves)
    assert logs(4)
    assert "80 records" in operator.type("penstock topic keys orders")
    for node_id in {log["node_id"] for log in logs("--strays")}:
        operator.wait_healthy()
        operator.cluster.stop([node_id], PATIENCE_S)
        operator.start(node_id)
    wait_until(lambda: not logs("--strays"))


# ---- Addresses and links.


@follows("`cannot connect to …", "a client of Kafka connects")
def test_a_node_advertises_a_wrong_address(operator: Operator) -> None:
    def kafka_writes(timeout_s: int) -> bool:
        errors: list[object] = []
        settings = {"bootstrap.servers": first.bootstrap, "message.timeout.ms": 1_000 * timeout_s, "log_level": 0}
        producer = confluent_kafka.Producer(settings)
        producer.produce("far", b"kafka", on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        return errors[0] is None

    (first, *_, node), wrong = operator.cluster.plan.nodes, f"127.0.0.1:{free_ports(1)[0]}"
    operator.start(4)
    operator.wait_healthy()
    operator.create("far", [4])
    operator.write("far", b"grpc")
    read = f"penstock consume far --from-beginning --exit-at-end --bootstrap-server {first.client}"
    with operator.misconfigured(4, "[voters]", f'[advertise]\nclient = "{wrong}"\nkafka = "{wrong}"\n[voters]'):
        operator.health_says("BROKER_UNREACHABLE", wrong, code=UNHEALTHY)
        told = operator.run(f"{read} --timeout 10", code=None)
        assert re.search(f"cannot connect to {wrong}.*, which node 4 advertises", told)
        operator.page_says("`--address-map`")
        assert operator.run(f"{read} --address-map {wrong}={node.client}").split() == ["grpc"]
        assert not kafka_writes(3)
    assert kafka_writes(PATIENCE_S)
    assert operator.run(read).split() == ["grpc", "kafka"]


@follows("`LINK_BROKEN`", "`BROKER_SILENT`")
def test_a_node_advertises_a_wrong_address_to_its_peers(operator: Operator) -> None:
    (port,) = free_ports(1)
    operator.start(4)
    operator.page_says("`connection refused` to `advertise.peer`", "`handshake timeout` to")
    with operator.misconfigured(4, "[voters]", f'[advertise]\npeer = "127.0.0.1:{port}"\n[voters]'):
        operator.health_says("LINK_BROKEN", f"127.0.0.1:{port}", "connection refused", code=UNHEALTHY)
        with socket.create_server(("127.0.0.1", port)):  # it never answers
            operator.health_says("LINK_BROKEN", "handshake timeout", code=UNHEALTHY)


# ---- Partitions.


@follows("`OFFLINE_PARTITION` | Start", "`OFFLINE_PARTITION`: none", "Only if all of them", "If the machine is gone")
def test_a_partition_is_lost(operator: Operator) -> None:
    def leave_only_a_replica_that_lacks(value: bytes) -> None:
        operator.wait_healthy()
        operator.cluster.kill(3)
        operator.wait_for("lone", "isr", (4,))
        operator.write("lone", value)
        operator.cluster.kill(4)
        operator.start(3)
        assert re.search(
            r"OFFLINE_PARTITION.*'lone'.*4", operator.health_says("OFFLINE_PARTITION", code=UNHEALTHY), re.DOTALL
        )

    operator.start(4)
    operator.wait_healthy()
    operator.create("lone", [4, 3], min_insync_replicas=1)
    leave_only_a_replica_that_lacks(b"comes-back")
    operator.start(4)
    assert operator.read("lone") == ["comes-back"]
    leave_only_a_replica_that_lacks(b"lost")
    operator.type("penstock topic alter TOPIC --config", fill={"TOPIC": "lone"})
    operator.wait_for("lone", "leader", 3)
    operator.type("penstock topic alter TOPIC --reset", fill={"TOPIC": "lone"})
    operator.write("lone", b"new")
    assert operator.read("lone") == ["comes-back", "new"]
    operator.run("penstock broker decommission 4")
