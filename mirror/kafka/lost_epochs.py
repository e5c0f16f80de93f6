"""Decides whether a Kafka partition has really diverged from a mirror's copy, by comparing their records.

See rule 61 of docs/internals/replication-rules.md.
The mirror detects divergence by leader epochs. But a new replica of a compacted partition does not know the epochs
whose records were all compacted away. When it becomes the leader, its log seems to have diverged although it has not.
"""

import asyncio

from penstock.mirror.check import check_partitions, pairs_of
from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka.inspection import Query, unavailable
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.source import MirrorSource, SourceFault
from penstock.mirror.target import MirrorTarget
from penstock.protocol.errors import PenstockError

MEMORY_BYTES = 64 << 20
_COMPARING = "the leader lacks the epoch that was read last, so the mirror compares its records with the copy"


class LostEpochJudge:
    """The runner of the comparisons, one at a time. A verdict holds for one position and one leader epoch."""

    def __init__(self, source: MirrorSource) -> None:
        self.target: MirrorTarget | None = None  # without it nothing is compared, and each divergence is real
        self.tasks: dict[Query, asyncio.Task[None]] = {}
        self.verdicts: dict[Query, SourceFault | None] = {}
        self._source, self._turn = source, asyncio.Lock()

    def __call__(self, query: Query, divergence: SourceFault) -> SourceFault | None:
        """Return the divergence if it is real, None if the copy is sound, and a temporary fault until that is known."""
        if self.target is not None and query not in self.tasks:
            self.verdicts.setdefault(query, unavailable(_COMPARING))
            self.tasks[query] = asyncio.create_task(self._compare(query, divergence, self.target))
        return self.verdicts.get(query, divergence)

    async def _compare(self, query: Query, divergence: SourceFault, target: MirrorTarget) -> None:
        source, copy, (partition, _, offset, _) = self._source, PenstockSource(target), query.position
        try:
            async with self._turn:
                pairs = [one for one in await pairs_of(source, target) if one.source == partition and one.is_compacted]
                checks = await check_partitions(source, copy, pairs, memory_bytes=MEMORY_BYTES)
            differs = not checks or any(one.difference_count for one in checks)
            is_whole = any(one.end >= offset for one in checks) and not any(one.problem for one in checks)
            if differs or is_whole:
                self.verdicts[query] = divergence if differs else None
                return
            problem = "; ".join(one.problem or f"it came only to offset {one.end}" for one in checks)
        except (MirrorError, PenstockError) as error:
            problem = str(error)
        finally:
            await copy.close()
        self.verdicts[query] = unavailable(f"{_COMPARING}, and must try again: {problem}")
        del self.tasks[query]
