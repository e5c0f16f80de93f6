"""A world with a fault that silences something, clients with their default settings, and the times that must hold."""

import asyncio
from collections.abc import Callable

from penstock.client import Admin, Consumer
from tests.simulation.cluster.clients import ClientProcess, ConsumingClient, ProducingClient, Site, Topics
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.history import Outcome
from tests.simulation.cluster.machine import Machine
from tests.simulation.cluster.plan import Action, Options
from tests.simulation.cluster.workload import TOPICS
from tests.simulation.cluster.world import World
from tests.simulation.kernel.contract_worlds import until
from tests.violation import Violation

GO_ON_S = 5.0
"""After the end of a silence, nothing that a client does takes longer."""
WATCHED_S = 4.0
"""What clients begin for so long after it is judged: by then the node leads again."""
DROPPED_S = 15.5
"""Nodes keep no connection with a client that has been silent for so long."""
STOP_S = 1.5
"""More than an orderly stop takes."""
AWAY_S = {
    "power_and_new_address": (1.0, 15.0),
    "power_and_same_address": (1.0, 15.0),
    "power_and_no_name": (20.5, 24.0),
    "stop_and_new_address": (2.0, 6.0),
    "silent_link": (12.0, 16.0),
    "silent_machine": (6.0, 16.0),
    "client_without_power": (DROPPED_S, DROPPED_S),
    "frozen_client": (DROPPED_S, DROPPED_S),
}
"""How long each kind of fault lasts, at least and at most."""
KINDS = tuple(AWAY_S)


def away_s(kind: str, value: float) -> float:
    least, most = AWAY_S[kind]
    return least + (most - least) * value**2


def lasts_s(kind: str, value: float) -> float:
    """Until the fault has been judged."""
    return away_s(kind, value) + (0.0 if "client" in kind else WATCHED_S + GO_ON_S)


class Witness(ClientProcess):
    """A Consumer and an Admin that stay open, and when each got what it waited for."""

    def __init__(self, site: Site, topics: Topics) -> None:
        super().__init__(site)
        self._topics = topics
        self.read_at: dict[bytes | None, float] = {}
        self.calls: list[list[float]] = []
        """When each began and, if it has, ended."""

    async def work(self) -> None:
        await asyncio.gather(self._consume(), self._administer())

    async def _consume(self) -> None:
        consumer = Consumer(self.site.bootstrap, rack=self.site.rack)
        consumer._dependencies = self.dependencies()
        async with consumer:
            await until(lambda: len(self._topics.counts) == len(TOPICS))
            await consumer.assign_topics(list(TOPICS), "earliest")
            while not self.stopping.is_set():
                for record in await consumer.poll(500, timeout=0.5):
                    self.read_at[record.value] = self.now

    async def _administer(self) -> None:
        admin = Admin(self.site.bootstrap)
        admin._dependencies = self.dependencies()
        async with admin:
            while await self.pause(0.5):
                self.calls.append([self.now])
                await admin.describe_cluster()
                self.calls[-1].append(self.now)


