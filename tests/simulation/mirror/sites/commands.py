"""The commands of `penstock mirror`, each a process."""

import asyncio

from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.check import CheckVerdict, check_partitions, pairs_of
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.failover import ForcedPromotionJob
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.promotion import PromotionJob, PromotionOptions
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.target import MirrorTarget
from tests.simulation.cluster.copying import COPIES, SOURCE
from tests.simulation.mirror.programs import PATIENCE_MS, QUIET_MS, TIMEOUT_MS
from tests.simulation.mirror.sites.programs import Program


class TimedTarget(MirrorTarget):
    """The real one. The audit learns for how long its reports may have been on their way."""

    process = None

    async def update_state(self, updates):
        report = [self.process.now, None]
        self.process.world.audit.reports.setdefault(self.process.name, []).append(report)
        results = await super().update_state(updates)
        report[1] = self.process.now
        return results


class Command(Program):
    async def work(self):
        there, here = self.world.source.bootstrap, self.world.target.bootstrap
        async with (
            self.client(MirrorAdmin, there, timeout_ms=TIMEOUT_MS) as admin,
            self.client(TimedTarget, here, timeout_ms=TIMEOUT_MS) as target,
        ):
            source, target.process = PenstockSource(admin), self
            await self.command(source, target)
            await source.close()

    async def command(self, source, target):
        raise NotImplementedError

    def tell(self, text):
        self.trace("tells", text)


class Mirroring(Command):
    async def command(self, source, target):
        while True:
            runner = MirrorRunner(source, target, MirrorOptions(), self.tell)
            with self.explained(SourceUnavailableError):
                await runner.run()
            if runner.has_started:
                self.fault("it has ended")
            await asyncio.sleep(0.2)


class Watching(Command):
    """`status --watch`."""

    async def command(self, source, target):
        while await self.pause(0.25):
            with self.explained():
                asked = self.now
                self.world.audit.on_status(asked, await target.list_mirrors(include_partitions=True))


class Checking(Command):
    async def command(self, source, target):
        began, copy = self.now, PenstockSource(target)
        with self.explained(MirrorError):
            for check in await check_partitions(source, copy, await pairs_of(source, target), memory_bytes=1 << 20):
                if check.verdict is not CheckVerdict.UNCHECKED:
                    self.world.audit.on_checked(began, check)
        await copy.close()


class Forcing(Command):
    """`promote --all --force`, repeated until it is through."""

    async def command(self, source, target):
        while True:
            began, job = self.now, ForcedPromotionJob(target, PATIENCE_MS, self.tell)
            with self.explained(MirrorError):
                try:
                    await job.run([SOURCE, COPIES])
                    return
                finally:
                    self.world.audit.on_forced(began, job.result)
            await self.pause(0.2)


class Promoting(Command):
    """`promote --all`, repeated until it is through."""

    async def command(self, source, target):
        while True:
            with self.explained(MirrorError):
                job = PromotionJob(source, target, PromotionOptions(QUIET_MS, PATIENCE_MS), self.tell)
                if (result := await job.run([SOURCE, COPIES])).late:
                    self.fault(f"nobody writes, and it says {result.late}")
                return
            await self.pause(0.2)
