"""The client for Kafka, in Python with confluent-kafka (librdkafka), as a Driver of benchmarks.system.

The application gets a delivery callback for every record. librdkafka has no callback for batches: with the form
"batches", `produce_batch` takes many records in a call, but each still has its own callback.

The kinds `senders`, `commits` and `queue` have many clients that each wait for one answer. They run in Go
(peers/kafka_client), so that the client is not the limit. `throughput` can also use that client, or Java's.
"""

import struct
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

from benchmarks.go_programs import KAFKA_CLIENT
from benchmarks.lanes import Lanes
from benchmarks.pace import SETTLE_TIMEOUT_S, Pace, Stopwatch, payload
from benchmarks.peers.kafka.java_producer import JavaProducer
from benchmarks.peers.kafka.settings import consumer_settings, producer_settings
from benchmarks.registry import is_by_franz_go
from benchmarks.result import Load
from benchmarks.workloads import Workload
from penstock.cli.bench.histogram import LatencyHistogram

STALL_TIMEOUT_S = 60.0
"""The run fails if no record is delivered or read for this long."""
POLL_EVERY = 1_000
"""Records between two polls for deliveries while the queue is not full."""
FULL_WAIT_S = 0.01
WAIT_S = 0.1
SHORTEST_POLL_S = 0.001
"""librdkafka waits in whole milliseconds, so shorter waits use sleep."""
CONSUME_RECORDS = 10_000
CHOSEN_BY_CLIENT = -1
"""confluent-kafka's default for the partition of a record."""
_NUMBER = struct.Struct("<Q")
"""The record's number, in front of the values of kind `tail`."""
Delivery = Callable[[KafkaError | None, Message], None]


class KafkaDriver:
    """See the module; the contract is benchmarks.system.Driver's."""

    def __init__(self) -> None:
        self._java: JavaProducer | None = None

    def drive(self, bootstrap: str, workload: Workload) -> Load:
        """Run the workload."""
        if is_by_franz_go(workload):
            return KAFKA_CLIENT.drive(bootstrap, workload.to_json())
        if workload.library == "java":
            self._java = self._java or JavaProducer()
            return self._java.drive(bootstrap, workload)
        if workload.kind == "consume" and not workload.cold:
            self.fill(bootstrap, workload)
        kinds = {
            "throughput": _throughput,
            "producers": _producers,
            "open_loop": _open_loop,
            "series": _series,
            "parallel": _parallel,
            "consume": _consume,
            "tail": _tail,
            "rounds": _rounds,
            "transactions": _rounds,
        }
        return kinds[workload.kind](bootstrap, workload)

    def fill(self, bootstrap: str, workload: Workload) -> None:
        """Fill the topic of a `consume` workload, as durably as the brokers' mode says."""
        sender = _Sender(bootstrap, workload)
        sender.send(workload.records)
        sender.close()


class _Sender:
    """Produces as fast as the client accepts records, and counts deliveries."""

    def __init__(self, bootstrap: str, workload: Workload) -> None:
        self._workload = workload
        self._value = payload(workload)
        self._delivered = 0
        self._error: KafkaError | None = None
        self._producer = Producer(producer_settings(bootstrap, workload))

    def send(self, count: int) -> None:
        """Send `count` records and wait until all are acknowledged. Raises KafkaException, TimeoutError."""
        self._delivered = 0
        if self._workload.form == "batches":
            self._hand_over_batches(count)
        else:
            self._hand_over_records(count)
        seen, deadline = -1, 0.0
        while self._delivered < count:
            if self._delivered != seen:
                seen, deadline = self._delivered, time.monotonic() + STALL_TIMEOUT_S
            elif time.monotonic() > deadline:
                raise TimeoutError(f"{count - seen} records were not delivered")
            self._poll(WAIT_S)

    def close(self) -> None:
        """End the client's threads."""
        self._producer.close()

    def _hand_over_records(self, count: int) -> None:
        produce, topic, value, delivered = self._producer.produce, self._workload.name, self._value, self._on_delivery
        for number in range(count):
            while True:
                try:
                    produce(topic, value, on_delivery=delivered)
                    break
                except BufferError:
                    self._poll(FULL_WAIT_S)
            if number % POLL_EVERY == 0:
                self._poll(0)

    def _hand_over_batches(self, count: int) -> None:
        """Pass POLL_EVERY records in each call. Records that do not fit into the queue are passed again."""
        topic, delivered, left = self._workload.name, self._on_delivery, count
        while left:
            messages: list[dict[str, object]] = [{"value": self._value} for _ in range(min(POLL_EVERY, left))]
            taken = self._producer.produce_batch(topic, messages, on_delivery=delivered)
            for message in messages if taken < len(messages) else ():
                error = message.get("_error")
                if isinstance(error, KafkaError) and error.code() != KafkaError._QUEUE_FULL:  # noqa: SLF001  public
                    raise KafkaException(error)
            left -= taken
            self._poll(0 if taken else FULL_WAIT_S)

    def _poll(self, timeout_s: float) -> None:
        self._producer.poll(timeout_s)
        if self._error is not None:
            raise KafkaException(self._error)

    def _on_delivery(self, error: KafkaError | None, _message: Message) -> None:
        if error is not None:
            self._error = error
        self._delivered += 1


