"""Slow clients with their default settings, which never give up, and when each last got something done."""

import asyncio
from collections import Counter
from dataclasses import dataclass

from penstock.client import PenstockError, Producer, TransactionAbortedError
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError as ProtocolError
from penstock.protocol.reasons import Outcome as Effect
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import OFFSETS_TOPIC, QUEUES_TOPIC, TRANSACTIONS_TOPIC
from penstock.v1 import producer_service_pb2, queue_service_pb2
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.simulation.cluster.copying import COPIES, PROBE
from tests.simulation.cluster.group import GROUP, group_of
from tests.simulation.cluster.grouping import MemberClient, _Listener
from tests.simulation.cluster.history import Appended, Outcome, Sent
from tests.simulation.cluster.machine import CLIENT_PORT
from tests.simulation.cluster.process import ALLOWED, CLOSE_TIMEOUT_S, ClientProcess
from tests.simulation.cluster.workload import TOPICS, Workload
from tests.simulation.kernel.network import SEGMENT_BYTES
from tests.violation import Violation

ORDERS, JOBS = TOPICS
QUEUE = "workers"
MIN_INSYNC = 2
CALL_S = 5.0
"""The deadline of a call without a client library."""
LARGE_SHARE = 0.25
"""Of the records: they do not fit into one packet."""
WRITE_S, PUBLISH_S = 3.5, 8.0
"""The longest pauses after a success, of the Python client and of Publish."""
RECONNECTING = (
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.min_reconnect_backoff_ms", 2_000),
    ("grpc.dns_min_time_between_resolutions_ms", 1_000),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
)
"""The options of a bare channel, whose own pauses must not count against a node."""


@dataclass(eq=False)
class Activity:
    """Something that a client does again and again."""

    demand: str
    name: str
    needs: tuple[tuple[str, int], ...]
    """Partitions, by topic name."""
    node_id: int = 0
    """The node that it calls, if it calls only one."""
    done_at: float = 0.0
    error: str = ""

    @property
    def due_at(self):
        """From then on its client waits for the cluster, and not for its own pause or that of the writer."""
        return self.done_at + (PUBLISH_S if self.node_id else WRITE_S)


class SteadyClient(ClientProcess):
    """A process with activities."""

    def __init__(self, site, world):
        super().__init__(site)
        self.world = world
        self._count = 0

    async def rest(self, seconds):
        """Wait up to so long, or longer where nothing is demanded of clients. False when the process is to end."""
        try:
            async with asyncio.timeout(seconds * self.world.workload.slowness * self.rng.uniform(0.7, 1.0)):
                await self.stopping.wait()
        except TimeoutError:
            return True
        return False

    @property
    def call_s(self):
        """A write may wait for an earlier one, and each for two commits. If all disks are slow, no node is faster."""
        return CALL_S + 4 * min(machine.slow_commit_s for machine in self.world.nodes.values())

    def value(self):
        self._count += 1
        return b"%s-%d" % (self.name.encode(), self._count)

    def key(self):
        return self.rng.randbytes(2 * SEGMENT_BYTES if self.rng.random() < LARGE_SHARE else 8)

    def channel(self, machine):
        return self.dependencies().dial(f"{machine.host}:{CLIENT_PORT}", None, RECONNECTING)

    def succeeded(self, activity):
        activity.done_at, activity.error = self.now, ""
        self.trace(activity.name)

    def failed(self, activity, error):
        activity.error = str(error)
        self.trace(activity.name, activity.error)
        if error.reason is Reason.INTERNAL:
            self.fault(f"{activity.name}: {error}", error)


class Writer(SteadyClient):
    """One Producer, which has a record under way to each partition."""

    def __init__(self, site, world, places):
        super().__init__(site, world)
        self.activities = [Activity("L1-write", "writing to {}-{}".format(*place), (place,)) for place in places]

    async def work(self):
        producer = Producer(self.site.bootstrap)
        producer._dependencies = self.dependencies()
        await producer.open()
        await asyncio.gather(*(self._write(producer, activity) for activity in self.activities))
        await producer.close(CLOSE_TIMEOUT_S)

    async def _write(self, producer, activity):
        ((topic, partition),) = activity.needs
        while True:
            sent = Sent(self.name, self.value(), topic, partition, "all", idempotent=True, began=self.now)
            self.history.sent.append(sent)
            told = self.loop.create_future()
            producer.send_nowait(
                topic,
                sent.value,
                key=self.key(),
                partition=partition,
                on_delivery=lambda *result, told=told: told.done() or told.set_result(result),
            )
            delivery, error = await told
            sent.ended = self.now
            if error is None:
                sent.outcome, sent.at_partition, sent.offset = Outcome.ACKED, delivery.partition, delivery.offset
                sent.topic_id = self.world.checks.image.topic_ids[topic]
                self.succeeded(activity)
            else:
                sent.outcome = Outcome.UNKNOWN if error.outcome is Effect.UNKNOWN else Outcome.FAILED
                self.failed(activity, error)
            if not await self.rest(WRITE_S):
                return


