"""A backup of a cluster that is in use, and its restore into an empty one, as an operator types them."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import confluent_kafka
import pytest

from penstock.client import Record, TopicPartition, blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.cluster.reading import POLL_S
from tests.commands import run_command
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

TOPICS = ("plain", "ledger", "state", "kafka", "live")
SCHEMA = '{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}'
GROUP = "readers"
KEYS = 10
READ = 40
"""How many records the group has processed in partition 0. In the other one it has processed all."""


@contextmanager
def new_cluster(folder: Path, nodes: int, **limits: int) -> Iterator[tuple[DevCluster, int]]:
    """Start nodes; the first one has a port for Kafka's clients, too."""
    kafka_port, *ports = free_ports(2 * nodes + 1)
    plan = make_plan(ports, limits=CALM | limits)
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=kafka_port), *plan.nodes[1:]))
    with running(formatted(folder, plan)) as cluster:
        yield cluster, kafka_port


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with new_cluster(tmp_path_factory.mktemp("source"), 1, compaction_interval_ms=200) as (cluster, kafka_port):
        fill(cluster.bootstrap)
        fill_with_kafka(f"127.0.0.1:{kafka_port}")
        yield cluster.bootstrap


@pytest.fixture(scope="module")
def empty(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with new_cluster(tmp_path_factory.mktemp("target"), 3) as (cluster, _):
        yield cluster.bootstrap


def fill(bootstrap: str) -> None:
    """Everything that a backup has: a log that starts above 0, one with gaps, transactions, and metadata."""
    with blocking.Admin(bootstrap) as admin, blocking.Producer(bootstrap, compression="zstd") as producer:
        for topic in TOPICS:
            admin.create_topic(topic, 2, 1, {"retention_bytes": 10**9})
        for number in range(200):
            producer.send(
                "plain", b"%d" % number, partition=number % 2, headers=[("n", b"%d" % number), ("none", None)]
            )
        for number in range(300):
            producer.send("state", b"%d" % number if number % 7 else None, key=b"key-%d" % (number % KEYS))
        producer.flush()
        admin.trim_topic("plain", {1: 30})
        with blocking.Producer(bootstrap, transactional_id="ledger") as writer:
            for number in range(6):
                with writer.transaction() as transaction:
                    for part in range(5):
                        transaction.send("ledger", b"%d-%d" % (number, part), partition=part % 2)
                    if number % 3 == 1:
                        transaction.abort()
        admin.alter_offsets(GROUP, {TopicPartition("plain", 0): READ, TopicPartition("plain", 1): 100})
        admin.register_schema("plain-value", SCHEMA)
        compact(admin)


def compact(admin: blocking.Admin) -> None:
    """Wait until only the last record of each key is left."""
    admin.alter_topic("state", {"cleanup_policy": "compact", "min_dirty_ratio": 0}, reset=["retention_bytes"])
    while sum(log.record_count for node in admin.list_logs(topics=["state"]) for log in node.logs) != KEYS:
        time.sleep(POLL_S)


def fill_with_kafka(server: str) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": server, "compression.type": "lz4"})
    for number in range(100):
        producer.produce("kafka", b"%d" % number, b"k", headers={"h": b"x"}, partition=number % 2)
    assert producer.flush(60) == 0


def everything(bootstrap: str, topic: str) -> list[tuple[object, ...]]:
    """Return all that a reader of committed records sees, in order."""
    records: list[Record] = []
    with blocking.Admin(bootstrap) as admin, blocking.Consumer(bootstrap, isolation="read_committed") as consumer:
        partitions = [TopicPartition(topic, one.partition) for one in admin.describe_topic(topic).partitions]
        consumer.assign(partitions, start="earliest")
        ends = consumer.end_offsets(partitions, "read_committed")
        while any(consumer.position(partition) < end for partition, end in ends.items()):
            records += consumer.poll(10_000)
    fields = [(one.partition, one.offset, one.key, one.value, one.timestamp_ms, tuple(one.headers)) for one in records]
    return sorted(fields, key=lambda record: record[:2])


def penstock(capsys: pytest.CaptureFixture[str], *arguments: str, code: int = 0) -> dict[str, object]:
    return run_command(capsys, *arguments, "--format", "json", code=code).json


def test_a_restored_cluster_is_equal_record_by_record(
    source: str, empty: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    place, stopped = str(tmp_path / "backups"), threading.Event()

    def produce() -> None:
        with blocking.Producer(source) as producer:
            while not stopped.is_set():
                for _ in range(50):
                    producer.send("live", b"x" * 100)
                producer.flush()

    busy = threading.Thread(target=produce)
    busy.start()
    try:
        first = penstock(capsys, "backup", "create", place, "-b", source)
    finally:
        stopped.set()
        busy.join()
    with blocking.Producer(source) as producer:
        producer.send("plain", b"late", partition=0)
    second = penstock(capsys, "backup", "create", place, "-b", source)
    assert 0 < second["written_bytes"] < first["written_bytes"] + second["bytes"] - first["bytes"] + 10_000
    assert penstock(capsys, "backup", "verify", place)["damaged"] == []
    assert {path.stat().st_mode & 0o777 for path in Path(place).rglob("*") if path.is_file()} == {0o600}

    restored = penstock(capsys, "backup", "restore", place, "--replication-factor", "3", "-b", empty)
    assert sorted(restored["topics"]) == sorted(TOPICS)
    assert restored["notes"] == []
    for topic in TOPICS:
        assert everything(empty, topic) == everything(source, topic), topic
    with blocking.Admin(source) as old, blocking.Admin(empty) as new:
        for topic in TOPICS:
            before, after = old.describe_topic(topic), new.describe_topic(topic)
            assert after.config == replace(before.config, min_insync_replicas=2)  # the default of three replicas
            for place_in_log in ("earliest", "latest"):
                offsets = [
                    [one.offset for one in admin.list_offsets(topic, place_in_log, isolation="read_committed")]
                    for admin in (old, new)
                ]
                assert offsets[0] == offsets[1]
        assert new.get_schema("plain-value") == old.get_schema("plain-value")
        assert {one.partition: found.offset for one, found in new.group_offsets(GROUP).items()} == {0: READ, 1: 100}
    goes_on(empty)


def goes_on(bootstrap: str) -> None:
    """The group reads on where it was, also what is written to the restored topic."""
    with blocking.Producer(bootstrap) as producer:
        producer.send("plain", b"new", partition=1)
    values: list[bytes | None] = []
    with blocking.Consumer(bootstrap, group=GROUP, topics=["plain"]) as consumer:
        while b"new" not in values or b"late" not in values:
            values += [record.value for record in consumer.poll()]
    assert sorted(values) == sorted([*(b"%d" % number for number in range(2 * READ, 200, 2)), b"late", b"new"])


def test_nothing_is_overwritten_and_other_names_work(
    source: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    place = str(tmp_path)
    penstock(capsys, "backup", "create", place, "--topics", "ledger", "-b", source)
    refused = penstock(capsys, "backup", "restore", place, "-b", source, code=1)
    assert "these topics exist: ledger" in refused["error"]["message"]
    renamed = ("backup", "restore", place, "--rename", "ledger=ledger-old", "-b", source)
    assert penstock(capsys, *renamed, "--dry-run")["topics"] == ["ledger-old"]
    assert penstock(capsys, *renamed)["topics"] == ["ledger-old"]
    assert everything(source, "ledger-old") == everything(source, "ledger")


def test_what_is_whole_of_a_damaged_backup_comes_back(
    source: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    place = str(tmp_path)
    penstock(capsys, "backup", "create", place, "--topics", "plain", "-b", source)
    damaged = max((tmp_path / "segments").iterdir(), key=lambda path: path.stat().st_size)
    damaged.write_bytes(damaged.read_bytes()[:-1] + b"?")
    (found,) = penstock(capsys, "backup", "verify", place, code=1)["damaged"]
    restore = ("backup", "restore", place, "--rename", "plain=rest", "-b", source)
    assert "--skip-damaged" in penstock(capsys, *restore, code=1)["error"]["message"]
    (lost,) = penstock(capsys, *restore, "--skip-damaged", code=10)["lost"]
    assert [lost | {"topic": "plain"}] == found["lost"]
    gone = range(lost["first_offset"], lost["last_offset"] + 1)
    whole = [one for one in everything(source, "plain") if one[0] != lost["partition"] or one[1] not in gone]
    assert len(whole) < len(everything(source, "plain"))
    assert everything(source, "rest") == whole
    with blocking.Producer(source) as producer, blocking.Admin(source) as admin:
        end = admin.list_offsets("plain", "latest")[lost["partition"]].offset
        assert producer.send_and_wait("rest", b"new", partition=lost["partition"]).offset == end
