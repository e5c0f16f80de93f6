"""The programs with kafka-python."""

from contextlib import closing
from functools import partial
from typing import Any

from kafka import ConsumerRebalanceListener, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.coordinator.assignors.range import RangePartitionAssignor

from tests.suites.programs.clients.host import PARTITIONS, PAUSE_S, Job, serve


class _Listener(ConsumerRebalanceListener):
    def __init__(self, job: Job) -> None:
        self._job = job

    def on_partitions_assigned(self, assigned: object) -> None:
        pass

    def on_partitions_revoked(self, revoked: object) -> None:
        pass

    def on_partitions_lost(self, lost: object) -> None:
        self._job.say("lost")


def _own_assignor(job: Job) -> type:
    class Own(RangePartitionAssignor):
        name = "own"

        @classmethod
        def assign(cls, cluster: object, members: object) -> Any:
            job.say("assignor")
            return super().assign(cluster, members)

    return Own


def _consumer(job: Job, **settings: object) -> KafkaConsumer:
    return KafkaConsumer(bootstrap_servers=job.bootstrap.split(","), auto_offset_reset="earliest", **settings)


def _member(job: Job, **settings: object) -> KafkaConsumer:
    consumer = _consumer(job, group_id=job["group"], **settings)
    consumer.subscribe([job["topic"]], listener=_Listener(job))
    return consumer


def _producer(job: Job, **settings: object) -> KafkaProducer:
    return KafkaProducer(bootstrap_servers=job.bootstrap.split(","), **settings)


def _poll(consumer: KafkaConsumer) -> list[Any]:
    return [record for records in consumer.poll(PAUSE_S * 1000).values() for record in records]


def _after(*records: Any) -> dict[TopicPartition, OffsetAndMetadata]:
    return {TopicPartition(one.topic, one.partition): OffsetAndMetadata(one.offset + 1, "", -1) for one in records}


def produce(job: Job) -> None:
    with closing(_producer(job)) as producer:
        while not job.stopped.wait(PAUSE_S):
            number = job.next()
            job.say("sending", value=(value := job.value(number)))
            sent = producer.send(job["topic"], value.encode(), partition=number % PARTITIONS)
            sent.add_callback(lambda _, value=value: job.say("acked", value=value))
            sent.add_errback(partial(job.error, "send"))
        producer.flush()


def consume(job: Job) -> None:
    def committed(_: object, answer: object) -> None:
        if isinstance(answer, Exception):
            job.error("commit", answer)

    way, handled = job["commit"], {}
    settings = {"enable_auto_commit": way == "auto", "default_offset_commit_callback": committed}
    if job["assignor"] == "own":
        settings["partition_assignment_strategy"] = [_own_assignor(job), RangePartitionAssignor]
    with closing(_member(job, **settings)) as consumer:
        while not job.stopped.is_set():
            if not (records := _poll(consumer)):
                continue
            for record in records:
                job.record(record.partition, record.key, record.value)
                handled |= _after(record)
                if way == "record":
                    with job.reporting("commit"):
                        consumer.commit(_after(record))
            with job.reporting("commit"):
                if way == "sync":
                    consumer.commit()
                elif way == "async":
                    consumer.commit_async(callback=committed)
                elif way == "map":
                    consumer.commit(handled)


def transact(job: Job) -> None:
    with closing(_producer(job, transactional_id=job["id"])) as producer:
        producer.init_transactions()
        while not job.stopped.is_set():
            name, commits = job.next_transaction()
            job.say("sending", value=name)
            producer.begin_transaction()
            for partition in range(PARTITIONS):
                producer.send(job["topic"], f"{name}/{partition}".encode(), partition=partition)
            producer.flush()
            job.say("open")
            job.stopped.wait(int(job["pause"]) / 1000)
            if commits:
                producer.commit_transaction()
                job.say("acked", value=name)
            else:
                producer.abort_transaction()


def copy(job: Job) -> None:
    with (
        closing(_producer(job, transactional_id=job["id"])) as producer,
        closing(_member(job, enable_auto_commit=False, isolation_level="read_committed")) as consumer,
    ):
        producer.init_transactions()
        while not job.stopped.is_set():
            if not (records := _poll(consumer)):
                continue
            for commits in job.tries():
                producer.begin_transaction()
                for record in records:
                    value = job.value(record.value.decode(), commits=commits)
                    producer.send(job["to"], value.encode(), partition=record.partition)
                producer.send_offsets_to_transaction(_after(*records), consumer.group_metadata())
                producer.commit_transaction() if commits else producer.abort_transaction()
            for record in records:
                job.record(record.partition, record.key, record.value)


def search(job: Job) -> None:
    partition = TopicPartition(job["topic"], 0)
    with closing(_consumer(job)) as consumer:
        while not job.stopped.wait(PAUSE_S):
            for time in map(int, job["times"].split(",")):
                found = consumer.offsets_for_times({partition: time})[partition]
                job.say("found", time=time, offset=found.offset if found else -1)


def read(job: Job) -> None:
    partition = TopicPartition(job["topic"], 0)
    with closing(_consumer(job, isolation_level=job["isolation"])) as consumer:
        consumer.assign([partition])
        end = consumer.end_offsets([partition])[partition]
        while not job.stopped.is_set():
            for record in _poll(consumer):
                job.record(0, record.key, record.value)
            if consumer.position(partition) >= end:
                job.say("end")
                return


if __name__ == "__main__":
    serve(produce, consume, transact, copy, search, read)
