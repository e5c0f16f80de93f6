"""`penstock mirror` between two clusters of one node, by gRPC and by the source's port for Kafka's clients."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from penstock.cli import run
from penstock.client import Acl, PenstockError, TopicPartition, blocking
from penstock.mirror.target import MirrorTarget
from penstock.protocol.reasons import Reason
from penstock.testing import LocalBroker
from tests.commands import Result, run_command
from tests.docs.repository import ROOT

pytestmark = pytest.mark.long
KINDS = ["--from", "--from-kafka"]


@pytest.fixture(scope="module")
def brokers() -> Iterator[tuple[LocalBroker, LocalBroker]]:
    """The target has TLS and the source has not: a client of the source with the target's settings would fail."""
    pair = LocalBroker(start_timeout=120), LocalBroker(start_timeout=120, secure=True)
    with contextlib.ExitStack() as stack:
        for one in pair:
            stack.callback(one.close)
        with ThreadPoolExecutor() as pool:
            started = pool.submit(pair[0].start)
            pair[1].start()
            started.result()
            yield pair


class Sites:
    """Both clusters, and the command line of the target."""

    def __init__(self, brokers, capsys) -> None:
        self.source, self.target = brokers
        self._capsys = capsys
        self._environment = {"PENSTOCK_BOOTSTRAP": self.target.bootstrap, **self.target.environment}

    def _run(self, line: str, code: int) -> Result:
        return run_command(self._capsys, "mirror", *line.split(), code=code, variables=self._environment)

    def text(self, line: str, code: int = 0) -> str:
        return self._run(line, code).output

    def json(self, line: str, code: int = 0):
        return self._run(f"{line} --format json", code).json

    def admin(self, broker: LocalBroker) -> blocking.Admin:
        return blocking.Admin(broker.bootstrap, credentials=broker.credentials)

    def filled_topic(self, records: int = 10) -> str:
        topic = self.source.new_topic(partitions=2)
        self.write(self.source, topic, records)
        return topic

    def write(self, broker: LocalBroker, topic: str, records: int) -> int:
        """Return the last offset."""
        with blocking.Producer(broker.bootstrap, credentials=broker.credentials) as producer:
            return [producer.send_and_wait(topic, b"x" * 100, partition=0).offset for _ in range(records)][-1]

    @contextlib.contextmanager
    def mirror(self, line: str, program=("-m", "penstock", "mirror", "run")) -> Iterator[subprocess.Popen]:
        command = [sys.executable, *program, *line.split()]
        with subprocess.Popen(
            command, stderr=subprocess.PIPE, text=True, env=os.environ | self._environment
        ) as process:
            try:
                yield process
            finally:
                process.kill()


@pytest.fixture
def sites(brokers, capsys, monkeypatch, tmp_path) -> Sites:
    monkeypatch.setenv("PENSTOCK_HOME", str(tmp_path))
    return Sites(brokers, capsys)


def read_until(process: subprocess.Popen, text: str) -> str:
    lines = []
    for line in process.stderr:
        lines.append(line)
        if text in line:
            return "".join(lines)
    raise AssertionError(f"the mirror has ended without {text!r}: {lines}")


@pytest.mark.parametrize("kind", KINDS)
def test_a_topic_and_its_group_move(sites, kind, monkeypatch):
    topic = sites.filled_topic()
    group, partition = f"of-{topic}", TopicPartition(topic, 0)
    with sites.admin(sites.source) as admin:
        admin.alter_offsets(group, {partition: 4})
    monkeypatch.setenv("PENSTOCK_MIRROR_" + kind[2:].upper().replace("-", "_"), sites.source.bootstrap)

    preview = sites.json(f"run --topics {topic} --dry-run")
    assert [(one["topic"], one["action"], one["records"]) for one in preview["topics"]] == [(topic, "create", 10)]
    assert 1_000 < preview["bytes"] < preview["free_bytes"]
    assert (preview["groups"], preview["obstacles"]) == ([group], [])
    assert "no topic is named" in sites.text(f"status {topic}", code=1)

    with sites.mirror(f"--topics {topic}") as mirror:
        [status] = sites.json(f"status {topic} --wait --partitions --timeout 100")["topics"]
        assert (status["status"], [one["end"] for one in status["by_partition"]]) == ("following", [10, 0])
        read_until(mirror, "following 1 topic with 10 records")
        assert "No differences in 10 records of 2 partitions" in sites.text(f"check {topic}")
        moved = sites.text(f"move-group {group}")
        assert f"bootstrap.servers={sites.target.bootstrap}" in moved
        with sites.admin(sites.target) as admin:
            assert admin.group_offsets(group)[partition].offset == 4
        mirror.send_signal(signal.SIGTERM if kind == "--from" else signal.SIGINT)
        assert mirror.wait(60) == 0

    sites.write(sites.source, topic, 2)
    [left] = sites.json(f"run --topics {topic} --dry-run")["topics"]
    assert (left["action"], left["records"]) == ("continue", 2)
    assert "could be promoted" in sites.text(f"promote {topic} --quiet-time 0 --dry-run")
    assert sites.json(f"promote {topic} --quiet-time 0")["ends"] == {topic: [12, 0]}
    assert sites.write(sites.target, topic, 1) == 12
    assert "writable already" in sites.text(f"promote {topic}")
    assert "is not mirrored" in sites.text(f"status {topic}", code=1)
    sites.write(sites.source, topic, 3)
    assert sites.json(f"check {topic}", code=1)["topics"][0]["by_partition"][0]["diverged_at"] == 12


