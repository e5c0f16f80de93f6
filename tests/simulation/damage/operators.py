"""An operator who holds health against the truth, and gives records up when the world says so."""

from penstock.client import Admin, PenstockError
from tests.simulation.cluster.process import ALLOWED, ClientProcess


class OperatorClient(ClientProcess):
    """Has an Admin, and tries again what faults have prevented."""

    async def work(self):
        admin = Admin(self.site.bootstrap, timeout_ms=2_000)
        admin._dependencies = self.dependencies()
        await admin.open()
        is_done = False
        while not is_done:
            await self.pause(0.3)
            try:
                is_done = await self.act(admin)
            except PenstockError as error:
                self.tolerate(error, ALLOWED, "operating")
        await admin.close()

    async def act(self, admin):
        """Return whether it is done."""
        raise NotImplementedError


class HealthWatcher(OperatorClient):
    """The cluster is never healthy while a node has damage of which a repair has failed. It ends when it is healthy."""

    def __init__(self, site, unrepaired):
        super().__init__(site)
        self._unrepaired = unrepaired
        self.problems = []

    async def act(self, admin):
        before = self._unrepaired()
        if not (before or self.finishing):
            return False
        report = await admin.health()
        if report.healthy and (lasting := [damage for damage in self._unrepaired() if damage in before]):
            self.fault(f"the cluster is healthy with {lasting}")
        self.problems = [problem.reason for problem in report.problems]
        return self.finishing and report.healthy


class LossHandler(OperatorClient):
    """Gives up the lost records of a partition once health names a loss."""

    def __init__(self, site, topic, partition):
        super().__init__(site)
        self._place = topic, partition
        self.given_up = set()

    async def act(self, admin):
        if all(problem.reason != "RECORDS_LOST" for problem in (await admin.health()).problems):
            return False
        for each in await admin.give_up_records(*self._place):
            self.given_up.update(range(each.start_offset, each.end_offset))
        return bool(self.given_up)
