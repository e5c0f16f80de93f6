"""The programs of the careless team: its excesses, which never give up, and the remedies with which it cleans up."""

import asyncio
import itertools
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import confluent_kafka
import grpc
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from penstock.chaos.team_options import ADS, EXCESS, REMEDY, TeamOptions
from penstock.chaos.teams.calls import POLL_S, Team, produce
from penstock.chaos.teams.checker import names_quota
from penstock.chaos.workload.options import Access
from penstock.chaos.workload.process import Common
from penstock.client import Producer, TopicPartition
from penstock.protocol.prefix_quotas import KEYS, QuotaKey

PREFIX = f"{ADS}."
IMAGES = f"{ADS}.images"
"""Its only replica is on the node that is stopped."""
IMAGE_BYTES, IMAGES_AT_ONCE = 250_000, 40
"""The calls that wait at each node have more bytes than the node takes from all clients."""
LOGS, LOG_BYTES = f"{ADS}.logs", 100_000
"""The topic that grows without end."""
EVENTS, EVENT_COUNT = f"{ADS}.events", 3_000
"""More records than a node may have open jobs."""
GROUP, QUEUE = f"{ADS}.reports", f"{ADS}.backlog"
OPEN_JOBS_STEP, FEW_JOBS = 400, 10
"""By how much QUEUE is enlarged at a time, and the size of the other queues."""
PARTITIONS_STEP, HUGE_PARTITIONS = 8, 10_000
MOST: dict[str, int] = {QuotaKey.PARTITIONS: 200, QuotaKey.OPEN_JOBS: 4_000}
"""Only a quota refuses these, so without one the team stops here."""
FAILURES_AT_LIMIT = 5
"""Without a quota, this many failures in a row mean that it has taken all that the cluster has."""
LEFT_OPEN = tuple(f"{ADS}.left-open-{number}" for number in range(3))
JOBS = ("first-", "second-", "third-")
"""Programs that take new transactional ids at the same time."""
LONG_MS = 900_000
"""The timeout of its transactions and leases."""
GROW_EVERY_S, RETRY_S, RESEND_S = 0.1, 0.5, 5.0
GIVE_UP_MS = 3_000
"""How long its clients repeat what is refused."""
SUBSCRIBERS = "subscribers"

type Grow = Callable[[str], Awaitable[object]]
"""Makes one more of something, with this name."""


