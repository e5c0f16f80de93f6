"""The programs with confluent-kafka."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition

from tests.suites.programs.clients.host import PARTITIONS, PAUSE_S, Job, serve

BATCH = 100
SEARCH_TIMEOUT_S = 15


def produce(job: Job) -> None:
    def delivered(value: str, error: KafkaError | None, _: Message) -> None:
        job.error("send", error) if error else job.say("acked", value=value)

    producer = Producer({"bootstrap.servers": job.bootstrap})
    while not job.stopped.wait(PAUSE_S):
        number = job.next()
        job.say("sending", value=(value := job.value(number)))
        producer.produce(job["topic"], value, partition=number % PARTITIONS, on_delivery=partial(delivered, value))
        producer.poll(0)
    producer.flush()


@contextmanager
def _member(job: Job, settings: dict[str, object]) -> Iterator[Consumer]:
    group = {"group.id": job["group"], "group.protocol": job["protocol"], "auto.offset.reset": "earliest"}
    with closing(Consumer({"bootstrap.servers": job.bootstrap} | group | settings)) as consumer:
        consumer.subscribe([job["topic"]], on_lost=lambda *_: job.say("lost"))
        yield consumer


def _poll(job: Job, consumer: Consumer) -> list[Message]:
    messages = consumer.consume(BATCH, PAUSE_S)
    for message in messages:
        if message.error():
            job.error("poll", message.error())
    return [message for message in messages if not message.error()]


def consume(job: Job) -> None:
    def committed(error: KafkaError | None, partitions: list[TopicPartition]) -> None:
        for one in [error] if error else [partition.error for partition in partitions]:
            if one and one.code() != KafkaError._NO_OFFSET:
                job.error("commit", one)

    way, handled = job["commit"], {}
    with _member(job, {"enable.auto.commit": way == "auto", "on_commit": committed}) as consumer:
        while not job.stopped.is_set():
            messages = _poll(job, consumer)
            for message in messages:
                job.record(message.partition(), message.key(), message.value())
                handled[message.partition()] = message.offset() + 1
                if way == "record":
                    with job.reporting("commit"):
                        committed(None, consumer.commit(message, asynchronous=False))
            if not messages:
                continue
            with job.reporting("commit"):
                if way == "sync":
                    committed(None, consumer.commit(asynchronous=False))
                elif way == "async":
                    consumer.commit()
                elif way == "map":
                    offsets = [TopicPartition(job["topic"], *one) for one in handled.items()]
                    committed(None, consumer.commit(offsets=offsets, asynchronous=False))


def _transactional(job: Job) -> Producer:
    producer = Producer({"bootstrap.servers": job.bootstrap, "transactional.id": job["id"]})
    producer.init_transactions()
    return producer


def transact(job: Job) -> None:
    producer = _transactional(job)
    while not job.stopped.is_set():
        name, commits = job.next_transaction()
        job.say("sending", value=name)
        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.produce(job["topic"], f"{name}/{partition}", partition=partition)
        producer.flush()
        job.say("open")
        job.stopped.wait(int(job["pause"]) / 1000)
        if commits:
            producer.commit_transaction()
            job.say("acked", value=name)
        else:
            producer.abort_transaction()


def copy(job: Job) -> None:
    producer = _transactional(job)
    with _member(job, {"enable.auto.commit": False}) as consumer:
        while not job.stopped.is_set():
            if not (messages := _poll(job, consumer)):
                continue
            ends = {message.partition(): message.offset() + 1 for message in messages}
            offsets = [TopicPartition(job["topic"], *one) for one in ends.items()]
            for commits in job.tries():
                producer.begin_transaction()
                for message in messages:
                    value = job.value(message.value().decode(), commits=commits)
                    producer.produce(job["to"], value, partition=message.partition())
                producer.flush()  # an abort would drop what is not sent yet
                producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
                producer.commit_transaction() if commits else producer.abort_transaction()
            for message in messages:
                job.record(message.partition(), message.key(), message.value())


def _reader(job: Job, settings: dict[str, object]) -> closing[Consumer]:
    alone = {"bootstrap.servers": job.bootstrap, "group.id": job.who, "enable.auto.commit": False}
    return closing(Consumer(alone | settings))


def search(job: Job) -> None:
    with _reader(job, {}) as consumer:
        while not job.stopped.wait(PAUSE_S):
            for time in map(int, job["times"].split(",")):
                (found,) = consumer.offsets_for_times([TopicPartition(job["topic"], 0, time)], SEARCH_TIMEOUT_S)
                job.error("search", found.error) if found.error else job.say("found", time=time, offset=found.offset)


def read(job: Job) -> None:
    with _reader(job, {"enable.partition.eof": True, "isolation.level": job["isolation"]}) as consumer:
        consumer.assign([TopicPartition(job["topic"], 0, OFFSET_BEGINNING)])
        while not job.stopped.is_set():
            if (message := consumer.poll(PAUSE_S)) is None:
                continue
            if not message.error():
                job.record(0, message.key(), message.value())
            elif message.error().code() == KafkaError._PARTITION_EOF:
                job.say("end")
                return
            else:
                job.error("poll", message.error())


if __name__ == "__main__":
    serve(produce, consume, transact, copy, search, read)
