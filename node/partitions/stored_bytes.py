"""A node's part in the quota `stored_bytes` (ADR 109): what it counts, and which appends it refuses. No IO.

Each replica of a partition counts once. The copies that a move adds do not count until it is complete, and logs that
have moved away do not count, because a team cannot help either. A replica that is not in sync, as on a node that is
down or has a new disk, counts with the size of the first one that is: it will have that size when it has caught up.

At the quota, the writes that work off a backlog go on. From the hard limit on, and while the store of a replica is
nearly full, they get only a small allowance.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.internal.v1 import columns_pb2
from penstock.node.partitions.allowances import Charge, SharedAllowance, first_short_of_room, is_short_of_room
from penstock.node.partitions.backlog_writes import works_off_backlog
from penstock.node.partitions.requests import AppendRequest, DeadLetterAppend, FreeingLetterAppend
from penstock.protocol.batch import BatchHeader, InvalidBatchError
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import is_kafka
from penstock.protocol.kafka_records import decode_records, decode_some
from penstock.protocol.limits import MAX_COMPACTED_RECORDS_SIZE
from penstock.protocol.payload import kafka_data, record_batch_of, record_set_data
from penstock.protocol.prefix_quotas import QuotaKey, QuotaUsage, storing_prefix_of
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicInfo
from penstock.raft.metadata.prefix_usage import limited_prefixes, measured_usages
from penstock.storage import Log, PartitionKey
from penstock.storage.disk_space import DiskSpaceGuard
from penstock.storage.layout import BATCH_ROW_BYTES

MEASURE_INTERVAL_MS = 900
"""The logs are measured for the first heartbeat after this time, or after a change of topics, nodes or quotas."""
MAX_REMEMBERED_BATCHES = 1_000
"""The most refused batches of one topic that are recognized without reading them."""
OVERDRAFT_BYTES = 4 * 2**20
"""The allowance that all prefixes share at a leader. It is small, because a follower's store may be."""
OVERDRAFT_PERCENT = 2
"""It is at most this much of the leader's own capacity."""


class _CountedTopic(NamedTuple):
    topic: TopicInfo
    prefix: str | None
    logs: list[tuple[PartitionKey, int]]
    """This node's logs, and the number of replicas that each counts for."""


class StoredBytesMeter:
    """The sums of one node's logs by prefix. `log_of` looks a log up in the store, so no replica has to run yet."""

    def __init__(self, node_id: int, log_of: Callable[[PartitionKey], Log | None]) -> None:
        self._node_id, self._log_of = node_id, log_of
        self._basis: tuple[list[str], set[int]] = ([], set())  # the prefixes, and the live nodes
        self._topics: Mapping[bytes, TopicInfo] | None = None
        self._counted: dict[bytes, _CountedTopic] = {}
        self._sums: dict[str, int] = {}
        self._due_ms = 0

    def measure(self, image: MetadataImage, prefixes: list[str], now_ms: int) -> dict[str, int]:
        """Return the bytes of these sorted prefixes. Those without any are left out."""
        basis = (prefixes, {node_id for node_id, node in image.nodes.items() if not node.fenced})
        if basis != self._basis:
            self._basis, self._topics, self._counted = basis, None, {}
        if not prefixes:
            return {}
        if image.topics is not self._topics:
            self._topics, self._due_ms = image.topics, now_ms
            self._counted = {topic_id: self._count(topic) for topic_id, topic in image.topics.items()}
        if now_ms >= self._due_ms:
            self._sums, self._due_ms = self._sum(), now_ms + MEASURE_INTERVAL_MS
        return self._sums

    def _count(self, topic: TopicInfo) -> _CountedTopic:
        if (known := self._counted.get(topic.topic_id)) is not None and known.topic is topic:
            return known
        prefix = None if topic.internal else storing_prefix_of(topic.name, self._basis[0])
        own = [info for info in topic.partitions if self._node_id in info.replicas] if prefix else []
        logs = [(new(PartitionKey, (topic.topic_id, info.partition)), self._copies(info)) for info in own]
        return _CountedTopic(topic, prefix, logs)

    def _copies(self, info: PartitionInfo) -> int:
        if len(info.isr) == len(info.replicas) and not info.adding:  # the usual case, only faster
            return 1
        measured, original = info.isr or self._basis[1], info.original
        if self._node_id not in measured:
            return 0
        is_first = next(node_id for node_id in info.replicas if node_id in measured) == self._node_id
        return (self._node_id in original) + (sum(node_id not in measured for node_id in original) if is_first else 0)

    def _sum(self) -> dict[str, int]:
        sums, log_of = Counter[str](), self._log_of
        for _, prefix, logs in self._counted.values():
            if prefix is not None and logs:
                sums[prefix] += sum([copies * log.stored_bytes for key, copies in logs if (log := log_of(key))])
        return dict(+sums)


class OverdraftShare(Enum):
    """The writes of a prefix that are counted apart, so that one kind cannot keep the others out."""

    CLIENT = "tombstones, dead letters of consumers, and the messages of Celery's workers"
    QUEUE = "dead letters of queues"


