"""Queues (Kafka's share groups) in the metadata image: names, ids and settings, and their stored form. Pure.

The values are frozen, so any thread may read them. The delivery state of records is in the topic __queues, not here.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol import limits
from penstock.protocol.varints import varint
from penstock.v1 import queue_service_pb2 as v1

_QUEUES_TAG = varint(pb.MetadataSnapshot.QUEUES_FIELD_NUMBER << 3 | 2)  # protobuf's wire type 2: length-delimited
_STARTS = frozenset(v1.QueueStart.values()) - {v1.QUEUE_START_UNSPECIFIED}


class QueueSettings(NamedTuple):
    """The settings of a queue. See v1.QueueSettings."""

    lease_ms: int = limits.DEFAULT_LEASE_MS
    max_deliveries: int = limits.DEFAULT_MAX_DELIVERIES
    dead_letter_topic: str = ""
    dead_letter_user: str = ""
    """The user who set the dead-letter topic. Dead letters are written with this user's rights."""
    dead_letter_host: str = ""
    ordered: bool = False
    start: int = v1.QUEUE_START_EARLIEST
    start_duration_ms: int = 0
    max_open: int = limits.DEFAULT_MAX_OPEN_JOBS
    kept: tuple[tuple[str, str], ...] = ()
    """Settings of Kafka's share groups that have no effect, sorted by name."""
    priorities: tuple[tuple[str, int], ...] = ()
    """The topics whose priority is not 0, sorted by name. The jobs of a higher one go first."""
    lower_priority_percent: int = 0
    include_priority_topics: bool = False
    paused: bool = False
    """The queue leases no jobs. The API has calls of its own for this, so that no change of settings ends a pause."""
    is_pause_copied: bool = False
    """A mirror has made the pause, and may end it."""
    default_deliveries_named: bool = False
    """`max_deliveries` was named although it has its default value. See `held_keys`."""


@dataclass(frozen=True)
class QueueInfo:
    """A queue."""

    name: str
    queue_id: int
    """Raft index of its creation. A queue that is deleted and created again is another one."""
    queue_epoch: int
    """Raft index of its last change. The next change must name it (compare-and-set)."""
    settings: QueueSettings

    @cached_property
    def priorities(self) -> Mapping[str, int]:
        """The priorities that are not 0, by the name of their topic."""
        return dict(self.settings.priorities)

    @cached_property
    def snapshot_field(self) -> bytes:
        """The queue as a field of MetadataSnapshot. Cached, because consensus stops while a snapshot is made."""
        record = pb.QueueRecord(
            name=self.name,
            queue_id=self.queue_id,
            queue_epoch=self.queue_epoch,
            settings=settings_record(self.settings),
        )
        data = record.SerializeToString(deterministic=True)
        return _QUEUES_TAG + varint(len(data)) + data


def queue_of(record: pb.QueueRecord) -> QueueInfo:
    """Read the stored form of a queue."""
    return QueueInfo(record.name, record.queue_id, record.queue_epoch, settings_of(record.settings))


def settings_record(settings: QueueSettings) -> pb.StoredQueueSettings:
    """Return the stored form of settings."""
    kept = [pb.KeptQueueSetting(name=name, value=value) for name, value in settings.kept]
    priorities = [pb.TopicPriority(topic=topic, priority=priority) for topic, priority in settings.priorities]
    values: dict[str, Any] = {**settings._asdict(), "kept": kept, "priorities": priorities}
    return pb.StoredQueueSettings(**values)


def settings_of(record: pb.StoredQueueSettings) -> QueueSettings:
    """Read the stored form of settings."""
    plain = {name: getattr(record, name) for name in QueueSettings._fields if name not in {"kept", "priorities"}}
    kept = tuple((one.name, one.value) for one in record.kept)
    return QueueSettings(**plain, kept=kept, priorities=tuple((one.topic, one.priority) for one in record.priorities))


def name_problem(name: str) -> str | None:
    """Return what is wrong with the name of a queue, or None."""
    if not name:
        return "the queue's name is empty: choose one"
    if len(name) > limits.MAX_QUEUE_NAME:
        return f"the queue's name has {len(name)} characters, the limit is {limits.MAX_QUEUE_NAME}"
    return None


def settings_problem(settings: QueueSettings) -> str | None:
    """Return what is wrong with settings, or None. Checks only what does not depend on the cluster's state."""
    for name, value, least, most in (
        ("the lease in ms", settings.lease_ms, limits.MIN_LEASE_MS, limits.MAX_LEASE_MS),
        ("max_deliveries", settings.max_deliveries, 1, limits.MAX_DELIVERIES),
        ("max_open", settings.max_open, 1, limits.MAX_OPEN_JOBS),
        ("start_duration in ms", settings.start_duration_ms, 0, limits.MAX_DURATION_MS),
        ("the length of dead_letter_topic", len(settings.dead_letter_topic), 0, limits.MAX_TOPIC_NAME),
        ("the number of settings without effect", len(settings.kept), 0, limits.MAX_KEPT_QUEUE_SETTINGS),
        *(("the length of a setting", len(text), 0, limits.MAX_KEPT_QUEUE_SETTING) for text in sum(settings.kept, ())),
        ("the number of topics with a priority", len(settings.priorities), 0, limits.MAX_QUEUE_TOPICS),
        ("lower_priority_percent", settings.lower_priority_percent, 0, limits.MAX_LOWER_PRIORITY_PERCENT),
    ):
        if not least <= value <= most:
            return f"{name} is {value}, not between {least} and {most}"
    if settings.is_pause_copied and not settings.paused:
        return "a queue that is not paused has no copied pause"
    if settings.start not in _STARTS:
        return "start is not one of EARLIEST, LATEST, BY_DURATION"
    return _priorities_problem(settings)


def _priorities_problem(settings: QueueSettings) -> str | None:
    most = limits.MAX_PRIORITY
    for topic, priority in settings.priorities:
        if problem := limits.topic_name_problem(topic):
            return f"a priority needs the name of a topic: {problem}"
        if not -most <= priority <= most:
            return f"the priority of topic {topic!r} is {priority}, not between {-most} and {most}"
        if topic == settings.dead_letter_topic:
            return f"topic {topic!r} cannot both have a priority and be the queue's dead-letter topic"
    return None


def name_of_queue(name: str) -> str:
    """Say why no group can have this name."""
    return f"{name!r} is a queue, and a consumer group cannot have its name: choose another one"


def name_of_group(name: str) -> str:
    """Say why no queue can have this name."""
    return f"{name!r} is a consumer group, and a queue cannot have its name: choose another one, or delete the group"
