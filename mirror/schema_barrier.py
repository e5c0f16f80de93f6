"""Makes a mirror wait with copying records until the target cluster has their schemas (rule 67).

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio

from penstock.client.clock import Clock
from penstock.mirror.source import SchemaCopier

PAUSE_MS = 100
"""The minimum time between the starts of two copies of the schemas."""


class SchemaBarrier:
    """A wrapper of a SchemaCopier that lets all concurrent waiters share one call."""

    def __init__(self, copier: SchemaCopier, clock: Clock) -> None:
        self._copier = copier
        self._clock = clock
        self._lock = asyncio.Lock()
        self._begun = 0
        self._completed = 0
        """The number of the last copy that succeeded."""
        self._next_ms = 0

    async def wait(self) -> None:
        """Return after a copy that began after this call. Raises what `SchemaCopier.copy` raises."""
        needed = self._begun + 1
        async with self._lock:
            if self._completed >= needed:
                return
            await self._clock.sleep_ms(max(0, self._next_ms - self._clock.monotonic_ms()))
            self._begun += 1
            self._next_ms = self._clock.monotonic_ms() + PAUSE_MS
            await self._copier.copy()
            self._completed = self._begun
