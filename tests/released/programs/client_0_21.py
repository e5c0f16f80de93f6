# releases: 6604ffb
"""Defaults and exceptions of the quotas of prefixes, of forks with gRPC, and of backups that are chosen by time."""

import asyncio
import json
import os
import sys
import time
from contextlib import asynccontextmanager
from datetime import datetime
from subprocess import PIPE

import grpc
from cases import BOOTSTRAP, PATIENCE_S, deliver, eventually, has, new_topic, raises, run, take
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, NewTopic

from penstock.client import Admin, Consumer, InvalidRequestError, PenstockError, Producer, QueueLimitError
from penstock.protocol.reasons import Reason
from penstock.v1.producer_service_pb2 import PublishRecord, PublishRequest
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub

FORKING = """
import multiprocessing, sys
import grpc
from penstock.client import blocking
from penstock.v1.producer_service_pb2 import PublishRecord, PublishRequest
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub

def publish():
    with grpc.insecure_channel(bootstrap.split(",")[0]) as channel:
        ProducerServiceStub(channel).Publish(PublishRequest(topic=topic, records=[PublishRecord(value=b"child")]))

bootstrap, topic = sys.argv[1:]
with blocking.Producer(bootstrap) as producer:
    producer.send_and_wait(topic, b"parent")
    child = multiprocessing.get_context("fork").Process(target=publish)
    child.start()
    child.join()
sys.exit(child.exitcode)
"""
AT_A_TIME = """
import runpy, sys, time_machine

with time_machine.travel(float(sys.argv.pop(1))):
    runpy.run_module("penstock", run_name="__main__")
"""
DAY_S = 86_400


async def output_of(*command):
    """Run a command that must succeed, and return its standard output and its standard error."""
    process = await asyncio.create_subprocess_exec(*command, stdout=PIPE, stderr=PIPE)
    out, err = await process.communicate()
    assert process.returncode == 0, (command, process.returncode, out, err)
    return out, err


@asynccontextmanager
async def quota(prefix, **limits):
    """Give an admin while the prefix has this quota, at every node."""
    async with Admin(BOOTSTRAP) as admin:
        await admin.set_prefix_quota(prefix, limits)
        try:
            await is_known_everywhere(prefix, lambda found: found.keys() == limits.keys())
            yield admin
        finally:
            await admin.remove_prefix_quota(prefix)


async def quotas(admin, prefix):
    return {each.key: each for each in await admin.list_prefix_quotas() if each.prefix == prefix}


async def is_known_everywhere(prefix, holds):
    async def is_known():
        return holds(await quotas(admin, prefix))

    for address in BOOTSTRAP.split(","):
        async with Admin(address) as admin:
            await eventually(is_known, expected=True)


async def case_a_quota_keeps_the_limits_that_a_change_does_not_name(name):
    async with quota(name, partitions=10, groups=5) as admin:
        await admin.set_prefix_quota(name, {"groups": 6})
        await admin.set_prefix_quota(name, {"queues": 1}, validate_only=True)
        found = await quotas(admin, name)
        assert {key: (each.limit, each.used) for key, each in found.items()} == {
            "partitions": (10, 0),
            "groups": (6, 0),
        }
        for overlapping in (name[:-1], f"{name}.more"):
            with raises(InvalidRequestError):
                await admin.set_prefix_quota(overlapping, {"groups": 1})
        assert await admin.remove_prefix_quota(name, ["groups", "queues"]) == ["groups"]
        assert await admin.remove_prefix_quota(name) == ["partitions"]


