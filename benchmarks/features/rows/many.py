"""Many topics. Each size has its own node, with a record, a group and a subject for each topic, and some queues."""

import asyncio
import json
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import batched

import grpc
from confluent_kafka.admin import AdminClient

from benchmarks.features import clients
from benchmarks.features.checks import WAIT_S, expect
from benchmarks.features.clients import KAFKA
from benchmarks.features.commands import penstock
from benchmarks.features.results import Aim, Method, Statistic
from benchmarks.features.row import Row, Side
from benchmarks.features.site import Site
from penstock import client
from penstock.client import blocking
from penstock.node.services.health.group_lags import ROUND_S
from penstock.v1 import producer_service_pb2, producer_service_pb2_grpc

N = 200
AT_A_TIME = 50
TOPICS_PER_QUEUE = 10
LISTS = 10
"""A turn asks for Kafka's metadata so often."""
PRODUCERS = 2
"""So many new producers of a turn, one after another, send to all topics at once."""
NEW_TOPICS = 50
REST_S = 3
VALUE = b'{"state": "new"}'
LINEAR = Aim(10, Statistic.GROWTH)


def _names(n: int) -> list[str]:
    return [f"tenant-{at:x}.{('orders', 'cdc.public.customer_addresses', 'log')[at % 3]}" for at in range(n)]


def _crowded(site: Site, n: int) -> Site:
    crowded = site.other(f"topics-{n}")
    crowded.shared("topics", lambda: asyncio.run(_populate(crowded.address, _names(n))))
    return crowded


async def _populate(address: str, names: Sequence[str]) -> None:
    async def add(at: int, name: str) -> None:
        schema = {"type": "record", "name": f"Event{at}", "fields": [{"name": "state", "type": "string"}]}
        await admin.create_topic(name, 1)
        request = producer_service_pb2.PublishRequest(
            topic=name, records=[producer_service_pb2.PublishRecord(value=VALUE)]
        )
        await producer_service_pb2_grpc.ProducerServiceStub(channel).Publish(request, timeout=WAIT_S)
        await admin.alter_offsets(f"readers-of-{name}", {client.TopicPartition(name, 0): 0})
        await admin.register_schema(f"events-{at}", schema)
        if at % TOPICS_PER_QUEUE == 0:
            await admin.create_queue(f"workers-{at}", [name])

    async with (
        client.Admin(address, timeout_ms=int(WAIT_S * 1000)) as admin,
        grpc.aio.insecure_channel(address) as channel,
    ):
        for some in batched(enumerate(names), AT_A_TIME, strict=False):
            await asyncio.gather(*(add(at, name) for at, name in some))


def _first_records(site: Site, n: int, *, is_in_turn: bool) -> None:
    async def work() -> list[str]:
        async with client.Producer(site.address) as producer:
            if is_in_turn:
                return [(await producer.send_and_wait(name, VALUE)).topic for name in names]
            deliveries = await asyncio.gather(*[await producer.send(name, VALUE) for name in names])
            return [delivery.topic for delivery in deliveries]

    names, producers = _names(n), 1 if is_in_turn else PRODUCERS
    with site.timed():
        acknowledged = [asyncio.run(work()) for _ in range(producers)]
    expect("topics that have acknowledged", acknowledged, [names] * producers)


def _kafka_first_records(site: Site, n: int) -> None:
    names = _names(n)
    errors: list[object] = []
    with site.timed():
        for _ in range(PRODUCERS):
            producer = clients.kafka_producer(site)
            for name in names:
                producer.produce(name, VALUE, on_delivery=lambda error, _: errors.append(error))
            producer.flush(WAIT_S)
            del producer  # which closes it
    expect("errors of the deliveries", errors, [None] * n * PRODUCERS)


