"""The settings of a queue's worker, and the check that the queue's own settings agree with them. Pure."""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, NamedTuple

from penstock.client.checks import between, invalid, shortened
from penstock.client.consumer.group.options import MAX_POLL_INTERVAL_MS, GroupConfig, subscribed
from penstock.client.errors import InvalidRequestError
from penstock.protocol import limits
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb

QUEUE_BACKOFF_MS, QUEUE_MAX_BACKOFF_MS = 20_000, 600_000
"""The default waits of a queue's jobs. Five attempts span 2.5 to 5 minutes, and so outlast a restart of a database."""
STARTS = {"earliest": pb.QUEUE_START_EARLIEST, "latest": pb.QUEUE_START_LATEST}
MAX_AUTO_EXTEND_MS = 7 * 86_400_000
_SHARED = ("topics", "client_id", "max_poll_interval_ms")
"""The settings of groups that queues have too."""
_OF_LOGS = ("on_divergence", "check_crc", "max_response_bytes", "rack")
"""The settings that apply only to consumers that read partitions themselves, and so not to a queue."""


@dataclass(frozen=True, slots=True)
class QueueConfig:
    """The settings that a queue's worker needs, checked. `Consumer` explains them."""

    queue: str
    topics: tuple[str, ...]
    client_id: str | None = None
    max_poll_interval_ms: int = 300_000
    lease_ms: int | None = None
    ordered: bool | None = None
    start: Any = None
    auto_extend_ms: int | None = None

    def __post_init__(self) -> None:
        """Refuse what cannot work."""
        if not _is_name(self.queue, limits.MAX_QUEUE_NAME):
            text = f"queue is {self.queue!r}, not 1 to {limits.MAX_QUEUE_NAME} characters"
            raise InvalidRequestError(Reason.INVALID_QUEUE_NAME, text)
        if not self.topics:
            raise invalid("a queue's worker needs topics to take jobs from: give topics=[...]")
        name = self.client_id
        if name is not None and not _is_name(name, limits.MAX_WORKER_NAME):
            raise invalid(f"client_id is {name!r}, not 1 to {limits.MAX_WORKER_NAME} characters")
        between("max_poll_interval_ms", self.max_poll_interval_ms, 100, MAX_POLL_INTERVAL_MS)
        if self.lease_ms is not None:
            between("lease_ms", self.lease_ms, limits.MIN_LEASE_MS, limits.MAX_LEASE_MS)
        if self.auto_extend_ms is not None:
            between("auto_extend_ms", self.auto_extend_ms, 1, MAX_AUTO_EXTEND_MS)
        if not (self.ordered is None or isinstance(self.ordered, bool)):
            raise invalid(f"ordered is {self.ordered!r}, not True, False or None")
        if self.start is not None and self.start not in STARTS:
            raise invalid("a queue's start is 'earliest' or 'latest': `penstock queue reset` moves it to a time")

    def job_timeout_ms(self, lease_ms: int) -> int:
        """Return how long a job may take if the program names no limit."""
        return self.max_poll_interval_ms + lease_ms

    @property
    def needs(self) -> QueueNeeds:
        """What these settings need of the queue."""
        return QueueNeeds(self.ordered, self.start)


def _is_name(name: object, most: int) -> bool:
    return isinstance(name, str) and 0 < len(name) <= most and shortened(name, 4 * most) == name