async def case_partitions_beyond_a_quota_are_refused_at_both_ports(name):
    def create_with_kafka():
        kafka = AdminClient({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP"]})
        with raises(KafkaException) as caught:
            kafka.create_topics([NewTopic(f"{name}.more", 2)])[f"{name}.more"].result()
        return caught[0].args[0].code()

    async def warnings():
        report = await admin.health()
        return [each.reason for each in report.warnings if name in each.message]

    async with quota(name, partitions=5) as admin:
        await admin.create_topic(name, 4)
        with raises(InvalidRequestError) as caught:
            await admin.create_topic(f"{name}.more", 2)
        has(caught[0], reason=Reason.INVALID_ARGUMENT)
        assert caught[0].metadata.items() >= {"quota": "partitions", "prefix": name, "limit": "5", "used": "4"}.items()
        assert await asyncio.to_thread(create_with_kafka) == KafkaError.POLICY_VIOLATION
        await eventually(warnings, ["QUOTA_NEAR"])
        await admin.create_topic(f"{name}.last", 1)
        await eventually(warnings, ["QUOTA_REACHED"])


async def case_groups_queues_and_schemas_beyond_a_quota_are_refused(name):
    await new_topic(name, b"record")
    async with quota(name, groups=0, queues=2, open_jobs=150_000, schema_versions=0) as admin:
        with raises(PenstockError) as caught:
            async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
                await take(consumer, 1)
        has(caught[0], reason=Reason.GROUP_FULL)
        await admin.create_queue(f"{name}.first")
        has((await quotas(admin, name))["open_jobs"], used=100_000)
        with raises(QueueLimitError):
            await admin.create_queue(f"{name}.second")
        await admin.create_queue(f"{name}.second", max_open=10)
        with raises(QueueLimitError):
            await admin.create_queue(f"{name}.third", max_open=10)
        with raises(PenstockError) as caught:
            await admin.register_schema(f"{name}-value", '"string"')
        has(caught[0], reason=Reason.SCHEMA_LIMIT)


async def case_a_team_at_its_bytes_can_read_and_its_producers_wait_for_room(name):
    async def is_counted_alike():
        sizes = await admin.stored_bytes([await admin.describe_topic(name)])
        return sizes == {name: (await quotas(admin, name))["stored_bytes"].used}

    await new_topic(name, b"record")
    async with quota(name, stored_bytes=1) as admin, Producer(BOOTSTRAP) as producer:
        await is_known_everywhere(name, lambda found: bool(found["stored_bytes"].used))
        await eventually(is_counted_alike, expected=True)
        waiting = await producer.send(name, b"waits")
        async with grpc.aio.insecure_channel(BOOTSTRAP.split(",")[0]) as channel:
            with raises(grpc.RpcError) as caught:
                request = PublishRequest(topic=name, records=[PublishRecord(value=b"refused")])
                await ProducerServiceStub(channel).Publish(request, timeout=PATIENCE_S)
        assert caught[0].code() == grpc.StatusCode.RESOURCE_EXHAUSTED, caught
        assert name in caught[0].details(), caught
        async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
            has((await take(consumer, 1))[0], value=b"record")
            await consumer.commit()
        assert not waiting.done()
        await admin.set_prefix_quota(name, {"stored_bytes": 1_000_000})
        has(await waiting, offset=1)
        has(await deliver(producer, name, b"more"), offset=2)


async def case_a_forked_child_makes_its_own_calls_of_grpc(name):
    await new_topic(name)
    await output_of(sys.executable, "-c", FORKING, BOOTSTRAP, name)
    async with Consumer(BOOTSTRAP, topics=[name]) as consumer:
        assert [each.value for each in await take(consumer, 2)] == [b"parent", b"child"]


async def case_a_backup_is_chosen_by_its_true_time(name):
    async def backup(*arguments, at=()):
        program = (sys.executable, "-c", AT_A_TIME, *at) if at else ("penstock",)
        out, err = await output_of(*program, "backup", *arguments, "--format", "json")
        return json.loads(out), err

    await new_topic(name, b"record")
    started_s = time.time()
    made, said = await backup("create", name, "--topics", name, at=[str(started_s + 30 * DAY_S)])
    assert b"warning" in said, said
    (listed,) = (await backup("list", name))[0]["backups"]
    assert started_s - 1 <= datetime.fromisoformat(listed["time"]).timestamp() <= time.time() + 1, listed
    tomorrow = time.strftime("%Y-%m-%dT%H:%M", time.gmtime(started_s + DAY_S))
    verified, said = await backup("verify", name, "--before", tomorrow)
    before = verified["before"]
    assert before.keys() >= {"time", "backup", "backup_time", "is_future", "doubt"}, before
    assert (before["backup"], before["backup_time"], before["is_future"]) == (made["backup"], listed["time"], True)
    assert datetime.fromisoformat(before["time"]) == datetime.fromisoformat(f"{tomorrow}Z"), before
    assert b"warning" in said, said


async def case_the_end_of_a_producers_block(name):
    await new_topic(name)
    async with Producer(BOOTSTRAP) as producer:
        kept = await producer.send(f"{name}-none", b"lost")
    assert isinstance(kept.exception(), PenstockError)
    with raises(PenstockError):
        async with Producer(BOOTSTRAP) as producer:
            await producer.send(f"{name}-none", b"lost")
    with raises(KeyError):
        async with Producer(BOOTSTRAP, linger_ms=60_000) as producer:
            await producer.send_and_wait(name, b"first")
            pending = await producer.send(name, b"before the exception")
            raise KeyError(name)
    assert pending.exception() is None


run(globals())
