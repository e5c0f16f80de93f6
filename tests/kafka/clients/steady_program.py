"""Works without end with one of Kafka's clients for Python.

    python -I steady_program.py CLIENT BOOTSTRAP TOPIC GROUP TRANSACTIONAL_ID [SETTING=NUMBER ...]

An idempotent producer, a member of a group and a transactional producer run side by side. They print `write`, `read`
and `transaction` each time they have written, read and committed, or committed a transaction in all three partitions.
After an error they print `error ...`. A producer is then replaced by a new one, and a member goes on.
"""

import asyncio
import contextlib
import sys
import threading
import time

PARTITIONS, PAUSE_S = range(3), 0.2
CLIENT, BOOTSTRAP, TOPIC, GROUP, TRANSACTIONAL_ID, *GIVEN = sys.argv[1:]
SETTINGS = {name: int(value) for name, value in (setting.split("=") for setting in GIVEN)}


def say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


@contextlib.contextmanager
def attempt(name):
    try:
        yield
    except Exception as error:  # noqa: BLE001  the test shows it
        say(f"error {name} {error!r}")


def librdkafka():
    from confluent_kafka import Consumer, KafkaException, Producer  # noqa: PLC0415  a process loads one client

    common = {"bootstrap.servers": BOOTSTRAP, **SETTINGS}

    def send(producer):
        errors = []
        for partition in PARTITIONS:
            producer.produce(TOPIC, b"x", partition=partition, on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        if any(errors):
            raise KafkaException(*filter(None, errors))

    def write():
        producer = Producer(common | {"enable.idempotence": True})
        while True:
            send(producer)
            yield

    def read():
        consumer = Consumer(common | {"group.id": GROUP, "enable.auto.commit": False, "auto.offset.reset": "earliest"})
        consumer.subscribe([TOPIC])
        while True:
            seen = set()
            while len(seen) < len(PARTITIONS):
                seen.update(one.partition() for one in consumer.consume(1_000, PAUSE_S) if not one.error())
            with attempt("commit"):
                consumer.commit(asynchronous=False)
                yield

    def transaction():
        producer = Producer(common | {"transactional.id": TRANSACTIONAL_ID})
        producer.init_transactions()
        while True:
            producer.begin_transaction()
            send(producer)
            producer.commit_transaction()
            yield

    in_threads(write, read, transaction)


def kafka_python():
    from kafka import KafkaConsumer, KafkaProducer  # noqa: PLC0415  as above

    common = {"bootstrap_servers": BOOTSTRAP, **SETTINGS}

    def send(producer):
        for sent in [producer.send(TOPIC, b"x", partition=partition) for partition in PARTITIONS]:
            sent.get()

    def write():
        with contextlib.closing(KafkaProducer(**common, enable_idempotence=True)) as producer:
            while True:
                send(producer)
                yield

    def read():
        consumer = KafkaConsumer(
            TOPIC, **common, group_id=GROUP, enable_auto_commit=False, auto_offset_reset="earliest"
        )
        while True:
            seen = set()
            while len(seen) < len(PARTITIONS):
                seen.update(consumer.poll(1_000))
            with attempt("commit"):
                consumer.commit()
                yield

    def transaction():
        with contextlib.closing(KafkaProducer(**common, transactional_id=TRANSACTIONAL_ID)) as producer:
            producer.init_transactions()
            while True:
                producer.begin_transaction()
                send(producer)
                producer.commit_transaction()
                yield

    in_threads(write, read, transaction)


def in_threads(*loops):
    def forever(loop):
        while True:
            with attempt(loop.__name__):
                for _ in loop():
                    say(loop.__name__)
                    time.sleep(PAUSE_S)
            time.sleep(PAUSE_S)

    threads = [threading.Thread(target=forever, args=(loop,)) for loop in loops]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


async def aiokafka():
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer  # noqa: PLC0415  as above

    common = {"bootstrap_servers": BOOTSTRAP, **SETTINGS}

    async def send(producer):
        await asyncio.gather(*(producer.send_and_wait(TOPIC, b"x", partition=partition) for partition in PARTITIONS))

    async def write():
        async with AIOKafkaProducer(**common, enable_idempotence=True) as producer:
            while True:
                await send(producer)
                yield

    async def read():
        options = {"group_id": GROUP, "enable_auto_commit": False, "auto_offset_reset": "earliest"}
        async with AIOKafkaConsumer(TOPIC, **common, **options) as consumer:
            while True:
                seen = set()
                while len(seen) < len(PARTITIONS):
                    seen.update(await consumer.getmany(timeout_ms=1_000))
                with attempt("commit"):
                    await consumer.commit()
                    yield

    async def transaction():
        async with AIOKafkaProducer(**common, transactional_id=TRANSACTIONAL_ID) as producer:
            while True:
                async with producer.transaction():
                    await send(producer)
                yield

    async def forever(loop):
        while True:
            with attempt(loop.__name__):
                async for _ in loop():
                    say(loop.__name__)
                    await asyncio.sleep(PAUSE_S)
            await asyncio.sleep(PAUSE_S)

    await asyncio.gather(*map(forever, (write, read, transaction)))


{"librdkafka": librdkafka, "kafka-python": kafka_python, "aiokafka": lambda: asyncio.run(aiokafka())}[CLIENT]()
