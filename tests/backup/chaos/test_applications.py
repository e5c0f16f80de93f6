"""Exactly-once applications are backed up while they count, nodes are killed, and compaction works.

Each restore point comes back with the sums right, and the application goes on from it to exact totals.
"""

import asyncio
import itertools
import json
import shutil
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import pytest

from examples.totals.instance import PROCESSOR
from examples.totals.orders import TABLE
from examples.totals.processor import Amount, Order
from penstock.chaos.mirror_options import PENSTOCK
from penstock.client import TopicPartition, blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.reading import healthy
from tests.kafka.clients import programs
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(1500)]

RESTORE_POINTS, NODES, PARTITIONS, KEYS = 5, 3, 2, 7
MOST_KILLS = 3 * RESTORE_POINTS
"""A kill may cost the backup that it meets its restore point, or make it fail."""
PACE_S = 0.02
DIRTY_RATIO = 0.05
"""The markers of transactions stay, so at the usual ratio each compaction would come later than the one before."""
LIMITS = {"compaction_interval_ms": 2000, "offsets_topic_partitions": 2, "transactions_topic_partitions": 2}
SCHEMAS = {"orders": Order, "totals": Amount}


class Totals:
    """Two instances of `examples/totals`. Each order costs one cent."""

    source, sink, config = "orders", "totals", (*TABLE.items(), ("min_dirty_ratio", DIRTY_RATIO))
    group, state = "totals", "totals"

    def prepare(self, admin, cluster):
        admin.create_topic("prices", config=TABLE)
        admin.create_topic("invoices")
        admin.create_topic("rejected")
        with blocking.Producer(cluster.bootstrap, value_schema=Amount) as producer:
            producer.send_and_wait("prices", Amount(1), key=b"tea")

    def total_of(self, value):
        return value.cents

    def value_for(self, key):
        return Order("tea", 1)

    def commands(self, cluster):
        return [[sys.executable, str(PROCESSOR), cluster.bootstrap, name] for name in ("totals-1", "totals-2")]


class WordCount:
    """The example of Kafka Streams. Its local state is lost with the cluster."""

    source, sink, config = "streams-plaintext-input", "streams-wordcount-output", ()
    group, state = "streams-wordcount", "streams-wordcount-KSTREAM-AGGREGATE-STATE-STORE-0000000003-changelog"
    total_of = int.from_bytes

    def prepare(self, admin, cluster):
        pass

    def value_for(self, key):
        return key

    def commands(self, cluster):
        file = programs.settings(
            cluster.home / "streams.properties", bootstrap_servers=cluster.bootstrap,
            processing_guarantee="exactly_once_v2", state_dir=cluster.home / "state",
            topic_min_cleanable_dirty_ratio=DIRTY_RATIO,
        )  # fmt: skip
        return [[*programs.java(), "org.apache.kafka.streams.examples.wordcount.WordCountDemo", file]]


@contextmanager
def new_cluster(home, size):
    ports = free_ports(3 * size)
    plan = make_plan(ports[size:], limits=LIMITS)
    nodes = tuple(replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[:size], strict=True))
    with running(formatted(home, replace(plan, nodes=nodes))) as cluster:
        yield cluster
    shutil.rmtree(home)


@contextmanager
def counting(application, cluster):
    with ExitStack() as stack:
        for number, command in enumerate(application.commands(cluster)):
            stack.enter_context(programs.running(command, cluster.home / f"program-{number}.log"))
        yield


def write(application, cluster, keys):
    with blocking.Producer(cluster.bootstrap, value_schema=SCHEMAS) as producer:
        for key in keys:
            producer.send(application.source, application.value_for(b"k%d" % key), key=b"k%d" % key)


def read(cluster, topic):
    with blocking.Consumer(cluster.bootstrap, isolation="read_committed", value_schema=SCHEMAS) as consumer:
        consumer.assign_topics([topic], start="earliest")
        ends = consumer.end_offsets(consumer.assignment())
        while any(consumer.position(partition) < end for partition, end in ends.items()):
            yield from consumer.poll()


