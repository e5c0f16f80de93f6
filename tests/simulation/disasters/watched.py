"""The backups of a world with a disaster. They have the delays of its traits, and faults can wait for their steps."""

import asyncio
import contextlib
from functools import partial

from penstock.backup.calls.cluster import BackupAdmin
from penstock.client.errors import UnavailableError
from penstock.protocol.reasons import Reason
from tests.simulation.backups.service import BackupService
from tests.simulation.mirror.programs import TIMEOUT_MS


class WatchedAdmin(BackupAdmin):
    """The real one, with late calls and reads."""

    process = _reads_at = None

    async def list_groups(self, *arguments, **options):
        self._reads_at = None  # each attempt begins with this call
        return await super().list_groups(*arguments, **options)

    def leaders(self):
        leaders = super().leaders()
        leaders.call = partial(self._call_late, leaders.call)
        return leaders

    async def _call_late(self, call, node_id, method, *arguments, **options):
        process, traits = self.process, self.process.disaster.traits
        if method == "PauseCommits" and process.disaster.refuses_pauses():
            raise UnavailableError(Reason.OVERLOADED, f"node {node_id} does not pause")
        await asyncio.sleep(traits.call_delay_s * process.rng.random() ** 2)
        answer = await call(node_id, method, *arguments, **options)
        if method == "ListTransactionalOffsets" or (method == "PauseCommits" and process.rng.random() < 0.3):
            process.disaster.faults.on_step(process, "pause")
        return answer

    def reader(self, *arguments, **options):
        process, reader = self.process, super().reader(*arguments, **options)
        if self._reads_at is None:
            process.disaster.faults.on_step(process, "read")
            self._reads_at = process.now + process.disaster.traits.read_delay_s
        reader.read = partial(self._read_late, self._reads_at, reader.read)
        return reader

    async def _read_late(self, time, read, *arguments, **options):
        await asyncio.sleep(max(0.0, time - self.process.now))
        async with contextlib.aclosing(read(*arguments, **options)) as batches:
            async for batch in batches:
                yield batch


class WatchedBackups(BackupService):
    def __init__(self, site, backups, disaster):
        super().__init__(site, backups)
        self.disaster, self.every_s = disaster, 0.25

    def admin(self):
        # Without a pause, some transactions stay open for longer than the timeout.
        admin = WatchedAdmin(self.site.bootstrap, timeout_ms=600 if self.disaster.refuses_pauses() else TIMEOUT_MS)
        admin.process = self
        return admin

    def on_run(self, manifest):
        self.disaster.on_backup(manifest, self.error)
