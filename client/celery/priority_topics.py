"""Chooses the topic of a message by its priority, and makes that topic part of its queue when it is first used.

Invariant: a topic is chosen only if its queue gave it to all workers at most CHECK_S ago, as far as the cluster has
answered. Otherwise the message goes to the queue's ordinary topic. An operator's priority of a topic is never changed.
"""

import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from penstock.client import PenstockError, QueueSummary, UnknownQueueError
from penstock.client.celery import priorities
from penstock.client.celery.cluster import TASKS, Cluster
from penstock.client.celery.log import warn_once
from penstock.client.celery.names import priority_of
from penstock.client.celery.priorities import Scale, Steps
from penstock.protocol.reasons import Reason

CHECK_S = 1.0
"""For how long a sender trusts a queue's settings. Somebody may delete the queue, and a worker create it anew."""
RETRY_S = 30.0
"""How long a sender waits before it asks again for what the cluster has refused, or looks again for a scale."""


@dataclass(slots=True)
class _Queue:
    """What a process knows of a queue. Threads may race here, which costs them a call to the cluster."""

    declared: Scale | None = None
    """The scale that this program has given it."""
    levels: frozenset[int] = frozenset()
    """The levels whose topics its settings name."""
    served: frozenset[str] = frozenset()
    """The topics with a priority whose tasks all its workers get."""
    checked_s: float = float("-inf")
    refused_s: dict[str, float] = field(default_factory=dict)
    """When the cluster last refused a topic."""


class PriorityTopics:
    """The priorities of the shared queues, for one process. Threads may share it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._names = cluster.names
        self._queues: dict[str, _Queue] = {}

    def declare(self, queue: str, max_priority: object) -> None:
        """Note a queue's `x-max-priority`."""
        try:
            scale = priorities.read_max_priority(max_priority)
        except ValueError as error:
            warn_once(f"queue {queue!r} has no priorities: {error}")
            return
        if self._cluster.settings.priority_steps:
            warn_once("x-max-priority has no effect beside priority_steps or queue_order_strategy: 0 goes first")
        else:
            self._known(queue).declared = scale

    def announce(self, queue: str) -> None:
        """Store a consumer's scale for senders that have none, and see to it that it gets all topics of priorities."""
        known = self._known(queue)
        if known.declared is not None and known.declared.marks:
            self._include(queue, None)

    def topic_for(self, queue: str, priority: object, *, is_delayed: bool) -> str:
        """Return the topic for a message, which exists unless somebody has deleted it."""
        known, name = self._known(queue), self._names.delayed if is_delayed else self._names.tasks
        if not (priorities.is_given(priority) if known.declared is None else known.declared.level(priority)):
            return name(queue)
        self._check(queue, known)
        if (scale := known.declared or priorities.scale_of(known.levels)) is None:
            warn_once(
                f"the priorities of tasks have no effect in queue {queue!r}. To turn them on, set `priority_steps` in "
                "broker_transport_options (0 goes first, as with Redis), or task_queue_max_priority (the highest goes "
                "first, as with RabbitMQ)"
            )
            return name(queue)
        level = self._within_limit(queue, scale.level(priority))
        topic = name(queue, level)
        if level and topic not in known.served and time.monotonic() - known.refused_s.get(topic, -RETRY_S) >= RETRY_S:
            self._include(queue, topic)
        return topic if topic in known.served and topic not in known.refused_s else name(queue)

    def forget(self, queue: str) -> None:
        """Note that a queue or one of its topics has been deleted."""
        known = self._known(queue)
        known.served, known.checked_s = frozenset(), time.monotonic()

    def refuse(self, queue: str, topic: str | None, error: PenstockError) -> None:
        """Note that a topic cannot be used for now, so that its messages go to the ordinary one."""
        known = self._known(queue)
        if topic is not None:
            known.refused_s[topic] = time.monotonic()
            known.served -= {topic}
        warn_once(f"tasks of queue {queue!r} go without their priority for now: {error}")

    def _known(self, queue: str) -> _Queue:
        if (known := self._queues.get(queue)) is None:
            steps = self._cluster.settings.priority_steps
            known = self._queues.setdefault(queue, _Queue(Steps(steps) if steps else None))
        return known

    def _within_limit(self, queue: str, level: int) -> int:
        allowed = priorities.within_limit(level, self._known(queue).levels)
        if allowed != level:
            most = priorities.MAX_LEVELS
            warn_once(f"queue {queue!r} has {most} different priorities already: others count as the next lower one")
        return allowed

    def _check(self, queue: str, known: _Queue) -> None:
        """Read the queue's settings again if they are old, and repair them if they have lost a topic."""
        if time.monotonic() - known.checked_s < (CHECK_S if known.declared or known.levels else RETRY_S):
            return
        known.checked_s, served = time.monotonic(), known.served
        try:
            self._learn(queue, self._summary(queue))
        except PenstockError:  # the topic's leader may still answer
            return
        if not served <= known.served:
            self._include(queue, None)

    def _summary(self, queue: str) -> QueueSummary:
        try:
            summary = self._cluster.describe(queue).summary
        except UnknownQueueError:
            self._cluster.make_queue(queue)
            summary = self._cluster.describe(queue).summary
        if summary.error is not None:
            raise summary.error
        return summary

    def _learn(self, queue: str, summary: QueueSummary) -> None:
        known, settings = self._known(queue), summary.settings
        named = {topic for topic in settings.priorities if self._names.has_priority(topic, queue)}
        known.levels = frozenset(map(priority_of, named))
        known.served = frozenset(named.intersection(summary.topics) if settings.include_priority_topics else ())
        known.checked_s = time.monotonic()

    def _include(self, queue: str, topic: str | None) -> None:
        """Have the queue give its workers this topic, and all others of its priorities that exist."""
        known = self._known(queue)
        try:
            self._alter(queue, topic)
            known.refused_s.pop(topic or "", None)
        except PenstockError as error:
            self.refuse(queue, topic, error)

    def _alter(self, queue: str, topic: str | None) -> None:
        cluster, summary = self._cluster, self._summary(queue)
        self._learn(queue, summary)
        known, stored = self._known(queue), summary.settings.priorities
        marked = {self._names.tasks(queue, level) for level in (known.declared.marks if known.declared else ())}
        existing = {one.name for one in cluster.admin.list_topics() if self._names.has_priority(one.name, queue)}
        wanted = existing if topic is None else existing | {topic}
        if wanted == existing and wanted <= known.served and marked <= stored.keys():
            return
        added = {one: priority_of(one) for one in wanted | marked if one not in stored}
        if topic is not None and topic not in existing:
            self._set(queue, added, validate_only=True)  # a topic that is of no use would take up a quota
            cluster.make_topic(topic, TASKS)
        self._set(queue, added, validate_only=False)  # the queue begins in the topics that exist now
        self._learn(queue, self._summary(queue))
        if topic is not None and topic not in known.served:
            raise PenstockError(Reason.QUEUE_LIMIT, f"the queue has not begun to read topic {topic!r}")

    def _set(self, queue: str, added: Mapping[str, int], *, validate_only: bool) -> None:
        settings = self._cluster.admin.alter_queue(
            self._names.queue(queue), priorities=added, include_priority_topics=True, validate_only=validate_only
        )
        if not settings.include_priority_topics:  # a node ignores the settings that it does not know
            raise PenstockError(Reason.UNSUPPORTED, "priorities need version 0.21 or later on all nodes")
