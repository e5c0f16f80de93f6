"""The operator's defaults reach every new topic of a user, and none that has a source."""

import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from penstock.cli import run
from penstock.client import DeadLetter
from penstock.client.blocking import Admin, Consumer, Producer
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.node.kafka.admin.configs import OF_NODE, OF_TOPIC
from penstock.node.settings.config import ConfigError, load
from penstock.node.settings.topic_defaults import TopicDefaults
from penstock.v1 import topic_service_pb2 as pb
from tests.kafka.access.raw_client import RawClient
from tests.mirror.cluster.mirror_calls import setting
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long

WEEK_MS = 604_800_000
TABLES = f"""
[kafka]
auto_create_topics = true
[topic_defaults]
partitions = 3
min_insync_replicas = 2
retention_ms = {WEEK_MS}
retention_bytes = 5000000
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    ports = free_ports(3)
    plan = make_plan(ports[:2], limits={"offsets_topic_partitions": 1, "store_bytes": 100_000_000})
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=ports[2]),))
    cluster = formatted(tmp_path_factory.mktemp("defaults"), plan)
    cluster._write_settings(plan.nodes[0])  # a start keeps what was added to this file
    with (cluster.node_dir(1) / "node.toml").open("a") as file:
        file.write(TABLES)
    with running(cluster):
        yield cluster


@pytest.fixture(scope="module")
def admin(node: DevCluster) -> Iterator[Admin]:
    with Admin(node.plan.nodes[0].client) as opened:
        yield opened


def found(admin: Admin, name: str) -> tuple[int, int | None, int]:
    topic = admin.describe_topic(name)
    return len(topic.partitions), topic.config.retention_ms, topic.config.retention_bytes


def test_a_topic_gets_the_defaults_where_it_says_nothing(admin: Admin) -> None:
    admin.create_topic("plain")
    admin.create_topic("own", 1, config={"retention_ms": 5, "retention_bytes": 0})
    admin.create_topic("kept", config={"retention_ms": "none"})
    admin.create_topic("compacted", config={"cleanup_policy": "compact"})
    admin.create_topic("assigned", assignments=[[1]])
    assert found(admin, "plain") == (3, WEEK_MS, 5_000_000)
    assert found(admin, "own") == (1, 5, 0)
    assert found(admin, "kept") == (3, None, 5_000_000)
    assert found(admin, "compacted") == (3, None, 0)
    assert found(admin, "assigned") == (1, WEEK_MS, 5_000_000)


def test_kafkas_clients_get_them_and_see_them_as_the_brokers(admin: Admin, node: DevCluster) -> None:
    def shown(kind: int, name: str, key: str) -> tuple[str, int]:
        (entry,) = client.call("DescribeConfigs", resources=[(kind, name, [key])]).results[0].configs
        return entry.value, entry.config_source

    with RawClient(node.plan.nodes[0].kafka_port) as client:
        topics = [("k-plain", -1, -1, [], []), ("k-kept", 1, 1, [], [("retention.ms", "-1")])]
        client.call("CreateTopics", topics=topics, timeout_ms=30_000)
        client.call("Metadata", 9, topics=[(bytes(16), "k-auto")], allow_auto_topic_creation=True)
        client.call("AlterConfigs", resources=[(2, "k-plain", [("retention.bytes", "7")])])
        assert shown(2, "k-plain", "retention.ms") == shown(4, "1", "log.retention.ms") == (str(WEEK_MS), OF_NODE)
        assert shown(2, "k-kept", "retention.ms") == ("-1", OF_TOPIC)
        assert shown(4, "1", "num.partitions") == ("3", OF_NODE)
    assert found(admin, "k-plain") == (3, WEEK_MS, 7)
    assert found(admin, "k-auto") == (3, WEEK_MS, 5_000_000)
    assert found(admin, "k-kept") == (1, None, 5_000_000)


def test_a_default_minimum_is_set_only_for_a_topic_that_names_it(node: DevCluster) -> None:
    """Terraform waits until just the settings that it has declared are shown as set."""
    with RawClient(node.plan.nodes[0].kafka_port) as client:
        topics = [("inherits", 1, 1, [], []), ("declares", 1, 1, [], [("min.insync.replicas", "1")])]
        made = client.call("CreateTopics", topics=topics, timeout_ms=30_000).topics
    own = [[one.name for one in topic.configs if one.config_source == OF_TOPIC] for topic in made]
    assert own == [[], ["min.insync.replicas"]]


def test_internal_restored_mirrored_and_copied_topics_get_none(admin: Admin, node: DevCluster, tmp_path: Path) -> None:
    admin.create_topic("source", 1, config={"retention_ms": "none", "retention_bytes": 0})
    admin.create_topic("mirrored", 1, config={"mirror": setting("token")})
    for line in (
        "topic copy source copied",  # a restore would refuse its group if that still had a member
        f"backup create {tmp_path} --topics source",
        f"backup restore {tmp_path} --rename source=restored",
    ):
        assert run([*line.split(), "--bootstrap-server", node.plan.nodes[0].client]) == 0
    with RawClient(node.plan.nodes[0].kafka_port) as client:
        client.call("FindCoordinator", coordinator_keys=["group"])
    for name in ("copied", "restored", "mirrored", "__offsets"):
        assert found(admin, name) == (1, None, 0), name


BOTH = ("retention_ms", "retention_bytes")


def defaults_of(admin: Admin, name: str) -> tuple[str, ...]:
    return admin.describe_topic(name).default_retention.settings


def test_events_by_key_get_no_default_retention_in_either_order(admin: Admin) -> None:
    admin.create_topic("accounts", config={"key_index": True})
    admin.create_topic("visits", config={"key_index": True, "retention_ms": 5})
    for name, config in ("later", {}), ("later-named", {"retention_ms": WEEK_MS}):
        admin.create_topic(name, config=config)
        admin.alter_topic(name, {"key_index": True})
    assert found(admin, "accounts") == found(admin, "later") == (3, None, 0)
    assert (found(admin, "visits"), found(admin, "later-named")) == ((3, 5, 0), (3, WEEK_MS, 0))
    assert defaults_of(admin, "later") == ()


def test_a_limit_is_a_default_until_somebody_names_it(admin: Admin, node: DevCluster) -> None:
    admin.create_topic("named")
    admin.alter_topic("named", {"max_batch_bytes": 5000})
    assert defaults_of(admin, "named") == BOTH
    admin.alter_topic("named", {"retention_ms": WEEK_MS})
    assert defaults_of(admin, "named") == ("retention_bytes",)
    admin.alter_topic("named", reset=["retention_bytes"])
    assert defaults_of(admin, "named") == ()
    with RawClient(node.plan.nodes[0].kafka_port) as client:
        client.call("Metadata", 9, topics=[(bytes(16), "k-marked")], allow_auto_topic_creation=True)
        assert defaults_of(admin, "k-marked") == BOTH
        client.call("AlterConfigs", resources=[(2, "k-marked", [("retention.bytes", "7")])])
    assert defaults_of(admin, "k-marked") == ("retention_ms",)


def test_topic_create_prints_the_retention_that_it_has_applied(
    node: DevCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    def printed(line: str) -> list[str]:
        assert run(["topic", "create", *line.split(), "--bootstrap-server", node.plan.nodes[0].client]) == 0
        return capsys.readouterr().out.splitlines()[1:]

    (line,) = printed("told")
    assert line.startswith(f"retention_ms={WEEK_MS} and retention_bytes=5000000 by the cluster's default")
    assert printed("not-told --config key_index=true") == []


def test_a_default_stays_one_in_a_copy_and_after_a_restore(admin: Admin, node: DevCluster, tmp_path: Path) -> None:
    def command(line: str) -> None:
        assert run([*line.split(), "--bootstrap-server", node.plan.nodes[0].client]) == 0

    admin.create_topic("jobs", 1)
    command("topic copy jobs jobs-copy")
    command(f"backup create {tmp_path} --topics jobs")
    admin.delete_topic("jobs")
    command(f"backup restore {tmp_path} --config retention_bytes=9000000")
    assert (found(admin, "jobs-copy"), defaults_of(admin, "jobs-copy")) == ((1, WEEK_MS, 5_000_000), BOTH)
    assert (found(admin, "jobs"), defaults_of(admin, "jobs")) == ((1, WEEK_MS, 9_000_000), ("retention_ms",))


def test_a_queue_is_restored_with_a_topic_that_has_a_default(admin: Admin, node: DevCluster, tmp_path: Path) -> None:
    address = node.plan.nodes[0].client
    admin.create_topic("mails", 1)
    admin.create_queue("mailing", topics=["mails"])
    with Producer(address) as producer:
        producer.send("mails", b"waits")
    assert run(["backup", "create", str(tmp_path), "--topics", "mails", "--bootstrap-server", address]) == 0
    admin.delete_queue("mailing")
    admin.delete_topic("mails")
    assert run(["backup", "restore", str(tmp_path), "--bootstrap-server", address]) == 0
    assert defaults_of(admin, "mails") == BOTH
    with Consumer(address, queue="mailing", topics=["mails"]) as worker:
        assert [job.value for job in wait_until(lambda: worker.poll(timeout=1))] == [b"waits"]


def test_the_dead_letters_of_a_group_end_the_default_retention_of_their_topic(admin: Admin, node: DevCluster) -> None:
    address = node.plan.nodes[0].client
    admin.create_topic("orders", 1)
    admin.create_topic("orders-dead", 1, config={"retention_bytes": 9_000_000})
    with Producer(address) as producer:
        producer.send("orders", b"bad")
        producer.send("orders", b"good")
    with Consumer(address, group="billing", topics=["orders"]) as consumer:

        def bill(record) -> None:
            if record.value == b"bad":
                raise ValueError(record.value)
            consumer.stop()

        consumer.process(bill, on_failure=DeadLetter("orders-dead"))
    assert (found(admin, "orders-dead"), defaults_of(admin, "orders")) == ((1, None, 9_000_000), BOTH)


def test_health_names_a_queue_long_before_what_it_keeps_fills_the_store(admin: Admin, node: DevCluster) -> None:
    def warnings() -> list[str]:
        return [one.message for one in admin.health().warnings if one.reason == "RETENTION_HELD"]

    admin.create_topic("clicks", 1)
    admin.create_queue("tried-once", topics=["clicks"])
    with Producer(node.plan.nodes[0].client) as producer:
        for _ in range(12):
            producer.send("clicks", os.urandom(1_000_000)).result()
    wait_until(warnings)
    assert "partition 0 of 'clicks', which is kept from offset 0: queue 'tried-once'" in warnings()[0]
    admin.delete_queue("tried-once")
    wait_until(lambda: not warnings())


def test_the_minimum_follows_the_number_of_replicas() -> None:
    defaults = TopicDefaults(replication_factor=5, min_insync_replicas=3)
    requests = (defaults.applied(pb.CreateTopicRequest(replication_factor=factor), 3) for factor in (0, 1))
    assert [(one.replication_factor, one.config.min_insync_replicas) for one in requests] == [(5, 3), (1, 1)]


def test_without_defaults_a_request_stays_as_it_is() -> None:
    assert TopicDefaults().applied(pb.CreateTopicRequest(name="a"), 3) == pb.CreateTopicRequest(name="a")


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("retention_ms = -1", "topic_defaults.retention_ms: must be from 1 to .*, or be left out"),
        ('retention_ms = "7d"', "must be a whole number"),
        ("retention = 5", "did you mean topic_defaults.retention_ms"),
    ],
)
def test_a_wrong_default_keeps_the_node_from_starting(tmp_path: Path, line: str, problem: str) -> None:
    plan, path = make_plan([1000, 1001]), tmp_path / "node.toml"
    path.write_text(f"{node_config(plan, plan.nodes[0], tmp_path)}\n[topic_defaults]\n{line}\n")
    with pytest.raises(ConfigError, match=problem):
        load(path)
