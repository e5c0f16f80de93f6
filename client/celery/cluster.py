"""One process's clients of a cluster, and the topics and queues that the transport creates there.

Never changes a topic or a queue that exists, so an operator's settings stay, and never deletes one. Only
`PriorityTopics` adds to a queue's settings, and a worker ends the expiry that a dead-letter topic has from 0.21.
"""

from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from typing import Any, NamedTuple

from penstock.client import (
    OutcomeUnknownError,
    PenstockError,
    QueueDescription,
    QueueExistsError,
    TopicDescription,
    TopicExistsError,
    UnknownQueueError,
    UnknownTopicError,
    blocking,
)
from penstock.client.celery import apps, timeouts
from penstock.client.celery.log import warn_once
from penstock.client.celery.names import Names
from penstock.client.celery.settings import Settings
from penstock.protocol.printable import command_line

PUBLISH_TIMEOUT_MS = 120_000
"""The default of the option `publish_timeout_ms`, which is the producer's own."""
FINISHED_MS = 3_600_000
"""How long the record of a finished task is kept, counted from its sending."""
FORMER_DEAD_MS = 7 * 86_400_000
"""The retention with which versions up to 0.21 created dead-letter topics."""
BROADCAST_MS = 600_000
"""How long events, commands and replies are kept. Their readers are there already, and need only survive an outage."""
# Each limit is named, since the defaults for new topics of a node before 0.23 could delete a task that still waits.
_KEPT = {"cleanup_policy": "delete", "retention_ms": None, "retention_bytes": 0}
TASKS = _KEPT | {"finished_retention_ms": FINISHED_MS}
DEAD = TASKS  # a letter is finished when its task has been retried and is done
BROADCAST = _KEPT | {"retention_ms": BROADCAST_MS}
BINDINGS = _KEPT | {"cleanup_policy": "compact"}


class _Clients(NamedTuple):
    """The clients with one timeout. Each starts with its first call."""

    admin: blocking.Admin
    producer: blocking.Producer[bytes, bytes]


class Cluster:
    """A producer and an admin client, which threads may share. All calls may raise the client's errors."""

    def __init__(self, settings: Settings, *, is_forked: bool) -> None:
        """Open the clients. `is_forked` says that a parent process has loaded the transport, as a worker does.

        Without timeouts, the clients soon give up on a cluster that they have never reached, as its address may be
        wrong. A forked process waits for it. Otherwise an outage would make a new child's retry a dead letter.
        """
        self.settings = settings
        self.names = Names(settings.prefix)
        self.on_described: Callable[[str, QueueDescription], None] = lambda _queue, _described: None
        """Is given each result of `describe`."""
        self._credentials = settings.credentials()
        self._timeout_ms = settings.publish_timeout_ms or (PUBLISH_TIMEOUT_MS if is_forked else None)
        self._clients = {self._timeout_ms: self._open(self._timeout_ms)}
        """By their timeout."""
        self._topics: set[str] = set()
        """The topics that were seen to exist."""

    def _open(self, timeout_ms: int | None) -> _Clients:
        bootstrap, credentials = self.settings.bootstrap, self._credentials
        clients = _Clients(
            blocking.Admin(bootstrap, credentials=credentials, timeout_ms=timeout_ms),
            blocking.Producer(bootstrap, credentials=credentials, delivery_timeout_ms=timeout_ms, holds_commits=False),
        )
        clients.admin.open()
        clients.producer.open()
        return clients

    def _current(self) -> _Clients:
        timeout_ms = timeouts.current_ms() or self._timeout_ms
        return self._clients.get(timeout_ms) or self._clients.setdefault(timeout_ms, self._open(timeout_ms))

    @property
    def admin(self) -> blocking.Admin:
        """The admin client with the timeout of the caller's attempt."""
        return self._current().admin

    @property
    def producer(self) -> blocking.Producer[bytes, bytes]:
        """The producer with the timeout of the caller's attempt."""
        return self._current().producer

    def close(self) -> None:
        """Deliver what was sent, and close the clients."""
        with ExitStack() as stack:
            for admin, producer in list(self._clients.values()):
                stack.callback(admin.close)
                stack.callback(producer.close)

    def write(self, topic: str, value: bytes | None, **fields: Any) -> None:
        """Send a record, and return when it is durable. `fields` are those of the producer's `send_and_wait`.

        Raises UnknownTopicError also if the topic is deleted before the answer comes: the record is gone either way.
        """
        try:
            self.producer.send_and_wait(topic, value, **fields)
        except OutcomeUnknownError as error:
            if isinstance(error.__cause__, UnknownTopicError):
                raise error.__cause__ from None
            raise

    def consumer(self, **settings: Any) -> blocking.Consumer[bytes, bytes]:
        """Open a consumer, which the caller must close."""
        consumer: blocking.Consumer[bytes, bytes]
        consumer = blocking.Consumer(self.settings.bootstrap, credentials=self._credentials, **settings)
        consumer.open()
        return consumer

    def need_topic(self, name: str, config: Mapping[str, Any]) -> None:
        """Create a topic if it is missing. Asks the cluster only the first time."""
        if name not in self._topics:
            self.make_topic(name, config)

    def make_topic(self, name: str, config: Mapping[str, Any]) -> TopicDescription | None:
        """Create a topic if it is missing, or else return it. A topic that exists needs no right to create it."""
        self._topics.discard(name)
        found = None
        try:
            found = self.admin.describe_topic(name)
        except UnknownTopicError:
            with suppress(TopicExistsError), timeouts.changing():
                self.admin.create_topic(name, partitions=1, config=config)
        self._topics.add(name)
        return found

    def _keep_letters(self, topic: TopicDescription) -> None:
        """End the expiry of dead letters if it is not the operator's. The topic then differs, so this happens once."""
        if (topic.config.retention_ms, topic.config.finished_retention_ms) != (FORMER_DEAD_MS, None):
            return
        try:
            with timeouts.changing():
                self.admin.alter_topic(topic.name, {"retention_ms": None, "finished_retention_ms": FINISHED_MS})
        except PenstockError as error:
            options = f"--config retention_ms=none --config finished_retention_ms={FINISHED_MS}"
            alter = command_line("penstock topic alter", topic.name, options=options)
            warn_once(f"dead letters expire after 7 days. To keep them, run `{alter}`. This worker cannot: {error}")

    def forget_topic(self, name: str) -> None:
        """Note that a topic may have been deleted."""
        self._topics.discard(name)

    def topics_of(self, queue: str) -> list[str]:
        """Return the topics whose records are the jobs of one of kombu's queues."""
        return [self.names.tasks(queue), self.names.delayed(queue)]

    def make_queue(self, queue: str) -> None:
        """Create what is missing of one of kombu's queues."""
        topics, dead = self.topics_of(queue), self.names.dead(queue)
        for topic in topics:
            self.make_topic(topic, TASKS)
        if (letters := self.make_topic(dead, DEAD)) is not None and apps.is_worker():
            self._keep_letters(letters)
        name, deliveries = self.names.queue(queue), self.settings.max_deliveries
        with timeouts.changing():
            try:
                self.admin.describe_queue(name)
            except UnknownQueueError:
                with suppress(QueueExistsError):
                    self.admin.create_queue(name, topics, dead_letter_topic=dead, max_deliveries=deliveries)

    def describe(self, queue: str) -> QueueDescription:
        """Describe one of kombu's queues. A worker does so from time to time."""
        described = self.admin.describe_queue(self.names.queue(queue))
        self.on_described(queue, described)
        return described