class SilentWorld(World):
    """See the module."""

    def __init__(self, seed: int, plan: tuple[Action, ...], options: Options, *, record: bool) -> None:
        super().__init__(seed, plan, options=options, record=record)
        workload = self.workload
        self.victim = next(client for client in workload.clients if isinstance(client, ConsumingClient))
        self.producer = ProducingClient(workload._site("w1"), workload.topics, options={"acks": "all"}, limit=2_000)
        self.witness = Witness(workload._site("w2"), workload.topics)
        workload.clients[:] = [self.victim, self.producer, self.witness]
        self.faults = SilentFaults(self)

    def later(self, seconds: float, function: Callable[[], None]) -> None:
        """Do it then, unless the plan has been cut short."""
        self.scheduler.after(seconds, lambda: None if self.is_healed else function())

    def silence_ends(self) -> None:
        ended = self.scheduler.now
        self.later(GO_ON_S, self._judge_replicas)
        self.later(WATCHED_S + GO_ON_S, lambda: self._judge(ended))

    def _judge(self, ended: float) -> None:
        self.checks.count("silences judged")
        waits = [("a call of Admin", began, done[0] if done else None) for began, *done in self.witness.calls]
        for sent in self.workload.history.sent:
            waits.append((f"writing {sent.value!r}", sent.began, sent.ended if sent.outcome is Outcome.ACKED else None))
            waits.append((f"reading {sent.value!r}", sent.began, self.witness.read_at.get(sent.value)))
        for what, began, done in waits:
            if began < ended + WATCHED_S and (done is None or done > max(began, ended) + GO_ON_S):
                text = f"{what}, begun at {began:.2f}, ends at {done}; the silence ended at {ended:.2f}"
                self.fail(Violation(f"late: {text}"))
        self._judge_replicas()

    def _judge_replicas(self) -> None:
        for key in self.checks.partitions():
            info = self.checks.partition(key)
            if info is not None and set(info.isr) != set(info.replicas):
                self.fail(Violation(f"late: not in sync {GO_ON_S} s and more after the silence: {info}"))


class SilentFaults(Faults):
    """One method for each of KINDS."""

    _world: SilentWorld

    def _back_after(self, seconds: float, machine: Machine) -> None:
        def come_back() -> None:
            self._world.start(machine)
            self._world.silence_ends()

        self._world.later(seconds, come_back)

    def _power_and_same_address(self, machine: Machine, value: float) -> None:
        self._lose(machine, silently=True)
        self._back_after(away_s("power_and_same_address", value), machine)

    def _power_and_new_address(self, machine: Machine, value: float) -> None:
        self._lose(machine, silently=True)
        self._move(machine)
        self._back_after(away_s("power_and_new_address", value), machine)

    def _power_and_no_name(self, machine: Machine, value: float) -> None:
        self._lose(machine, silently=True)
        self._move(machine, is_listed=False)
        self._back_after(away_s("power_and_no_name", value), machine)

    def _stop_and_new_address(self, machine: Machine, value: float) -> None:
        if machine.process is not None and machine.broker is not None:
            machine.process.loop.run(machine.broker.stop)
        self._world.later(STOP_S, lambda: self._move(machine))
        self._back_after(away_s("stop_and_new_address", value), machine)

    def _silent_link(self, _: Machine, value: float) -> None:
        """Between the nodes that are not the controller. Neither is fenced, so neither registers again."""
        one, other = [each.host for each in self._world.machines.values() if each is not self._world.controller()][:2]
        self._silent_for(away_s("silent_link", value), one, [other])

    def _silent_machine(self, machine: Machine, value: float) -> None:
        self._silent_for(away_s("silent_machine", value), machine.host, self._hosts(machine, clients=True))

    def _silent_for(self, seconds: float, host: str, others: list[str]) -> None:
        self._cut_for(seconds, [way for other in others for way in ((host, other), (other, host))])
        self._world.later(seconds, self._world.silence_ends)

    def _client_without_power(self, _: Machine, value: float) -> None:
        world, victim = self._world, self._world.victim
        world.network.lose_host(victim.site.host, silently=True)
        victim.crash_and_restart(DROPPED_S + 0.2)
        world.scheduler.after(DROPPED_S + 0.1, world.network.power, victim.site.host)
        world.later(DROPPED_S, self._judge_connections)

    def _frozen_client(self, _: Machine, value: float) -> None:
        self._world.victim.loop.pause(self._world.scheduler.now + DROPPED_S + 0.1)
        self._world.later(DROPPED_S, self._judge_connections)

    def _judge_connections(self) -> None:
        world = self._world
        world.checks.count("silences judged")
        if hosts := world.network.still_connected_to(world.victim.site.host):
            world.fail(Violation(f"late: {hosts} keep a connection with a client that is silent for {DROPPED_S} s"))