def test_schemas_and_acls_come_along_and_a_late_record_is_told(sites, monkeypatch):
    topic, source = sites.filled_topic(1), f"--from {sites.source.bootstrap}"
    acl = Acl("User:alice", "read", "topic", topic)
    with sites.admin(sites.source) as admin:
        schema_id = admin.register_schema("numbers", '"int"', format="avro").id
        admin.add_acls([acl])
    preview = sites.json(f"run {source} --topics {topic} --acls --dry-run")
    assert (preview["schemas"]["new_versions"], preview["acls"]) == (1, 1)
    assert [len(preview["added"][kind]) for kind in ("schemas", "acls", "topics")] == [1, 1, 1]
    text = sites.text(f"run {source} --topics {topic} --acls --dry-run")
    assert f"+ ACLs: allows 'User:alice' READ on topic '{topic}'\n" in text
    assert f"+ schemas: version 1 of subject 'numbers' (schema {schema_id})\n" in text
    with sites.mirror(f"{source} --topics {topic} --acls") as mirror:
        read_until(mirror, "following")
    set_mirror = MirrorTarget.set_mirror

    async def after_a_forgotten_producer(target, present, setting):
        if setting is None:
            with monkeypatch.context() as patch:
                for name in sites.target.environment:
                    patch.delenv(name)
                await asyncio.to_thread(sites.write, sites.source, topic, 1)
        return await set_mirror(target, present, setting)

    monkeypatch.setattr(MirrorTarget, "set_mirror", after_a_forgotten_producer)
    assert "from offset 1 to 2" in sites.text(f"promote {topic} {source} --quiet-time 0", code=10)
    with sites.admin(sites.target) as admin:
        assert acl in admin.list_acls()
        assert admin.register_schema("numbers", '"int"', format="avro").id == schema_id
        with pytest.raises(PenstockError, match="SCHEMAS_READ_ONLY"):
            admin.register_schema("words", '"string"', format="avro")
        assert sites.json(f"promote --schemas {source}")["schemas_released"]
        assert admin.register_schema("words", '"string"', format="avro").id > schema_id


def test_a_registry_that_is_locked_again_is_promoted_only_with_its_source(sites):
    topic, source = sites.filled_topic(1), f"--from-kafka {sites.source.bootstrap}"
    sites.text("promote --schemas --force --yes")
    assert "would be locked" in sites.text("lock-schemas --dry-run")
    assert [sites.json("lock-schemas")["was_locked"] for _ in range(2)] == [False, True]
    with sites.mirror(f"{source} --topics {topic}") as mirror:
        assert "--schema-registry URL" in read_until(mirror, "following")
    for what in (topic, f"{topic} --schemas", "--schemas", f"{topic} --dry-run"):
        [reason] = sites.json(f"promote {what} {source} --quiet-time 0", code=1)["reasons"]
        assert "--schema-registry URL" in reason
    assert sites.json(f"promote {topic} {source} --quiet-time 0 --no-schemas")["ends"] == {topic: [1, 0]}
    assert sites.json("promote --schemas --force --yes")["schemas_released"]
    assert "was not locked" in sites.text(f"promote --schemas {source}")


@pytest.mark.parametrize("how", ["--quiet-time 0", "--force --yes"])
def test_a_promotion_shows_its_ends_even_if_the_cluster_fails_right_after_it(sites, how, monkeypatch):
    """A second call could not show them: the topic is no longer mirrored."""
    topic, source = sites.filled_topic(), f"--from {sites.source.bootstrap}"
    with sites.mirror(f"{source} --topics {topic}"):
        sites.text(f"status {topic} --wait --timeout 100")
    list_brokers = MirrorTarget.list_brokers

    async def only_while_mirrored(target):
        if not (await target.topics())[topic].mirror:
            raise PenstockError(Reason.NOT_SERVING, "no broker served the call")
        return await list_brokers(target)

    monkeypatch.setattr(MirrorTarget, "list_brokers", only_while_mirrored)
    shown = sites.json(f"promote {topic} {source} {how}")
    assert (shown["partitions"][0]["end"] if shown.get("forced") else shown["ends"][topic][0]) == 10


