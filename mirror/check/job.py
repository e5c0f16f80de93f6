"""Runs `penstock mirror check`: compares partitions of a mirror's source with their copies, one after the other."""

from collections.abc import Callable, Sequence
from functools import partial

from penstock.client.records import TopicPartition
from penstock.mirror.check.comparison import PartitionComparison
from penstock.mirror.check.cursor import CheckedLog, bounds_of
from penstock.mirror.check.pairs import PartitionPair
from penstock.mirror.check.results import PartitionCheck
from penstock.mirror.source import MirrorSource, SourceBounds, SourceCluster, SourcePosition

LEAST_FETCH_BYTES, MOST_FETCH_BYTES = 16 * 1024, 4 * 1024 * 1024
FETCHES_IN_MEMORY = 16
"""Each side holds one fetch that is compared, one read ahead, and copies of both. Half the memory is for keys."""
_EMPTY = SourceBounds(0, 0, 0)


async def check_partitions(
    source: MirrorSource,
    copy: MirrorSource,
    pairs: Sequence[PartitionPair],
    *,
    memory_bytes: int,
    on_progress: Callable[[int, int], None] | None = None,
) -> list[PartitionCheck]:
    """Compare each pair, as far as both sides had come when the call began. Return the results in the same order.

    Nobody else may fetch from `source` and `copy` meanwhile. `memory_bytes` is for batches and keys; one batch is
    decoded whatever its size. `on_progress` gets the number of offsets compared so far, and the total. Raises only the
    errors of `describe`: if a partition cannot be read, its result says so.
    """
    source_cluster = await source.describe({pair.source.topic for pair in pairs}.__contains__)
    copy_cluster = await copy.describe({pair.copy.topic for pair in pairs}.__contains__)
    results = [PartitionCheck(pair, problem=_obstacle(pair, source_cluster, copy_cluster)) for pair in pairs]
    comparable = [result for result in results if not result.problem]
    fetch_bytes = max(LEAST_FETCH_BYTES, min(MOST_FETCH_BYTES, memory_bytes // FETCHES_IN_MEMORY))
    sources = [
        CheckedLog("the source", source, _position(source_cluster, one.pair.source), fetch_bytes) for one in comparable
    ]
    copies = [CheckedLog("the copy", copy, _position(copy_cluster, one.pair.copy), fetch_bytes) for one in comparable]
    copy_bounds = await _copy_bounds(copies, copy_cluster)  # first, so that the source has all that they cover
    source_bounds = await bounds_of(sources)
    comparisons: list[PartitionComparison] = []
    for result, logs, of_source, of_copy in zip(
        comparable, zip(sources, copies, strict=True), source_bounds, copy_bounds, strict=True
    ):
        if isinstance(of_source, str) or isinstance(of_copy, str):
            result.problem = "; ".join(one for one in (of_source, of_copy) if isinstance(one, str))
        else:
            comparisons.append(PartitionComparison(result, logs, (of_source, of_copy), memory_bytes // 2))
    await _run(comparisons, on_progress or (lambda *_: None))
    return results


async def _run(comparisons: Sequence[PartitionComparison], on_progress: Callable[[int, int], None]) -> None:
    total = sum(one.result.end - one.result.start for one in comparisons)
    done = 0

    def tell(result: PartitionCheck, offset: int) -> None:
        on_progress(done + min(offset, result.end) - result.start, total)

    for comparison in comparisons:
        result = comparison.result
        await comparison.run(partial(tell, result))
        tell(result, result.end)
        done += result.end - result.start


def _obstacle(pair: PartitionPair, source_cluster: SourceCluster, copy_cluster: SourceCluster) -> str:
    """Return why the pair cannot be compared, or an empty string."""
    origin = source_cluster.topics.get(pair.source.topic)
    if origin is None:
        return f"the source has no topic {pair.source.topic!r}"
    if pair.source_topic_id not in {b"", origin.topic_id}:
        return f"the source's topic {origin.name!r} is not the one that was copied: it was deleted and created again"
    if pair.source.partition >= origin.partitions:
        return f"the source's topic {origin.name!r} has no partition {pair.source.partition}"
    return "" if pair.copy.topic in copy_cluster.topics else f"this cluster has no topic {pair.copy.topic!r}"


def _position(cluster: SourceCluster, partition: TopicPartition) -> SourcePosition:
    return SourcePosition(partition, cluster.topics[partition.topic].topic_id, 0, None)


async def _copy_bounds(logs: Sequence[CheckedLog], copy_cluster: SourceCluster) -> list[SourceBounds | str]:
    """Return the bounds of the copies. A partition that the copy does not have yet counts as empty."""
    partitions = (log.position.partition for log in logs)
    exists = [index < copy_cluster.topics[name].partitions for name, index in partitions]
    existing_bounds = iter(await bounds_of([log for log, is_there in zip(logs, exists, strict=True) if is_there]))
    return [next(existing_bounds) if is_there else _EMPTY for is_there in exists]
