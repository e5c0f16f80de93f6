"""Decides whether a Kafka partition has really diverged from a mirror's copy, by comparing their records.

The mirror detects divergence by leader epochs (rule 61 of docs/internals/replication-rules.md). But a new replica of a
compacted partition does not know the epochs whose records were all compacted away. When it becomes the leader, its log
seems to have diverged although it has not.

A comparison reads both logs, which takes too long to wait for. So it runs in the background, and the partition counts
as unavailable until there is a verdict.
"""

import asyncio

from penstock.client.tasks import end_tasks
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
        self.target: MirrorTarget | None = None
        """The cluster with the copies. Without it nothing is compared, and each divergence counts as real."""
        self._source = source
        self._one_at_a_time = asyncio.Lock()
        self._comparisons: dict[Query, asyncio.Task[None]] = {}
        """Those that run, wait, or have reached a verdict. One that has failed is removed, so that it starts again."""
        self._verdicts: dict[Query, SourceFault | None] = {}

    def start_comparison(self, query: Query, divergence: SourceFault) -> None:
        """Begin to compare the partition with its copy in the background, unless that is under way or decided."""
        if self.target is not None and query not in self._comparisons:
            self._verdicts.setdefault(query, unavailable(_COMPARING))
            self._comparisons[query] = asyncio.create_task(self._compare(query, divergence, self.target))

    def verdict(self, query: Query, divergence: SourceFault) -> SourceFault | None:
        """Return the divergence if it is real, None if the copy is sound, and a temporary fault until that is known."""
        return self._verdicts.get(query, divergence)

    def was_asked(self, query: Query) -> bool:
        """Return whether a comparison was started for the query, whatever has come of it."""
        return query in self._verdicts

    def is_sound(self, query: Query) -> bool:
        """Return whether a comparison has shown that the leader has only lost the epoch, and has the same records."""
        return query in self._verdicts and self._verdicts[query] is None

    async def close(self) -> None:
        """End the comparisons."""
        await end_tasks(self._comparisons.values())

    async def _compare(self, query: Query, divergence: SourceFault, target: MirrorTarget) -> None:
        """Store the verdict. If the comparison does not come as far as the mirror has read, store why."""
        source, copy, position = self._source, PenstockSource(target), query.position
        try:
            async with self._one_at_a_time:
                pairs = await pairs_of(source, target)
                compacted = [pair for pair in pairs if pair.source == position.partition and pair.is_compacted]
                checks = await check_partitions(source, copy, compacted, memory_bytes=MEMORY_BYTES)
            # Without checks the partition is not compacted, so nothing explains the missing epoch.
            if not checks or any(one.difference_count for one in checks):
                self._verdicts[query] = divergence
                return
            if any(one.end >= position.offset for one in checks) and not any(one.problem for one in checks):
                self._verdicts[query] = None
                return
            problem = "; ".join(one.problem or f"it came only to offset {one.end}" for one in checks)
        except (MirrorError, PenstockError) as error:
            problem = str(error)
        finally:
            await copy.close()
        self._verdicts[query] = unavailable(f"{_COMPARING}, and must try again: {problem}")
        del self._comparisons[query]