def split_queue(options: Mapping[str, Any], plain: object) -> tuple[dict[str, Any], QueueConfig | None]:
    """Separate the settings of a queue from the others. `plain` is a ConsumerConfig with the default values.

    Raises InvalidRequestError for a queue's settings without a queue, and for settings that do not apply to a queue.
    """
    other_options = dict(options)
    queue_options = {name: other_options.pop(name, None) for name in ("queue", "lease_ms", "ordered", "auto_extend_ms")}
    if queue_options["queue"] is None:
        if given := [name for name, value in queue_options.items() if value is not None]:
            raise invalid(f"{', '.join(given)} can be set for a queue only: give queue=..., or leave that out")
        return other_options, None
    if other_options["group"] is not None:
        raise invalid("a consumer is a member of a group or a worker of a queue: give group or queue, not both")
    defaults = {field.name: field.default for field in fields(GroupConfig) if field.name != "group"}
    defaults |= {name: getattr(plain, name) for name in _OF_LOGS}
    queue_options |= {name: other_options.pop(name) for name in _SHARED}
    if given := sorted(name for name, default in defaults.items() if other_options.get(name, default) != default):
        raise invalid(f"{', '.join(given)} cannot be set for a queue, whose workers have leases and no partitions")
    queue_options["topics"] = subscribed(queue_options["topics"], None).topics
    return other_options, QueueConfig(**queue_options, start=other_options["start"])


class QueueNeeds(NamedTuple):
    """What a worker needs of its queue's settings. A field that is None accepts any value."""

    ordered: bool | None = None
    start: str | None = None
    dead_letter_topic: str | None = None
    deliveries: int = 1
    """The minimum for the queue's `max_deliveries`."""
    may_alter: bool = False
    """Whether the worker raises `max_deliveries` to that minimum."""

    def settings(self) -> pb.QueueSettings | None:
        """Return the settings with which to create the queue, or None if the defaults will do."""
        settings = pb.QueueSettings(dead_letter_topic=self.dead_letter_topic, ordered=self.ordered or None)
        if self.start == "latest":
            settings.start = STARTS[self.start]
        if self.deliveries > limits.DEFAULT_MAX_DELIVERIES:  # never fewer: a low limit makes suspects run alone
            settings.max_deliveries = self.deliveries
        return settings if settings.ListFields() else None

    def command(self, queue: str) -> str:
        """Return the command that creates such a queue."""
        words = ["penstock", "queue", "create", queue]
        words += ["--dead-letter-topic", self.dead_letter_topic] if self.dead_letter_topic else []
        words += ["--max-deliveries", str(self.deliveries)] if self.deliveries > limits.DEFAULT_MAX_DELIVERIES else []
        words += ["--ordered"] if self.ordered else []
        words += ["--start", "latest"] if self.start == "latest" else []
        return shlex.join(words)


def check_fits(config: QueueConfig, needs: QueueNeeds, queue: pb.QueueSummary) -> None:
    """Raise InvalidRequestError if the queue's settings contradict what is needed."""
    actual, problems = queue.settings, list[str]()
    alter = f"penstock queue alter {shlex.quote(config.queue)}"
    if needs.ordered is not None and needs.ordered != actual.ordered:
        what = "ordered" if actual.ordered else "not ordered"
        change = f"{alter} --{'' if needs.ordered else 'no-'}ordered"
        problems.append(f"it is {what}, and the consumer has ordered={needs.ordered} (`{change}`)")
    if needs.dead_letter_topic not in {None, actual.dead_letter_topic}:
        what = (
            f"the dead-letter topic {actual.dead_letter_topic!r}"
            if actual.dead_letter_topic
            else "no named dead-letter topic"
        )
        change = f"{alter} --dead-letter-topic {shlex.quote(needs.dead_letter_topic or '')}"
        problems.append(f"it has {what}, and the policy names {needs.dead_letter_topic!r} (`{change}`)")
    if needs.deliveries > actual.max_deliveries:
        what = f"it gives a job up after {actual.max_deliveries} deliveries"
        change = f"{alter} --max-deliveries {needs.deliveries}"
        problems.append(f"{what}, and the policy has {needs.deliveries} attempts (`{change}`, or `alter_queue=True`)")
    new_topics = [topic for topic in config.topics if topic not in queue.topics]
    if new_topics and needs.start is not None and STARTS[needs.start] != actual.start:
        change = f"{alter} --start {needs.start}"
        problems.append(f"it would not begin in topic {new_topics[0]!r} at the {needs.start} record (`{change}`)")
    if problems:
        raise invalid(f"queue {config.queue!r} does not fit this worker: {'; '.join(problems)}")
