# releases: 6604ffb
"""Defaults and exceptions of request ids, tables, trimming and restores, and of jobs without a dead-letter topic."""

import asyncio
import json
import subprocess
from decimal import Decimal

import grpc
from cases import BOOTSTRAP, deliver, eventually, has, new_topic, raises, run, take
from jobs import fail, is_not_lost, new_queue, summary, worker

from penstock.client import (
    Admin,
    Consumer,
    Deduplicator,
    InvalidRequestError,
    OffsetOutOfRangeError,
    Producer,
    Skip,
    TopicPartition,
    UnknownTopicError,
    blocking,
    read_pieces,
    read_table,
)
from penstock.testing import LocalBroker
from penstock.v1.producer_service_pb2 import PublishRecord, PublishRequest
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub


def backup(*arguments, code=0):
    """Run a command for backups, expect this exit code, and return its JSON."""
    done = subprocess.run(["penstock", "backup", *arguments, "--format", "json"], stdout=subprocess.PIPE, check=False)
    assert done.returncode == code, done
    return json.loads(done.stdout)


async def offsets(admin, topic, position="latest"):
    return [each.offset for each in await admin.list_offsets(topic, position)]


async def is_known_everywhere(topic):
    for address in BOOTSTRAP.split(","):
        async with Admin(address) as admin:
            if topic.topic_id not in {each.topic_id for each in await admin.list_topics()}:
                return False
    return True


async def table(topic, **options):
    return (await asyncio.to_thread(read_table, BOOTSTRAP, topic, **options)).to_pydict()


async def last_piece(topic):
    return (await asyncio.to_thread(lambda: list(read_pieces(BOOTSTRAP, topic))))[-1]


async def case_a_restore_with_conflicting_schema_ids_is_refused(name):
    def work():
        with LocalBroker() as other:
            with blocking.Admin(other.bootstrap) as admin:
                admin.create_topic(name)
                schema_id = admin.register_schema(f"{name}-value", '"boolean"', format="avro").id
            with blocking.Producer(other.bootstrap) as producer:
                producer.send_and_wait(name, b"\0" + schema_id.to_bytes(4) + b"\1")
            backup("create", name, "--bootstrap-server", other.bootstrap)
        with blocking.Admin(BOOTSTRAP) as admin:
            assert admin.register_schema(name, '"double"', format="avro").id >= schema_id, "the id is still free"

        # Each command would find the topic if the one before had changed something.
        restore = ("restore", name, "--topics", name)
        assert "--ignore-schema-ids" in backup(*restore, code=1)["error"]["message"]
        planned = backup(*restore, "--ignore-schema-ids", "--dry-run")["added"]
        assert backup(*restore, "--ignore-schema-ids")["added"] == planned
        assert (planned["topics"], planned["schemas"]) == ([name], []), planned

    await asyncio.to_thread(work)


async def case_a_restore_brings_a_deleted_user_back_only_on_request(name):
    def work():
        with LocalBroker() as broker, blocking.Admin(broker.bootstrap) as admin:
            admin.create_topic(name)
            admin.alter_user("leaver", password="a long password")
            made = backup("create", name, "--bootstrap-server", broker.bootstrap)
            assert (made["restore_point"], made["inexact"]) == (True, []), made
            admin.delete_user("leaver")
            restore = ("restore", name, "--skip-existing", "--bootstrap-server", broker.bootstrap)
            assert backup(*restore)["left_out"]
            assert [user.name for user in admin.list_users()] == []
            backup(*restore, "--metadata")
            assert [user.name for user in admin.list_users()] == ["leaver"]

    await asyncio.to_thread(work)


async def case_a_topic_that_gets_three_replicas_needs_two_in_sync(name):
    async def minimum(topic):
        return (await admin.describe_topic(topic)).config.min_insync_replicas

    async with Admin(BOOTSTRAP) as admin:
        topic = await admin.create_topic(name, 1, 1)
        await eventually(lambda: is_known_everywhere(topic), expected=True)
        assert await minimum(name) == 1
        await asyncio.to_thread(backup, "create", name, "--topics", name)
        await asyncio.to_thread(backup, "restore", name, "--rename", f"{name}={name}-copy", "--replication-factor", "3")
        await eventually(lambda: minimum(f"{name}-copy"), 2)
        await admin.reassign_partitions({TopicPartition(name, 0): [1, 2, 3]})
        await eventually(lambda: minimum(name), 2)


