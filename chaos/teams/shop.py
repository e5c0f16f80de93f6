"""The programs of the careful team beside the usual workload: errands that it repeats, and readers of its orders.

An errand that makes something new deletes it again, so this team by itself reaches no limit.
"""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any

import confluent_kafka

from penstock.chaos.ending import to_the_end
from penstock.chaos.history import payload, value_of
from penstock.chaos.team_options import SHOP, WORK, TeamOptions
from penstock.chaos.teams.calls import POLL_S, Team, produce
from penstock.chaos.workload.options import ORDERS, Access
from penstock.chaos.workload.process import Common
from penstock.client import GroupNotEmptyError, TopicPartition

ORDERED = f"{SHOP}.{ORDERS}"
"""The topic of the workload's senders."""
VISITS = f"{SHOP}.visits"
CLICKS = f"{SHOP}.clicks"
"""It gets records without keys. Its last partition is only on the node that is stopped."""
PRICES, PRICE_COUNT = f"{SHOP}.prices", 3
"""A topic with a few records, which each new reader must get."""
QUEUE, MAX_OPEN = f"{SHOP}.packing", 200
WRITE_EVERY_S, NEW_EVERY_S = 0.3, 3.0
SESSION_TIMEOUT_MS = 120_000

WRITES = ("publish-with-key", "publish-without-key", "kafka-with-key", "kafka-without-key")
NOVELTIES = (
    "new-topic",
    "new-group",
    "new-kafka-group",
    "new-queue",
    "new-subject",
    "new-subscriber",
    "new-transactional-id",
    "new-kafka-transactional-id",
)
ERRANDS = (*WRITES, *NOVELTIES)
FOLLOWERS = ("group", "kafka-group", "queue", "subscriber")
"""The readers that follow the orders all the time."""
FINAL = "final"
READERS: Mapping[str, list[str]] = {**{name: [ORDERED] for name in FOLLOWERS}, FINAL: [VISITS, CLICKS]}