def totals(application, cluster):
    return {record.key: application.total_of(record.value) for record in read(cluster, application.sink)}


def backup(command, place, cluster, *options):
    return [*PENSTOCK, "backup", command, str(place), *options, "-b", cluster.bootstrap, "--format", "json"]


def create(place, cluster):
    """Return the name of a new backup, if it is made and is a restore point."""
    done = subprocess.run(
        backup("create", place, cluster), capture_output=True, text=True, timeout=programs.RUN_TIMEOUT_S, check=False
    )
    print(done.stdout, done.stderr)
    assert done.returncode in (0, 1, 10)
    assert "Traceback" not in done.stderr
    if done.returncode == 1:
        return None
    document = json.loads(done.stdout)
    assert document["restore_point"] == (done.returncode == 0)
    assert document["restore_point"] != bool(document["inexact"])
    return document["backup"] if document["restore_point"] else None


def until_it_counts_on(application, cluster):
    former = totals(application, cluster)
    programs.until(
        lambda: totals(application, cluster),
        lambda now: all(now.get(key, 0) > total for key, total in former.items()),
        what="each total has grown",
    )


def places_of_state(application, cluster):
    return {(record.partition, record.offset) for record in read(cluster, application.state)}


def restore_points_under_kills(application, cluster, place, pool):
    """Kill one node for each backup: in turn when its command starts, and when it has written its first file."""
    names = []
    for kill in range(MOST_KILLS):
        asyncio.run(healthy(cluster))
        node_id, files = cluster.node_ids[kill % NODES], set(place.rglob("*"))
        creating = pool.submit(create, place, cluster)
        if kill % 2:
            wait_until(lambda: creating.done() or set(place.rglob("*")) != files)  # noqa: B023  it is called at once
        cluster.kill(node_id)
        until_it_counts_on(application, cluster)
        cluster.start([node_id])
        cluster.wait_serving()
        names += filter(None, [creating.result()])
        if len(names) == RESTORE_POINTS:
            return names
    pytest.fail(f"only {len(names)} of {MOST_KILLS} backups are restore points")


def restore_points_under_load(application, cluster, place):
    with blocking.Admin(cluster.bootstrap) as admin:
        admin.create_topic(application.source, PARTITIONS)
        admin.create_topic(application.sink, PARTITIONS, config=dict(application.config))
        application.prepare(admin, cluster)
    stopping = threading.Event()
    keys = itertools.takewhile(lambda _: not stopping.wait(PACE_S), itertools.cycle(range(KEYS)))
    with counting(application, cluster), ThreadPoolExecutor() as pool:
        writing = pool.submit(write, application, cluster, keys)
        try:
            programs.until(lambda: len(totals(application, cluster)) == KEYS, what="each key is counted")
            first = programs.until(lambda: places_of_state(application, cluster), what="there is a state")
            names = restore_points_under_kills(application, cluster, place, pool)
            programs.until(lambda: first.isdisjoint(places_of_state(application, cluster)), what="compaction works")
            return names
        finally:
            stopping.set()
            writing.result()


def check_sums(application, cluster):
    """Each record below the group's offsets is in its key's total, or waits in a topic between two steps."""
    with blocking.Admin(cluster.bootstrap) as admin:
        offsets = {partition: one.offset for partition, one in admin.group_offsets(application.group).items()}
        between = [topic.name for topic in admin.list_topics() if topic.name.endswith("-repartition")]

    def is_done(record):
        return record.offset < offsets.get(TopicPartition(record.topic, record.partition), 0)

    done = Counter(record.key for record in read(cluster, application.source) if is_done(record))
    waiting = Counter(record.key for topic in between for record in read(cluster, topic) if not is_done(record))
    assert Counter(totals(application, cluster)) + waiting == done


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
    with new_cluster(tmp_path / "lost", NODES) as cluster:
        names = restore_points_under_load(application, cluster, place)
    for name in names:
        with new_cluster(tmp_path / name, 1) as cluster:
            assert json.loads(programs.run(backup("restore", place, cluster, "--backup", name)))["restore_point"]
            check_sums(application, cluster)
            go_on(application, cluster)
