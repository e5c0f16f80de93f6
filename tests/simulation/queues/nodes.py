"""The node of a coordinator: the real QueueCoordinator, reader and leader's reads, with late and failing ports."""

import asyncio
from types import SimpleNamespace

from penstock.internal.v1 import queues_pb2 as pb
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.queue.coordinator import QueueCoordinator, QueueCoordinatorDependencies
from penstock.node.coordinators.queue.reader import QueueSourceReader
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.process.clock import monotonic_ms
from penstock.node.requests.queues.leader_reads import LeaderReads
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import record_pb2
from penstock.v1.consumer_service_pb2 import FoundOffset
from tests.simulation.queues import counters
from tests.simulation.queues.logs import StateReplica

TICK_S = 0.25
MANY_JOBS = 10_000


class Node:
    """One leadership of the partition of __queues. Its metadata is late, and its clock may be wrong."""

    def __init__(self, world, leader_epoch):
        self._world, self._looks = world, world.scheduler.rng("counters")
        self.image = world.audit.images[max(0, len(world.audit.images) - 1 - world.rng.choice((0, 0, 1, 3)))]
        self._has_capacity = True
        self.skew_ms = 0
        """Not 0: the clock is not trusted."""
        self.knows_majority = False
        self.others = SimpleNamespace(cached_bytes=0, open_jobs=0)
        """What the other coordinators of the node have."""
        locator = SimpleNamespace(leader_of=world.log_of, topic_of=lambda topic_id: world.audit.image.topics[topic_id])
        self._leader = LeaderReads(0, locator, None, None)
        dependencies = QueueCoordinatorDependencies(
            image=lambda: self.image,
            await_metadata=self.await_metadata,
            wall=RetentionClock(
                lambda: world.wall_ms + self.skew_ms,
                lambda: not self.skew_ms,
                lambda: world.wall_ms if self.knows_majority else None,
            ),
            reader=QueueSourceReader(self._ask),
            find_offsets=self._find_offsets,
            check_letters=lambda *_: None,
            publish=self._publish,
            create_letter_topic=self._create_letter_topic,
            cache_bytes=world.options.cache_bytes,
            open_jobs=world.options.open_jobs,
        )
        neighbour = SimpleNamespace(core=SimpleNamespace(context=self.others))
        self._replica = StateReplica(world, world.state)
        self.coordinator = QueueCoordinator(self._replica, leader_epoch, dependencies, lambda: [neighbour])
        self.coordinator.fail = world.scheduler.fail
        self._step, self.coordinator.core.step = self.coordinator.core.step, self._checked_step
        self._tick()

    def _checked_step(self, given):
        world, core = self._world, self.coordinator.core
        self._has_capacity = self._has_capacity and given.open_limit > MANY_JOBS
        if self._looks.random() >= counters.CHECKED_SHARE:
            return self._step(given)
        counters.check_counters(core)
        if world.state.leader is self._replica:
            counters.check_written(core, world.audit)
            world.back_up(core)
        step = self._step(given)
        if self._has_capacity:  # slots that other queues free are seen only at the next tick
            counters.check_awake(core)
        return step

    def _tick(self):
        if self.coordinator.state is not CoordinatorState.CLOSED:
            self._world.loop.call_later(TICK_S, self._tick)
            if self._world.rng.random() < 0.7:
                self.learn(self._world.spread_image)
            self.coordinator.tick(monotonic_ms())

    def learn(self, image):
        old = self.image
        if image.version > old.version:
            self.image = image
            self.coordinator.on_image(old, image)

    async def await_metadata(self, version):
        if self.image.version < version:
            await asyncio.sleep(self._world.lag_s())
            self.learn(next(image for image in self._world.audit.images if image.version >= version))

    def serving(self):
        """Return the coordinator, as LocalQueueCoordinators.find does."""
        if self.coordinator.state is not CoordinatorState.ACTIVE:
            raise PenstockError(Reason.NOT_COORDINATOR, "it loads, or has ended")
        return self.coordinator

    # ---- ports

    async def _ask(self, request):
        await self._world.travel()
        try:
            return pb.QueueReadResponse.FromString(await self._leader.answer(request.SerializeToString(), 60.0))
        finally:
            if not asyncio.current_task().cancelling() and not self._world.loop.is_closed():
                await self._world.travel()

    async def _find_offsets(self, queries, _):
        await self._world.travel()
        logs = [self._world.log_of(query.topic_id, query.partition) for query in queries]
        return [
            FoundOffset(offset=log.stable_end if query.HasField("latest") else log.log_start_offset)
            for query, log in zip(queries, logs, strict=True)
        ]

    async def _publish(self, request, frees_records):
        """A call that has left goes on when its coordinator ends."""
        world = self._world
        await result_of(world.spawn(self._append_letters(self.image.topic_ids[request.topic], request)))
        await world.travel()

    async def _create_letter_topic(self, name):
        world = self._world
        await world.travel()
        world.make_missing_topic(name)
        await self.await_metadata(world.audit.image.version)

    async def _append_letters(self, topic_id, request):
        await self._world.travel()
        log = self._world.log_of(topic_id, request.partition)
        if self._world.is_too_large(request):
            log.refused_ids.add(request.request_id)
            self._world.audit.on_too_large(topic_id, request.records, is_written=request.request_id in log.request_ids)
            raise PenstockError(Reason.RECORD_TOO_LARGE, "the batch is too large")
        if request.request_id not in log.request_ids:
            if request.request_id in log.refused_ids:
                self._world.audit.on_too_large(topic_id, request.records, is_written=True)
            log.request_ids.add(request.request_id)
            log.append([_record_of(letter) for letter in request.records])


def _record_of(letter):
    fields = {name: getattr(letter, name) for name in ("key", "value") if letter.HasField(name)}
    return record_pb2.Record(**fields, headers=[{"key": one.key, "value": one.value} for one in letter.headers])


async def result_of(task):
    """Wait as with `asyncio.shield`, but that reports a failure which comes after its caller left."""
    await asyncio.wait([task])
    return task.result()