class Publisher(SteadyClient):
    """Calls Publish for each partition of one topic, at each node of the core."""

    def __init__(self, site, world):
        super().__init__(site, world)
        self.activities = [
            Activity("L1-publish", f"Publish to {ORDERS}-{index} at n{node_id}", ((ORDERS, index),), node_id)
            for node_id in world.nodes
            for index in range(world.options.partitions)
        ]

    async def work(self):
        stubs = {node_id: ProducerServiceStub(self.channel(one)) for node_id, one in self.world.nodes.items()}
        await asyncio.gather(*(self._go_on(stubs[one.node_id], one) for one in self.activities))

    async def _go_on(self, stub, activity):
        key = b""
        while self.world.nodes[activity.node_id] in self.world.core:
            key = key if activity.error else self.key()  # a large record is not given up for a small one
            await self._publish(stub, activity, key)
            if not await self.rest(1.0 if activity.error else PUBLISH_S):
                return

    async def _publish(self, stub, activity, key):
        ((topic, partition),) = activity.needs
        append = Appended(self.name, (self.value(),), topic, partition, None, self.now)
        self.history.appended.append(append)
        request = producer_service_pb2.PublishRequest(topic=topic, partition=partition)
        request.records.add(key=key, value=append.values[0])
        try:
            response = await answer_of(stub.Publish(request, timeout=self.call_s))
        except ProtocolError as error:
            append.outcome = Outcome.UNKNOWN if error.outcome is Effect.UNKNOWN else Outcome.FAILED
            append.error = str(error)
            self.failed(activity, error)
        else:
            append.outcome, append.offsets = Outcome.ACKED, (response.records[0].offset,)
            self.succeeded(activity)
        append.ended = self.now


class Worker(SteadyClient):
    """Takes jobs and settles them, at any node of the core. A job that is done must not come again."""

    def __init__(self, site, world):
        super().__init__(site, world)
        self.activities = [Activity("L1-queue", "settling jobs", ((JOBS, 0), (QUEUES_TOPIC, 0)))]
        self._settled = set()

    async def work(self):
        stubs = {machine.node_id: QueueServiceStub(self.channel(machine)) for machine in self.world.nodes.values()}
        while await self.rest(1.0 if self.activities[0].error else WRITE_S):
            try:
                await self._work_off(stubs[self.rng.choice(self.world.core).node_id])
            except ProtocolError as error:
                self.failed(self.activities[0], error)

    async def _work_off(self, stub):
        pb = queue_service_pb2
        take = pb.TakeRequest(queue=QUEUE, topics=[JOBS], max_jobs=100, wait={"seconds": 3}, lease={"seconds": 10})
        jobs = (await answer_of(stub.Take(take, timeout=self.call_s))).jobs
        if again := self._settled.intersection(job.value for job in jobs):
            self.world.fail(Violation(f"DoneIsDone: the jobs {sorted(again)} were done, and are given out again"))
        if not jobs:
            return
        done = [pb.Settlement(receipt=job.receipt, action=pb.SETTLEMENT_ACTION_DONE) for job in jobs]
        answer = await answer_of(stub.Settle(pb.SettleRequest(queue=QUEUE, settlements=done), timeout=self.call_s))
        for job, result in zip(jobs, answer.results, strict=True):
            if result == pb.SETTLEMENT_RESULT_OK:
                self._settled.add(job.value)
                self.succeeded(self.activities[0])


