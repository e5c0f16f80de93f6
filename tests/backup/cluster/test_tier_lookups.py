"""Looking up times and offsets in a bucket that is slow and costs money, on a real node."""

import asyncio
import os
import re
import threading
import time
from collections import Counter
from contextlib import contextmanager

import confluent_kafka
import confluent_kafka.admin
import grpc
import pytest

from penstock.client import Admin, Producer, Timestamp, TopicPartition
from penstock.v1 import topic_service_pb2 as topics
from penstock.v1.topic_service_pb2_grpc import TopicServiceStub
from tests.backup.bucket import error, serving
from tests.backup.cluster.test_tiered_topics import tiered_cluster
from tests.backup.operating import (
    BEGIN_MS,
    backup,
    local_start_reaches,
)
from tests.kafka.access.raw_client import RawClient
from tests.kafka.test_offsets import EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LAST_TIERED, found
from tests.waiting import poll_until

pytestmark = pytest.mark.long

TIERED = {"remote_storage": True, "local_retention_ms": 1}
PARTITIONS, RECORDS = 6, 40
SECOND = BEGIN_MS + 1
"""The time of each partition's second record."""
TOPICS = ("client", "kafka", "largest", "reset", "trim", "queue", "refused", "bounds")
"""Each test has its own topic, of which the node has nothing in its cache."""


def is_load(request):
    """Return whether a request loads a part of an object. The node's checks read single bytes."""
    return len(set(re.findall(r"\d+", request.headers.get("range", "")))) == 2


async def fill(cluster, names, size):
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap, compression="none") as producer:
        for topic in names:
            await admin.create_topic(topic, PARTITIONS, 1, TIERED)
            for number in range(RECORDS):
                for index in range(PARTITIONS):
                    await producer.send(topic, bytes(size), partition=index, timestamp_ms=BEGIN_MS + number)
        await producer.flush()
        await backup(cluster, "create", "s3://b")
        for topic in names:
            await local_start_reaches(admin, topic, RECORDS)


@contextmanager
def filled_site(folder, names, size=1, **limits):
    with pytest.MonkeyPatch.context() as patch, serving() as bucket:
        for name in [name for name in os.environ if name.startswith("AWS_") or "proxy" in name.lower()]:
            patch.delenv(name)
        for name, value in {"ENDPOINT_URL": bucket.address, "ACCESS_KEY_ID": "k", "SECRET_ACCESS_KEY": "s"}.items():
            patch.setenv(f"AWS_{name}", value)
        patch.setattr("tests.forks.IS_POSSIBLE", False)  # a forked node has a dead proxy, which S3 would use
        with tiered_cluster(folder, "s3://b", **limits) as cluster:
            asyncio.run(fill(cluster, names, size))
            yield cluster, bucket


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with filled_site(tmp_path_factory.mktemp("lookups"), TOPICS) as filled:
        yield filled


@pytest.fixture
def small_cache(tmp_path):
    """The cache holds one of the topic's blocks."""
    with filled_site(tmp_path, ["lag"], 20_000, tier_cache_bytes=1 << 20) as filled:
        yield filled


@pytest.fixture
async def admin(site):
    async with Admin(site[0].bootstrap) as opened:
        yield opened


@contextmanager
def holding(bucket, holds):
    """Keep a load waiting while `holds(number, count)`: it is the `number`-th of `count` that have come so far."""
    changed, loads, is_over = threading.Condition(), [], False

    def hold(request):
        if is_load(request):
            with changed:
                loads.append(request)
                number = len(loads)
                changed.notify_all()
                changed.wait_for(lambda: is_over or not holds(number, len(loads)))

    bucket.fault = hold
    try:
        yield loads
    finally:
        bucket.fail()
        with changed:
            is_over = True
            changed.notify_all()


def until_all_ask(_, count):
    return count < PARTITIONS


async def commit(admin, name, offset):
    """The group has the name of its topic."""
    await admin.alter_offsets(name, {TopicPartition(name, index): offset for index in range(PARTITIONS)})


def ask_kafka(cluster, topic, spec):
    client = confluent_kafka.admin.AdminClient({"bootstrap.servers": cluster.plan.nodes[0].bootstrap})
    wanted = {confluent_kafka.TopicPartition(topic, index): spec for index in range(PARTITIONS)}
    return [future.result().offset for future in client.list_offsets(wanted, request_timeout=30).values()]