def _throughput(bootstrap: str, workload: Workload) -> Load:
    """Send without keys: librdkafka's sticky partitioner fills one partition for a while, then another."""
    sender = _Sender(bootstrap, workload)
    sender.send(workload.warm_records)
    watch = Stopwatch()
    sender.send(workload.records)
    watch.stop()
    sender.close()
    return watch.load(workload, workload.records)


def _producers(bootstrap: str, workload: Workload) -> Load:
    """Give each producer a thread. Most of the time it waits in poll, without Python's lock."""
    senders = [_Sender(bootstrap, workload) for _ in range(workload.clients)]

    def send(records: int) -> int:
        share = records // len(senders)
        for sending in [threads.submit(sender.send, share) for sender in senders]:
            sending.result()
        return share * len(senders)

    with ThreadPoolExecutor(len(senders)) as threads:
        send(workload.warm_records)
        watch = Stopwatch()
        sent = send(workload.records)
        watch.stop()
    for sender in senders:
        sender.close()
    return watch.load(workload, sent)


def _series(bootstrap: str, workload: Workload) -> Load:
    """Keep one record in flight: produce it, then wait in poll, which returns at its delivery."""
    sender = _Sender(bootstrap, workload)
    for _ in range(workload.warm_records):
        sender.send(1)
    histogram = LatencyHistogram()
    watch = Stopwatch()
    for _ in range(workload.records):
        began = time.perf_counter()
        sender.send(1)
        histogram.record(int((time.perf_counter() - began) * 1e6))
    watch.stop()
    sender.close()
    return watch.load(workload, workload.records, histogram)


def _parallel(bootstrap: str, workload: Workload) -> Load:
    value = payload(workload)

    def send(partition: int) -> None:
        producer.produce(workload.name, value, partition=partition, on_delivery=delivered)

    def delivered(error: KafkaError | None, message: Message) -> None:
        partition = message.partition()
        if error is not None or partition is None:
            lanes.fail(KafkaException(error))
        else:
            lanes.settle(partition)

    lanes = Lanes(workload, send)
    producer = Producer(producer_settings(bootstrap, workload))
    producer.list_topics(workload.name, timeout=STALL_TIMEOUT_S)
    lanes.begin()
    while not lanes.is_finished:
        producer.poll(WAIT_S)
    producer.close()
    return lanes.load()


def _rounds(bootstrap: str, workload: Workload) -> Load:
    """Send round after round, each in a transaction or not."""
    sender, histogram, watch = _RoundSender(bootstrap, workload), LatencyHistogram(), Stopwatch()
    for number in range(0, workload.warm_records + workload.records, workload.per_round):
        if number == workload.warm_records:
            watch.start()
        began = time.perf_counter()
        sender.send()
        if number >= workload.warm_records:
            histogram.record(int((time.perf_counter() - began) * 1e6))
    watch.stop()
    sender.close()
    return watch.load(workload, workload.records, histogram)


class _RoundSender:
    """Sends one round at a time."""

    def __init__(self, bootstrap: str, workload: Workload) -> None:
        self._workload = workload
        self._value = payload(workload)
        self._error: KafkaError | None = None
        self._in_transactions = workload.kind == "transactions"
        settings = producer_settings(bootstrap, workload)
        if self._in_transactions:
            settings["transactional.id"] = workload.name
        self._producer = Producer(settings)
        if self._in_transactions:
            self._producer.init_transactions(STALL_TIMEOUT_S)

    def send(self) -> None:
        """Send a round and wait until it is acknowledged or committed. Raises KafkaException, TimeoutError."""
        producer, workload = self._producer, self._workload
        if self._in_transactions:
            producer.begin_transaction()
        for number in range(workload.per_round):
            partition = number % workload.partitions
            producer.produce(workload.name, self._value, partition=partition, on_delivery=self._on_delivery)
        if self._in_transactions:
            producer.commit_transaction(STALL_TIMEOUT_S)
        elif producer.flush(STALL_TIMEOUT_S):
            raise TimeoutError("a round was not acknowledged")
        if self._error is not None:
            raise KafkaException(self._error)

    def close(self) -> None:
        """End the client's threads."""
        self._producer.close()

    def _on_delivery(self, error: KafkaError | None, _message: Message) -> None:
        self._error = self._error or error


def _open_loop(bootstrap: str, workload: Workload) -> Load:
    pace, value = Pace(workload), payload(workload)

    def delivered(number: int, error: KafkaError | None, _message: Message) -> None:
        if error is None:
            pace.settle(number)
        else:
            pace.fail(KafkaException(error))

    producer = Producer(producer_settings(bootstrap, workload))
    producer.list_topics(workload.name, timeout=STALL_TIMEOUT_S)
    _produce_on_time(producer, pace, lambda _number: value, lambda number: partial(delivered, number))
    producer.close()
    return pace.load()


