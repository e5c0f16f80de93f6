"""Chooses the topic of a message by its priority, and makes that topic part of its queue when it is first used.

Invariant: a topic is chosen only if its queue gave it to all workers at most CHECK_S ago, as far as the cluster has
answered. Otherwise the message goes to the queue's ordinary topic. An operator's priority of a topic is never changed.
"""

import math
import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from penstock.client import PenstockError, QueueDescription, QueueSummary, UnknownQueueError
from penstock.client.celery import apps, priorities, timeouts
from penstock.client.celery.cluster import TASKS, Cluster
from penstock.client.celery.log import LOG
from penstock.client.celery.names import priority_of
from penstock.client.celery.priorities import Scale, Steps
from penstock.client.celery.settings import apps_of
from penstock.client.celery.shared_warnings import warn_once_for_all
from penstock.protocol.reasons import Reason

CHECK_S = 1.0
"""For how long a sender trusts a queue's settings. Somebody may delete the queue, and a worker create it anew."""
RETRY_S = 30.0
"""How long a sender waits before it asks again for what the cluster has refused, or looks again for a scale."""
SPARE_PARTITIONS = 8
"""What priorities leave of a quota, beside the queues that a program names: for events, commands and one more queue."""
_HOW_TO_TURN_ON = (
    "the priorities of tasks have no effect until they are turned on. Set priority_steps in broker_transport_options "
    "(0 goes first, as with Redis), or task_queue_max_priority (the highest goes first, as with RabbitMQ)"
)


@dataclass(slots=True)
class _Queue:
    """What a process knows of a queue. Threads may race here, which costs them a call to the cluster."""

    declared: Scale | None = None
    """The scale that this program has given it."""
    levels: frozenset[int] = frozenset()
    """The levels whose topics its settings name."""
    served: frozenset[str] = frozenset()
    """The topics with a priority whose tasks all its workers get."""
    is_consumed: bool = False
    needs_repair: bool = False
    """Its settings lack a topic that they had, or the marks of its consumer's scale."""
    checked_s: float = -math.inf
    refused_s: dict[str | None, float] = field(default_factory=dict)
    """When the cluster last refused a topic. None stands for a repair."""

    @property
    def marks(self) -> tuple[int, ...]:
        return () if self.declared is None else self.declared.marks

    def may_ask_for(self, topic: str | None) -> bool:
        return time.monotonic() - self.refused_s.get(topic, -math.inf) >= RETRY_S


