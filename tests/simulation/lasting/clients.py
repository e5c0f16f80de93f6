"""Slow clients with their default settings, which never give up, and when each last got something done."""

import asyncio
import contextlib
from collections import Counter
from dataclasses import dataclass

from penstock.client import Admin, Consumer, PenstockError, Producer, TransactionAbortedError
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError as ProtocolError
from penstock.protocol.reasons import Outcome as Effect
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import OFFSETS_TOPIC, QUEUES_TOPIC, TRANSACTIONS_TOPIC
from penstock.v1 import (
    cluster_service_pb2,
    group_service_pb2,
    producer_service_pb2,
    queue_service_pb2,
    schema_service_pb2,
    topic_service_pb2,
    transaction_service_pb2,
)
from penstock.v1.cluster_service_pb2_grpc import ClusterServiceStub
from penstock.v1.group_service_pb2_grpc import GroupServiceStub
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from penstock.v1.schema_service_pb2_grpc import SchemaServiceStub
from penstock.v1.topic_service_pb2_grpc import TopicServiceStub
from penstock.v1.transaction_service_pb2_grpc import TransactionServiceStub
from tests.simulation.cluster.copying import COPIES, PROBE
from tests.simulation.cluster.group import GROUP, group_of
from tests.simulation.cluster.grouping import MemberClient, _Listener
from tests.simulation.cluster.history import Appended, Outcome, Sent
from tests.simulation.cluster.machine import CLIENT_PORT
from tests.simulation.cluster.process import ALLOWED, CLOSE_TIMEOUT_S, ClientProcess
from tests.simulation.cluster.workload import TOPICS, Workload
from tests.simulation.kernel.network import SEGMENT_BYTES
from tests.simulation.lasting.demands import BOUND_S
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
NEW_CLIENT_S = 8.0
"""The longest pause between two new clients of one kind."""
NOTICE_S, ALONE_S, AT_ONCE_S = 10.0, 35.0, 2.0
"""Once a node has served nobody for NOTICE_S while it knew a controller, or for ALONE_S, it answers within AT_ONCE_S,
which is less than any of its waits."""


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

    async def write_once(self, producer, activity):
        ((topic, partition),) = activity.needs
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

    async def commit_once(self, producer, activity, outcomes):
        value = self.value()
        outcomes[value] = Outcome.UNKNOWN
        try:
            async with producer.transaction() as transaction:
                await transaction.send(COPIES, value, key=self.key())
        except TransactionAbortedError as error:
            outcomes[value] = Outcome.FAILED
            self.failed(activity, error)
        else:
            outcomes[value] = Outcome.ACKED
            self.succeeded(activity)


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
        await self.write_once(producer, activity)
        while await self.rest(WRITE_S):
            await self.write_once(producer, activity)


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
        self.outcomes = {}

    async def work(self):
        while await self.rest(0.5):
            producer = Producer(self.site.bootstrap, transactional_id=self.site.host)
            producer._dependencies = self.dependencies()
            try:
                await producer.open()
                await self.commit_once(producer, self.activities[0], self.outcomes)
                while await self.rest(WRITE_S):
                    await self.commit_once(producer, self.activities[0], self.outcomes)
            except PenstockError as error:
                self.tolerate(error, ALLOWED, "committing")
                self.failed(self.activities[0], error)
            finally:
                await producer.close()

    def check(self, copies: Counter):
        """Compare what it was told with what a reader of committed records gets."""
        for value in sorted({*self.outcomes, *copies}):
            outcome = self.outcomes.get(value, Outcome.FAILED)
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


