"""Worlds in which one prefix runs into its measured quotas, while nodes and controllers fail and partitions move.

The other prefix stays so near its limit that one replica which is counted twice would stop it.
"""

import asyncio
import random
from functools import partial

from penstock.client import Admin, PenstockError, TopicExistsError, UnknownTopicError
from penstock.internal.v1 import controller_pb2
from penstock.protocol.calls import answer_of
from penstock.protocol.prefix_quotas import QUOTA
from penstock.v1.producer_service_pb2 import PublishRecord, PublishRequest
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from penstock.v1.transaction_service_pb2 import InitTransactionsRequest
from penstock.v1.transaction_service_pb2_grpc import TransactionServiceStub
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.parts import Part
from tests.simulation.cluster.plan import WARM_UP_S, Action, Options
from tests.simulation.cluster.process import ClientProcess
from tests.simulation.cluster.world import World
from tests.violation import Violation
from tests.waiting import until

BIG, SMALL, OTHER = "ads.big", "ads.small", "shop.orders"
REPLICAS, FILLED = 3, 300_000
"""The topics BIG and OTHER begin with so many bytes."""
RECORD, EVERY_S = 500, 0.1
ROOM = 20 * RECORD
"""What BIG may still get."""
BEYOND_S = 5.0
"""The bytes beyond a quota are at most those of this time."""
RELEASE_S = 5.0
"""No write is refused that begins so long after a deletion, and after the last fault."""
IDS, NAMES = 3, [f"ads.{number}" for number in range(8)]
DELETE_S, AWAY_S = 16.0, 9.0


