"""An operator who asks every node, and holds its health, its metrics and its restart-check against the truth."""

import asyncio
import re

from penstock.node.parts.health_port import METRICS
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.v1 import cluster_service_pb2 as pb
from penstock.v1.cluster_service_pb2_grpc import ClusterServiceStub
from tests.simulation.cluster.clocks import EPOCH_S
from tests.simulation.lasting.clients import SteadyClient
from tests.simulation.lasting.demands import BOUND_S, HEALTHY_AFTER_S
from tests.simulation.lasting.promql import Scrapes

LOOK_S = 4.0
ANSWER_S = 10.0
"""How long the operator and Prometheus wait for a node."""
SCRAPE_S = 15.0
ALWAYS = {"OPEN_LISTENER"}
"""Warnings that name each node of every world."""
REJOIN_S = 0.6
"""Health stops naming a cause when it has ended. The replica is back in the ISR after two ticks and a commit."""


def _all(answer):
    return (*answer.problems, *(found for found in answer.warnings if found.reason not in ALWAYS))


def names(answer, node_id):
    """Whether a report of health names the node."""
    return any(
        str(node_id) in (found.metadata.get("node_id"), found.metadata.get("peer_id"))
        or re.search(rf"\bbroker {node_id}\b|\bbrokers \[{node_id}\]", found.message)
        for found in _all(answer)
    )


def _said(answer):
    return sorted({found.reason for found in _all(answer)})


def _without_accepted(page):
    """The operator has left ALWAYS out of the rules, as they advise. Else one alert would be true in every world."""
    accepted = tuple(f'penstock_health_problems{{reason="{reason}"}}' for reason in ALWAYS)
    return "".join(line for line in page.splitlines(keepends=True) if not line.startswith(accepted))


