"""The real coordinator of queues between the models of its logs, on the simulated loop. It follows a script."""

from contextlib import closing
from dataclasses import replace
from unittest import mock

from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.queue.messages import DONE, Settlement, WorkerRequest
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.queues import QueueSettings
from penstock.v1 import record_pb2
from tests.node.coordinators.queue.stand import offsets_of
from tests.simulation.cluster.clocks import ProcessTime
from tests.simulation.queues import counters
from tests.simulation.queues.audit import Audit
from tests.simulation.queues.nodes import Node
from tests.simulation.queues.world import LETTERS, World
from tests.waiting import until

LEASE_S = 30


class Scripted(World):
    """A calm world with one queue and one partition. A script takes the place of the workers and of the audit."""

    topics = ("mails",)

    def __init__(self):
        super().__init__(0)
        self.options = replace(self.options, queues=1, workers=0, partitions=1, cache_bytes=1 << 27, open_jobs=1_000)
        self.audit = Audit(self.scheduler, self._is_removed, names=())
        self.audit.breach = lambda *_: None
        self.is_calm = True

    def _settings(self, _rng, **_):
        return QueueSettings(lease_ms=1000 * LEASE_S, dead_letter_topic=LETTERS)

    def back_up(self, _):
        pass

    @property
    def coordinator(self):
        return self.nodes[-1].coordinator

    @property
    def topic_id(self):
        return self.audit.image.topic_ids["mails"]

    async def elect(self):
        self.coordinator.close(PenstockError(Reason.NOT_COORDINATOR, "another node leads"))
        self.nodes.append(Node(self, len(self.nodes) + 1))
        await self.serves()

    async def serves(self):
        await until(lambda: self.coordinator.state is CoordinatorState.ACTIVE)
        self.nodes[-1].learn(self.audit.image)

    def alter(self, **settings):
        info = self.audit.image.queues["q0"]
        self._commit(queues={"q0": replace(info, settings=info.settings._replace(**settings))})
        self.nodes[-1].learn(self.audit.image)

    def send(self, count):
        self.logs[self.topic_id, 0].append([record_pb2.Record(value=b"job") for _ in range(count)])

    async def work(self, **fields):
        request = WorkerRequest("q0", self.audit.image.queues["q0"].queue_id, "ada", topic_ids=(self.topic_id,))
        return await self.coordinator.work(request._replace(**fields), 60.0)

    async def take(self, most=100):
        return await self.work(max_jobs=most, wait_ms=1_000)

    async def settle(self, taken, action=DONE, delay_ms=0, **fields):
        said = [Settlement(self.topic_id, 0, offset, taken.lease, action, delay_ms) for offset in offsets_of(taken)]
        return list((await self.work(settlements=said, **fields)).results)

    def give_up(self, lost):
        """Put empty batches in the place of these records of __queues."""
        batches = self.state.batches
        batches[lost] = [one._replace(header=one.header._replace(record_count=0)) for one in batches[lost]]


def play(script):
    """Run a coroutine function, which gets the world."""
    world = Scripted()

    async def when_ready():
        await world.serves()
        await script(world)

    with (
        mock.patch("penstock.node.process.clock.time", ProcessTime()),
        mock.patch.object(counters, "check_written"),  # it asks the audit
        closing(world.loop),
    ):
        world.loop.run(world._begin)
        task = world.loop.run(world.loop.create_task, when_ready())
        world.scheduler.run_until(world.scheduler.now + 600, task.done)
        task.result()
