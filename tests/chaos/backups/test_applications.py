"""Exactly-once applications are backed up while they count. From each backup they go on to exact totals."""

import itertools
import json
import shutil
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import pytest

from examples.totals.instance import PROCESSOR
from penstock.chaos.mirror_options import PENSTOCK
from penstock.client import blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.kafka.clients import programs
from tests.nodes import formatted, running

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(1500)]

BACKUPS, PARTITIONS, KEYS = 2, 2, 7
PACE_S = 0.02
LIMITS = {"compaction_interval_ms": 500, "offsets_topic_partitions": 2, "transactions_topic_partitions": 2}


class Totals:
    """Two instances of `examples/totals`. Each order is of the amount 1."""

    source, sink, config = "orders", "totals", (("cleanup_policy", "compact"),)
    total_of = int

    def value_for(self, key):
        return b"1"

    def commands(self, cluster):
        return [[sys.executable, str(PROCESSOR), cluster.bootstrap, name] for name in ("totals-1", "totals-2")]


class WordCount:
    """The example of Kafka Streams. Its local state is lost with the cluster."""

    source, sink, config = "streams-plaintext-input", "streams-wordcount-output", ()
    total_of = int.from_bytes

    def value_for(self, key):
        return key

    def commands(self, cluster):
        file = programs.settings(
            cluster.home / "streams.properties", bootstrap_servers=cluster.bootstrap,
            processing_guarantee="exactly_once_v2", state_dir=cluster.home / "state",
        )  # fmt: skip
        return [[*programs.java(), "org.apache.kafka.streams.examples.wordcount.WordCountDemo", file]]


@contextmanager
def new_cluster(home):
    *ports, kafka_port = free_ports(3)
    plan = make_plan(ports, limits=LIMITS)
    with running(formatted(home, replace(plan, nodes=(replace(plan.nodes[0], kafka_port=kafka_port),)))) as cluster:
        yield cluster
    shutil.rmtree(home)


@contextmanager
def counting(application, cluster):
    with ExitStack() as stack:
        for number, command in enumerate(application.commands(cluster)):
            stack.enter_context(programs.running(command, cluster.home / f"program-{number}.log"))
        yield


def write(application, cluster, keys):
    with blocking.Producer(cluster.bootstrap) as producer:
        for key in keys:
            producer.send(application.source, application.value_for(b"k%d" % key), key=b"k%d" % key)


def read(cluster, topic):
    with blocking.Consumer(cluster.bootstrap, isolation="read_committed") as consumer:
        consumer.assign_topics([topic], start="earliest")
        ends = consumer.end_offsets(consumer.assignment())
        while any(consumer.position(partition) < end for partition, end in ends.items()):
            yield from consumer.poll()


def totals(application, cluster):
    return {record.key: application.total_of(record.value) for record in read(cluster, application.sink)}


def backup(command, place, cluster, *options):
    arguments = ["backup", command, str(place), *options, "-b", cluster.bootstrap, "--format", "json"]
    document = json.loads(programs.run([*PENSTOCK, *arguments]))
    assert document["restore_point"], document
    return document["backup"]


def backups_under_load(application, cluster, place):
    with blocking.Admin(cluster.bootstrap) as admin:
        admin.create_topic(application.source, PARTITIONS)
        admin.create_topic(application.sink, PARTITIONS, config=dict(application.config))
    stopping = threading.Event()
    keys = itertools.takewhile(lambda _: not stopping.wait(PACE_S), itertools.cycle(range(KEYS)))
    with counting(application, cluster), ThreadPoolExecutor() as pool:
        writing = pool.submit(write, application, cluster, keys)
        try:
            programs.until(lambda: len(totals(application, cluster)) == KEYS, what="each key is counted")
            return [backup("create", place, cluster) for _ in range(BACKUPS)]
        finally:
            stopping.set()
            writing.result()


def go_on(application, cluster):
    assert len(totals(application, cluster)) == KEYS
    write(application, cluster, range(KEYS))
    due = Counter(record.key for record in read(cluster, application.source))
    # The last keys follow all others through each partition, so a total that only passes its due does not end the wait.
    last_keys = range(KEYS, 5 * KEYS)
    write(application, cluster, last_keys)
    due.update(b"k%d" % key for key in last_keys)
    with counting(application, cluster):
        programs.until(lambda: totals(application, cluster).keys() == due.keys(), what="the last keys are counted")
    assert totals(application, cluster) == due


@pytest.mark.parametrize("application", [Totals(), WordCount()], ids=["totals", "streams"])
def test_it_goes_on_to_exact_totals(application, tmp_path):
    place = tmp_path / "backups"
    with new_cluster(tmp_path / "lost") as cluster:
        names = backups_under_load(application, cluster, place)
    for name in names:
        with new_cluster(tmp_path / name) as cluster:
            backup("restore", place, cluster, "--backup", name)
            go_on(application, cluster)
