"""Nodes of today serve what the first release left on its disks, and the programs of the promised releases."""

import asyncio
import contextlib
import hashlib
import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from penstock.client import CommittedOffset, Record, TopicPartition, blocking
from penstock.client.local.cluster import DevCluster
from tests.nodes import running
from tests.released.left_data import unpack
from tests.released.releases import FIRST, PROMISED, programs, read
from tests.released.stub_program import StubProgram

FOUND = read(FIRST, "data.json")
PROGRAMS = programs()
pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with running(unpack(tmp_path_factory.mktemp("released"))) as started:
        yield started
    if not request.session.testsfailed:
        shutil.rmtree(started.home)


@pytest.fixture(scope="module")
def boot(cluster: DevCluster) -> str:
    return cluster.bootstrap


def _records(boot: str, topic: str) -> list[Record]:
    """Read the topic up to where it ended."""
    ends = {TopicPartition(topic, int(partition)): end for partition, end in FOUND[topic]["ends"].items()}
    records: list[Record] = []
    with blocking.Consumer(boot) as consumer:
        consumer.assign(list(ends), start="earliest")
        while any(consumer.position(partition) < end for partition, end in ends.items()):
            records += consumer.poll(10_000)
    return [record for record in records if record.offset < ends[TopicPartition(*record[:2])]]


def _row(record: Record) -> list[Any]:
    key, value = (part if part is None else part.hex() for part in (record.key, record.value))
    return [record.partition, record.offset, key, value, record.timestamp_ms, [list(pair) for pair in record.headers]]


def _sha(rows: object) -> str:
    return hashlib.sha256(json.dumps(rows).encode()).hexdigest()


@pytest.mark.parametrize("topic", ["orders", "short"])
def test_every_record_is_there(boot: str, topic: str) -> None:
    rows = sorted(map(_row, _records(boot, topic)))
    assert len(rows) == FOUND[topic]["count"]
    assert _sha(rows) == FOUND[topic]["sha"]


def test_the_latest_value_of_every_key_is_there(boot: str) -> None:
    """Compaction may remove older values at any time, and the tombstone of `a` when it is a day old."""
    rows = sorted(map(_row, _records(boot, "latest")))
    latest = {b"a".hex(): None, **{key: value for _, _, key, value, *_ in rows}}
    assert _sha(sorted([key, value] for key, value in latest.items())) == FOUND["latest"]["latest_sha"]


def test_a_group_goes_on_where_it_was(boot: str) -> None:
    names = {"TopicPartition": TopicPartition, "CommittedOffset": CommittedOffset}
    committed = {eval(partition, names): eval(offset, names) for partition, offset in FOUND["group"]}
    with blocking.Admin(boot) as admin, blocking.Producer(boot) as producer:
        assert admin.group_offsets("billing") == committed
        for number in range(30):
            producer.send("orders", b"%d" % number, partition=number % 3)
        producer.flush()
        with blocking.Consumer(boot, group="billing", topics=["orders"]) as consumer:
            records = [record for _, record in zip(range(30), consumer, strict=False)]
            consumer.commit()  # also the last record, which no later one has followed
        assert sorted(int(record.value or b"") for record in records) == list(range(30))
        ends = {partition: offset.offset + 10 for partition, offset in committed.items()}
        assert {partition: found.offset for partition, found in admin.group_offsets("billing").items()} == ends


@pytest.mark.parametrize("release", PROMISED)
def test_a_program_with_released_stubs_produces_and_consumes(boot: str, release: str) -> None:
    program = StubProgram(boot.partition(",")[0], f"stubs-{release}", release)
    assert program.publish([b"one", b"two", b"three"]) == [0, 1, 2]
    assert program.copy() == (3, 3)
    program.close()


class _ShownEnough(Exception):  # noqa: N818  no error: how an endless program ends here
    """The program has printed a record."""


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_released_program_runs(boot: str, tmp_path: Path, name: str) -> None:
    """Each with topics and a group of its own."""
    program, mark = PROGRAMS[name], re.sub(r"\W+", "-", name)
    for word in ("orders", "orders-dead", "ledger", "parcels", "payments", "billing"):
        program = program.replace(f'"{word}"', f'"{word}-{mark}"')
    program = program.replace("127.0.0.1:9092", boot)
    with blocking.Admin(boot) as admin, blocking.Producer(boot) as producer:
        admin.create_topic(f"orders-{mark}", 2)
        admin.create_topic(f"ledger-{mark}")
        admin.create_topic(f"parcels-{mark}")
        for number in range(100):
            producer.send(f"orders-{mark}", b"%d" % number, key=b"%d" % number)
    shown: list[str] = []

    def show(*values: object) -> None:
        shown.append(" ".join(map(str, values)))
        if "asyncio.run" in program and len(values) == 4:
            raise _ShownEnough

    names: dict[str, Any] = {"__name__": "program", "BOOTSTRAP": boot, "DIRECTORY": str(tmp_path), "print": show}
    with contextlib.suppress(_ShownEnough):
        exec(compile(program, name, "exec"), names)
        result = names["main"]()
        if asyncio.iscoroutine(result):
            asyncio.run(result)
    assert not [line for line in shown if line.startswith(("lost", "another member"))]