class Committer(SteadyClient):
    """Writes a record in each transaction, and begins with a new Producer after an error that ends the former."""

    def __init__(self, site, world):
        super().__init__(site, world)
        self.activities = [Activity("L1-transaction", "committing", ((COPIES, 0), (TRANSACTIONS_TOPIC, 0)))]
        self._outcomes = {}

    async def work(self):
        while await self.rest(0.5):
            producer = Producer(self.site.bootstrap, transactional_id=self.site.host)
            producer._dependencies = self.dependencies()
            try:
                await producer.open()
                await self._commit(producer)
                while await self.rest(WRITE_S):
                    await self._commit(producer)
            except PenstockError as error:
                self.tolerate(error, ALLOWED, "committing")
                self.failed(self.activities[0], error)
            finally:
                await producer.close()

    async def _commit(self, producer):
        value = self.value()
        self._outcomes[value] = Outcome.UNKNOWN
        try:
            async with producer.transaction() as transaction:
                await transaction.send(COPIES, value, key=self.key())
        except TransactionAbortedError as error:
            self._outcomes[value] = Outcome.FAILED
            self.failed(self.activities[0], error)
        else:
            self._outcomes[value] = Outcome.ACKED
            self.succeeded(self.activities[0])

    def check(self, copies: Counter):
        """Compare what it was told with what a reader of committed records gets."""
        for value in sorted({*self._outcomes, *copies}):
            outcome = self._outcomes.get(value, Outcome.FAILED)
            allowed = {Outcome.ACKED: (1,), Outcome.FAILED: (0,), Outcome.UNKNOWN: (0, 1)}[outcome]
            if copies[value] not in allowed and not value.startswith(PROBE):
                raise Violation(f"ExactlyOnce: {value!r}, {outcome.value}, is there {copies[value]} times")


class Member(MemberClient):
    """A member with the default timeouts, which commits each second."""

    def _options(self):
        self._is_manual, self._polled = False, 500
        options = {"group": GROUP, "topics": [ORDERS, JOBS], "start": "earliest", "auto_commit_interval_ms": 1_000}
        return {**options, "listener": _Listener(self), "rack": self.site.rack}

    async def _poll_once(self, consumer):
        await super()._poll_once(consumer)
        world = self._group.world
        await asyncio.sleep(0.1 if world.workload.is_ending else world.workload.slowness)


class SteadyWorkload(Workload):
    """The clients of a world with lasting faults. It ends as that of every world does."""

    def __init__(self, world):
        super().__init__(world)
        self.slowness = 1.0
        self.is_ending = False
        self._min_isr = (MIN_INSYNC,)
        group_of(world.checks).skipped.add(COPIES)
        orders = [(ORDERS, index) for index in range(world.options.partitions)]
        self._committer = Committer(self._site("committer"), world)
        self.clients = [
            Writer(self._site("writer"), world, [*orders, (JOBS, 0)]),
            Publisher(self._site("publisher"), world),
            Worker(self._site("worker"), world),
            self._committer,
        ]
        self._reading = {
            place: Activity("L1-group", "reading {}-{} as a group".format(*place), (place, (OFFSETS_TOPIC, 0)))
            for place in orders
        }
        self.activities = [*(one for client in self.clients for one in client.activities), *self._reading.values()]
        self._commits = {}

    def _member(self, number):
        group, site = group_of(self._world.checks), self._site(f"m{number}")
        group.members.append(Member(site, self.topics, group, None, self._world.scheduler.rng(f"looks {site.host}")))
        return group.members[-1]

    def start(self):
        self.admin.create(COPIES, 1, 3, {"min_insync_replicas": MIN_INSYNC})
        super().start()

    def _await_topics(self):
        if not self.admin.is_idle:
            self._world.scheduler.after(0.05, self._await_topics)
            return
        del self.topics.counts[COPIES]  # it has a check of its own
        self.admin._per_s = 0.2
        super()._await_topics()

    def note_commits(self):
        """The group has got something done when it has committed a higher offset."""
        checks = self._world.checks
        for spot, commit in checks.group.commits.items():
            activity = self._reading.get((checks.image.topics[spot.topic_id].name, spot.partition))
            if activity is not None and commit.offset > self._commits.get(spot, 0):
                self._commits[spot], activity.done_at = commit.offset, self._world.scheduler.now

    def finish(self):
        self.is_ending = True
        super().finish()

    @property
    def is_done(self):
        if self.reader.done and not self.counter.incarnation:
            self.counter.start()
        return self.counter.done

    def check(self):
        copies, self.counter.copies = self.counter.copies, None
        self._committer.check(copies)
        self.history.changes[:] = [change for change in self.history.changes if change.name != COPIES]
        self.history.ends[:] = [seen for seen in self.history.ends if seen.topic != COPIES]
        super().check()