@pytest.mark.nightly
def test_a_later_mirror_takes_over_and_the_earlier_one_does_not_fight(sites):
    topic = sites.filled_topic(1)
    line = f"--from {sites.source.bootstrap} --topics {topic}"
    with sites.mirror(line) as first:
        read_until(first, "following")
        with sites.mirror(line, (str(ROOT / "deploy" / "docker" / "container.py"), "mirror")) as contained:
            read_until(first, "has taken over")
            assert first.wait(60) == 11
            with sites.mirror(line):
                read_until(contained, "doing nothing")
            contained.send_signal(signal.SIGHUP)  # if that ended it, it would be restarted and take the topics back
            contained.terminate()
            assert contained.wait(60) == 0


def test_a_topic_whose_source_was_made_again_is_promoted_only_by_force(sites):
    topic, source = sites.filled_topic(), f"--from {sites.source.bootstrap}"
    with sites.mirror(f"{source} --topics {topic}") as mirror:
        sites.text(f"status {topic} --wait --timeout 100")
        with sites.admin(sites.source) as admin:
            admin.delete_topic(topic)
            admin.create_topic(topic, 2)
        shown = sites.text(f"status {topic} --wait --timeout 100", code=10)
        assert all(word in shown for word in ("stopped", "promote --force", "has not caught up"))
        read_until(mirror, "stopped")
    assert "created again" in sites.json(f"run {source} --topics {topic} --dry-run", code=1)["obstacles"][0]
    [reason] = sites.json(f"promote {topic} {source}", code=1)["reasons"]
    assert f"topic {topic} is stopped" in reason

    unconfirmed = sites.text(f"promote {topic} --force", code=2)
    assert all(words in unconfirmed for words in ("What may be missing", "must not take writes", "--yes"))
    assert sites.json(f"promote {topic} --force --dry-run")["partitions"][0]["end"] == 10
    assert sites.json(f"status {topic}", code=10)["topics"][0]["status"] == "stopped"
    forced = sites.json(f"promote {topic} --force --yes")
    assert [(one["end"], one["missing"]) for one in forced["partitions"]] == [(10, 0), (0, 0)]
    assert sites.write(sites.target, topic, 1) == 10


def test_a_dry_run_names_what_the_target_refuses(sites):
    topic = sites.filled_topic(1)
    line = f"run --from {sites.source.bootstrap} --topics {topic} --replication-factor 3 --dry-run"
    assert f"- topic {topic} cannot be created" in sites.text(line, code=1)


def test_each_group_has_its_own_error(sites):
    found = sites.json(f"move-group nobody nothing --from {sites.source.bootstrap}", code=1)
    assert "no consumer group 'nothing'" in found["errors"]["nothing"]["message"]


def test_the_source_does_not_get_the_certificate_of_the_target(sites):
    """Here both are the cluster with TLS, so only the options for the source can get the mirror in."""
    line = f"run --from {sites.target.bootstrap} --dry-run"
    assert "PENSTOCK_MIRROR_FROM_TLS_CA=FILE, --from-tls-ca FILE" in sites.text(line, code=1)
    files = sites.target.environment
    line += f" --from-tls-ca {files['PENSTOCK_TLS_CA']}"
    assert "wants the certificate of a user" in sites.text(line, code=1)
    line += f" --from-tls-certificate {files['PENSTOCK_TLS_CERTIFICATE']} --from-tls-key {files['PENSTOCK_TLS_KEY']}"
    assert "the source is the cluster that is copied to" in sites.text(line, code=1)


@pytest.mark.parametrize("kind", KINDS)
def test_within_one_cluster_only_renamed_topics_are_copied(sites, kind, capsys):
    topic, address = sites.filled_topic(1), sites.source.bootstrap
    line = ["mirror", "run", kind, address, "-b", address, "--dry-run", "--format", "json"]
    assert run(line) == 1
    assert "--rename" in json.loads(capsys.readouterr().out)["error"]["message"]
    assert run([*line, "--rename", f"{topic}=twin"]) == 0
    preview = json.loads(capsys.readouterr().out)
    assert ([one["topic"] for one in preview["topics"]], preview["schemas"]) == (["twin"], None)


@pytest.mark.skipif(sys.platform == "win32", reason="it has no /dev/fd")
def test_properties_may_come_through_a_pipe_and_name_the_source(sites):
    topic = sites.filled_topic()
    reading, writing = os.pipe()
    os.write(writing, f"bootstrap.servers={sites.source.bootstrap}".encode())
    os.close(writing)
    try:
        preview = sites.json(f"run --command-config /dev/fd/{reading} --topics {topic} --dry-run")
    finally:
        os.close(reading)
    assert preview["records"] == 10
