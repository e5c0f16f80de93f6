"""`penstock mirror` between two clusters of one node, by gRPC and by the source's port for Kafka's clients."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from penstock.client import TopicPartition, blocking
from penstock.client.cli import run
from penstock.testing import LocalBroker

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

    def _run(self, line: str, code: int) -> tuple[str, str]:
        with pytest.MonkeyPatch.context() as patch:
            for name, value in self._environment.items():
                patch.setenv(name, value)
            found = run(["mirror", *line.split()])
        out, err = self._capsys.readouterr()
        assert found == code, (line, out, err)
        return out, err

    def text(self, line: str, code: int = 0) -> str:
        return "".join(self._run(line, code))

    def json(self, line: str, code: int = 0):
        return json.loads(self._run(f"{line} --format json", code)[0])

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
    def mirror(self, line: str) -> Iterator[subprocess.Popen]:
        command = [sys.executable, "-m", "penstock", "mirror", "run", *line.split()]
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