class PriorityTopics:
    """The priorities of the shared queues, for one process. Threads may share it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._names = cluster.names
        self._queues: dict[str, _Queue] = {}
        self._has_logged_order = False
        cluster.on_described = self._on_described

    def declare(self, queue: str, max_priority: object) -> None:
        """Note a queue's `x-max-priority`."""
        try:
            scale = priorities.read_max_priority(max_priority)
        except ValueError as error:
            warn_once_for_all(f"queue {queue!r} has no priorities: {error}")
            return
        if self._cluster.settings.priority_steps:
            warn_once_for_all(
                "x-max-priority has no effect beside priority_steps or queue_order_strategy: 0 goes first"
            )
        else:
            self._known(queue).declared = scale

    def announce(self, queue: str) -> None:
        """Store a consumer's scale for senders that have none, and see to it that it gets all topics of priorities."""
        known = self._known(queue)
        known.is_consumed = True
        if known.marks:
            self._log_order()
            self._include(queue, None)

    def _log_order(self) -> None:
        """Say once which order applies. Redis ignores `x-max-priority`, so a program for it may have that by chance."""
        if self._has_logged_order:
            return
        self._has_logged_order, settings = True, self._cluster.settings
        if settings.priority_steps:
            LOG.info("priority 0 goes first, as with Redis")
        else:
            (LOG.warning if settings.has_redis_options else LOG.info)(
                "the highest priority goes first, as with RabbitMQ, since task_queue_max_priority or x-max-priority is "
                "set. For Redis's order, where 0 goes first, set priority_steps in broker_transport_options"
            )

    def topic_for(self, queue: str, priority: object, *, is_delayed: bool) -> str:
        """Return the topic for a message. It raises an error only if the limit of the caller's attempt has run out."""
        known, name = self._known(queue), self._names.delayed if is_delayed else self._names.tasks
        is_given = priorities.is_given(priority) if known.declared is None else known.declared.level(priority) != 0
        if is_given or known.served or known.needs_repair:
            self._check(queue)
        if not is_given or not (level := self._level(queue, priority)):
            return name(queue)
        topic = name(queue, level)
        if (topic not in known.served or topic in known.refused_s) and known.may_ask_for(topic):
            self._include(queue, topic)
        return topic if topic in known.served and topic not in known.refused_s else name(queue)

    def forget(self, queue: str) -> None:
        """Note that a topic of a queue has been deleted."""
        known = self._known(queue)
        known.served, known.checked_s = frozenset(), time.monotonic()

    def refuse(self, queue: str, topic: str | None, error: PenstockError) -> None:
        """Note that a topic cannot be used for now, so that its messages go to the ordinary one."""
        self._known(queue).refused_s[topic] = time.monotonic()
        text = f"tasks of queue {queue!r} go without their priority for now: {error}"
        warn_once_for_all(text, key=f"{self._names.queue(queue)} {error.reason.name}")

    def _known(self, queue: str) -> _Queue:
        if (known := self._queues.get(queue)) is None:
            steps = self._cluster.settings.priority_steps
            known = self._queues.setdefault(queue, _Queue(Steps(steps) if steps else None))
        return known

    def _level(self, queue: str, priority: object) -> int:
        known = self._known(queue)
        if (scale := known.declared or priorities.scale_of(known.levels)) is None:
            warn_once_for_all(_HOW_TO_TURN_ON)
            return 0
        level = scale.level(priority)
        if (allowed := priorities.within_limit(level, known.levels)) != level:
            most = priorities.MAX_LEVELS
            warn_once_for_all(f"queue {queue!r} has {most} priorities already: others count as the next lower one")
        return allowed

    def _check(self, queue: str) -> None:
        """Read the queue's settings again if they are old. Without an answer, the topic's leader may still give one."""
        known = self._known(queue)
        if time.monotonic() - known.checked_s >= (CHECK_S if known.declared or known.levels else RETRY_S):
            try:
                self._read(queue)
            except PenstockError as error:
                _raise_if_out_of_time(error)
                known.checked_s = time.monotonic()
            else:
                self._repair(queue)

    def _on_described(self, queue: str, described: QueueDescription) -> None:
        if self._known(queue).is_consumed and described.summary.error is None:
            self._learn(queue, described.summary)
            self._repair(queue)

    def _repair(self, queue: str) -> None:
        known = self._known(queue)
        if known.needs_repair and known.may_ask_for(None):
            self._include(queue, None)

    def _read(self, queue: str) -> QueueSummary:
        name = self._names.queue(queue)
        try:
            summary = self._cluster.admin.describe_queue(name).summary
        except UnknownQueueError:
            self._cluster.make_queue(queue)
            summary = self._cluster.admin.describe_queue(name).summary
        if summary.error is not None:
            raise summary.error
        self._learn(queue, summary)
        return summary

    def _learn(self, queue: str, summary: QueueSummary) -> None:
        known, settings = self._known(queue), summary.settings
        named = {topic for topic in settings.priorities if self._names.has_priority(topic, queue)}
        served = frozenset(named.intersection(summary.topics) if settings.include_priority_topics else ())
        known.levels, known.checked_s = frozenset(map(priority_of, named)), time.monotonic()
        known.needs_repair |= not known.served <= served or (known.is_consumed and not known.levels >= set(known.marks))
        known.served = served

    def _include(self, queue: str, topic: str | None) -> None:
        """Have the queue give its workers this topic, and all others of its priorities that exist."""
        known = self._known(queue)
        try:
            stored = self._read(queue).settings.priorities
            with timeouts.changing():
                self._alter(queue, topic, stored)
        except PenstockError as error:
            _raise_if_out_of_time(error)
            self.refuse(queue, topic, error)
        else:
            known.needs_repair = False
            known.refused_s.pop(topic, None)

    def _alter(self, queue: str, topic: str | None, stored: Mapping[str, int]) -> None:
        known, marked = self._known(queue), {self._names.tasks(queue, level) for level in self._known(queue).marks}
        topics = {one.name for one in self._cluster.admin.list_topics()}
        if topic is not None and topic not in topics:
            self._set(queue, {}, validate_only=True)  # before a topic is made that would be of no use
            self._check_quota(topic, topics)
            self._cluster.make_topic(topic, TASKS)
        wanted = {one for one in topics | {topic} if one is not None and self._names.has_priority(one, queue)}
        if not (wanted <= known.served and marked <= stored.keys() and topic in {None, *topics}):
            self._set(queue, {one: priority_of(one) for one in wanted | marked if one not in stored})
            self._read(queue)  # the change has made the queue begin in the topics that exist
        if topic is not None and topic not in known.served:
            raise PenstockError(Reason.QUEUE_LIMIT, f"the queue has not begun to read topic {topic!r}")

    def _check_quota(self, topic: str, topics: set[str]) -> None:
        """Refuse a topic that would take the quota of those without which the program stops."""
        settings = self._cluster.settings
        for quota in self._cluster.admin.list_prefix_quotas():
            if quota.key == "partitions" and topic.startswith(quota.prefix):
                queues = {
                    queue for app in apps_of(settings.bootstrap, settings.prefix) for queue in apps.queues_of(app)
                }
                needed = {name for one in queues for name in (*self._cluster.topics_of(one), self._names.dead(one))}
                if (least := (quota.used or 0) + len(needed - topics) + SPARE_PARTITIONS + 1) > quota.limit:
                    text = f"prefix {quota.prefix!r} has the quota partitions={quota.limit}, and needs {least} or more"
                    raise PenstockError(Reason.QUEUE_LIMIT, text)

    def _set(self, queue: str, added: Mapping[str, int], *, validate_only: bool = False) -> None:
        self._cluster.admin.alter_queue(
            self._names.queue(queue), priorities=added, include_priority_topics=True, validate_only=validate_only
        )


def _raise_if_out_of_time(error: PenstockError) -> None:
    if isinstance(error, timeouts.TIMED_OUT) and timeouts.current_ms() is not None:
        raise error
