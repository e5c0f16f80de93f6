"""Kafka clients for Go and JavaScript, with their own programs: they write, read in a group and use transactions.

What they write a gRPC client reads, and the other way round. Go's are long tests: compiling them takes a minute once.
"""

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.client import Record, blocking
from penstock.client.local.cluster import DevCluster
from tests.kafka.clients import programs

pytestmark = [pytest.mark.nightly, programs.FETCHES]
COUNT = 500
PARTITIONS = 3
VALUES = [str(number) for number in range(COUNT)]


@pytest.fixture(scope="module", params=["kafkajs", "franz", "sarama", "segmentio"])
def client(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Return the command that runs a client's program."""
    folder: Path = tmp_path_factory.mktemp(request.param)
    return programs.node_program(folder) if request.param == "kafkajs" else programs.go_program(request.param, folder)


@pytest.fixture
def topic(kafka: DevCluster, request: pytest.FixtureRequest) -> Iterator[str]:
    name = "".join(letter if letter.isalnum() else "-" for letter in request.node.name)
    with blocking.Admin(kafka.bootstrap) as admin:
        admin.create_topic(name, PARTITIONS)
    return name


def read(kafka: DevCluster, topic: str, count: int) -> list[Record]:
    with blocking.Consumer(kafka.bootstrap, topics=[topic], start="earliest", isolation="read_committed") as consumer:
        return [record for _, record in zip(range(count), consumer, strict=False)]


def fill(kafka: DevCluster, topic: str) -> None:
    with blocking.Producer(kafka.bootstrap) as producer:
        for number, value in enumerate(VALUES):
            producer.send(topic, value.encode(), partition=number % PARTITIONS)


def test_a_client_writes_what_others_read(client: list[str], kafka: DevCluster, topic: str) -> None:
    programs.run([*client, "produce", kafka.bootstrap, str(COUNT), topic])
    records = read(kafka, topic, COUNT)
    by_key = defaultdict(list)
    for record in records:
        assert record.headers == [("number", record.value)]
        by_key[record.key].append(int(record.value))
    assert by_key == {b"%d" % key: list(range(key, COUNT, 7)) for key in range(7)}


def test_two_members_of_a_group_share_a_topic_and_commit(client: list[str], kafka: DevCluster, topic: str) -> None:
    fill(kafka, topic)
    lines = programs.run([*client, "consume", kafka.bootstrap, str(COUNT), topic, topic]).splitlines()
    assert {line.split()[2] for line in lines} == set(VALUES)
    with blocking.Admin(kafka.bootstrap) as admin:
        assert [partition.lag for partition in admin.describe_group(topic).partitions] == [0] * PARTITIONS


def test_franz_go_copies_a_topic_exactly_once(kafka: DevCluster, topic: str, tmp_path: Path) -> None:
    fill(kafka, topic)
    program = programs.go_program("franz", tmp_path)
    with blocking.Admin(kafka.bootstrap) as admin:
        admin.create_topic("copies", 2)
    programs.run([*program, "transact", kafka.bootstrap, str(COUNT), topic, "copiers", "copies"])
    assert sorted(int(record.value) for record in read(kafka, "copies", COUNT)) == list(range(COUNT))
    with blocking.Admin(kafka.bootstrap) as admin:
        assert [partition.lag for partition in admin.describe_group("copiers").partitions] == [0] * PARTITIONS
