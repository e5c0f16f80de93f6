# releases: 6604ffb
"""Defaults and exceptions of transactions and schemas, and of a consumer without a group."""

import asyncio
from dataclasses import dataclass, make_dataclass

from cases import BOOTSTRAP, eventually, has, is_since, new_topic, raises, run, take

from penstock.client import (
    Admin,
    Consumer,
    IncompatibleSchemaError,
    InvalidRequestError,
    InvalidSchemaError,
    OffsetOutOfRangeError,
    PenstockError,
    Producer,
    ProducerFencedError,
    TopicPartition,
    TransactionAbortedError,
    UndecodableRecordError,
    UnknownSchemaError,
    UnknownTopicError,
    blocking,
)


@dataclass
class Order:
    customer: str


async def values(topic, count, **options):
    async with Consumer(BOOTSTRAP, topics=[topic], **options) as consumer:
        return [record.value for record in await take(consumer, count)]


async def case_wrong_arguments(name):
    with raises(InvalidRequestError, ValueError):
        Consumer(BOOTSTRAP, isolation="serializable")
    async with Producer(BOOTSTRAP) as producer:
        with raises(TypeError):
            await producer.send(name, "a text")
        with raises(InvalidRequestError):
            producer.transaction()


async def case_only_an_explicit_start_skips_deleted_records(name):
    await new_topic(name, b"a", b"b")
    async with Admin(BOOTSTRAP) as admin:
        await admin.trim_topic(name, 1)
        await admin.alter_offsets(name, {TopicPartition(name, 0): 0})
    with raises(OffsetOutOfRangeError):
        await values(name, 1, group=name)
    assert await values(name, 1, group=name, start="earliest") == [b"b"]


async def case_an_exception_aborts_and_readers_see_aborted_records(name):
    await new_topic(name)
    async with Producer(BOOTSTRAP, transactional_id=name) as producer:
        has(producer.config, transaction_timeout_ms=60_000)
        with raises(KeyError):
            async with producer.transaction() as transaction:
                await (await transaction.send(name, b"aborted"))
                raise KeyError(name)
        async with producer.transaction() as transaction:
            await transaction.send(name, b"committed")
        with raises(InvalidRequestError):
            await producer.send(name, b"outside")
    assert await values(name, 1) == [b"committed"]
    assert await values(name, 1, isolation="read_uncommitted") == [b"aborted"]
    assert await values(name, 1, isolation="read_committed") == [b"committed"]


async def case_a_second_instance_fences_the_first(name):
    await new_topic(name)
    async with Producer(BOOTSTRAP, transactional_id=name) as first:
        with raises(ProducerFencedError, PenstockError):
            async with first.transaction() as transaction:
                await (await transaction.send(name, b"first"))
                async with Producer(BOOTSTRAP, transactional_id=name) as second, second.transaction() as later:
                    await later.send(name, b"second")


async def case_a_transaction_that_was_aborted_can_be_repeated(name):
    async def state():
        return (await admin.describe_transaction(name)).summary.state

    await new_topic(name)
    async with Admin(BOOTSTRAP) as admin, Producer(BOOTSTRAP, transactional_id=name) as producer:
        with raises(TransactionAbortedError, PenstockError):
            async with producer.transaction() as transaction:
                await (await transaction.send(name, b"first"))
                await eventually(state, "open")
                await admin.abort_transaction(name)
        async with producer.transaction() as transaction:
            await transaction.send(name, b"again")
    assert await values(name, 1, isolation="read_committed") == [b"again"]


async def case_a_class_is_registered_as_avro_and_changes_backward(name):
    await new_topic(name)
    async with Producer(BOOTSTRAP, value_schema=Order) as producer:
        await producer.send_and_wait(name, Order("Ada"))
    async with Admin(BOOTSTRAP) as admin:
        has(await admin.get_schema(f"{name}-value"), format="avro", version=1)
        has(await admin.list_subjects(name), compatibility="backward_transitive" if is_since(0, 23) else "backward")
    larger = make_dataclass("Order", [("customer", str), ("amount", int)])
    async with Producer(BOOTSTRAP, value_schema=larger) as producer:
        with raises(IncompatibleSchemaError, PenstockError):
            await producer.send_and_wait(name, larger("Ada", 3))


async def case_errors_of_the_registry(name):
    async with Admin(BOOTSTRAP) as admin:
        with raises(UnknownSchemaError, PenstockError):
            await admin.get_schema(name)
        with raises(InvalidSchemaError, InvalidRequestError):
            await admin.register_schema(name, '{"type": "record"}', format="avro")


async def case_a_record_that_does_not_fit_raises_once(name):
    await new_topic(name, b"no schema")
    async with Producer(BOOTSTRAP, value_schema=Order) as producer:
        await producer.send_and_wait(name, Order("Ada"))
    async with Consumer(BOOTSTRAP, topics=[name], value_schema=Order) as consumer:
        with raises(UndecodableRecordError, PenstockError) as caught:
            await take(consumer, 1)
        has(caught[0].record, offset=0, value=b"no schema")
        has((await take(consumer, 1))[0], value=Order("Ada"))


async def case_the_blocking_client(name):
    def work():
        with blocking.Producer(BOOTSTRAP) as producer:
            producer.send(name, b"is flushed at the end")
            with raises(UnknownTopicError):
                producer.send_and_wait(f"{name}-none", b"")
        with blocking.Consumer(BOOTSTRAP, topics=[name]) as consumer:
            has(next(iter(consumer)), value=b"is flushed at the end")

    await new_topic(name)
    await asyncio.to_thread(work)


run(globals())