def _produce_on_time(
    producer: Producer, pace: Pace, value_of: Callable[[int], bytes], delivery_of: Callable[[int], Delivery]
) -> None:
    """Send each record when it is due, and handle deliveries until all records are settled.

    Waits of a millisecond or more are spent in poll, which returns at a delivery; shorter ones use sleep.
    """
    topic = pace.workload.name
    pace.begin()
    while not pace.all_taken and not pace.is_finished:
        for number in pace.take():
            chosen = pace.partition_of(number)
            partition = CHOSEN_BY_CLIENT if chosen is None else chosen
            while True:
                try:
                    producer.produce(topic, value_of(number), partition=partition, on_delivery=delivery_of(number))
                    break
                except BufferError:
                    producer.poll(FULL_WAIT_S)
        wait_s = pace.wait_s()
        if wait_s < SHORTEST_POLL_S:
            time.sleep(wait_s)
            wait_s = 0.0
        producer.poll(wait_s)
    deadline = time.monotonic() + SETTLE_TIMEOUT_S
    while not pace.is_finished:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{pace.total - pace.settled} records were not settled")
        producer.poll(WAIT_S)
    pace.check()


def _tail(bootstrap: str, workload: Workload) -> Load:
    """Produce in this thread and consume in another. A record is settled when the consumer's poll returns it."""
    pace = Pace(workload)
    filling = payload(workload)[_NUMBER.size :]

    def delivered(error: KafkaError | None, _message: Message) -> None:
        if error is not None:
            pace.fail(KafkaException(error))

    def consume() -> None:
        try:
            while not pace.is_finished:
                message = consumer.poll(WAIT_S)
                if message is not None:
                    pace.settle(_NUMBER.unpack_from(_value_of(message))[0])
        except Exception as error:  # noqa: BLE001  it ends the run, in the thread that waits for it
            pace.fail(error)

    producer = Producer(producer_settings(bootstrap, workload))
    producer.list_topics(workload.name, timeout=STALL_TIMEOUT_S)
    consumer = _connected(bootstrap, workload)
    _assign(consumer, workload)
    thread = threading.Thread(target=consume)
    thread.start()
    try:
        _produce_on_time(producer, pace, lambda number: _NUMBER.pack(number) + filling, lambda _number: delivered)
    except BaseException as error:
        pace.fail(error)
        raise
    finally:
        thread.join()
        producer.close()
        consumer.close()
    return pace.load()


def _consume(bootstrap: str, workload: Workload) -> Load:
    """Read lists of records from librdkafka, in both forms. The form "records" also looks at each record."""
    if workload.warm_records:
        consumer = _connected(bootstrap, workload)
        _assign(consumer, workload)
        _read(consumer, workload, workload.warm_records)
        consumer.close()
    consumer = _connected(bootstrap, workload)
    watch = Stopwatch()
    _assign(consumer, workload)
    _read(consumer, workload, workload.records)
    watch.stop()
    consumer.close()
    return watch.load(workload, workload.records)


def _connected(bootstrap: str, workload: Workload) -> Consumer:
    """Return a consumer that already knows the topic's leaders: finding them takes librdkafka half a second."""
    consumer = Consumer(consumer_settings(bootstrap))
    consumer.list_topics(workload.name, timeout=STALL_TIMEOUT_S)
    return consumer


def _assign(consumer: Consumer, workload: Workload) -> None:
    """Read all partitions from their first record, without the delays of joining a group."""
    consumer.assign([TopicPartition(workload.name, partition, 0) for partition in range(workload.partitions)])


def _read(consumer: Consumer, workload: Workload, count: int) -> None:
    """Read `count` records. Raises KafkaException (an error instead of a record), TimeoutError, ValueError (sizes)."""
    records = size = 0
    deadline = time.monotonic() + STALL_TIMEOUT_S
    while records < count:
        messages = consumer.consume(min(CONSUME_RECORDS, count - records), WAIT_S)
        if workload.form == "records":
            for message in messages:
                size += len(_value_of(message))
        else:
            size += sum(map(len, messages))
        records += len(messages)
        if messages:
            deadline = time.monotonic() + STALL_TIMEOUT_S
        elif time.monotonic() > deadline:
            raise TimeoutError(f"{count - records} records were not read")
    if size != count * workload.record_bytes:  # an error instead of a record has another length
        raise ValueError(f"{count} records of {workload.record_bytes} bytes were expected, but {size} bytes were read")


def _value_of(message: Message) -> bytes:
    """Return a record's value. Raises KafkaException if there is an error instead."""
    value, error = message.value(), message.error()
    if error is not None or value is None:
        raise KafkaException(error)
    return value
