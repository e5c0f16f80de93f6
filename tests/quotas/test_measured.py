"""The quotas of prefixes that nodes measure, on three real nodes with both kinds of ports."""

import asyncio
import os
import shutil
from dataclasses import replace
from types import SimpleNamespace

import grpc
import pytest

from penstock.client import Admin, InvalidRequestError, PenstockError, Producer, TransactionAbortedError
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.kafka.errors import ErrorCode
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.calls import answer_of
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.payload import to_kafka
from penstock.protocol.reasons import Reason
from penstock.storage.producer_counts import PRODUCER_BYTES
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from penstock.v1.transaction_service_pb2 import InitTransactionsRequest
from penstock.v1.transaction_service_pb2_grpc import TransactionServiceStub
from tests.cluster.conftest import CALM
from tests.cluster.queues.queueing import GIVE_UP, raw_queue
from tests.kafka.access.raw_client import RawClient, part
from tests.names import new_name
from tests.nodes import formatted, running
from tests.waiting import until

pytestmark = pytest.mark.long

RECORD = 100_000


@pytest.fixture(scope="module")
def cluster(request, tmp_path_factory):
    ports = free_ports(9)
    plan = make_plan(ports[:6], limits=CALM)
    nodes = tuple(replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[6:], strict=True))
    made = formatted(tmp_path_factory.mktemp("measured"), replace(plan, nodes=nodes))
    failures = request.session.testsfailed
    with running(made):
        yield made
    if request.session.testsfailed == failures:
        shutil.rmtree(made.home)


@pytest.fixture
async def admin(cluster):
    async with Admin(cluster.bootstrap, timeout_ms=60_000) as admin:
        yield admin


@pytest.fixture
def team():
    return f"{new_name('team')}."


async def until_usage(admin, prefix, holds):
    async def usage():
        return next((one for one in await admin.list_prefix_quotas() if one.prefix == prefix), None)

    return await until(usage, lambda one: one is not None and one.used is not None and holds(one))


async def publish(cluster, topic, *records, node=0, **fields):
    """Return the refusal, or None."""
    request = pb.PublishRequest(topic=topic, records=[pb.PublishRecord(**one) for one in records], **fields)
    async with grpc.aio.insecure_channel(cluster.plan.nodes[node].client) as channel:
        try:
            await answer_of(ProducerServiceStub(channel).Publish(request, timeout=60))
        except PenstockError as error:
            return error
    return None


async def until_refused(cluster, topic, **fields):
    record = {"key": b"probe", "value": b""}
    return await until(lambda: publish(cluster, topic, record, **fields), lambda one: one and "quota" in one.metadata)


async def fill(cluster, topic, records=3):
    async with Producer(cluster.bootstrap) as producer:
        for _ in range(records):  # a batch for each, since a trim frees whole batches
            await (await producer.send(topic, os.urandom(RECORD), key=b"k"))


async def test_a_prefix_at_its_limit_is_refused_alone_and_can_make_room(cluster, admin, team):
    big, small, other = f"{team}big", f"{team}small", new_name("other")
    await asyncio.gather(*(admin.create_topic(name, 1, 3) for name in (big, small, other)))
    await fill(cluster, big)
    assert await publish(cluster, small, {"value": b"once"}, request_id="before") is None
    await admin.set_prefix_quota(team, {"stored_bytes": 8 * RECORD})
    usage = await until_usage(admin, team, lambda one: one.is_reached)
    assert 9 * RECORD <= usage.used < 9.1 * RECORD  # three replicas
    for node in range(3):
        refusal = await until_refused(cluster, small, node=node)
        assert refusal.reason is Reason.STORE_FULL
        assert f"the prefix {team!r} uses 90" in refusal.message
        assert f"of its quota stored_bytes={8 * RECORD}: trim or delete topics" in refusal.message
        assert await publish(cluster, other, {"value": b"x"}, node=node) is None
    assert await publish(cluster, small, {"value": b"once"}, request_id="before") is None  # it is a duplicate
    await admin.trim_topic(big, 1)
    await until(lambda: publish(cluster, small, {"value": b"x"}), lambda refusal: refusal is None)
    await admin.set_prefix_quota(team, {"stored_bytes": RECORD})
    await until_refused(cluster, small)
    await admin.delete_topic(big)
    await until(lambda: publish(cluster, small, {"value": b"x"}), lambda refusal: refusal is None)