class Shop(Team):
    """The careful team."""

    def __init__(self, common: Common, access: Access, options: TeamOptions) -> None:
        super().__init__(common, SHOP, access, options)
        self._began_s = dict.fromkeys(ERRANDS, -1.0)
        """When the latest call of each errand began that has ended."""
        self._got: dict[str, set[int]] = {name: set() for name in READERS}
        self._orders: set[int] | None = None
        """The values of all orders, once nobody writes any more."""
        self._kafka = confluent_kafka.Producer(self.kafka(enable_idempotence=True))

    async def prepare(self, voters: Iterable[int], spare: int) -> None:
        """Create the topics that the workload does not have. The spare node still runs, but only CLICKS uses it."""
        nodes = list(voters)
        await self.admin.create_topic(CLICKS, assignments=[[node] for node in (*nodes, spare)])
        await self.admin.create_topic(VISITS, assignments=[nodes, nodes[::-1]])
        await self.admin.create_topic(PRICES, assignments=[nodes])
        await self.publish(PRICES, *[{"value": b"price"}] * PRICE_COUNT)

    async def create_queue(self) -> None:
        """Create the queue of the orders, once their topic exists."""
        await self.admin.create_queue(QUEUE, [ORDERED], start="earliest", max_open=MAX_OPEN)

    def has_worked_since(self, since_s: float) -> bool:
        """Whether each errand has been begun after this time, and has ended."""
        return min(self._began_s.values()) > since_s

    async def run(self) -> None:
        """Repeat the errands until the workload stops, and follow the orders to the end that `find_orders` finds."""
        writes = (self._publish, self._publish, self._produce, self._produce)
        novelties = (
            self._new_topic,
            self._new_group,
            self._new_kafka_group,
            self._new_queue,
            self._new_subject,
            self._new_subscriber,
            self._new_transactional_id,
            self._new_kafka_transactional_id,
        )
        followers = (self._as_group, self._as_kafka_group, self._as_worker, self._as_subscriber)
        async with asyncio.TaskGroup() as tasks:
            for what, write in zip(WRITES, writes, strict=True):
                tasks.create_task(self._keep_writing(what, write))
            for what, novelty in zip(NOVELTIES, novelties, strict=True):
                tasks.create_task(self._keep_making(what, novelty))
            for name, follower in zip(FOLLOWERS, followers, strict=True):
                tasks.create_task(self._follow(name, follower))

    async def find_orders(self) -> None:
        """Find out which orders the followers must get before they end. Nobody may write any more."""
        self._orders = set(await self._values_of(ORDERED))

    async def read_finally(self) -> None:
        """Read what the errands have written. All nodes must run."""
        for topic in READERS[FINAL]:
            self._note(FINAL, await self._values_of(topic))

    async def _values_of(self, topic: str) -> list[int]:
        found = await self.admin.list_offsets(topic, isolation="read_uncommitted")
        ends = {one.partition: one.offset for one in found if one.offset}
        values = []
        async with self.consumer(topic) as consumer:
            while ends:
                values += [value_of(record.value) for record in await consumer.poll(timeout=POLL_S)]
                ends = {
                    index: end for index, end in ends.items() if consumer.position(TopicPartition(topic, index)) < end
                }
        return values

    # ---- writes

    async def _keep_writing(self, what: str, write: Callable[[str, bytes, bytes | None], Awaitable[None]]) -> None:
        topics = itertools.cycle((CLICKS, VISITS) if what == "publish-without-key" else (VISITS,))
        while await self.pause(WRITE_EVERY_S):
            began_s, topic, value = self.recorder.now(), next(topics), self.recorder.next_value()
            key = None if what.endswith("without-key") else b"key-%d" % value
            await self.call(WORK, what, write(topic, payload(value), key), topic=topic, value=value)
            self._began_s[what] = began_s

    async def _publish(self, topic: str, value: bytes, key: bytes | None) -> None:
        await self.publish(topic, {"key": key, "value": value})

    async def _produce(self, topic: str, value: bytes, key: bytes | None) -> None:
        await produce(self._kafka, topic, value, key)

    # ---- new things

    async def _keep_making(self, what: str, make: Callable[[str], Awaitable[None]]) -> None:
        for number in itertools.count():
            began_s = self.recorder.now()
            await self.call(WORK, what, make(f"{SHOP}.{what}-{number}"))
            self._began_s[what] = began_s
            if not await self.pause(self.rng.uniform(0.5, 1.5) * NEW_EVERY_S):
                return

    async def _new_topic(self, name: str) -> None:
        await self.admin.create_topic(name, 1, 2)  # two replicas, so that a fault may take a node
        await self.publish(name, {"value": b"first"})
        await self.admin.delete_topic(name)

    async def _new_group(self, name: str) -> None:
        async with self.consumer(PRICES, group=name, session_timeout_ms=SESSION_TIMEOUT_MS) as consumer:
            while not await consumer.poll():
                continue
            await consumer.commit()
        await self._delete_group(name)

    async def _new_kafka_group(self, name: str) -> None:
        async with self._kafka_consumer(name, PRICES) as consumer:
            while not await _consumed(consumer):
                continue
        await self._delete_group(name)

    async def _delete_group(self, name: str) -> None:
        """Leave a group to its expiry if it still has a member: a fault can swallow the member's farewell."""
        with contextlib.suppress(GroupNotEmptyError):
            await self.admin.delete_group(name)

    async def _new_queue(self, name: str) -> None:
        """Hold several jobs at once: a queue is left one open job even when the node is at its limit."""
        async with self.consumer(PRICES, queue=name, lease_ms=2 * self.deadline_ms) as worker:
            jobs: list[Any] = []
            while len(jobs) < PRICE_COUNT:
                jobs += await worker.poll_jobs()
            worker.done(jobs)
            await worker.commit()
        await self.admin.delete_queue(name, force=True)

    async def _new_subject(self, name: str) -> None:
        await self.admin.register_schema(name, '"string"', format="avro")
        await self.delete_subject(name)

    async def _new_subscriber(self, _: str) -> None:
        for channel in self.channels:
            async for _response in self.subscribe(channel, PRICES, until_end=True):
                continue

    async def _new_transactional_id(self, name: str) -> None:
        producer = self.producer(transactional_id=name, delivery_timeout_ms=self.deadline_ms)
        try:
            await producer.open()
            async with producer.transaction() as transaction:
                await transaction.send(VISITS, b"in a transaction")
        finally:
            await producer.abandon()

    async def _new_kafka_transactional_id(self, name: str) -> None:
        def transact() -> None:
            producer = confluent_kafka.Producer(self.kafka(transactional_id=name))
            producer.init_transactions(self.options.deadline_s)
            producer.begin_transaction()
            producer.produce(VISITS, b"in a transaction")
            producer.commit_transaction(self.options.deadline_s)

        await asyncio.to_thread(transact)

    # ---- readers

    async def _follow(self, name: str, read: Callable[[str], Awaitable[None]]) -> None:
        """Run a reader as one long call, and again after each error."""
        while await self.call(WORK, name, read(name), has_deadline=False):  # noqa: ASYNC110  it is a retry
            await asyncio.sleep(NEW_EVERY_S)

    def _note(self, reader: str, values: list[int]) -> None:
        if values:
            self._got[reader].update(values)
            self.recorder.note(self.name, "team_got", reader=reader, values=values)

    def _has_all(self, reader: str) -> bool:
        return self._orders is not None and self._orders <= self._got[reader]

    async def _as_group(self, name: str) -> None:
        settings = {"group": f"{SHOP}.billing", "auto_commit": False, "session_timeout_ms": SESSION_TIMEOUT_MS}
        async with self.consumer(ORDERED, **settings) as consumer:
            while not self._has_all(name):
                await asyncio.sleep(WRITE_EVERY_S)
                if records := await consumer.poll(timeout=POLL_S):
                    self._note(name, [value_of(record.value) for record in records])
                    await consumer.commit()

    async def _as_kafka_group(self, name: str) -> None:
        async with self._kafka_consumer(f"{SHOP}.shipping", ORDERED) as consumer:
            while not self._has_all(name):
                await _consumed(consumer, lambda values: self._note(name, values))

    async def _as_worker(self, name: str) -> None:
        async with self.consumer(ORDERED, queue=QUEUE) as worker:
            while not self._has_all(name):
                await asyncio.sleep(WRITE_EVERY_S)
                if jobs := await worker.poll_jobs(MAX_OPEN, POLL_S):
                    self._note(name, [value_of(job.value) for job in jobs])
                    worker.done(jobs)
                    await worker.commit()

    async def _as_subscriber(self, name: str) -> None:
        stream = self.subscribe(self.rng.choice(self.channels), ORDERED, keepalive_interval={"seconds": 1})
        try:
            async for response in stream:
                self._note(name, [value_of(record.value) for record in response.records])
                if self._has_all(name):
                    return
        finally:
            stream.cancel()

    @contextlib.asynccontextmanager
    async def _kafka_consumer(self, group: str, topic: str) -> AsyncIterator[confluent_kafka.Consumer]:
        settings = self.kafka(group_id=group, auto_offset_reset="earliest", enable_auto_commit=False)
        consumer = confluent_kafka.Consumer(settings)
        try:
            consumer.subscribe([topic])
            yield consumer
        finally:
            await asyncio.to_thread(consumer.close)


async def _consumed(consumer: confluent_kafka.Consumer, handle: Callable[[list[int]], object] = len) -> bool:
    """Handle and commit the values that have arrived, and say whether there were any. Raises KafkaException."""
    await asyncio.sleep(WRITE_EVERY_S)
    messages = consumer.consume(MAX_OPEN, 0)
    handle([value_of(message.value()) for message in messages if message.error() is None])
    for message in messages:
        if message.error() is not None:
            raise confluent_kafka.KafkaException(message.error())
    if messages:
        await to_the_end(asyncio.to_thread(consumer.commit, asynchronous=False))
    return bool(messages)