class Newcomers(SteadyClient):
    """While the faults stay, starts one new client of each kind after another. Each has the addresses of all nodes."""

    activities = ()

    def __init__(self, site, world, committer):
        super().__init__(site, world)
        self.outcomes = committer.outcomes

    async def work(self):
        place = (ORDERS, self.rng.randrange(self.world.options.partitions))
        kinds = {
            "producer": (self._write, place),
            "transactional producer": (self._commit, (COPIES, 0), (TRANSACTIONS_TOPIC, 0)),
            "consumer": (self._read, (JOBS, 0)),
            "member": (self._join, (JOBS, 0), (OFFSETS_TOPIC, 0)),
            "worker": (self._take, (JOBS, 0), (QUEUES_TOPIC, 0)),
            "admin": (self._administer,),
        }
        await asyncio.gather(*(self._go_on(kind, use, tuple(needs)) for kind, (use, *needs) in kinds.items()))

    async def _go_on(self, kind, use, needs):
        truth = self.world.truth
        while await self.rest(NEW_CLIENT_S):
            if truth.onset is None or truth.stopped is not None:
                continue
            activity = Activity("L1-new", f"a new {kind}", needs)
            self.site.scheduler.after(BOUND_S, self._judge, activity, truth.onset, self.now)
            while not activity.done_at and not self.stopping.is_set():
                try:
                    await use(activity)
                except PenstockError as error:
                    self.tolerate(error, ALLOWED, activity.name)
                    self.failed(activity, error)
                    await self.rest(0.5)

    def _judge(self, activity, onset, began):
        """A new client needs many commits, one after the other. So its time is bounded only if some disk is fast."""
        truth, is_any_fast = self.world.truth, not all(one.slow_commit_s for one in self.world.nodes.values())
        if not activity.done_at and is_any_fast and truth.onset == onset and truth._is_demanded(activity):
            text = f"{activity.name} has got nothing done since {began:.1f} ({activity.error or 'no error'})"
            self.world.demands.breach(activity.demand, text)

    def succeeded(self, activity):
        super().succeeded(activity)
        self.world.checks.count(f"lasting: {activity.name}")

    def _new(self, kind, **options):
        client = kind(self.site.bootstrap, **options)
        client._dependencies = self.dependencies()
        return client

    async def _write(self, activity):
        async with self._new(Producer) as producer:
            await self.write_once(producer, activity)

    async def _commit(self, activity):
        async with self._new(Producer, transactional_id=self.site.host) as producer:
            await self.commit_once(producer, activity, self.outcomes)

    async def _poll(self, consumer, activity):
        """Wait for a record. Each kind begins at the topic's start, and the steady writer adds more."""
        while not self.stopping.is_set():
            if records := await consumer.poll(1, timeout=1.0):
                self.succeeded(activity)
                return records
        return []

    async def _read(self, activity):
        async with self._new(Consumer) as consumer:
            await consumer.assign_topics([JOBS], "earliest")
            await self._poll(consumer, activity)

    async def _join(self, activity):
        """Each has a group of its own, or it would wait for the session of one whose leave was lost."""
        async with self._new(Consumer, group=self.value().decode(), topics=[JOBS], start="earliest") as consumer:
            await self._poll(consumer, activity)

    async def _take(self, activity):
        """Each has a queue of its own, for the same reason. Nobody is left to work it off, so it is deleted."""
        queue = self.value().decode()
        async with self._new(Consumer, queue=queue, topics=[JOBS], start="earliest") as consumer:
            await self._poll(consumer, activity)
        with contextlib.suppress(PenstockError):
            async with self._new(Admin) as admin:
                await admin.delete_queue(queue)

    async def _administer(self, activity):
        async with self._new(Admin) as admin:
            await admin.create_topic("never-made", 1, 1, validate_only=True)
            self.succeeded(activity)


class Visitor(Publisher):
    """Calls each node that has long served nobody, as a client does that tries this node first.

    The calls are those that wait for another node: for the controller, a coordinator, a leader, or newer metadata.
    """

    def __init__(self, site, world):
        super().__init__(site, world)
        self.activities = ()
        self._changed_at = {}
        """For each process, when its session has last changed."""

    async def work(self):
        await asyncio.gather(*(self._visit(machine, self.channel(machine)) for machine in self.world.nodes.values()))

    def _idle_since(self, machine):
        """Return since when the node runs without a pause and serves nobody, or None."""
        process = machine.process
        if machine.broker is None:
            return None
        if process not in self._changed_at:
            self._changed_at[process] = self.now
            machine.broker.session.on_change.append(lambda *_: self._changed_at.update({process: self.now}))
        return None if machine.is_serving else max(self._changed_at[process], process.loop.paused_until)

    async def _visit(self, machine, channel):
        alone_at = self.now
        while await self.rest(WRITE_S):
            since, onset = self._idle_since(machine), self.world.truth.onset
            if since is None or onset is None:
                continue
            alone_at = self.now if machine.broker.raft.leader is None else alone_at
            if self.now >= min(max(since, onset) + ALONE_S, max(since, onset, alone_at + WRITE_S) + NOTICE_S):
                publishing = Activity("L1-at-once", "Publish", ((ORDERS, 0),))
                calls = {
                    type(request).__name__: self._call(method, request) for method, request in self._calls(channel)
                }
                calls["PublishRequest"] = self._publish(ProducerServiceStub(channel), publishing, b"")
                await asyncio.gather(*(self._time(machine, since, *call) for call in calls.items()))

    def _calls(self, channel):
        image = self.world.checks.image
        topic = topic_service_pb2.CreateTopicRequest(name="never-made", validate_only=True)
        transactions = transaction_service_pb2.InitTransactionsRequest(transactional_id="visitor", instance_id="one")
        metadata = cluster_service_pb2.GetMetadataRequest(min_metadata_version=image.version)
        yield ProducerServiceStub(channel).InitProducer, producer_service_pb2.InitProducerRequest()
        yield TransactionServiceStub(channel).InitTransactions, transactions
        yield GroupServiceStub(channel).FetchOffsets, group_service_pb2.FetchOffsetsRequest(group_id=GROUP)
        yield QueueServiceStub(channel).DescribeQueue, queue_service_pb2.DescribeQueueRequest(queue=QUEUE)
        yield TopicServiceStub(channel).CreateTopic, topic
        yield ClusterServiceStub(channel).GetMetadata, metadata
        yield SchemaServiceStub(channel).GetSchema, schema_service_pb2.GetSchemaRequest(id=1)

    async def _call(self, method, request):
        try:
            await answer_of(method(request, timeout=CALL_S))
        except ProtocolError as error:
            self.trace(type(request).__name__, str(error))

    async def _time(self, machine, since, name, call):
        began = self.now
        await call
        self.world.checks.count("lasting: calls to a node that serves nobody")
        if self.now - began > AT_ONCE_S and self._idle_since(machine) == since:
            text = f"{machine.host} serves nobody since {since:.1f}, and lets a {name} wait {self.now - began:.1f} s"
            self.world.demands.breach("L1-at-once", text)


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
        if world.shape.has_newcomers:
            self.clients += [
                Newcomers(self._site("newcomers"), world, self._committer),
                Visitor(self._site("visitor"), world),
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
