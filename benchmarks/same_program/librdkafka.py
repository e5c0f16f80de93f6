"""The programs that use librdkafka. They set only what their row is about, and what a check needs.

Each asks for its topic and connects before the measured time. They raise TurnError and KafkaException.
"""

import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from statistics import median
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

from benchmarks.same_program.work import TIMEOUT_S, Done, TurnError, Work, require

ERRORS_ONLY = 3
"""log_level."""
STEADY_RATE = 2_000
SMALL_VALUE = b"x" * 200
TRANSACTION_RECORDS = 10
POLL_RECORDS = 1_000
FILL_KEYS = 1_000
TOUCH_KEY = b"touch"
_FULL_QUEUE_WAIT_S = 0.005


def produce(work: Work, *, size: int, idempotent: bool = False) -> Done:
    """Write records as fast as possible, each with a key of its own."""
    with _producer(work, {"enable.idempotence": idempotent, "delivery.report.only.error": True}) as producer:
        _write_to_each_partition(producer, work)
        began = time.perf_counter()
        _write(producer, work, size, keys=work.count)
        return Done(work.count, time.perf_counter() - began)


def produce_steadily(work: Work) -> Done:
    """Write STEADY_RATE records a second, and report the median time until one is acknowledged."""
    latencies_s: list[float] = []

    def delivered(error: KafkaError | None, message: Message) -> None:
        if error is None:
            latencies_s.append(message.latency() or 0.0)

    with _producer(work, {}) as producer:
        _write_to_each_partition(producer, work)
        began = time.perf_counter()
        for number in range(work.count):
            producer.produce(work.topic, SMALL_VALUE, b"%d" % number, on_delivery=delivered)
            producer.poll(0)
            time.sleep(max(0.0, began + number / STEADY_RATE - time.perf_counter()))
        seconds = time.perf_counter() - began
    require(len(latencies_s), work.count, "records were acknowledged")
    return Done(work.count, seconds, median(latencies_s) * 1000)


