"""Converts a queue's settings to and from the API's form, and validates them against the cluster. Pure."""

from google.protobuf.duration_pb2 import Duration

from penstock.node.coordinators.queue.operations import check_count
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_QUEUE_TOPICS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.queues import QueueSettings, name_of_group, name_problem
from penstock.raft.metadata.topic_rules import dead_letter_topic_problem
from penstock.v1 import queue_service_pb2 as v1

_PLAIN = (
    "max_deliveries",
    "dead_letter_topic",
    "ordered",
    "start",
    "max_open",
    "lower_priority_percent",
    "include_priority_topics",
    "default_deliveries_named",
)
"""The settings that have the same name and type in both forms."""


def ms_of(duration: Duration) -> int:
    """Convert a duration to ms, even if its fields are out of range."""
    return duration.seconds * 1000 + duration.nanos // 1_000_000


def settings_message(settings: QueueSettings) -> v1.QueueSettings:
    """Return all settings, in the API's form."""
    message = v1.QueueSettings(
        **{name: getattr(settings, name) for name in _PLAIN}, priorities=dict(settings.priorities)
    )
    message.lease.FromMilliseconds(settings.lease_ms)
    if settings.start == v1.QUEUE_START_BY_DURATION:
        message.start_duration.FromMilliseconds(settings.start_duration_ms)
    return message


def changed_by(message: v1.QueueSettings, settings: QueueSettings, *, is_copy: bool = False) -> QueueSettings:
    """Return `settings`, overridden by the fields that the message sets. A copy sets all, named or not."""
    given = {name: getattr(message, name) for name in _PLAIN if message.HasField(name)}  # type: ignore[arg-type]  # ours
    if "max_deliveries" in given and not is_copy:
        given.setdefault("default_deliveries_named", True)
    if message.HasField("lease"):
        given["lease_ms"] = ms_of(message.lease)
    if message.HasField("start_duration"):
        given["start_duration_ms"] = ms_of(message.start_duration)
        given.setdefault("start", v1.QUEUE_START_BY_DURATION)
    check_count("priorities", len(message.priorities), 2 * MAX_QUEUE_TOPICS)  # it may replace them all
    priorities = dict(settings.priorities) | dict(message.priorities)
    return settings._replace(**given, priorities=tuple(sorted(one for one in priorities.items() if one[1])))


def check_name(image: MetadataImage, name: str) -> None:
    """Raise INVALID_QUEUE_NAME if no queue can have this name."""
    problem = name_problem(name) or (name_of_group(name) if name in image.groups else None)
    if problem is not None:
        raise PenstockError(Reason.INVALID_QUEUE_NAME, problem)


def check_dead_letter_topic(image: MetadataImage, name: str) -> None:
    """Raise an error if a topic would refuse dead letters, or lose them."""
    topic = image.topics.get(image.topic_ids.get(name, b""))
    if topic is None:
        raise PenstockError(Reason.UNKNOWN_TOPIC, f"the dead-letter topic {name!r} does not exist", {"topic": name})
    if problem := dead_letter_topic_problem(topic):
        raise PenstockError(Reason.INVALID_ARGUMENT, problem)
