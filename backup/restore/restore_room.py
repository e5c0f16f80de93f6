"""Paces a restore that copies a tiered topic, which may be larger than the disks.

The cluster's backup service saves what has been copied, and the nodes then delete it. The restore waits for that before
the stores are full, so that other topics stay writable.
"""

import asyncio
from collections.abc import Callable

from penstock.backup.calls.cluster import BackupAdmin
from penstock.v1.backup_service_pb2 import TierLocationState

FULL_SHARE = 0.7
"""The restore waits while a store uses more than this share of its capacity."""
CHECKS = 32
"""It looks at the stores each time it has written this fraction of the smallest one."""
RUNS, FREEING_MS = 2, 20_000
"""It goes on without room after this many backups and this time, since the records then stay on the disks anyway."""
SILENT_MS = 3_600_000
"""A service that has made no backup for this long is not awaited."""
LOOK_S = 0.5


class RestoreRoom:
    """The wait of one restore for room on the nodes' disks."""

    def __init__(self, cluster: BackupAdmin, now_ms: Callable[[], float], say: Callable[[str], None]) -> None:
        """`now_ms` returns monotonic time."""
        self._cluster = cluster
        self._now_ms = now_ms
        self._say = say
        self._unchecked_bytes = 0
        """How much may be written before the next look."""
        self._waiting = asyncio.Lock()
        self._has_waited = False

    async def take(self, size: int) -> None:
        """Wait until this many bytes may be written. Raises PenstockError."""
        async with self._waiting:
            if self._unchecked_bytes < size and await self._is_full():
                await self._wait()
            self._unchecked_bytes -= size

    async def _is_full(self) -> bool:
        stores = [one for one in await self._cluster.broker_usage() if one.store_capacity_bytes]
        self._unchecked_bytes = min((one.store_capacity_bytes or 0 for one in stores), default=0) // CHECKS
        return any((one.store_used_bytes or 0) > FULL_SHARE * (one.store_capacity_bytes or 0) for one in stores)

    async def _wait(self) -> None:
        first = state = (await self._cluster.list_tiers()).state
        if self._has_waited and not self._is_served(state):  # a service that was just started has had its time
            return
        if not self._has_waited:
            self._has_waited = True
            self._say("the disks are filling: the restore waits whenever the backup service must save records first")
        since_ms = self._now_ms()
        while self._now_ms() < since_ms + FREEING_MS and await self._is_full():
            await asyncio.sleep(LOOK_S)
            if self._is_served(state) and state.sequence < first.sequence + RUNS:
                since_ms = self._now_ms()
            state = (await self._cluster.list_tiers()).state

    def _is_served(self, state: TierLocationState) -> bool:
        return not state.report.failure and self._cluster.now_ms() < state.created_ms + SILENT_MS
