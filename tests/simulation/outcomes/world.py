"""The course of a world: prepare the calls in calm, make them during the faults, heal, and look for their effects."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

from penstock.node.schemas.checking import SchemaCheckWorker
from penstock.node.services.admin import access_service
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.machine import Machine, SimPlatform
from tests.simulation.cluster.process import ClientProcess
from tests.simulation.cluster.world import World
from tests.simulation.kernel.rpc_context import ServerCall
from tests.simulation.outcomes.caller import Caller
from tests.simulation.outcomes.writes import draw_writes
from tests.violation import Violation
from tests.waiting import until

BURST_S = 0.04
"""Most calls begin within this time."""
LATE_SHARE = 0.2
"""The others begin during the faults."""
FAULTS_S = 4.0
TIMEOUTS_S = (0.5, 1.2, 2.5, 5.0, 12.0)
NODES_SHARES = (0.6, 0.6, 0.6, 1.0)
"""Of a call's time, for which the nodes of a world work on it. With all of it, the caller has mostly left before their
last word. Callers without a deadline and Kafka's clients do wait for it."""
SETTLE_S = 1.0
"""After the cluster has converged, no request that is still on its way takes longer."""


class LocalSchemaChecker:
    """The node's checker of schemas, without a process of its own."""

    async def run(self, task):
        return SchemaCheckWorker().answer(task)

    async def close(self):
        """There is nothing to end."""


class OutcomePlatform(SimPlatform):
    def schema_checker(self):
        return LocalSchemaChecker()


class OutcomeMachine(Machine):
    """Has the right time and small internal topics, and moves no leadership back by itself."""

    platform = OutcomePlatform

    def __init__(self, world, node_id, *, founding):
        super().__init__(world, node_id, founding=founding)
        self.clock_skew = world.time.skew_s[self.host] = -self.clock_offset

    def config(self):
        config = super().config()
        limits = replace(
            config.limits, queues_topic_partitions=2, transactions_topic_partitions=2, preferred_leader_delay_ms=600_000
        )
        return replace(config, limits=limits)


class OutcomeFaults(Faults):
    def _sever(self, machine, value):
        """Its connections to the other nodes break. In most cases it cannot make new ones."""
        if self._world.is_healed:
            return
        for peer in self._hosts(machine, clients=False):
            self._world.network.cut(machine.host, peer, reset=True)
            self._world.network.cut(peer, machine.host)
            if value < 0.3:
                self._world.network.heal(machine.host, peer)
                self._world.network.heal(peer, machine.host)

    def _lose_answers(self, machine, value):
        """What it sends arrives, and has its effect. It hears nothing of that before its connections break."""
        for peer in self._hosts(machine, clients=False):
            self._world.network.cut(peer, machine.host)
        self._world.scheduler.after(0.05 + 0.3 * (10 * value % 1), self._sever, machine, value)


class WritingClient(ClientProcess):
    """Makes each call once, at any node."""

    def __init__(self, site, world):
        super().__init__(site)
        self.world = world
        self.step = "preparing"

    async def work(self):
        caller = Caller(self)
        await self._until(lambda: len(self.world.checks.image.nodes) == len(self.world.machines))
        await caller.prepare()
        writes = await asyncio.gather(*draw_writes(caller))
        await self._until(lambda: self.world.checks.converged() is None)
        self.step = "calling"
        self.world.begin_faults()
        errors = await asyncio.gather(*(self._make(caller, write) for write in writes))
        await self._until(lambda: self.world.is_healed and self.world.checks.converged() is None)
        await asyncio.sleep(SETTLE_S)
        self.step = "looking for effects"
        caller.connect()
        await asyncio.gather(*map(self._judge, writes, errors, strict=False))

    async def _until(self, condition):
        await until(condition, timeout_s=None, every_s=0.05)

    async def _make(self, caller, write):
        """Return the call's error, or None."""
        await asyncio.sleep(self.rng.uniform(0.0, 2.0 if self.rng.random() < LATE_SHARE else BURST_S))
        try:
            await caller.call(write.request, self.rng.choice(TIMEOUTS_S), write.node())
        except PenstockError as error:
            self.trace(write.name, str(error))
            return error
        self.trace(write.name, "OK")
        return None

    async def _judge(self, write, error):
        count = self.world.checks.count
        if error is not None and error.reason is Reason.INTERNAL:
            self.world.fail(Violation(f"internal error: {write.name}: {error}"))
        elif error is not None and error.outcome is Outcome.UNKNOWN:
            count("unknown outcomes")
        elif await write.has_effect() == (error is None):
            count("refusals" if error else f"{write.name} succeeded")
        elif error is None:
            self.world.fail(Violation(f"success without effect: {write.name}"))
        else:
            self.world.fail(Violation(f"effect in spite of a refusal: {write.name} was answered with {error}"))


class OutcomeWorld(World):
    """Has the invariants of every world, and no other client."""

    def __init__(self, seed, plan, **more):
        super().__init__(seed, plan, **more)
        self.faults = OutcomeFaults(self)
        self.client = WritingClient(self.workload._site("writer"), self)
        self.workload.hosts = lambda: [self.client.site.host]
        self.images = []
        """Since the faults began."""

    def _machine(self, node_id):
        return OutcomeMachine(self, node_id, founding=node_id <= self.options.voters)

    def begin_faults(self):
        self.checks._on_image.append(lambda _, new: self.images.append(new))
        for action in self.plan:
            self.scheduler.after(action.time, self.faults.perform, action)
        self.scheduler.after(FAULTS_S, self._heal)

    def _heal(self):
        self.trace("heal")
        self.is_healed = True
        self.faults.heal()

    def _run(self):
        rng = self.scheduler.rng("tokens")
        secrets = SimpleNamespace(token_bytes=rng.randbytes, token_hex=lambda size: rng.randbytes(size).hex())
        share, time_remaining = self.scheduler.rng("deadlines").choice(NODES_SHARES), ServerCall.time_remaining

        def shortened(context):
            return (left_s := time_remaining(context)) and share * left_s

        with (
            mock.patch.object(access_service, "secrets", secrets),
            mock.patch.object(ServerCall, "time_remaining", shortened),
        ):
            for machine in self.machines.values():
                self.start(machine)
            self.client.start()
            self._await(lambda: None if self.is_healed else self.client.step, "not begun")
            self._await(lambda: None if self.client.done else self.checks.converged() or self.client.step, "not done")

    def _close(self):
        self.client.loop.close()
        super()._close()
