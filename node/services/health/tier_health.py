"""Monitors tiered storage on this node, for health and metrics: whether backups keep up, and reads succeed. No IO.

A partition's tier is its records in remote storage. Backups write it; records that it still lacks are "unsaved". The
tier's pointer in the metadata has its end offset, and a sequence number that rises with each new index.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from penstock.node.cluster.vitals.conditions import HealthCondition
from penstock.node.partitions import Partition
from penstock.node.partitions.sizes import first_unsaved, unsaved_bytes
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


class _Wait(NamedTuple):
    """The wait of a partition's unsaved records."""

    sequence: int
    """The sequence of the tier's pointer."""
    since_ms: int
    is_for_transaction: bool = False
    """Whether all of them are behind an open transaction, so that no backup can save them. Only a leader knows."""


class TierHealthMonitor:
    """The monitor of a node's tiers. Each round replaces its attributes, so a thread may read them."""

    def __init__(self, sources: TierHealthSources) -> None:
        self._node = sources
        self._waiting: dict[PartitionKey, _Wait] = {}
        """The partitions with unsaved records. Followers track them, so that a new leader does not count anew."""
        self._rounds = RoundRunner(self._look, ROUND_MS)
        self.tick = self._rounds.tick
        self.unsaved_bytes: Mapping[str, int] = {}
        """The estimated unsaved bytes of each tiered topic, in this node's replicas."""
        self.longest_wait_ms = 0
        self.conditions: Sequence[HealthCondition] = ()

    def _look(self) -> Iterator[int]:
        now_ms, waiting, unsaved = self._rounds.now_ms, {}, Counter[str]()
        late: list[tuple[_Wait, Partition]] = []
        failed: list[tuple[Partition, int, str]] = []
        for partition in [one for one in self._node.partitions() if one.tier is not None]:
            tier, topic = partition.tier, self._node.image().topics.get(partition.key.topic_id)
            if tier is None or topic is None:
                continue
            if partition.is_leader and (unreadable := _unreadable(tier, now_ms)) is not None:
                failed.append((partition, *unreadable))
            if topic.config.is_tiered and not topic.config.is_attaching:
                unsaved[topic.name] += (size := unsaved_bytes(partition))
                if size or tier.pointer.is_backup_failing:
                    wait = waiting[partition.key] = _wait(partition, tier, self._waiting.get(partition.key), now_ms)
                    if partition.is_leader and now_ms - wait.since_ms >= self._node.unsaved_ms:
                        late.append((wait, partition))
            yield 1
        self._waiting, self.unsaved_bytes = waiting, unsaved
        self.longest_wait_ms = now_ms - min((wait.since_ms for wait in waiting.values()), default=now_ms)
        self.conditions = [*self._of_saving(late), *self._of_reading(failed)]

    def _of_saving(self, late: Sequence[tuple[_Wait, Partition]]) -> Iterator[HealthCondition]:
        broker, size = f"broker {self._node.node_id}", sum(self.unsaved_bytes.values())
        if self.unsaved_bytes and not self._node.has_location:
            topic = min(self.unsaved_bytes)
            text = f"topic {topic!r} has remote_storage, but {broker} has no tier.location"
            yield HealthCondition("TIER_WITHOUT_LOCATION", text, about=(("topic", topic),))
        elif late:
            yield HealthCondition("TIER_NOT_SAVED", _late_text(late, broker, self._rounds.now_ms), is_problem=True)
        elif size and 2 * size > self._node.room_bytes():
            text = f"{broker} has about {size // 10**6:,} MB that wait for a backup, and room for less than twice that"
            yield HealthCondition("TIER_BEHIND", text)

    def _of_reading(self, failed: Sequence[tuple[Partition, int, str]]) -> Iterator[HealthCondition]:
        if failed:
            partition, offset, why = failed[0]
            where = f"offset {offset} of partition {partition.name}{_more(len(failed))}"
            text = f"broker {self._node.node_id} cannot read {where} from the tier: {printable(why)}"
            yield HealthCondition("TIER_UNREADABLE", text, is_problem=True, unreported_ms=UNREADABLE_MS)


def _wait(partition: Partition, tier: PartitionTier, former: _Wait | None, now_ms: int) -> _Wait:
    """Return a wait one round later. It begins anew with a new index, and when a transaction lets the records go."""
    pointer = tier.pointer
    if pointer.is_backup_failing:
        return _Wait(pointer.sequence, now_ms if former is None else former.since_ms)
    is_for_transaction = partition.is_leader and partition.last_stable_offset <= first_unsaved(partition, tier)
    if former is None or former.sequence != pointer.sequence:
        return _Wait(pointer.sequence, now_ms, is_for_transaction)
    is_let_go = former.is_for_transaction and partition.is_leader and not is_for_transaction
    return _Wait(pointer.sequence, now_ms if is_let_go else former.since_ms, is_for_transaction)


def _late_text(late: Sequence[tuple[_Wait, Partition]], broker: str, now_ms: int) -> str:
    """Describe the longest wait. Those for a backup come before those for a transaction, which has its own warning."""
    alike = [one for one in late if not one[0].is_for_transaction] or late
    wait, partition = min(alike, key=lambda one: one[0].since_ms)
    minutes, more = (now_ms - wait.since_ms) // 60_000, _more(len(alike))
    if wait.is_for_transaction:
        where = f"offset {partition.last_stable_offset} of partition {partition.name}{more} on {broker}"
        return f"an open transaction has kept the records from {where} out of the tier for {minutes} min"
    return f"no backup of partition {partition.name} has been completed for {minutes} min{more} on {broker}"


def _unreadable(tier: PartitionTier, now_ms: int) -> tuple[int, str] | None:
    """Return an offset that cannot be read from a tier, and the cause. A failed read does not hide a loss."""
    missing, finding = tier.pointer.missing_end_offset - 1, "the last backup has found its object missing"
    if tier.failure is not None and now_ms - tier.failure.since_ms >= UNREADABLE_MS:
        also = f"; for offset {missing}, {finding}" if tier.lacks_segments else ""
        return tier.failure.offset, tier.failure.text + also
    return (missing, finding) if tier.lacks_segments else None


def _more(count: int) -> str:
    return f" (and of {count - 1} more)" if count > 1 else ""