async def test_the_client_searches_side_by_side(site, admin):
    with holding(site[1], until_all_ask) as loads:
        assert [one.offset for one in await admin.list_offsets("client", Timestamp(SECOND))] == [1] * PARTITIONS
    assert set(Counter((one.key, one.headers["range"]) for one in loads).values()) == {1}


@pytest.mark.parametrize(("topic", "offset"), [("kafka", 1), ("largest", RECORDS - 1)])
async def test_so_do_the_clients_of_kafka(site, topic, offset):
    specs = confluent_kafka.admin.OffsetSpec
    spec = specs.for_timestamp(SECOND) if topic == "kafka" else specs.max_timestamp()
    with holding(site[1], until_all_ask):
        assert await asyncio.to_thread(ask_kafka, site[0], topic, spec) == [offset] * PARTITIONS


async def test_the_clients_of_kafka_are_told_where_the_tier_ends(site, admin):
    def bounds(topic):
        with RawClient(site[0].plan.nodes[0].kafka_port) as client:
            places = (EARLIEST, EARLIEST_LOCAL, LAST_TIERED, EARLIEST_PENDING_UPLOAD)
            return [found(client, place, topic)[:2] for place in places]

    await admin.create_topic("empty", 1, 1, TIERED)
    async with Producer(site[0].bootstrap) as producer:
        for topic in ("bounds", "empty"):
            await producer.send_and_wait(topic, b"not in the tier yet", partition=0)
    assert bounds("bounds") == [(0, 0), (0, RECORDS), (0, RECORDS - 1), (0, RECORDS)]
    assert bounds("empty") == [(0, 0), (0, 0), (0, -1), (0, 0)]


async def test_a_trim_by_time_searches_side_by_side(site, admin):
    topic_id = (await admin.describe_topic("trim")).topic_id
    trims = [{"topic_id": topic_id, "partition": index, "before_timestamp_ms": SECOND} for index in range(PARTITIONS)]
    async with grpc.aio.insecure_channel(site[0].bootstrap) as channel:
        with holding(site[1], until_all_ask):
            answer = await TopicServiceStub(channel).TrimPartitions(topics.TrimPartitionsRequest(partitions=trims))
    assert [one.log_start_offset for one in answer.results] == [1] * PARTITIONS


async def test_so_does_a_reset_of_a_group(site, admin):
    await commit(admin, "reset", 0)
    with holding(site[1], until_all_ask):
        await admin.reset_offsets("reset", Timestamp(SECOND))
    assert [one.lag for one in (await admin.describe_group("reset")).partitions] == [RECORDS - 1] * PARTITIONS


async def test_so_does_a_queue_that_starts_by_age(site, admin):
    with holding(site[1], until_all_ask) as loads:
        await admin.create_queue("queue", ["queue"], start_duration_ms=time.time_ns() // 10**6 - BEGIN_MS + 3_600_000)
    assert len(loads) >= PARTITIONS


async def test_the_lag_of_a_group_in_the_tier_is_loaded_once(small_cache):
    cluster, bucket = small_cache
    async with Admin(cluster.bootstrap) as admin:

        async def has_all_times():
            return all(one.lag_time_ms for one in (await admin.describe_group("lag")).partitions)

        await commit(admin, "lag", 1)
        await poll_until(has_all_times)
        with holding(bucket, lambda *_: False) as loads:
            for offset in (1, 1, 2, 3, 4):
                await commit(admin, "lag", offset)
                assert await has_all_times()
                assert (await admin.group_lag("lag")).offsets == PARTITIONS * (RECORDS - offset)
        assert len(loads) <= PARTITIONS  # the node's own first measurement may have been under way


async def test_a_bucket_that_refuses_leaves_the_lag_without_a_time(site, admin):
    site[1].fault = lambda request: error(403, "AccessDenied") if is_load(request) else None
    try:
        await commit(admin, "refused", 1)
        lag = await admin.group_lag("refused")
    finally:
        site[1].fail()
    assert (lag.offsets, lag.time_ms) == (PARTITIONS * (RECORDS - 1), None)