class Oracle(SteadyClient):
    """See the module. It asks only when the truth demands a certain answer."""

    def __init__(self, site, world):
        super().__init__(site, world)
        self._scrapes = Scrapes()
        self._scraped_at = 0.0
        self._breach = world.demands.breach

    async def work(self):
        await self._scrape()
        async with asyncio.TaskGroup() as looks:
            while await self.rest(LOOK_S):
                looks.create_task(self.look())

    async def look(self):
        truth = self.world.truth
        if troubles := truth.troubles():
            await asyncio.gather(self._judge_trouble(troubles), self._judge_alerts(troubles))
        elif truth.calm_s >= HEALTHY_AFTER_S:
            await self._judge_calm()
        await self._judge_twins()

    # ---- asking

    async def _ask(self, machine, method, request):
        """Each question has a new connection, as each command has."""
        channel = self.channel(machine)
        try:
            return await answer_of(getattr(ClusterServiceStub(channel), method)(request, timeout=ANSWER_S))
        except PenstockError as error:
            self.trace(method, machine.host, str(error))
            return None
        finally:
            await channel.close()

    async def _health(self, machine):
        answer = await self._ask(machine, "GetHealth", pb.GetHealthRequest())
        if answer is not None:
            self.trace("health", machine.host, answer.healthy, [found.message for found in _all(answer)])
            self.world.checks.count("reports of health")
        return answer

    async def _scrape(self):
        self._scraped_at = self.now
        machines = list(self.world.nodes.values())
        pages = await asyncio.gather(*map(self._page, machines))
        self._scrapes.add(EPOCH_S + self.now, {one.host: page for one, page in zip(machines, pages, strict=True)})
        alerts = self._scrapes.true_alerts()
        self.trace("alerts", alerts)
        return alerts

    async def _page(self, machine):
        if machine.pages is None:
            return None
        loop, shown = machine.process.loop, asyncio.Queue()
        making = loop.run(loop.create_task, machine.pages[METRICS](""))
        making.add_done_callback(shown.put_nowait)
        try:
            async with asyncio.timeout(ANSWER_S):
                await shown.get()
        except TimeoutError:
            return None
        return None if making.cancelled() else _without_accepted(making.result().body.decode())

    # ---- health

    def _still(self, troubles):
        """One of these troubles that has not ended meanwhile, in words."""
        return next((text for what, text in self.world.truth.troubles().items() if what in troubles), None)

    async def _judge_trouble(self, troubles):
        async def ask(machine):
            answer = await self._health(machine)
            if answer is not None and answer.healthy and (trouble := self._still(troubles)):
                self._breach("H1-green", f"{machine.host} says healthy (warnings {_said(answer)}), but {trouble}")
            return answer

        world = self.world
        answers = dict(zip(world.nodes.values(), await asyncio.gather(*map(ask, world.nodes.values())), strict=True))
        of_core = [answers[machine] for machine in world.core if answers[machine] is not None]
        victims = world.lasting.victims.values()
        named = {one.node_id for one in victims if any(names(answer, one.node_id) for answer in of_core)}
        missed = (world.truth.culprits(troubles) & world.truth.culprits(world.truth.troubles())) - named
        if not victims or (named and not missed):
            return
        await asyncio.sleep(REJOIN_S)
        if trouble := self._still(troubles):
            whom = sorted(missed or (one.node_id for one in victims))
            self._breach("H1-names", f"the core does not name {whom} in {list(map(_said, of_core))}, but {trouble}")

    async def _judge_alerts(self, troubles):
        if self.now >= self._scraped_at + SCRAPE_S and not await self._scrape() and (trouble := self._still(troubles)):
            self._breach("H1-alert", f"no alert's expression is true, but {trouble}")

    async def _judge_twins(self):
        world = self.world
        for twin in world.lasting.twins:
            if world.truth.has_run_s(twin) >= BOUND_S:
                answers = await asyncio.gather(*map(self._health, world.core))
                is_named = any(answer is not None and names(answer, twin.node_id) for answer in answers)
                if not is_named and world.truth.has_run_s(twin) >= BOUND_S:
                    self._breach("H1-twin", f"{twin.host} runs for {BOUND_S} s, and health does not name its id")

    async def _judge_calm(self):
        world = self.world
        machines = list(world.nodes.values())
        for machine, answer in zip(machines, await asyncio.gather(*map(self._health, machines)), strict=True):
            if (answer is None or not answer.healthy) and world.truth.calm_s >= HEALTHY_AFTER_S:
                said = "nothing" if answer is None else [found.message for found in answer.problems]
                self._breach("H2-red", f"{world.truth.calm_s:.0f} s after the last fault, {machine.host} says {said}")
            elif not world.plan and answer is not None and _said(answer):  # else `names` would prove nothing
                self._breach("H2-red", f"{machine.host} warns of {_said(answer)}, though there never was a fault")
        world.checks.count("calm clusters judged")
        if not world.plan and self.now >= self._scraped_at + SCRAPE_S and (alerts := await self._scrape()):
            self._breach("H2-alert", f"the expressions of {alerts} are true")

    # ---- restart-check

    async def may_go_offline(self):
        """Ask each node of the core about each node, and judge what it says of the faulty ones.

        Give the machines that one of them lets go.
        """
        world = self.world
        pairs = [(asked, machine) for asked in world.core for machine in world.nodes.values()]
        before = {asked: world.truth.sound_view(asked) for asked in world.core}
        answers = await asyncio.gather(
            *(self._ask(asked, "CheckDowntime", pb.CheckDowntimeRequest(node_id=one.node_id)) for asked, one in pairs)
        )
        allowed = {}
        for (asked, machine), answer in zip(pairs, answers, strict=True):
            objections = ["no answer"] if answer is None else list(answer.objections)
            self.trace("restart-check", asked.host, machine.host, objections)
            if not objections:
                allowed[machine] = None
            elif self._may_be_careful(asked, before[asked]):
                continue
            elif machine not in world.core and world.truth.core_has_all_of(machine):
                self._breach("H3-stay-up", f"{asked.host} says that {machine.host} should stay up: {objections}")
        return list(allowed)

    def _may_be_careful(self, asked, view_before):
        """Nobody can tell which end of an unsteady link is at fault, so the sound one may be out, or hear nothing."""
        ends = self.world.lasting.unsteady_ends
        is_whole = view_before is not None and view_before == self.world.truth.sound_view(asked)
        return asked.host in ends or (bool(ends) and not is_whole)
