"""The commands that only look: `status`, `status --wait`, `check` and the dry runs. `stats` judges what they say."""

from penstock.cli.mirror import status
from penstock.mirror.check import check_partitions, pairs_of
from penstock.mirror.errors import MirrorError
from penstock.mirror.failover import ForcedPromotionJob
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.preview import preview_mirror
from penstock.mirror.promotion import PromotionJob, PromotionOptions
from penstock.mirror.runner import MirrorOptions
from tests.simulation.mirror.programs import PATIENCE_MS, QUIET_MS, Job, MirrorProcess
from tests.simulation.mirror.stats import RUNNING

WAIT_S = 1.5


class Watching(MirrorProcess):
    """`status --watch`."""

    async def command(self, source, target, schemas):
        while await self.pause(0.25):
            with self.explained():
                asked = self.now
                self.check(self.world.stats.on_status, asked, await target.list_mirrors(include_partitions=True))


class Inspection(Job):
    """A command that must change nothing. It is about all topics that are mirrored."""

    def __init__(self, site, world):
        super().__init__(site, world)
        self.stats = world.stats
        self.names = [one.name for one in world.audit.topics.values() if one.setting]

    async def before_write(self, what):
        self.fault(f"it writes {what}")

    async def command(self, source, target, schemas):
        with self.explained(MirrorError):
            await self.look(source, target)

    async def look(self, source, target):
        raise NotImplementedError


class Waiting(Inspection):
    async def look(self, source, target):
        has_caught_up = await status._wait(target, [], WAIT_S)
        mirrors = await target.list_mirrors(include_partitions=True)
        if has_caught_up and all(one.status in RUNNING for one in mirrors) and not status.left_out_of(mirrors):
            self.check(self.stats.on_waited, self.began, mirrors)
        else:
            self.world.checks.count("waits that ended badly")


class Checking(Inspection):
    async def look(self, source, target):
        copy = PenstockSource(target)
        try:
            checks = await check_partitions(source, copy, await pairs_of(source, target), memory_bytes=1 << 20)
        finally:
            await copy.close()
        self.check(self.stats.on_checked, self, checks)


class Previewing(Inspection):
    async def look(self, source, target):
        preview = await preview_mirror(source, target, MirrorOptions(records=self.copy_options()))
        self.check(self.stats.on_previewed, self, preview)


class TryingPromotion(Inspection):
    def __init__(self, site, world):
        super().__init__(site, world)
        self.names = [name for name in self.names if name in world.kafka.quiet] or self.names
        copies = (copy for name in self.names for copy in world.audit.topics[name].copies)
        self.obstacles = {copy: self.stats.obstacle(copy) for copy in copies}

    async def look(self, source, target):
        options = PromotionOptions(QUIET_MS, PATIENCE_MS, self.copy_options(), validate_only=True)
        result = await PromotionJob(source, target, options, self.tell).run(self.names)
        self.check(self.stats.on_promotable, self, result)


class TryingForce(Inspection):
    async def look(self, source, target):
        result = await ForcedPromotionJob(target, PATIENCE_MS, self.tell).run(self.names, validate_only=True)
        self.world.checks.count("dry runs of --force")
        self.check(self.stats.on_forced, self, result)


INSPECTIONS = (Waiting, Checking, Previewing, TryingPromotion, TryingForce)
