"""A simulated cluster that deletes finished records, and follows a script."""

import asyncio
import contextlib
from functools import partial
from unittest import mock

import pytest

from penstock.node.coordinators.queue.messages import DONE
from penstock.node.requests.queues import changes, router, trimmer
from penstock.storage import PartitionKey
from penstock.v1 import producer_service_pb2, topic_service_pb2
from penstock.v1 import queue_service_pb2 as pb
from tests.simulation.cluster.plan import Options
from tests.simulation.cluster.process import ClientProcess
from tests.simulation.cluster.world import World
from tests.simulation.outcomes.caller import Caller
from tests.simulation.outcomes.world import OutcomeMachine
from tests.waiting import until

TOPIC, DEAD = "mails", "dead"
AT_ONCE = {"finished_retention_time": {}}
ROUNDS_S = 1.5
"""Several rounds end in this time."""


class Script(ClientProcess):
    """Calls the controller's node, which a script leaves alone. The topic's leader has no other role."""

    def __init__(self, world, steps):
        super().__init__(world.workload._site("operator"))
        self.world, self._steps = world, steps

    async def work(self):
        self.caller = Caller(self)
        await self.until(lambda: len(self.image.nodes) == len(self.world.machines))
        await self.caller.insist(pb.CreateQueueRequest(queue="unrelated"))
        await self.caller.insist(topic_service_pb2.CreateTopicRequest(name=DEAD))
        self.via = self.world.controller().node_id
        busy = {one.leader for one in self.topic("__queues").partitions} | {self.via}
        self.replicas = sorted(self.world.machines, key=lambda node: (node in busy, node == self.via))[:3]
        try:
            await self._steps(self)
        except pytest.fail.Exception as failure:  # It is no Exception, so the world would not notice it.
            raise AssertionError(str(failure)) from failure

    @property
    def image(self):
        return self.world.checks.image

    def topic(self, name=TOPIC):
        return self.image.topics[self.image.topic_ids[name]]

    def log(self, index=0, topic=TOPIC):
        key = PartitionKey(self.topic(topic).topic_id, index)
        return self.world.leader_of(key).broker.replicas.find(key)

    async def until(self, condition):
        await until(condition, timeout_s=15, every_s=0.01)

    async def call(self, request, timeout_s=10.0):
        return await self.caller.call(request, timeout_s, self.via)

    async def create(self, records=6, replicas=3, **config):
        placed = [{"replicas": self.replicas[:replicas]}]
        await self.call(topic_service_pb2.CreateTopicRequest(name=TOPIC, assignments=placed, config=config))
        await self.send(records)

    async def alter(self, reset=(), **config):
        await self.caller.insist(topic_service_pb2.AlterTopicRequest(name=TOPIC, config=config, reset=reset))

    async def send(self, count, topic=TOPIC, partition=0):
        request = producer_service_pb2.PublishRequest(topic=topic, partition=partition, request_id=self.caller.name())
        request.records.extend(producer_service_pb2.PublishRecord(value=b"job") for _ in range(count))
        if count:
            await self.caller.insist(request)

    async def queue(self, name, topics=(TOPIC,), **settings):
        await self.call(pb.CreateQueueRequest(queue=name, topics=topics, settings=settings))

    async def take(self, name, count):
        jobs = []
        async with asyncio.timeout(15):
            while len(jobs) < count:
                request = pb.TakeRequest(queue=name, topics=[TOPIC], max_jobs=count - len(jobs), wait={"seconds": 1})
                jobs += (await self.caller.insist(request)).jobs
        assert all(job.value == b"job" for job in jobs)
        return sorted(jobs, key=lambda job: (job.partition, job.offset))

    async def settle(self, name, jobs, action=DONE, timeout_s=10.0, **more):
        settlements = [pb.Settlement(receipt=job.receipt, action=action, **more) for job in jobs]
        await self.call(pb.SettleRequest(queue=name, settlements=settlements), timeout_s)

    async def finish(self, name, count):
        jobs = await self.take(name, count)
        await self.settle(name, jobs)
        return [job.offset for job in jobs]

    async def stays_at(self, start, why="", index=0, topic=TOPIC):
        """The log comes to begin here, gives this reason, and goes no further."""
        log = partial(self.log, index, topic)
        await self.until(lambda: log().log_start_offset >= start)
        await asyncio.sleep(ROUNDS_S)
        assert log().log_start_offset == start, f"the log begins at {log().log_start_offset}"
        await self.until(lambda: why in log().why_kept if why else not log().why_kept)

    @contextlib.asynccontextmanager
    async def late_trim(self):
        """Turn the setting on. The body runs when the queues have answered, and before the leader hears it."""
        call, answered, released = router.QueueRouter.call, [], []

        async def late(own, method, request, timeout_s):
            response = await call(own, method, request, timeout_s)
            if method is router.FIND_HOLDS and request.committed:
                answered.append(response)
                await self.until(lambda: released)
            return response

        with mock.patch.object(router.QueueRouter, "call", late):
            await self.alter(**AT_ONCE)
            await self.until(lambda: len(answered) == len(self.image.queues))
            yield
            released.append(True)


class ScriptedWorld(World):
    """Has no invariants: its scripts delete and lose records on purpose."""

    NODES, VOTERS = 4, 3

    def __init__(self, steps):
        super().__init__(0, (), options=Options(nodes=self.NODES, voters=self.VOTERS, producers=0, consumers=0))
        self.script = Script(self, steps)
        for name, looks in vars(self.checks).items():
            if name.startswith("_on_"):
                looks.clear()

    def _machine(self, node_id):
        return OutcomeMachine(self, node_id, founding=node_id <= self.options.voters)

    def _run(self):
        with mock.patch.object(trimmer, "PAUSE_MS", 200), mock.patch.object(changes, "SPREAD_S", 0.05):
            for machine in self.machines.values():
                self.start(machine)
            self.script.start()
            while not self.script.done:
                self.scheduler.run_until(self.scheduler.now + 0.1)

    def _close(self):
        self.script.loop.close()
        super()._close()


def failure_of(steps):
    """Run a script, and return how it has failed, or None."""
    return ScriptedWorld(steps).run().failure