async def case_a_request_id_writes_a_record_once(name):
    def repeat():
        with blocking.Producer(BOOTSTRAP) as producer:
            return producer.send_and_wait(name, b"values are not compared", key=b"a", request_id="first")

    await new_topic(name)
    async with Producer(BOOTSTRAP) as producer:
        has(await deliver(producer, name, b"tea", key=b"a", request_id="first"), offset=0, duplicate=False)
        has(await deliver(producer, name, b"tea", key=b"a"), offset=1, duplicate=False)
        again = await deliver(producer, name, b"tea", key=b"a", request_id="first")
        topic, partition, offset, _timestamp_ms, _leader_epoch = again  # `duplicate` is no further field
        assert (topic, partition, offset, again.duplicate) == (name, 0, 0, True)
        has(await asyncio.to_thread(repeat), offset=0, duplicate=True)
        with raises(InvalidRequestError):
            await deliver(producer, name, b"tea", key=b"another", request_id="first")
        has(await deliver(producer, name, b"tea", request_id="x" * 256), offset=2, duplicate=False)


async def case_each_partition_has_its_own_request_ids(name):
    async with Admin(BOOTSTRAP) as admin:
        await admin.create_topic(name, 2)
    async with Producer(BOOTSTRAP) as producer:
        first = await deliver(producer, name, b"", request_id="id")
        has(await deliver(producer, name, b"", request_id="id"), partition=first.partition, duplicate=True)
        has(await deliver(producer, name, b"", request_id="id", partition=1 - first.partition), duplicate=False)


async def case_wrong_uses_of_a_request_id(name):
    await new_topic(name)
    for settings, request_id in (({}, "x" * 257), ({"acks": "leader"}, "id"), ({"idempotence": False}, "id")):
        async with Producer(BOOTSTRAP, **settings) as producer:
            with raises(InvalidRequestError):
                await deliver(producer, name, b"", request_id=request_id)
    async with Producer(BOOTSTRAP, transactional_id=name) as producer:
        with raises(InvalidRequestError):
            async with producer.transaction():
                await deliver(producer, name, b"", request_id="id")


async def case_publish_refuses_a_repeat_with_more_records(name):
    async def publish(count):
        request = PublishRequest(topic=name, request_id="id", records=[PublishRecord(value=b"tea")] * count)
        return [(each.offset, each.duplicate) for each in (await stub.Publish(request)).records]

    async with Admin(BOOTSTRAP) as admin, grpc.aio.insecure_channel(BOOTSTRAP.split(",")[0]) as channel:
        topic, stub = await admin.create_topic(name, 1), ProducerServiceStub(channel)
        await eventually(lambda: is_known_everywhere(topic), expected=True)
        assert await publish(1) == [(0, False)]
        with raises(grpc.RpcError) as caught:
            await publish(2)
        assert caught[0].code() == grpc.StatusCode.INVALID_ARGUMENT
        assert await publish(1) == [(0, True)]
        assert await offsets(admin, name) == [1]


async def case_a_new_producer_waits_for_metadata_from_128_kib_on(name):
    await new_topic(name)
    async with Producer(BOOTSTRAP) as producer:
        for must_wait in (False, True):
            producer.send_nowait(name, bytes(100 * 1024))
            assert producer.must_wait() is must_wait


async def case_the_errors_of_a_first_burst_come_by_the_futures(name):
    async with Producer(BOOTSTRAP) as producer:
        futures = [await producer.send(name, bytes(1024)) for _ in range(300)]
        await producer.flush()
        assert {type(future.exception()) for future in futures} == {UnknownTopicError}


async def case_without_a_dead_letter_topic_a_failed_job_is_kept(name):
    async def handler(job):
        consumer.stop()
        await fail(job)

    await new_queue(name, b"job", max_deliveries=1)
    async with worker(name) as consumer:
        has(await consumer.process(handler), failed=1)
    await is_not_lost(name)


async def case_a_skipped_job_counts_as_done(name):
    async def handler(job):
        consumer.stop()
        await fail(job)

    await new_queue(name, b"job", max_deliveries=1)
    async with worker(name) as consumer:
        has(await consumer.process(handler, on_failure=Skip()), failed=1, skipped=1)
    has((await summary(name)).counts, open=0, dying=0, given_up=0)


