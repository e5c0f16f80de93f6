# releases: 6604ffb
"""Workers of 0.21: priorities, a job after two lost leases, a seek in a handler, and a job that counts its backlog."""

import asyncio

from cases import BOOTSTRAP, PATIENCE_S, eventually, has, new_topic, raises, run, take
from jobs import new_queue, summary, worker

from penstock.client import Admin, Consumer, InvalidRequestError, Producer, TopicPartition


async def case_a_change_keeps_the_priorities_that_it_does_not_name(name):
    async def settings():
        return (await admin.describe_queue(name)).summary.settings

    await new_queue(name, has_dead_letters=True)
    async with Admin(BOOTSTRAP) as admin:
        has(await settings(), priorities={}, lower_priority_percent=0, include_priority_topics=False)
        await admin.alter_queue(name, priorities={"first": 1000, "last": -1000})
        await admin.alter_queue(name, priorities={"first": 0, "other": 1}, lower_priority_percent=50)
        for wrong in ({"first": 1001}, {"last": -1001}, {f"{name}-dead": 1}):
            with raises(InvalidRequestError):
                await admin.alter_queue(name, priorities=wrong)
        with raises(InvalidRequestError):
            await admin.alter_queue(name, lower_priority_percent=51)
        has(await settings(), priorities={"last": -1000, "other": 1}, lower_priority_percent=50)


async def case_the_highest_priority_goes_first(name):
    async def waiting():
        return (await summary(name)).counts.waiting

    topics = urgent, _, bulk = f"{name}-urgent", name, f"{name}-bulk"
    for topic in reversed(topics):
        await new_topic(topic, b"job", b"job")
    async with Admin(BOOTSTRAP) as admin:
        await admin.create_queue(name, topics, priorities={urgent: 10, bulk: -1})
    await eventually(waiting, 6)
    async with Consumer(BOOTSTRAP, queue=name, topics=topics) as consumer:
        assert [each.topic for each in await take(consumer, 6)] == [urgent, urgent, name, name, bulk, bulk]


async def case_a_worker_gets_a_topic_that_it_has_not_named_only_if_that_is_included(name):
    await new_topic(urgent := f"{name}-urgent", b"urgent")
    await new_queue(name, b"ordinary", priorities={urgent: 10})
    async with worker(name) as consumer, Admin(BOOTSTRAP) as admin:
        has((await take(consumer, 1))[0], value=b"ordinary")
        await admin.alter_queue(name, include_priority_topics=True)
        has((await take(consumer, 1))[0], topic=urgent, value=b"urgent")


async def case_jobs_that_have_lost_two_leases_run_side_by_side(name):
    async def handler(job):
        has(job, deliveries=3)
        await together.wait()
        consumer.stop()

    together = asyncio.Barrier(3)
    await new_queue(name, *[b"job"] * together.parties, lease_ms=5000)
    briefly = {"auto_extend_ms": 1}
    async with worker(name, **briefly) as first, worker(name, **briefly) as second, worker(name) as consumer:
        for silent in (first, second):
            await take(silent, together.parties)
        has(await consumer.process(handler, concurrency=together.parties), processed=together.parties)


async def case_a_seek_in_a_handler_skips_no_record_that_was_taken(name):
    async def handler(record):
        offsets.append(record.offset)
        if record.offset == 0:
            await consumer.seek(TopicPartition(name, 0), 8)
        elif record.offset == 9:
            consumer.stop()

    offsets = []
    await new_topic(name, *[b"record"] * 10)
    async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
        await consumer.process(handler, concurrency=1)
    assert set(offsets) == set(range(10)), offsets


async def case_a_job_that_has_asked_for_its_offset_gets_every_record_after_it(name):
    async def stall(record):
        if record.key == b"hangs":
            await asyncio.Event().wait()
        others_have_run.set()

    async def count(record):
        offsets.append(record.offset)
        if record.offset == 2:
            consumer.stop()

    offsets, others_have_run = [], asyncio.Event()
    await new_topic(name)
    async with Producer(BOOTSTRAP) as producer:
        for key in (b"hangs", b"other", b"hangs"):
            await producer.send(name, b"", key=key)
    async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
        working = asyncio.create_task(consumer.process(stall, stop_timeout_ms=100))
        await asyncio.wait_for(others_have_run.wait(), PATIENCE_S)
        consumer.stop()
        await working
    async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer, Admin(BOOTSTRAP) as admin:
        committed = (await admin.group_offsets(name))[TopicPartition(name, 0)]
        assert committed.metadata.startswith("penstock.finished."), committed
        await consumer.process(count, concurrency=1)
    assert sorted(offsets) == [0, 1, 2], offsets


run(globals())
