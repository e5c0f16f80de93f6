"""Tells the cluster how a run of backups is going, for its health and metrics. All such reporting is here.

Every location has a report in the cluster's metadata. The nodes' tier.location has a second one, beside its catalog.
A report that cannot be delivered within seconds is dropped: it never fails a backup, and the next run reports again.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from copy import copy

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.errors import BackupError
from penstock.client.tasks import cancelled_afterwards, end_tasks, spawn
from penstock.protocol.backup_reports import MAX_EVERY_MS, MAX_FAILURE_CHARACTERS, encodable, reported_location
from penstock.protocol.errors import PenstockError
from penstock.v1 import backup_service_pb2 as pb

TIMEOUT_S = 4.0
"""How long a report may take."""
HURRIED_TIMEOUT_S = 1.0
"""Replaces TIMEOUT_S soon after a report has timed out, so that the waits of a short run do not add up."""
HURRIED_FOR_S = 10.0
LOOK_AGAIN_S = 1.0
"""How often a run is asked for progress once a report is due."""


class RunReporter:
    """The reporter of one run to the location `address`. No method raises BackupError or PenstockError.

    `every_ms` is the interval of the service that makes the run, or 0 for a single run.
    """

    def __init__(self, cluster: BackupAdmin, address: str, every_ms: int = 0) -> None:
        self._cluster = cluster
        self._location = reported_location(address)
        self._every_ms = min(every_ms, MAX_EVERY_MS)
        self._hurried_until_s = -math.inf

    @asynccontextmanager
    async def running(self, progress: Callable[[], object]) -> AsyncIterator[None]:
        """Report a service's start, and again whenever an interval has passed and `progress` returns another value.

        Its values are compared, so they must not change afterwards. For a single run, this does nothing.
        """
        if self._every_ms:
            await self._send(pb.ReportBackupRequest(started=pb.BackupRunStarted(run_id=max(1, self._cluster.now_ms()))))
        async with self.continuing(progress):
            yield

    @asynccontextmanager
    async def continuing(self, progress: Callable[[], object]) -> AsyncIterator[None]:
        """Like `running`, for a later step of the same run."""
        if not self._every_ms:
            yield
            return
        task = spawn(self._report_progress(progress, progress()))
        try:
            yield
        finally:
            with cancelled_afterwards():
                await end_tasks([task])

    async def ended(self, backup: str, failure: str, *, has_tiers: bool) -> None:
        """Report the end of the backup. `backup` is its name or "", and `failure` is "" if it is complete.

        `has_tiers` says that the run has used the location as that of the tiers.
        """
        failure = _shortened(failure)
        request = pb.ReportBackupRequest(ended=pb.BackupRunEnded(backup=backup, failure=failure))
        await self._report(request, {"failure": failure} if has_tiers else {})

    async def pruned(self, failure: str, *, is_done: bool, has_tiers: bool, warning: str = "") -> None:
        """Report the end of the pruning. It is not done if a restore or another run has held it up.

        `warning` says why a pruning that has not failed leaves too many backups. Health shows it like a failure.
        """
        failure = _shortened(failure)
        of_tiers: dict[str, int | str] = {"prune_failure": failure}
        if is_done and not failure:
            of_tiers["pruned_ms"] = self._cluster.now_ms()
        request = pb.ReportBackupRequest(pruned=pb.BackupRunPruned(failure=failure or _shortened(warning)))
        await self._report(request, of_tiers if has_tiers else {})

    async def waiting(self) -> bool:
        """Report that a service is alive between two runs. Return whether the cluster has stored that."""
        request = pb.ReportBackupRequest(
            location=self._location, every_ms=self._every_ms, progressed=pb.BackupRunProgressed()
        )
        async with self._briefly(TIMEOUT_S):
            await self._cluster.report_backup(request)
            return True
        return False  # type: ignore[unreachable]  # `_briefly` suppresses a failure

    async def _report_progress(self, progress: Callable[[], object], reported: object) -> None:
        wait_s = every_s = self._every_ms / 1000
        while True:
            await asyncio.sleep(wait_s)
            present, wait_s = progress(), LOOK_AGAIN_S
            if present != reported and await self._send(pb.ReportBackupRequest(progressed=pb.BackupRunProgressed())):
                reported, wait_s = present, every_s

    async def _report(self, request: pb.ReportBackupRequest, of_tiers: Mapping[str, int | str]) -> None:
        """Send both reports. That of the tiers comes first, or health would show its failure under two names."""
        if of_tiers:
            async with self._briefly(TIMEOUT_S):
                await self._update_tiers(of_tiers)
        await self._send(request)

    async def _update_tiers(self, fields: Mapping[str, int | str]) -> None:
        """Set fields of the tiers' report, if this is the nodes' tier.location."""
        tiers = await self._cluster.list_tiers()
        if tiers.HasField("state") and tiers.location and reported_location(tiers.location) == self._location:
            state = copy(tiers.state)
            for name, value in fields.items():
                setattr(state.report, name, value)
            if state != tiers.state:
                state.report.reported_ms = self._cluster.now_ms()
                await self._cluster.update_tier_location(state.sequence, state)

    async def _send(self, request: pb.ReportBackupRequest) -> bool:
        """Return whether the report is settled: it is stored or refused, and has not just run out of time."""
        request.location, request.every_ms = self._location, self._every_ms
        is_hurried = asyncio.get_running_loop().time() < self._hurried_until_s
        async with self._briefly(HURRIED_TIMEOUT_S if is_hurried else TIMEOUT_S) as timeout:
            await self._cluster.report_backup(request)
        return not timeout.expired()

    @asynccontextmanager
    async def _briefly(self, timeout_s: float) -> AsyncIterator[asyncio.Timeout]:
        """End the block quietly when a call fails, or when the time is up."""
        with suppress(BackupError, PenstockError):
            try:
                async with asyncio.timeout(timeout_s) as timeout:
                    yield timeout
            except TimeoutError:
                self._hurried_until_s = asyncio.get_running_loop().time() + HURRIED_FOR_S


def _shortened(failure: str) -> str:
    return encodable(failure)[:MAX_FAILURE_CHARACTERS]