async def case_a_dead_letter_topic_cannot_become_compacted_or_validated(name):
    await new_queue(name, has_dead_letters=True)
    async with Admin(BOOTSTRAP) as admin:
        for change in ({"cleanup_policy": "compact"}, {"value_schema_validation": True}):
            with raises(InvalidRequestError):
                await admin.alter_topic(f"{name}-dead", change)


async def case_a_declared_column_has_its_type(name):
    await new_topic(name, *(json.dumps({"price": price, "item": "tea"}).encode() for price in ("96.00", "", "n/a")))
    assert (await table(name))["price"] == ["96.00", "", "n/a"]
    typed = await table(name, columns={"price": "decimal(12,2)", "shipped": "timestamp"})
    assert typed["price"] == [Decimal("96.00"), None, None]
    assert typed["shipped"] == [None] * 3
    assert typed["item"] == ["tea"] * 3
    assert [bool(each) for each in typed["_error"]] == [bool(each) for each in typed["_raw"]] == [False, False, True]
    with raises(InvalidRequestError, ValueError):
        await table(name, columns={"price": "money"})


async def case_a_piece_has_its_values_from_before_a_column_widened(name):
    await new_topic(name, b'{"price": 1}', b'{"price": "n/a"}')
    pieces = await asyncio.to_thread(lambda: list(read_pieces(BOOTSTRAP, name)))
    assert [row["price"] for piece in pieces for row in piece.originals()] == [1, "n/a"]
    assert (await table(name))["price"] == ["1", "n/a"]


async def case_saved_offsets_hold_in_a_restored_topic(name):
    await new_topic(name, b'{"n": 0}')
    saved = json.loads(json.dumps((await last_piece(name)).offsets))
    async with Producer(BOOTSTRAP) as producer:
        await deliver(producer, name, b'{"n": 1}')
    await asyncio.to_thread(backup, "create", name, "--topics", name)
    await asyncio.to_thread(backup, "restore", name, "--rename", f"{name}={name}-copy")
    assert (await table(f"{name}-copy", since=saved))["n"] == [1]


async def case_marks_hold_in_a_restored_topic(name):
    async def handled(topic, count):
        values = []

        async def handler(record):
            values.append(record.value)

        async with Consumer(BOOTSTRAP, topics=[topic]) as consumer:
            with Deduplicator(f"{name}.db", topic_id=consumer.topic_id) as once:
                for record in await take(consumer, count):
                    await once.wrap(handler)(record)
        return values

    await new_topic(name, b"first", b"second")
    assert await handled(name, 1) == [b"first"]
    await asyncio.to_thread(backup, "create", name, "--topics", name)
    await asyncio.to_thread(backup, "restore", name, "--rename", f"{name}={name}-copy")
    assert await handled(f"{name}-copy", 2) == [b"second"]


async def case_a_topic_that_was_created_anew_is_not_taken_for_the_former(name):
    await new_topic(name, b'{"n": 0}')
    piece = await last_piece(name)
    async with Admin(BOOTSTRAP) as admin:
        assert await offsets(admin, name) == [1]
        await admin.delete_topic(name)
        async with Admin(BOOTSTRAP) as other:
            anew = await other.create_topic(name, 1)
        await eventually(lambda: is_known_everywhere(anew), expected=True)
        async with Producer(BOOTSTRAP) as producer:
            for value in (b'{"n": 1}', b'{"n": 2}'):
                await deliver(producer, name, value)
        with raises(OffsetOutOfRangeError):
            await table(name, since=piece.offsets)
        plain = {partition: offset[0] for partition, offset in piece.offsets.items()}
        assert (await table(name, since=plain))["n"] == [2]

        assert await offsets(admin, name) == [2]
        with raises(UnknownTopicError):
            await admin.trim_topic(name, "everything", topic_id=piece.topic_id)
        assert await offsets(admin, name, "earliest") == [0]
        await admin.trim_topic(name, 1, topic_id=anew.topic_id)
    async with Consumer(BOOTSTRAP, topics=[name]) as consumer:
        has((await take(consumer, 1))[0], offset=1)


run(globals())