async def test_request_ids_count_after_a_trim_and_are_shown(cluster, admin, team):
    topic, size = f"{team}clicks", 50 * PRODUCER_BYTES
    await admin.create_topic(topic, 1, 3)
    async with Producer(cluster.bootstrap) as producer:
        await asyncio.gather(*[await producer.send(topic, b"click", request_id=f"c{n}") for n in range(50)])
    await admin.trim_topic(topic, "everything")
    await admin.set_prefix_quota(team, {"stored_bytes": 3 * size})
    await until_usage(admin, team, lambda one: one.used == 3 * size)
    await admin.create_topic(other := f"{team}other", 1, 3)
    assert "request ids count too" in (await until_refused(cluster, other)).message
    assert await admin.stored_bytes([await admin.describe_topic(topic)]) == {topic: 3 * size}
    logs = [log for one in await admin.list_logs(topics=[topic]) for log in one.logs]
    assert [(log.size_bytes, log.producer_bytes) for log in logs] == [(0, size)] * 3
    await admin.delete_topic(topic)
    await until(lambda: publish(cluster, other, {"value": b"x"}), lambda refusal: refusal is None)


async def test_dead_letters_reach_a_full_topic_from_any_node(cluster, admin):
    grpc_ports = SimpleNamespace(bootstrap=",".join(node.client for node in cluster.plan.nodes))
    async with raw_queue(grpc_ports, letters=False, create=False) as queue:
        await queue.call("CreateQueue", topics=[queue.topic])
        await queue.send(b"1", b"2", b"3")
        await admin.set_prefix_quota(queue.topic, {"stored_bytes": 0})
        for node in (1, 2, 3):  # one of them coordinates the queue
            queue.dead = f"{queue.topic}-dead-{node}"
            await admin.create_topic(queue.dead, assignments=[[node]])
            await admin.alter_queue(queue.name, dead_letter_topic=queue.dead)
            await until_refused(cluster, queue.dead)
            await queue.settle(await queue.take_exactly(1), GIVE_UP)
            assert len(await queue.letters(1)) == 1
            await queue.until(dying=0)
            await admin.trim_topic(queue.dead, "everything")  # or the queue would keep this topic


async def test_producers_are_told_why_and_go_on_in_order_when_the_limit_is_raised(cluster, admin, team):
    topic = f"{team}t"
    await admin.create_topic(topic, 1, 3, {"cleanup_policy": "compact"})
    await admin.set_prefix_quota(team, {"stored_bytes": 0})
    await until_refused(cluster, topic)
    assert await publish(cluster, topic, {"key": b"a tombstone"}) is None
    values = [b"%d" % number * 1_000 for number in range(10)]
    async with Producer(cluster.bootstrap, batch_bytes=1_024, delivery_timeout_ms=60_000) as producer:
        sent = [await producer.send(topic, value, key=value) for value in values]
        await asyncio.to_thread(refused_at_kafkas_port, cluster, (await admin.describe_topic(topic)), team)
        assert not any(delivery.done() for delivery in sent)
        await admin.set_prefix_quota(team, {"stored_bytes": 10**9})
        assert [one.offset for one in await asyncio.gather(*sent)] == list(range(1, 11))


def refused_at_kafkas_port(cluster, topic, team):
    content = to_kafka(build([NewRecord(b"k", b"v", 0)]).SerializeToString(), 0).run()
    batch = part("Produce", "PartitionProduceData", 0, [kafka_prefix(0, -1, len(content)), content])
    data = part("Produce", "TopicProduceData", topic.name, partition_data=[batch])
    with RawClient(cluster.plan.nodes[topic.partitions[0].leader - 1].kafka_port) as client:
        answer = client.call("Produce", 11, transactional_id=None, acks=-1, timeout_ms=60_000, topic_data=[data])
    (result,) = answer.responses[0].partition_responses
    assert result.error_code == ErrorCode.KAFKA_STORAGE_ERROR
    assert f"the prefix {team!r} uses " in result.error_message
    assert "of its quota stored_bytes=0: trim or delete topics" in result.error_message


