"""Monitors tiered storage on this node, for health and metrics: whether backups keep up, and reads succeed. No IO.

A partition's tier is its records in remote storage. Backups write it; records that it still lacks are "unsaved". The
tier's pointer in the metadata has its end offset, and a sequence number that rises with each new index.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from penstock.node.cluster.vitals.conditions import HealthCondition
from penstock.node.partitions import Partition
from penstock.node.partitions.tier.partition_tier import PartitionTier
from penstock.node.services.health.rounds import RoundRunner
from penstock.protocol.printable import printable
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import PartitionKey

ROUND_MS = 1_000
UNREADABLE_MS = 10_000
"""A failure is reported when it has lasted this long. The leader has then retried at least once."""


@dataclass(frozen=True, slots=True)
class TierHealthSources:
    """What the monitor looks at."""

    node_id: int
    has_location: bool
    unsaved_ms: int
    """How long records may wait for a backup before that is reported."""
    image: Callable[[], MetadataImage]
    partitions: Callable[[], Iterable[Partition]]
    room_bytes: Callable[[], int]
    """Returns how many more bytes the store accepts."""


class TierHealthMonitor:
    """The monitor of a node's tiers. Each round replaces its attributes, so a thread may read them."""

    def __init__(self, sources: TierHealthSources) -> None:
        self._node = sources
        self._waiting: dict[PartitionKey, tuple[int, int]] = {}
        """For partitions with unsaved records: the pointer's sequence, and since when they wait. Followers track this,
        so that a new leader does not begin to count anew."""
        self._rounds = RoundRunner(self._look, ROUND_MS)
        self.tick = self._rounds.tick
        self.unsaved_bytes: Mapping[str, int] = {}
        """The estimated unsaved bytes of each tiered topic, in this node's replicas."""
        self.longest_wait_ms = 0
        self.conditions: Sequence[HealthCondition] = ()

    def _look(self) -> Iterator[int]:
        now_ms, waiting, unsaved = self._rounds.now_ms, {}, Counter[str]()
        late: list[tuple[int, Partition]] = []
        failed: list[tuple[Partition, int, str]] = []
        for partition in [one for one in self._node.partitions() if one.tier is not None]:
            tier, topic = partition.tier, self._node.image().topics.get(partition.key.topic_id)
            if tier is None or topic is None:
                continue
            if partition.is_leader and (unreadable := _unreadable(tier, now_ms)) is not None:
                failed.append((partition, *unreadable))
            if topic.config.is_tiered and not topic.config.restoring:
                unsaved[topic.name] += (size := _unsaved_bytes(partition, tier))
                if size or tier.pointer.is_backup_failing:
                    sequence, since_ms = self._waiting.get(partition.key, (-1, now_ms))
                    if sequence != tier.pointer.sequence and not tier.pointer.is_backup_failing:
                        since_ms = now_ms
                    waiting[partition.key] = tier.pointer.sequence, since_ms
                    if partition.is_leader and now_ms - since_ms >= self._node.unsaved_ms:
                        late.append((now_ms - since_ms, partition))
            yield 1
        self._waiting, self.unsaved_bytes = waiting, unsaved
        self.longest_wait_ms = now_ms - min((since_ms for _, since_ms in waiting.values()), default=now_ms)
        self.conditions = [*self._of_saving(late), *self._of_reading(failed)]

    def _of_saving(self, late: Sequence[tuple[int, Partition]]) -> Iterator[HealthCondition]:
        broker, size = f"broker {self._node.node_id}", sum(self.unsaved_bytes.values())
        if self.unsaved_bytes and not self._node.has_location:
            topic = min(self.unsaved_bytes)
            text = f"topic {topic!r} has remote_storage, but {broker} has no tier.location"
            yield HealthCondition("TIER_WITHOUT_LOCATION", text, about=(("topic", topic),))
        elif late:
            age_ms, partition = max(late, key=lambda one: one[0])
            text = f"no backup of partition {partition.name} has been completed for {age_ms // 60_000} min"
            yield HealthCondition("TIER_NOT_SAVED", f"{text}{_more(len(late))} on {broker}", is_problem=True)
        elif size and 2 * size > self._node.room_bytes():
            text = f"{broker} has about {size // 10**6:,} MB that wait for a backup, and room for less than twice that"
            yield HealthCondition("TIER_BEHIND", text)

    def _of_reading(self, failed: Sequence[tuple[Partition, int, str]]) -> Iterator[HealthCondition]:
        if failed:
            partition, offset, why = failed[0]
            where = f"offset {offset} of partition {partition.name}{_more(len(failed))}"
            text = f"broker {self._node.node_id} cannot read {where} from the tier: {printable(why)}"
            yield HealthCondition("TIER_UNREADABLE", text, is_problem=True, unreported_ms=UNREADABLE_MS)


def _unreadable(tier: PartitionTier, now_ms: int) -> tuple[int, str] | None:
    """Return an offset that cannot be read from a tier, and the cause. A failed read does not hide a loss."""
    missing, finding = tier.pointer.missing_end_offset - 1, "the last backup has found its object missing"
    if tier.failure is not None and now_ms - tier.failure.since_ms >= UNREADABLE_MS:
        also = f"; for offset {missing}, {finding}" if tier.lacks_segments else ""
        return tier.failure.offset, tier.failure.text + also
    return (missing, finding) if tier.lacks_segments else None


def _unsaved_bytes(partition: Partition, tier: PartitionTier) -> int:
    """Return about how much of a log's committed records the tier lacks, as if all offsets had the same size."""
    pointer, log, start = tier.pointer, partition.shell.log, partition.local_start
    is_this_log = tier.log_has(pointer.end_offset, pointer.end_epoch)
    is_behind = not partition.is_leader and partition.log_end_offset < pointer.end_offset
    offsets = partition.high_watermark - max(start, pointer.end_offset if is_this_log or is_behind else 0)
    if log is None or offsets <= 0:
        return 0
    return max(1, log.state.size_bytes * offsets // max(1, partition.log_end_offset - start))


def _more(count: int) -> str:
    return f" (and of {count - 1} more)" if count > 1 else ""
