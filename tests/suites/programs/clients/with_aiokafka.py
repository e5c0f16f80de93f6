"""The programs with aiokafka. It does not tell a program of lost partitions, and has no commit in the background."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.coordinator.assignors.range import RangePartitionAssignor

from tests.suites.programs.clients.host import PARTITIONS, PAUSE_S, Job, serve


def _on_a_loop(role: Callable[[Job], Coroutine[None, None, None]]) -> Callable[[Job], None]:
    return wraps(role)(lambda job: asyncio.run(role(job)))


async def _is_stopped_within(job: Job, seconds: float) -> bool:
    return await asyncio.to_thread(job.stopped.wait, seconds)


def _own_assignor(job: Job) -> type:
    class Own(RangePartitionAssignor):
        name = "own"

        @classmethod
        def assign(cls, cluster: object, members: object) -> Any:
            job.say("assignor")
            return super().assign(cluster, members)

    return Own


def _consumer(job: Job, *topics: str, **settings: object) -> AIOKafkaConsumer:
    return AIOKafkaConsumer(*topics, bootstrap_servers=job.bootstrap, auto_offset_reset="earliest", **settings)


async def _poll(consumer: AIOKafkaConsumer) -> list[Any]:
    return [record for records in (await consumer.getmany(timeout_ms=PAUSE_S * 1000)).values() for record in records]


def _after(*records: Any) -> dict[TopicPartition, int]:
    return {TopicPartition(one.topic, one.partition): one.offset + 1 for one in records}


async def produce(job: Job) -> None:
    async with AIOKafkaProducer(bootstrap_servers=job.bootstrap, acks="all") as producer:
        while not await _is_stopped_within(job, PAUSE_S):
            number = job.next()
            job.say("sending", value=(value := job.value(number)))
            with job.reporting("send"):
                await producer.send_and_wait(job["topic"], value.encode(), partition=number % PARTITIONS)
                job.say("acked", value=value)


async def consume(job: Job) -> None:
    way, handled = job["commit"], {}
    settings = {"group_id": job["group"], "enable_auto_commit": way == "auto"}
    if job["assignor"] == "own":
        settings["partition_assignment_strategy"] = [_own_assignor(job), RangePartitionAssignor]
    async with _consumer(job, job["topic"], **settings) as consumer:
        while not job.stopped.is_set():
            if not (records := await _poll(consumer)):
                continue
            for record in records:
                job.record(record.partition, record.key, record.value)
                handled |= _after(record)
                if way == "record":
                    with job.reporting("commit"):
                        await consumer.commit(_after(record))
            if way in ("sync", "map"):
                with job.reporting("commit"):
                    await consumer.commit(handled if way == "map" else None)


async def transact(job: Job) -> None:
    async with AIOKafkaProducer(bootstrap_servers=job.bootstrap, transactional_id=job["id"]) as producer:
        while not job.stopped.is_set():
            name, commits = job.next_transaction()
            job.say("sending", value=name)
            await producer.begin_transaction()
            for partition in range(PARTITIONS):
                await producer.send_and_wait(job["topic"], f"{name}/{partition}".encode(), partition=partition)
            job.say("open")
            await _is_stopped_within(job, int(job["pause"]) / 1000)
            if commits:
                await producer.commit_transaction()
                job.say("acked", value=name)
            else:
                await producer.abort_transaction()


async def copy(job: Job) -> None:
    settings = {"group_id": job["group"], "enable_auto_commit": False, "isolation_level": "read_committed"}
    async with (
        AIOKafkaProducer(bootstrap_servers=job.bootstrap, transactional_id=job["id"]) as producer,
        _consumer(job, job["topic"], **settings) as consumer,
    ):
        while not job.stopped.is_set():
            if not (records := await _poll(consumer)):
                continue
            for commits in job.tries():
                await producer.begin_transaction()
                for record in records:
                    value = job.value(record.value.decode(), commits=commits)
                    await producer.send(job["to"], value.encode(), partition=record.partition)
                await producer.send_offsets_to_transaction(_after(*records), job["group"])
                await (producer.commit_transaction() if commits else producer.abort_transaction())
            for record in records:
                job.record(record.partition, record.key, record.value)


async def search(job: Job) -> None:
    partition = TopicPartition(job["topic"], 0)
    async with _consumer(job) as consumer:
        while not await _is_stopped_within(job, PAUSE_S):
            for time in map(int, job["times"].split(",")):
                found = (await consumer.offsets_for_times({partition: time}))[partition]
                job.say("found", time=time, offset=found.offset if found else -1)


async def read(job: Job) -> None:
    partition = TopicPartition(job["topic"], 0)
    async with _consumer(job, isolation_level=job["isolation"]) as consumer:
        consumer.assign([partition])
        end = (await consumer.end_offsets([partition]))[partition]
        while not job.stopped.is_set():
            for record in await _poll(consumer):
                job.record(0, record.key, record.value)
            if await consumer.position(partition) >= end:
                job.say("end")
                return


if __name__ == "__main__":
    serve(*map(_on_a_loop, (produce, consume, transact, copy, search, read)))