class QuotaOverdraft:
    """What one node takes of the writes that work off backlogs at the hard limit, or for a nearly full store."""

    def __init__(self, node_id: int, room: DiskSpaceGuard, image: Callable[[], MetadataImage]) -> None:
        self._node_id, self._room, self._image = node_id, room, image
        self._allowance = SharedAllowance()

    def why_needed(self, usage: QuotaUsage, replicas: Iterable[int]) -> str:
        """Return why a partition gets such writes only from the allowance, or "" if it gets all."""
        if usage.is_at_hard_limit:
            return f"that is beyond its hard limit of {usage.hard_limit}"
        node_id = first_short_of_room(self._node_id, self._room, self._image().nodes, replicas)
        return "" if node_id is None else f"the store of broker {node_id} is nearly full"

    def admit(self, usage: QuotaUsage, request: AppendRequest) -> Charge | None:
        """Return how to count a batch, or None if the prefix's share has no room for it."""
        size_bytes = min(OVERDRAFT_BYTES, self._room.stats.capacity * OVERDRAFT_PERCENT // 100)
        owner = (usage.prefix, OverdraftShare.QUEUE if isinstance(request, DeadLetterAppend) else OverdraftShare.CLIENT)
        batch_bytes, frees_records = BATCH_ROW_BYTES + len(request.payload), type(request) is FreeingLetterAppend
        return self._allowance.admit(owner, usage.used or 0, size_bytes, batch_bytes, frees_records=frees_records)

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Renew the allowance of prefixes that are within their quota, and all if a store has room again."""
        if new.nodes is not old.nodes and _short_of_room(old) - _short_of_room(new):
            self._allowance = SharedAllowance()
        elif new.prefix_quotas is not old.prefix_quotas:
            used: dict[Hashable, int | None] = {
                (prefix, share): usage.used or 0
                for prefix, usage in _reached_usages(new).items()
                for share in OverdraftShare
            }
            self._allowance.follow(used.get)


@dataclass(frozen=True, slots=True)
class ReachedQuota:
    """The quota that keeps a topic from growing."""

    usage: QuotaUsage
    takes_tombstones: bool
    topic: str
    overdraft: QuotaOverdraft
    _refused: set[int] = field(default_factory=set, compare=False)
    """The hashes of batches that work off no backlog. Producers send them again and again, and they are read once."""

    def check(self, request: AppendRequest, partition_name: str, replicas: Iterable[int]) -> Charge | None:
        """Raise STORE_FULL, unless the batch works off a backlog. Return its charge if it needs the allowance."""
        charge = None
        if scarcity := self.overdraft.why_needed(self.usage, replicas):
            charge = self.overdraft.admit(self.usage, request)
            if charge is None:
                note = f"{scarcity}, so even dead letters, tombstones and Celery's workers wait"
                raise self._refusal(partition_name, note)
        if isinstance(request, DeadLetterAppend) or self._works_off_backlog(request):
            return charge
        raise self._refusal(partition_name)

    def _refusal(self, partition_name: str, note: str = "") -> PenstockError:
        text = f"partition {partition_name}: {self.usage.refusal(note=note)}"
        return PenstockError(Reason.STORE_FULL, text, self.usage.details())

    def _works_off_backlog(self, request: AppendRequest) -> bool:
        if (batch := hash(request.payload)) in self._refused:
            return False
        if self.takes_tombstones and _has_only_tombstones(request.header, request.payload):
            return True
        if works_off_backlog(self.topic, request.payload):
            return True
        if len(self._refused) >= MAX_REMEMBERED_BATCHES:
            self._refused.clear()
        self._refused.add(batch)
        return False


def reached_quotas(image: MetadataImage, overdraft: QuotaOverdraft) -> dict[bytes, ReachedQuota]:
    """Return the topics that must not grow, by id."""
    reached = _reached_usages(image)
    prefixes = limited_prefixes(image, QuotaKey.STORED_BYTES)
    return {
        topic.topic_id: ReachedQuota(reached[prefix], topic.config.compacts, topic.name, overdraft)
        for topic in (image.topics.values() if reached else ())
        if not topic.internal and (prefix := storing_prefix_of(topic.name, prefixes)) is not None and prefix in reached
    }


def _reached_usages(image: MetadataImage) -> dict[str, QuotaUsage]:
    usages = measured_usages(image)
    return {usage.prefix: usage for usage in usages if usage.key == QuotaKey.STORED_BYTES and usage.is_reached}


def _short_of_room(image: MetadataImage) -> set[int]:
    return {node_id for node_id, node in image.nodes.items() if is_short_of_room(node)}


def _has_only_tombstones(header: BatchHeader, payload: bytes) -> bool:
    try:
        if not is_kafka(payload):
            data = record_set_data(record_batch_of(payload), MAX_COMPACTED_RECORDS_SIZE)
            return not columns_pb2.RecordSetColumns.FromString(data).records.value
        data = kafka_data(payload, MAX_COMPACTED_RECORDS_SIZE)
        if decode_some(data, 0, 1)[0].values[0] is not None:  # the usual case, without reading all records
            return False
        return all(value is None for value in decode_records(data, header.record_count).values)
    except InvalidBatchError, DecodeError:
        return False
