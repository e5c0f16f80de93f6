"""The programs around the queues of a whole cluster: workers, an operator, and a producer of transactions."""

import asyncio
import contextlib
import copy
import random

from penstock.chaos.member.work_stream import WorkStream
from penstock.client import Admin, PenstockError, Producer, TopicExistsError, TransactionAbortedError
from penstock.node.coordinators.queue.messages import Job, WorkerResponse
from penstock.node.requests.queues.settings import settings_message
from penstock.node.services.coordination.queue_messages import RECEIPT
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError as ProtocolError
from penstock.protocol.limits import NOT_BEFORE_HEADER
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.simulation.cluster.process import ALLOWED, ClientProcess, LoopClock
from tests.simulation.cluster.workload import TOPICS
from tests.simulation.queues.workers import Habits, Worker
from tests.simulation.queues.world import LETTERS, draw_settings

JOBS = "jobs"
"""The topic with transactions and delays."""
QUEUES = {"by-key": (TOPICS[0], JOBS), "any-order": (*TOPICS, JOBS)}
"""With their topics."""


class QueueClient(ClientProcess):
    """A process that calls QueueService at any node."""

    def __init__(self, site, world):
        super().__init__(site)
        self.world = world
        self._stubs, self._answering = (), None

    def connect(self):
        dial, self._answering = self.dependencies().dial, None
        self._stubs = [QueueServiceStub(dial(address, None, ())) for address in self.site.bootstrap.split(",")]

    async def call(self, method, request, timeout_s=3.0):
        """Call any node. When the faults are over, the one that has answered last: another may stay down."""
        stub = self._answering if self.world.is_calm and self._answering else self.rng.choice(self._stubs)
        self._answering = None
        answer = await answer_of(getattr(stub, method)(request, timeout=timeout_s))
        self._answering = stub
        return answer


class WorkerClient(QueueClient):
    """A worker without a client library. It has a stream to every second node, and calls Take at the others."""

    def __init__(self, site, world, queue):
        super().__init__(site, world)
        self._habits = Habits(queue, QUEUES[queue], self.rng.choice(((0, 300, 2_000), (2_000,))))

    async def work(self):
        self.connect()
        for stub in self._stubs[::2]:
            stub.Take = WorkStream(copy.copy(stub)).take
        await Worker(self.name, self._habits, self._line, self.world, self.rng).run()

    async def _line(self, request, timeout_s):
        queue_id, settlements = request.queue_id, []
        for topic_id, partition, offset, number, action, delay_ms, *_ in request.settlements:
            receipt = RECEIPT.pack(queue_id, topic_id, partition, number, offset)
            settlements.append(pb.Settlement(receipt=receipt, action=action, delay={"nanos": delay_ms * 10**6}))
        if not request.max_jobs:
            response = await self.call("Settle", pb.SettleRequest(queue=request.queue, settlements=settlements))
            return queue_id, WorkerResponse(response.results)
        take = pb.TakeRequest(queue=request.queue, worker=request.worker, max_jobs=request.max_jobs)
        take.batch, take.busy = request.is_batch, request.is_busy
        take.topics.extend(self.world.audit.image.topics[topic_id].name for topic_id in request.topic_ids)
        take.settlements.extend(settlements)
        take.lease.FromMilliseconds(request.lease_ms or 1_500)  # a queue that a Take has made has 30 s
        take.wait.FromMilliseconds(request.wait_ms)
        response, jobs, number = await self.call("Take", take, timeout_s), [], b""
        for job in response.jobs:
            queue_id, topic_id, partition, number, offset = RECEIPT.unpack(job.receipt)
            key, value = (getattr(job, name) if job.HasField(name) else None for name in ("key", "value"))
            jobs.append(Job(topic_id, partition, offset, job.deliveries, 0, key, value, (), 0, 0))
        times_ms = response.lease.ToMilliseconds(), response.waited.ToMilliseconds()
        return queue_id, WorkerResponse(response.results, jobs, number, *times_ms)