def _kafka_metadata(site: Site, n: int) -> None:
    site.topic(1)  # so that the first answer is none that the node has kept from an earlier turn
    with site.timed():
        admin = AdminClient(clients.kafka_settings(site))
        lists = [admin.list_topics(timeout=WAIT_S).topics for _ in range(LISTS)]
    expect("topics that are missing", [set(_names(n)) - set(listed) for listed in lists], [set()] * LISTS)


def _expect_all(text: str, n: int) -> None:
    expect("topics that are missing", [name for name in _names(n) if name not in text], [])


def _command(words: Sequence[str], site: Site, n: int) -> None:
    with site.timed():
        output = penstock(site, *words)
    _expect_all(output.read_text(), n)


def _health(site: Site, _: int) -> None:
    with site.timed():
        penstock(site, "cluster", "health")  # which fails unless the cluster is healthy


def _metrics(site: Site, n: int) -> None:
    # Measuring the groups' lag costs most, and a scrape does so only if the last measurement is ROUND_S old. After the
    # first scrape, the node begins none by itself during the pause.
    site.http(site.node.metrics_port, "/metrics")
    time.sleep(ROUND_S)
    with site.timed():
        page = site.http(site.node.metrics_port, "/metrics")
    expect("the metrics name topics", _names(n)[0].encode() in page, wanted=True)


def _backup(site: Site, n: int) -> None:
    place = site.path("backup")
    with site.timed():
        output = penstock(site, "backup", "create", place, "--format", "json")
    expect("topics in the backup", json.loads(output.read_text())["topics"], n)


def _create_topics(site: Site, n: int) -> None:
    names = [site.topic_name() for _ in range(NEW_TOPICS)]
    with site.timed():
        for name in names:
            site.admin.create_topic(name, 1)
    expect("topics", len(site.admin.list_topics()), n + NEW_TOPICS)


def _at_rest(site: Site, n: int) -> None:
    with site.timed():
        time.sleep(REST_S)
    expect("topics", len(site.admin.list_topics()), n)


def _restart(site: Site, n: int) -> None:
    site.cluster.stop()
    with site.timed():
        site.cluster.start()
        site.cluster.wait_serving()
        with blocking.Admin(site.address, timeout_ms=int(WAIT_S * 1000)) as admin:
            (end,) = admin.list_offsets(_names(n)[-1])
    expect("the last topic has records", end.offset > 0, wanted=True)


def _on_crowded(side: Side) -> Side:
    return lambda site, n: side(_crowded(site, n), n)


def _row(name: str, title: str, ours: Side, aim: Aim | None = None, *, warms_up: bool = True) -> Row:
    return Row(name, title, N, _on_crowded(ours), aim=aim, unit="topic", method=Method.AMONG, warms_up=warms_up)


_AT_ONCE = _row(
    "many-first-records",
    f"a new producer's record to each topic, at once; {PRODUCERS} times",
    partial(_first_records, is_in_turn=False),
    LINEAR,
)
ROWS = (
    _row("many-at-rest", f"a node at rest for {REST_S} s", _at_rest, warms_up=False),
    replace(_AT_ONCE, against=KAFKA, baseline=_on_crowded(_kafka_first_records)),
    _row("many-first-records-in-turn", "the same in turn, once", partial(_first_records, is_in_turn=True), LINEAR),
    _row(
        "many-kafka-metadata",
        f"Kafka's metadata of all topics, once after a change and {LISTS - 1} times from the node's cache",
        _kafka_metadata,
        LINEAR,
    ),
    _row("many-topic-list", "`topic list`", partial(_command, ("topic", "list"))),
    _row("many-group-lag", "`group lag --all`", partial(_command, ("group", "lag", "--all"))),
    _row("many-health", "`cluster health`", _health),
    _row("many-metrics", "a scrape of `/metrics`, which measures the groups' lag", _metrics, warms_up=False),
    _row("many-backup", "`backup create`", _backup),
    _row("many-create-topics", f"creating {NEW_TOPICS} more topics", _create_topics),
    _row("many-restart", "a node's start, until it serves a topic", _restart, warms_up=False),
)