def transact(work: Work, *, producers: int = 1) -> Done:
    """Commit transactions of TRANSACTION_RECORDS records back to back, with each producer in a thread.

    Kafka answers a commit before the transaction is complete, and refuses the next one until then. librdkafka tries
    again after a fixed 20 ms. So a lone producer mostly waits, and only several show what a transaction costs.
    """
    each = max(1, work.count // producers)
    with ExitStack() as stack, ThreadPoolExecutor(producers) as pool:
        ids = [f"{work.name}-{number}" for number in range(producers)]
        clients = [stack.enter_context(_producer(work, {"transactional.id": own})) for own in ids]
        list(pool.map(lambda producer: producer.init_transactions(TIMEOUT_S), clients))
        list(pool.map(lambda producer: _transactions(producer, work, 1), clients))
        began = time.perf_counter()
        list(pool.map(lambda producer: _transactions(producer, work, each), clients))
        return Done(each * producers, time.perf_counter() - began)


def check_transactions(work: Work, *, producers: int = 1) -> None:
    """Raise TurnError unless the topic has exactly the records of a turn of `transact`, committed."""
    expected = (max(1, work.count // producers) + 1) * producers * TRANSACTION_RECORDS
    found = sum(message.value() == _value_of(work) for message in committed_records(work))
    if found != expected:
        raise TurnError(f"{found} records are committed instead of {expected}")


def consume(work: Work) -> Done:
    """Read in a new group. The time runs from the first record."""
    with _member(work, {}) as consumer:
        _poll(consumer, 1)
        began, read = time.perf_counter(), 1
        while read < work.count:
            read += len(_poll(consumer, min(POLL_RECORDS, work.count - read)))
        return Done(read - 1, time.perf_counter() - began)


def commit_each(work: Work) -> Done:
    """Read in a new group, and wait for a commit after each record. The time runs from the first commit's answer."""
    with _member(work, {"enable.auto.commit": False}) as consumer:
        consumer.commit(message=_poll(consumer, 1)[0], asynchronous=False)
        began = time.perf_counter()
        for _ in range(work.count - 1):
            consumer.commit(message=_poll(consumer, 1)[0], asynchronous=False)
        seconds = time.perf_counter() - began
        committed = consumer.committed(consumer.assignment(), TIMEOUT_S)
    require(sum(max(0, partition.offset) for partition in committed), work.count, "records were committed")
    return Done(work.count - 1, seconds)


def fill(work: Work, size: int) -> None:
    """Write exactly `count` records, with FILL_KEYS keys in turn."""
    with _producer(work, {"enable.idempotence": True, "delivery.report.only.error": True}) as producer:
        _write(producer, work, size, keys=FILL_KEYS)


def touch(work: Work) -> None:
    """Write a record to each partition. When this returns, the followers of a new topic are replicating it."""
    with _producer(work, {}) as producer:
        _write_to_each_partition(producer, work)


def committed_records(work: Work) -> Iterator[Message]:
    """Yield all committed records of the topic."""
    settings = {"enable.partition.eof": True, "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    with closing(_consumer(work, settings | {"fetch.queue.backoff.ms": 10})) as consumer:
        consumer.list_topics(work.topic, TIMEOUT_S)
        consumer.assign([TopicPartition(work.topic, partition) for partition in range(work.partitions)])
        unfinished: set[int | None] = set(range(work.partitions))
        deadline = time.monotonic() + TIMEOUT_S
        while unfinished:
            if time.monotonic() > deadline:
                raise TurnError(f"{work.topic} was not read within {TIMEOUT_S:g} s")
            for message in consumer.consume(POLL_RECORDS, 0.02):
                if (error := message.error()) is None:
                    yield message
                elif error.code() == KafkaError._PARTITION_EOF:  # noqa: SLF001  the library's name of the code
                    unfinished.discard(message.partition())
                else:
                    raise TurnError(str(error))


@contextmanager
def _producer(work: Work, settings: dict[str, Any]) -> Iterator[Producer]:
    """Give a producer that knows the topic. At the end, raise TurnError unless all its records were acknowledged."""
    errors: list[KafkaError] = []

    def delivered(error: KafkaError | None, _: Message) -> None:
        if error is not None:
            errors.append(error)

    common = {"bootstrap.servers": work.bootstrap, "log_level": ERRORS_ONLY, "on_delivery": delivered}
    producer = Producer(common | settings)
    producer.list_topics(work.topic, TIMEOUT_S)
    yield producer
    _flush(producer)
    if errors:
        raise TurnError(f"{len(errors)} records failed, the first with {errors[0]}")


def _write(producer: Producer, work: Work, size: int, keys: int) -> None:
    topic, value = work.topic, os.urandom(size)
    for number in range(work.count):
        while True:
            try:
                producer.produce(topic, value, b"%d" % (number % keys))
                break
            except BufferError:
                producer.poll(_FULL_QUEUE_WAIT_S)
    _flush(producer)


def _write_to_each_partition(producer: Producer, work: Work) -> None:
    for partition in range(work.partitions):
        producer.produce(work.topic, SMALL_VALUE, TOUCH_KEY, partition=partition)
    _flush(producer)


def _flush(producer: Producer) -> None:
    if left := producer.flush(TIMEOUT_S):
        raise TurnError(f"{left} records were not acknowledged within {TIMEOUT_S:g} s")


def _value_of(work: Work) -> bytes:
    """Return a value that tells the records of a turn from those of the others in its topic."""
    return work.name.encode().ljust(len(SMALL_VALUE))


def _transactions(producer: Producer, work: Work, count: int) -> None:
    value = _value_of(work)
    for _ in range(count):
        producer.begin_transaction()
        for key in range(TRANSACTION_RECORDS):
            producer.produce(work.topic, value, b"%d" % key)
        producer.commit_transaction(TIMEOUT_S)


def _consumer(work: Work, settings: dict[str, Any]) -> Consumer:
    group = {"group.id": work.name, "auto.offset.reset": "earliest"}
    return Consumer({"bootstrap.servers": work.bootstrap, "log_level": ERRORS_ONLY, **group, **settings})


@contextmanager
def _member(work: Work, settings: dict[str, Any]) -> Iterator[Consumer]:
    with closing(_consumer(work, settings)) as consumer:
        consumer.list_topics(work.topic, TIMEOUT_S)
        consumer.subscribe([work.topic])
        yield consumer


def _poll(consumer: Consumer, count: int) -> list[Message]:
    """Return up to `count` records, and at least one."""
    messages = consumer.consume(count, TIMEOUT_S)
    if not messages:
        raise TurnError(f"no record came within {TIMEOUT_S:g} s")
    if (error := messages[-1].error()) is not None:
        raise TurnError(str(error))
    return messages