class OperatorClient(QueueClient):
    """Makes the queues and their topics, and then does what the plan asks for. A call that fails is not repeated."""

    def __init__(self, site, world):
        super().__init__(site, world)
        self.asked = []
        self.topic_configs = {JOBS: {}, LETTERS: {}}
        self.is_ready = False

    async def work(self):
        self.connect()
        await self._create_topics()
        for name in QUEUES:
            await self._create(name, self.rng)
        self.is_ready = True
        while await self.pause(0.1):
            kind, value = self.asked.pop(0) if self.asked else ("look", self.rng.random())
            rng = random.Random(value)
            with self._explained():
                await getattr(self, f"_{kind}")(rng.choice(tuple(QUEUES)), rng)

    @contextlib.contextmanager
    def _explained(self):
        try:
            yield
        except ProtocolError as error:
            self.trace(str(error.reason))
            if error.reason is Reason.INTERNAL:
                self.fault(str(error), error)

    async def _create_topics(self):
        admin = Admin(self.site.bootstrap, timeout_ms=4_000)
        admin._dependencies = self.dependencies()
        await admin.open()
        for name in (JOBS, LETTERS):
            while name not in self.world.audit.image.topic_ids:
                try:
                    await admin.create_topic(name, self.rng.choice((1, 2)), 3, self.topic_configs[name])
                except PenstockError as error:
                    if error.reason is not Reason.INVALID_REPLICATION_FACTOR:  # so many nodes are not there yet
                        self.tolerate(error, (*ALLOWED, TopicExistsError), f"creating {name}")
                    await asyncio.sleep(0.1)
        await admin.close()

    def _settings(self, name, rng):
        settings = settings_message(draw_settings(rng, ordered=name == "by-key"))
        settings.max_open = max(settings.max_open, 4)
        return settings

    async def _create(self, name, rng):
        while name not in self.world.audit.image.queues:
            with self._explained():
                await self.call("CreateQueue", pb.CreateQueueRequest(queue=name, settings=self._settings(name, rng)))
            await asyncio.sleep(0.05)

    async def _recreate_queue(self, name, rng):
        with self._explained():
            await self.call("DeleteQueue", pb.DeleteQueueRequest(queue=name, force=True))
        await self._create(name, rng)

    async def _alter(self, name, rng):
        await self.call("AlterQueue", pb.AlterQueueRequest(queue=name, settings=self._settings(name, rng)))

    async def _retry(self, name, rng):
        await self.call("RetryJobs", pb.RetryJobsRequest(queue=name, max_jobs=rng.choice((0, 0, 1))))

    async def _purge(self, name, rng):
        audit, topic = self.world.audit, rng.choice(QUEUES[name])
        topic_id = audit.image.topic_ids.get(topic, b"")
        below = pb.QueueOffset(topic=topic, topic_id=topic_id, offset=rng.randint(0, audit.records[topic_id, 0].end))
        audit.on_purge(topic_id, 0, below.offset)
        await self.call("PurgeQueue", pb.PurgeQueueRequest(queue=name, below=[below]))

    async def _look(self, name, rng):
        method = rng.choice(("DescribeQueue", "ListLeases", "ReadQueueState"))
        await self.call(method, getattr(pb, f"{method}Request")(queue=name), 0.3)
        await self.pause(0.3)


class JobProducer(ClientProcess):
    """Writes jobs with few keys in transactions. Some have a delay, and some transactions are aborted."""

    async def work(self):
        while not self.stopping.is_set():
            producer = Producer(
                self.site.bootstrap, transactional_id=JOBS, transaction_timeout_ms=1_000, delivery_timeout_ms=2_000
            )
            producer._dependencies = self.dependencies()
            try:
                await producer.open()
                while await self.pause(0.25):
                    await self._write(producer)
            except PenstockError as error:
                self.tolerate(error, (*ALLOWED, TransactionAbortedError), "writing jobs")
                await self.pause(0.1)
            finally:
                await producer.close()

    async def _write(self, producer):
        rng = self.rng
        async with producer.transaction() as tx:
            for _ in range(rng.choice((1, 3, 6))):
                due = b"%d" % (LoopClock(self.loop).wall_ms() + rng.randrange(2_000))
                headers = [(NOT_BEFORE_HEADER, due)] if rng.random() < 0.2 else []
                await tx.send(JOBS, self._unique().encode(), key=b"k%d" % rng.randrange(4), headers=headers)
            await self.pause(0.05)
            if rng.random() < 0.25:
                await tx.abort()