async def test_a_burst_gets_exactly_the_quota_of_transactional_ids_and_those_keep_working(cluster, admin, team):
    async with grpc.aio.insecure_channel(cluster.plan.nodes[0].client) as channel:

        async def attempt(name):
            request = InitTransactionsRequest(transactional_id=name, instance_id="only")
            try:
                await answer_of(TransactionServiceStub(channel).InitTransactions(request, timeout=60))
            except PenstockError as error:
                return error
            return None

        async def init(name):
            return await until(lambda: attempt(name), lambda error: error is None or "quota" in error.metadata)

        assert await init(f"{team}before") is None
        await admin.set_prefix_quota(team, {"transactional_ids": 4})
        await until_usage(admin, team, lambda one: one.used == 1)  # so all nodes know the quota
        results = await asyncio.gather(*(init(f"{team}{number}") for number in range(50)))
        assert results.count(None) == 3
        assert {error.message.partition(":")[0] for error in results if error} == {
            f"the prefix {team!r} uses 4 of its quota transactional_ids=4"
        }
        await until_usage(admin, team, lambda one: one.used == 4)
        assert [await init(f"{team}before"), await init(new_name("other"))] == [None, None]
        await admin.set_prefix_quota(team, {"transactional_ids": 5})
        await until(lambda: attempt(f"{team}more"), lambda error: error is None)
        assert "`penstock transaction delete ID`" in (await init(f"{team}next")).message
        await admin.delete_transactional_id(f"{team}before")
        await until(lambda: attempt(f"{team}next"), lambda error: error is None)
        assert "quota" in (await init(f"{team}before")).metadata


async def test_a_transaction_that_times_out_at_the_quota_names_it(cluster, admin, team):
    topic = f"{team}t"
    await admin.create_topic(topic, 1, 1)
    await admin.set_prefix_quota(team, {"stored_bytes": RECORD})
    await until_usage(admin, team, lambda _: True)
    async with Producer(cluster.bootstrap, transactional_id=team, transaction_timeout_ms=1_000) as producer:

        async def outlast():
            await admin.set_prefix_quota(team, {"stored_bytes": RECORD})
            async with producer.transaction() as transaction:
                await transaction.send_and_wait(topic, b"begins it")
                await admin.set_prefix_quota(team, {"stored_bytes": 0})
                await transaction.send(topic, b"waits for room")

        async def attempt():
            with pytest.raises(TransactionAbortedError) as caught:
                await outlast()
            return caught.value

        # On a busy machine, a transaction may time out before its batch was ever refused.
        error = await until(attempt, lambda one: "quota" in one.metadata)
    assert "longer than its timeout" in error.message
    assert f"the prefix {team!r} uses" in error.message


async def test_partitions_beyond_the_quota_get_an_error_that_all_clients_know(cluster, admin, team):
    await admin.set_prefix_quota(team, {"partitions": 2})
    made = await asyncio.gather(*(admin.create_topic(f"{team}{n}", 2, 1) for n in range(3)), return_exceptions=True)
    refusals = [(type(one), one.metadata["quota"]) for one in made if isinstance(one, PenstockError)]
    assert refusals == [(InvalidRequestError, "partitions")] * 2
    (topic,) = (one.name for one in made if not isinstance(one, PenstockError))
    with RawClient(cluster.plan.nodes[0].kafka_port) as client:
        (new,) = client.call("CreateTopics", topics=[(f"{team}new", 1, 1, [], [])], timeout_ms=60_000).topics
        (more,) = client.call("CreatePartitions", topics=[(topic, 3, None)], timeout_ms=60_000).results
    assert new.error_code == more.error_code == ErrorCode.POLICY_VIOLATION
    assert "uses 2 of its quota partitions=2" in new.error_message