class Ads(Team):
    """The careless team. Call `prepare` and `leave_open`, `run` until it is cancelled, and then `clean_up`."""

    def __init__(self, common: Common, access: Access, options: TeamOptions) -> None:
        super().__init__(common, ADS, access, options)
        self._refused: set[str] = set()
        """The keys of the usages that can grow no more, and SUBSCRIBERS."""
        self._made: dict[str, list[str]] = defaultdict(list)
        self._max_open = OPEN_JOBS_STEP
        self._noise = self.rng.randbytes(IMAGE_BYTES)
        self._kafka_admin = AdminClient(self.kafka())
        self._kafka = confluent_kafka.Producer(self.kafka(message_timeout_ms=GIVE_UP_MS))
        self._left_open: list[Producer] = []
        self._jobs: list[Any] = []
        self._worker = self.consumer(EVENTS, queue=QUEUE, lease_ms=LONG_MS)

    @property
    def is_at_all_limits(self) -> bool:
        """Whether it gets no more of anything: each quota has refused it by name, or else the cluster has."""
        return self._refused >= {*KEYS, SUBSCRIBERS}

    async def prepare(self, voters: Iterable[int], spare: int) -> None:
        """Create its topics. The spare node still runs, but only IMAGES uses it."""
        nodes = list(voters)
        for topic, replicas in ((IMAGES, [spare]), (LOGS, nodes), (EVENTS, nodes)):
            await self._add(QuotaKey.PARTITIONS, 1, self.admin.create_topic(topic, assignments=[replicas]))
        await self.publish(IMAGES, {"value": b"first"})
        await self.publish(EVENTS, *[{"value": b"event"}] * EVENT_COUNT)

    async def leave_open(self) -> None:
        """Make a group and a queue, and leave transactions open."""
        await self._add(QuotaKey.GROUPS, 1, self._group(GROUP, self.deadline_ms))
        creation = self.admin.create_queue(QUEUE, [EVENTS], start="earliest", max_open=self._max_open)
        await self._add(QuotaKey.QUEUES, 1, creation)
        await asyncio.gather(*(self._add(QuotaKey.TRANSACTIONAL_IDS, 1, self._begin(name)) for name in LEFT_OPEN))

    async def _add(self, key: str, amount: int, work: Awaitable[object], what: str = "") -> bool:
        """Record a call that adds to the usage of a quota, and say whether it has succeeded."""
        error = await self.call(EXCESS, what or key, work, key=key, amount=amount)
        if error is not None and names_quota(error, PREFIX, key):
            self._refused.add(key)
        return error is None

    async def _begin(self, name: str) -> None:
        producer = self.producer(transactional_id=name, transaction_timeout_ms=LONG_MS)
        self._left_open.append(producer)
        await producer.open()
        transaction = await producer.transaction().__aenter__()
        await transaction.send(EVENTS, b"never committed")
        await transaction.flush()

    # ---- excesses

    async def run(self) -> None:
        """Commit all excesses at once, until this is cancelled."""
        log_bytes = LOG_BYTES * len(self.channels)
        async with asyncio.TaskGroup() as tasks:
            for channel in self.channels:
                for _ in range(IMAGES_AT_ONCE):
                    tasks.create_task(self._publish_images(channel))
                tasks.create_task(self._hoard_subscribers(channel))
            for work in (
                self._produce_images(),
                self._hoard(QuotaKey.STORED_BYTES, log_bytes, self._log),
                self._hoard(QuotaKey.STORED_BYTES, log_bytes, self._kafka_log, "kafka-"),
                self._hoard_partitions(),
                self._hoard(QuotaKey.GROUPS, 1, self._group),
                self._hoard(QuotaKey.QUEUES, 1, self._queue),
                self._hoard(QuotaKey.OPEN_JOBS, OPEN_JOBS_STEP, self._enlarge_queue),
                self._hold_jobs(),
                self._hoard(QuotaKey.SCHEMA_VERSIONS, 1, self._subject),
                *(self._hoard(QuotaKey.TRANSACTIONAL_IDS, 1, self._transactional_id, job) for job in JOBS),
                self._churn_topics(),
            ):
                tasks.create_task(work)

    async def _hoard(self, key: str, amount: int, grow: Grow, tag: str = "") -> None:
        """Keep growing by `amount`. `tag` tells apart the programs that grow the same usage."""
        failures = 0
        for number in itertools.count():
            name = f"{PREFIX}{tag}{key}-{number}"
            has_grown = await self._add(key, amount, grow(name), tag + key)
            if has_grown:
                self._made[key].append(name)
            failures = 0 if has_grown else failures + 1
            has_enough = amount * len(self._made[key]) >= MOST.get(key, math.inf)
            if key not in self.options.quotas and (has_enough or failures >= FAILURES_AT_LIMIT):
                self._refused.add(key)
            if has_enough:
                return
            await asyncio.sleep(GROW_EVERY_S if has_grown else RETRY_S)

    async def _publish_images(self, channel: grpc.aio.Channel) -> None:
        while True:
            call = self.publish(IMAGES, {"value": self._noise}, channel=channel)
            await self.call(EXCESS, "images", call, has_deadline=False)
            await asyncio.sleep(RESEND_S)

    async def _produce_images(self) -> None:
        producer = confluent_kafka.Producer(self.kafka(message_timeout_ms=0))
        calls = (produce(producer, IMAGES, self._noise) for _ in range(IMAGES_AT_ONCE))
        try:
            await asyncio.gather(*(self.call(EXCESS, "kafka-images", call, has_deadline=False) for call in calls))
        finally:
            producer.purge()
            producer.poll(0)

    async def _hoard_subscribers(self, channel: grpc.aio.Channel) -> None:
        """Each subscriber reads one response, and stays."""
        streams = []
        try:
            while True:
                streams.append(self.subscribe(channel, EVENTS, max_records=1, offsets=[_LAST_EVENT]))
                if await self.call(EXCESS, SUBSCRIBERS, streams[-1].read()):
                    streams.pop().cancel()
                    self._refused.add(SUBSCRIBERS)
                    await asyncio.sleep(RETRY_S)
        finally:
            for stream in streams:
                stream.cancel()

    async def _hoard_partitions(self) -> None:
        """Create topics at both ports at once. With a quota, also ask for a huge topic, and for a huge increase."""
        key = QuotaKey.PARTITIONS
        if key in self.options.quotas:
            await self._add(key, HUGE_PARTITIONS, self.admin.create_topic(f"{ADS}.huge", HUGE_PARTITIONS), "huge-topic")
            await self._add(key, HUGE_PARTITIONS - 1, self.admin.add_partitions(LOGS, HUGE_PARTITIONS), "huge-increase")
            self._refused.discard(key)  # it has not reached the limit yet
        await asyncio.gather(
            self._hoard(key, PARTITIONS_STEP, self._topic),
            self._hoard(key, PARTITIONS_STEP, self._kafka_topic, "kafka-"),
        )

    async def _churn_topics(self) -> None:
        """Create and delete a topic that is small enough for what the large ones leave of the quota."""
        while True:
            await self.call(EXCESS, "create-topic", self.admin.create_topic(f"{ADS}.scratch", 2, 2))
            await self.call(EXCESS, "delete-topic", self.admin.delete_topic(f"{ADS}.scratch"))
            await asyncio.sleep(RETRY_S)

    async def _hold_jobs(self) -> None:
        async def take() -> None:
            self._jobs += await self._worker.poll_jobs(OPEN_JOBS_STEP)

        await self._worker.open()
        while True:
            await self.call(EXCESS, "take-jobs", take())
            await asyncio.sleep(RETRY_S)

    async def _log(self, _: str) -> None:
        await self.publish(LOGS, {"value": self._noise[:LOG_BYTES]})

    async def _kafka_log(self, _: str) -> None:
        await produce(self._kafka, LOGS, self._noise[:LOG_BYTES])

    async def _topic(self, name: str) -> None:
        await self.admin.create_topic(name, PARTITIONS_STEP, 1)

    async def _kafka_topic(self, name: str) -> None:
        outcome = self._kafka_admin.create_topics([NewTopic(name, PARTITIONS_STEP, 1)])[name]
        while not outcome.done():  # noqa: ASYNC110  the library's future must not be cancelled
            await asyncio.sleep(POLL_S)
        outcome.result()

    async def _group(self, name: str, timeout_ms: int = GIVE_UP_MS) -> None:
        async with self.access.admin(timeout_ms) as admin:
            await admin.alter_offsets(name, {TopicPartition(EVENTS, 0): 0})

    async def _queue(self, name: str) -> None:
        await self.admin.create_queue(name, [EVENTS], max_open=FEW_JOBS)

    async def _enlarge_queue(self, _: str) -> None:
        await self.admin.alter_queue(QUEUE, max_open=self._max_open + OPEN_JOBS_STEP)
        self._max_open += OPEN_JOBS_STEP

    async def _subject(self, name: str) -> None:
        await self.admin.register_schema(name, '"string"', format="avro")

    async def _transactional_id(self, name: str, timeout_ms: int = GIVE_UP_MS) -> None:
        producer = self.producer(transactional_id=name, delivery_timeout_ms=timeout_ms, request_timeout_ms=timeout_ms)
        try:
            await producer.open()
        finally:
            await producer.abandon()

    # ---- remedies

    async def clean_up(self) -> None:
        """Do what must work at the limits, then delete things, and grow again. All with the team's own rights."""
        self._kafka.purge()
        await self._remedies(
            {
                "read-and-commit": self._read_and_commit(),
                "settle": self._settle(),
                "abort-transaction": self.admin.abort_transaction(LEFT_OPEN[0]),
                "reuse-transactional-id": self._transactional_id(LEFT_OPEN[1], self.deadline_ms),
            }
        )
        await self._remedies(
            {
                "trim": self.admin.trim_topic(LOGS, "everything"),
                "delete-dead-topic": self.admin.delete_topic(IMAGES),
                "shrink-queue": self.admin.alter_queue(QUEUE, max_open=FEW_JOBS),
                "delete-topics": self._delete(QuotaKey.PARTITIONS, self.admin.delete_topic),
                "delete-groups": self._delete(QuotaKey.GROUPS, self.admin.delete_group),
                "delete-queues": self._delete(QuotaKey.QUEUES, self.admin.delete_queue),
                "delete-subjects": self._delete(QuotaKey.SCHEMA_VERSIONS, self.delete_subject),
            }
        )
        await self._remedies(
            {
                "write-again": self._write_again(),
                "new-topic": self._topic(f"{ADS}.again"),
                "new-group": self._group(f"{ADS}.group-again", self.deadline_ms),
                "new-queue": self.admin.create_queue(f"{ADS}.queue-again", [EVENTS], max_open=OPEN_JOBS_STEP),
                "new-subject": self._subject(f"{ADS}.again"),
            }
        )

    async def close(self) -> None:
        """Close the clients that it has kept."""
        await asyncio.gather(self._worker.close(), *(producer.abandon() for producer in self._left_open))

    async def _remedies(self, calls: dict[str, Awaitable[object]]) -> None:
        await asyncio.gather(*(self.call(REMEDY, what, call) for what, call in calls.items()))

    async def _read_and_commit(self) -> None:
        async with self.consumer(LOGS, group=GROUP) as consumer:
            while not await consumer.poll(1):
                continue
            await consumer.commit()

    async def _settle(self) -> None:
        self._worker.done(self._jobs[-FEW_JOBS:])
        await self._worker.commit()

    async def _delete(self, key: str, delete: Grow) -> None:
        await asyncio.gather(*map(delete, self._made[key][:2]))

    async def _write_again(self) -> None:
        """The producer repeats its record until the nodes have measured that there is room."""
        async with self.producer(delivery_timeout_ms=self.deadline_ms) as producer:
            await producer.send_and_wait(LOGS, b"again")


_LAST_EVENT = {"topic": EVENTS, "partition": 0, "offset": EVENT_COUNT - 1}
