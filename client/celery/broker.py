"""What AMQP's broker does for kombu: it keeps queues and bindings, and routes each message. One for each process.

All connections of a process with equal settings share a `Broker`, which stays open until the process ends. A forked
process makes its own, and never touches its parent's.
"""

import os
import threading
from functools import partial

from penstock import _system
from penstock.client import AccessDeniedError, BufferFullError, PenstockError, UnknownTopicError
from penstock.client.celery import backlog, messages, timeouts
from penstock.client.celery.bindings import StoredBindings
from penstock.client.celery.cluster import BINDINGS, BROADCAST, Cluster
from penstock.client.celery.log import warn_once
from penstock.client.celery.mailboxes import Mailboxes
from penstock.client.celery.messages import Payload
from penstock.client.celery.priority_topics import PriorityTopics
from penstock.client.celery.revocations import Revocations
from penstock.client.celery.routes import Binding
from penstock.client.celery.settings import Settings

MAILBOXES = ""
"""In a stored binding, this stands for the mailboxes of all processes. No queue of kombu has this name."""


class Broker:
    """The queues and exchanges under one prefix. Threads may share it. All calls may raise the client's errors."""

    def __init__(self, settings: Settings, *, is_forked: bool) -> None:
        self.cluster = Cluster(settings, is_forked=is_forked)
        self.mailboxes = Mailboxes(self.cluster)
        self.bindings = StoredBindings(self.cluster)
        self.priorities = PriorityTopics(self.cluster)
        self.revocations = Revocations(self.cluster)
        self._queues: set[str] = set()
        """The shared queues that this process has declared."""
        self._announced: set[str] = set()
        """The exchanges for which this process has stored that they have mailboxes."""

    def close(self) -> None:
        """Close all clients, except those of channels."""
        self.mailboxes.close()
        self.bindings.close()
        self.revocations.close()
        self.cluster.close()

    def connect(self, limit_ms: int | None = None) -> None:
        """Check that the cluster answers, and accepts the credentials. Each connection may have its own limit."""
        with timeouts.connecting(limit_ms):
            self.cluster.make_topic(self.cluster.names.bindings, BINDINGS)

    def declare(self, queue: str) -> None:
        """Create a shared queue if it is missing."""
        if queue not in self._queues:
            self.cluster.make_queue(queue)
            self.bindings.add(Binding.by_name(queue))
            self._queues.add(queue)

    def exists(self, queue: str) -> bool:
        """Return whether a shared queue was declared, and not deleted since."""
        return queue in self.bindings.current().match("", queue)

    def bind(self, binding: Binding) -> None:
        """Route the matching messages that any process publishes from now on to a queue or a mailbox."""
        if (box := self.mailboxes.get(binding.queue)) is None:
            self.declare(binding.queue)
            self.bindings.add(binding)
            return
        self.mailboxes.bind(box, binding)
        if binding.exchange not in self._announced:
            self.bindings.add(Binding(binding.exchange, "fanout", "", MAILBOXES))
            self._announced.add(binding.exchange)

    def unbind(self, binding: Binding) -> None:
        """Remove a binding."""
        if (box := self.mailboxes.get(binding.queue)) is None:
            self.bindings.remove(binding)
        else:
            self.mailboxes.unbind(box, binding)

    def delete(self, queue: str) -> None:
        """Remove a queue's bindings and messages. The topics stay, since workers of other processes may read them."""
        if (box := self.mailboxes.get(queue)) is not None:
            self.mailboxes.delete(box)
            return
        self._queues.discard(queue)
        if bindings := [binding for binding in self.bindings.current().all() if binding.queue == queue]:
            for binding in bindings:
                self.bindings.remove(binding)
            backlog.purge(self.cluster, queue, only_due=False)

    def publish(self, exchange: str, key: str, payload: Payload) -> None:
        """Send a message to all that are bound, and return when it is durable. Only events are not waited for."""
        self.revocations.on_publish(exchange, payload)
        queues, value = self._route(exchange, key, payload), messages.encode(payload)
        if not queues and not exchange.endswith(".pidbox"):  # Celery asks for workers also when there is none
            warn_once(f"messages to exchange {exchange!r} with routing key {key!r} are dropped: no queue is bound")
        for queue in queues - {MAILBOXES}:
            self._enqueue(queue, value, payload)
        if MAILBOXES in queues:
            self._broadcast(exchange, key, value, waits=not (exchange and messages.is_transient(payload)))

    def _route(self, exchange: str, key: str, payload: Payload) -> set[str]:
        if not exchange and key in self._queues:
            return {key}
        if not exchange and self.mailboxes.get(key) is not None:
            return {MAILBOXES}
        if not exchange and messages.is_task(payload):  # as with Redis, it waits for the queue's first worker
            self.declare(key)
            return {key}
        if messages.is_transient(payload) and self.bindings.recent().match(exchange, key) <= {MAILBOXES}:
            return {MAILBOXES}
        queues = self.bindings.current().match(exchange, key)
        return queues if exchange else queues - {MAILBOXES} or queues  # a name means one queue

    def _enqueue(self, queue: str, value: bytes, payload: Payload) -> None:
        try:
            self._append(queue, value, payload)
        except UnknownTopicError:  # somebody has deleted it
            self.cluster.make_queue(queue)
            self.priorities.forget(queue)
            self._append(queue, value, payload)

    def _append(self, queue: str, value: bytes, payload: Payload) -> None:
        names, delay = self.cluster.names, messages.delay_of(payload)
        ordinary, headers = (names.tasks(queue), []) if delay is None else (names.delayed(queue), [delay])
        topic = self.priorities.topic_for(queue, messages.priority_of(payload), is_delayed=delay is not None)
        send = partial(self.cluster.write, value=value, key=messages.key_of(payload), headers=headers)
        try:
            send(topic)
        except AccessDeniedError as error:
            if topic == ordinary:
                raise
            send(ordinary)
            self.priorities.refuse(queue, topic, error)

    def _broadcast(self, exchange: str, key: str, value: bytes, *, waits: bool) -> None:
        topic = self.cluster.names.broadcast(exchange)
        self.cluster.need_topic(topic, BROADCAST)
        try:
            if waits:
                self.cluster.write(topic, value, key=key.encode(), partition=0)
            else:  # a worker sends its events from its event loop, which must go on during an outage
                on_delivery = partial(self._on_delivery, topic)
                self.cluster.producer.send_nowait(topic, value, key=key.encode(), partition=0, on_delivery=on_delivery)
        except BufferFullError as error:
            self._on_delivery(topic, None, error)
        except UnknownTopicError as error:
            self.cluster.forget_topic(topic)
            raise ConnectionError(str(error)) from error  # kombu tries again

    def _on_delivery(self, topic: str, _: object, error: BaseException | None) -> None:
        if isinstance(error, UnknownTopicError):
            self.cluster.forget_topic(topic)
        if error is not None:
            why = error.reason.name if isinstance(error, PenstockError) else repr(error)
            warn_once(f"some messages to topic {topic!r} are lost: {why}")


_LOADED_IN = os.getpid()
"""A worker loads the transport before it forks its first children, and connects only afterwards."""
_brokers: dict[tuple[int, Settings], Broker] = {}
"""By the id of their process. Those of a parent are kept, because freeing them would call its gRPC."""
# Celery's signals hold this module until the interpreter's last collection, when gRPC can no longer free a channel.
_system.never_free(_brokers)
_locks: dict[int, threading.RLock] = {}
"""One for each process, since a thread of the parent may have held its lock at the fork."""


def broker_for(settings: Settings) -> Broker:
    """Return this process's broker for these settings."""
    pid = os.getpid()
    if (pid, settings) not in _brokers:
        with _locks.setdefault(pid, threading.RLock()):
            if (pid, settings) not in _brokers:
                _brokers[pid, settings] = Broker(settings, is_forked=pid != _LOADED_IN)
    return _brokers[pid, settings]


def close_brokers() -> None:
    """Close this process's brokers. Its connections must be closed before."""
    for key in [key for key in _brokers if key[0] == os.getpid()]:
        _brokers.pop(key).close()
