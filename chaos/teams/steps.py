"""The sequence of a chaos run with two teams.

Each team gets the ACLs of docs/operations/start.md and a token, and `ads` its quotas. The spare node gets a topic of
`ads`, and is stopped. Then `shop` works and `ads` commits its excesses, until the faults are over, `ads` is at all its
limits, and `shop` has done each errand after that. `ads` cleans up, the node returns, and everything is read.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace

import grpc

from penstock.chaos.cluster import Action, ClusterError
from penstock.chaos.faults import registry
from penstock.chaos.local import KAFKA_HOST
from penstock.chaos.mirror.clients import Clients
from penstock.chaos.nemesis import Nemesis
from penstock.chaos.plan import Plan, waves
from penstock.chaos.team_options import ADS, SHOP, TeamOptions
from penstock.chaos.teams.ads import PREFIX, Ads
from penstock.chaos.teams.calls import POLL_S
from penstock.chaos.teams.shop import ERRANDS, ORDERED, READERS, Shop
from penstock.chaos.testbed import Testbed
from penstock.chaos.workload import Access, Workload, WorkloadError
from penstock.chaos.workload.process import Common
from penstock.client import Acl, Admin, PenstockError
from penstock.client.security.credentials import FileCredentials

RESOURCES = ("topic", "group", "transactional_id", "subject")
RECOVERY_POLL_S = 1.0


class TeamSteps:
    """The steps of one run."""

    def __init__(self, common: Common, options: TeamOptions, bed: Testbed, say: Callable[[str], None]) -> None:
        if bed.administrator is None:
            raise ClusterError("teams need a cluster with logins")
        self._common = common
        self._recorder = common.recorder
        self._options = options
        self._bed = bed
        self._administrator = bed.administrator
        self._spare = bed.cluster.node_ids[-1]
        self._say = say

    async def perform(self, plan: Plan, duration_s: float) -> None:
        """Perform the run. Raises ClusterError, WorkloadError and FinalReadError."""
        quotas, cluster = dict(self._options.quotas), self._bed.cluster
        self._recorder.note("runner", "teams", prefix=PREFIX, quotas=quotas, errands=ERRANDS, readers=READERS)
        async with contextlib.AsyncExitStack() as stack:
            async with self._step("preparing the teams"):
                await cluster.do(Action.START, self._spare)
                admin = Admin(cluster.bootstrap, credentials=FileCredentials(self._administrator))
                await stack.enter_async_context(admin)
                shop = Shop(self._common, await self._add_team(admin, SHOP), self._options)
                ads = Ads(self._common, await self._add_team(admin, ADS), self._options)
                if quotas:
                    await admin.set_prefix_quota(PREFIX, quotas)
                for team in (shop, ads):
                    await stack.enter_async_context(team.connected())
                stack.push_async_callback(ads.close)
                await self._use_and_stop_spare(admin, shop, ads)
                workload = Workload(self._recorder, {SHOP: shop.access}, self._common.options, self._common.seed)
                await asyncio.gather(workload.prepare(), ads.leave_open())
                await shop.create_queue()
            await self._work(workload, shop, ads, lambda: self._disturb(plan, duration_s))
            self._phase("final")
            async with self._step("reading everything"):
                await asyncio.gather(shop.read_finally(), workload.final(cluster.bootstrap, self._options.patience_s))
            self._phase("end")

    async def _add_team(self, admin: Admin, name: str) -> Access:
        """Give a team its rights and a token. Its clients of gRPC show a certificate too, but the token decides."""
        await admin.add_acls([Acl(f"User:{name}", "all", kind, f"{name}.", prefixed=True) for kind in RESOURCES])
        token = (await admin.create_token(name)).token
        login = {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": self._administrator.ca,
            "sasl.mechanism": "PLAIN",
            "sasl.username": name,
            "sasl.password": token,
        }
        return Access(
            next(iter(self._bed.access.values())).bootstrap,
            kafka=self._bed.access[KAFKA_HOST].kafka,
            credentials=FileCredentials(replace(self._administrator, token=token)),
            kafka_login=login,
        )

    async def _use_and_stop_spare(self, admin: Admin, shop: Shop, ads: Ads) -> None:
        """Nothing else may exist yet, or the node would get replicas of it."""
        cluster = self._bed.cluster
        while len(await _live_nodes(admin)) < len(cluster.node_ids):  # noqa: ASYNC110  the cluster must be polled
            await asyncio.sleep(POLL_S)
        await asyncio.gather(*(team.prepare(cluster.voters, self._spare) for team in (shop, ads)))
        await cluster.do(Action.STOP, self._spare)
        while self._spare in await _live_nodes(admin):  # noqa: ASYNC110  as above
            await asyncio.sleep(POLL_S)

    async def _work(self, workload: Workload, shop: Shop, ads: Ads, disturb: Callable[[], Awaitable[None]]) -> None:
        careful, careless = Clients(self._common), Clients(replace(self._common, stopping=asyncio.Event()))
        self._phase("warm-up")
        try:
            try:
                workload.start()
                careful.start([shop])
                careless.start([ads])
                await disturb()
                await self._until(f"{ADS} is at all its limits", lambda: ads.is_at_all_limits)
                since_s = self._recorder.now()
                await self._until(f"{SHOP} has done each errand", lambda: shop.has_worked_since(since_s))
                self._phase("healing")
                await careless.stop(0)
                await ads.clean_up()
                await self._bed.cluster.do(Action.START, self._spare)
            finally:
                await careless.cancel()
                self._phase("stopping")
                self._common.stopping.set()
                await workload.stop(self._options.deadline_s)
            async with self._step("reading the orders"):
                await shop.find_orders()
            await careful.stop(2 * self._options.deadline_s)
        finally:
            await careful.cancel()

    async def _disturb(self, plan: Plan, duration_s: float) -> None:
        """Wait for all voters after each fault, or on a slow machine the faults would add up to an outage."""
        until_s, healed_s = self._recorder.now() + duration_s, 0.0
        for wave in waves(plan):
            shifted = tuple(replace(one, at_s=one.at_s - healed_s) for one in wave)
            await Nemesis(self._bed.site, shifted, self._recorder, registry.FAULTS).run()
            healed_s = max(one.end_s for one in wave)
            async with self._step("recovering from a fault"):
                while not await self._are_voters_back():  # noqa: ASYNC110  the cluster must be polled
                    await asyncio.sleep(RECOVERY_POLL_S)
        await asyncio.sleep(max(0.0, until_s - self._recorder.now()))

    async def _are_voters_back(self) -> bool:
        """Whether each voter answers, and says that the orders are in sync. Health would name the spare node."""
        for node_id in self._bed.cluster.voters:
            view = await self._bed.site.roles.describe([node_id])
            orders = [topic for topic in view.topics if topic.name == ORDERED] if view else []
            if not orders or any(len(one.isr) < len(one.replicas) for one in orders[0].partitions):
                return False
        return True

    async def _until(self, what: str, condition: Callable[[], bool]) -> None:
        """Go on also if the condition does not come true: the checker sees that in the history."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._options.patience_s):
                while not condition():  # noqa: ASYNC110  many tasks contribute to it
                    await asyncio.sleep(POLL_S)
            self._say(f"{self._recorder.now():6.0f} s  {what}")

    def _phase(self, name: str) -> None:
        self._recorder.note("runner", "phase", name=name)
        self._say(f"{self._recorder.now():6.0f} s  {name}")

    @contextlib.asynccontextmanager
    async def _step(self, what: str) -> AsyncIterator[None]:
        """Raise WorkloadError if the block fails or takes too long."""
        try:
            async with asyncio.timeout(self._options.patience_s):
                yield
        except (PenstockError, grpc.aio.AioRpcError) as error:
            raise WorkloadError(f"{what} has failed: {error}") from error
        except TimeoutError as error:
            raise WorkloadError(f"{what} has not ended within {self._options.patience_s:.0f} s") from error


async def _live_nodes(admin: Admin) -> set[int]:
    return {broker.node_id for broker in await admin.list_brokers() if not broker.fenced}