class Teams(ClientProcess):
    """Writes for both prefixes at a steady rate, with plain calls at any node."""

    def __init__(self, site, part):
        super().__init__(site)
        self._part = part
        self.is_set_up = self.is_released = False
        self.written = self.refusals = 0
        self.deleted_s = None
        self.ids = {}

    async def work(self):
        admin = Admin(self.site.bootstrap, timeout_ms=4_000)
        admin._dependencies = self.dependencies()
        await admin.open()
        self._channels = [self.dependencies().dial(address, None, ()) for address in self.site.bootstrap.split(",")]
        await self._set_up(admin)
        self.is_set_up = True
        await asyncio.gather(self._write(), self._use_ids(), self._delete(admin))
        await asyncio.gather(admin.close(), *(channel.close() for channel in self._channels))

    async def _surely(self, call, *arguments):
        while True:
            try:
                return await call(*arguments)
            except TopicExistsError, UnknownTopicError:
                return None
            except PenstockError:
                await asyncio.sleep(EVERY_S)

    async def _set_up(self, admin):
        for name in (BIG, SMALL, OTHER):
            await self._surely(admin.create_topic, name, 1, REPLICAS)
        for name in (BIG, OTHER):
            fill = partial(self._publish, name, FILLED, request_id="filled")
            await until(fill, lambda error: error is None, every_s=EVERY_S)
        limits = {"stored_bytes": REPLICAS * (FILLED + ROOM), "transactional_ids": IDS}
        await self._surely(admin.set_prefix_quota, "ads.", limits)
        await self._surely(admin.set_prefix_quota, "shop.", {"stored_bytes": REPLICAS * FILLED * 5 // 4})

    async def _call(self, stub, method, request):
        """Return the error, or None."""
        try:
            await answer_of(getattr(stub(self.rng.choice(self._channels)), method)(request, timeout=1.0))
        except PenstockError as error:
            return error
        return None

    async def _publish(self, topic, size, **fields):
        request = PublishRequest(topic=topic, records=[PublishRecord(value=bytes(size))], **fields)
        return await self._call(ProducerServiceStub, "Publish", request)

    async def _write(self):
        calls = []
        while not (self.stopping.is_set() and self.is_released):
            calls += [asyncio.create_task(self._write_own()), asyncio.create_task(self._write_other())]
            await asyncio.sleep(EVERY_S)
        await asyncio.gather(*calls)

    async def _write_own(self):
        began_s, is_deleted = self.now, self.deleted_s is not None
        error = await self._publish(SMALL if is_deleted else BIG, RECORD)
        is_refused = error is not None and QUOTA in error.metadata
        self.refusals += is_refused
        if is_deleted:
            self.is_released |= error is None
            if is_refused and began_s > max(self.deleted_s, self._part.troubled_s) + RELEASE_S:
                self._part.fail(Violation(f"a prefix that has made room is refused: {error}"))
        elif error is None:
            self.written += RECORD
            if self.written > ROOM + RECORD * BEYOND_S / EVERY_S:
                self._part.fail(Violation(f"a prefix writes on for more than {BEYOND_S} s beyond its quota"))

    async def _write_other(self):
        if (error := await self._publish(OTHER, 1)) is not None and QUOTA in error.metadata:
            self._part.fail(Violation(f"a prefix within its quota is refused: {error}"))

    async def _use_ids(self):
        await asyncio.sleep(self.rng.uniform(0.0, 6.0))
        while not (self.stopping.is_set() and len(self.ids) == IDS):
            await asyncio.gather(*map(self._use_id, NAMES))
            await asyncio.sleep(0.5)

    async def _use_id(self, name):
        request, existed = InitTransactionsRequest(transactional_id=name, instance_id="only"), name in self.ids
        error = await self._call(TransactionServiceStub, "InitTransactions", request)
        if error is None:
            self.ids[name] = None
        if len(self.ids) > IDS:
            self._part.fail(Violation(f"a prefix has more transactional ids than its quota: {list(self.ids)}"))
        if existed and error is not None and QUOTA in error.metadata:
            self._part.fail(Violation(f"an existing transactional id is refused: {error}"))

    async def _delete(self, admin):
        await asyncio.sleep(DELETE_S)
        await self._surely(admin.delete_topic, BIG)
        self.deleted_s = self.now


class QuotaFaults(Faults):
    def _stay_away(self, machine, value):
        self._lose(machine, silently=value < 0.5)
        self._world.scheduler.after(AWAY_S, self._world.start, machine)

    def _move_replicas(self, machine, value):
        """Each partition of the two prefixes gives one replica to the node that has none."""
        checks, request = self._world.checks, controller_pb2.ReassignPartitionsRequest()
        for topic in checks.image.topics.values():
            if topic.name in OverQuota.own_topics and machine.broker is not None:
                kept = self._rng(value).sample(topic.partitions[0].replicas, REPLICAS - 1)
                others = [node for node in checks.image.nodes if node not in topic.partitions[0].replicas]
                request.targets.add(topic_id=topic.topic_id, partition=0, replicas=[*kept, *others[:1]])

        async def ask():
            try:
                await machine.broker.controller_client.reassign_partitions(request, 2.0)
            except PenstockError as error:
                self._world.trace("reassign", error.reason.name)

        if request.targets:
            machine.process.loop.run(lambda: machine.process.loop.create_task(ask()))


class OverQuota(Part):
    faults_type = QuotaFaults
    own_topics = (BIG, SMALL, OTHER)
    lasts_s = WARM_UP_S + DELETE_S
    troubled_s = 0.0

    def join(self, world):
        super().join(world)
        self._teams = Teams(world.workload._site("teams"), self)
        self.programs = (self._teams,)

    def prepare(self):
        self.world._await(lambda: None if self._teams.is_set_up else "no quotas", "not set up")

    def notice(self, action):
        self.troubled_s = self.scheduler.now

    def fall_silent(self):
        self._teams.finish()

    @property
    def is_silent(self):
        return self._teams.done

    def check(self):
        if self._teams.refusals:
            self.checks.count("prefixes refused at their quota")


def over_quota(seed: int, *, record: bool = False) -> World:
    """Return the world of a seed. In every other one, a node stays away for longer than the promise's time."""
    rng = random.Random(f"{seed} quotas")

    def action(kind, latest_s, **target):
        return Action(WARM_UP_S + rng.uniform(0.0, latest_s), kind, value=rng.random(), **target)

    plan = [action("bounce", 3.0, who="controller"), action("move_replicas", DELETE_S, who="controller")]
    kinds = ("bounce", "wipe", "depose", "pause", "crash_all")
    plan += [action(kind, DELETE_S, node=rng.randint(1, 4)) for kind in rng.sample(kinds, 2)]
    if seed % 2 == 0:
        plan.append(action("stay_away", 5.0, node=rng.randint(1, 4)))
    options = Options(nodes=4, partitions=1, producers=1, records_per_s=2.0)
    plan.sort(key=lambda one: one.time)
    return World(seed, tuple(plan), options=options, parts=[OverQuota()], record=record)
