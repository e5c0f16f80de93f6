"""Mailboxes: the queues of kombu that belong to one process, and exist only in its memory.

Celery has them for remote control, events and replies. Their messages are the records of one topic for each exchange,
with the routing key as the key. A process with a mailbox reads that topic from its end, and keeps what is bound. So a
process that is killed leaves nothing behind in the cluster.
"""

import json
import re
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from penstock.client import Record
from penstock.client.celery.cluster import Cluster
from penstock.client.celery.listener import Listener
from penstock.client.celery.log import warn_once
from penstock.client.celery.routes import Binding, Routes

MAX_MESSAGES = 100_000
"""A mailbox with this many messages drops its oldest for a new one."""
MAX_MAILBOXES = 10_000
"""Beyond this number, the mailbox without a consumer that was used longest ago is deleted."""
UNUSED_S = 86_400.0
"""A mailbox without a consumer is deleted after its queue's `expires`, or else after this time."""
SWEEP_S = 60.0
"""How often unused mailboxes are looked for, and listeners that no mailbox needs."""
SENT_MS = "penstock_sent_ms"
"""The property of a command in a mailbox that has the timestamp of its record. A worker may hear it much later."""
_OF_ONE_PROCESS = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|\.pidbox$")
"""What the names have that kombu and Celery make up for one process: a UUID, or an ending after a worker's name."""


def is_mailbox(queue: str, *, exclusive: bool, auto_delete: bool, expires: bool) -> bool:
    """Return whether a queue belongs to one process.

    `auto_delete` alone does not say so: workers may share such a queue, and each would run all its tasks.
    """
    is_private = _OF_ONE_PROCESS.search(queue) is not None
    return exclusive or (is_private and (auto_delete or expires))


def _with_time(record: Record[bytes, bytes]) -> bytes | None:
    try:
        payload = json.loads(record.value or b"")
        payload["properties"][SENT_MS] = record.timestamp_ms
        return json.dumps(payload).encode()
    except ValueError, LookupError, TypeError, RecursionError:  # its consumer says that it is no message
        return record.value


@dataclass(eq=False, slots=True)
class Mailbox:
    """The messages of one queue, as the values of their records."""

    name: str
    unused_s: float
    used_s: float = field(default_factory=time.monotonic)
    values: deque[bytes | None] = field(default_factory=lambda: deque(maxlen=MAX_MESSAGES))
    bindings: set[Binding] = field(default_factory=set)
    consumers: list[Callable[[], None]] = field(default_factory=list)
    """For each consumer, the function that wakes its connection."""

    def put(self, value: bytes | None, *, first: bool = False) -> None:
        """Add a message, and wake the consumers."""
        if len(self.values) == self.values.maxlen:
            warn_once(f"queue {self.name!r} has {len(self.values):,} unread messages, and drops one for each new one")
        (self.values.appendleft if first else self.values.append)(value)
        for wake in self.consumers.copy():
            wake()


class Mailboxes:
    """The mailboxes of this process, and a listener for each of their exchanges. Threads may share it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._lock = threading.RLock()
        """Held for each change. Listeners never take it."""
        self._boxes: dict[str, Mailbox] = {}
        self._routes = Routes()
        self._listeners: dict[str, Listener] = {}
        self._swept_s = time.monotonic()

    def close(self) -> None:
        """End the listeners."""
        with self._lock:
            while self._listeners:
                self._listeners.popitem()[1].close()

    def get(self, queue: str) -> Mailbox | None:
        """Return the mailbox of this name, if there is one."""
        return self._boxes.get(queue)

    def declare(self, queue: str, expires_s: float | None) -> Mailbox:
        """Return a mailbox, which is made if it is missing."""
        with self._lock:
            box = self._boxes.get(queue) or Mailbox(queue, expires_s or UNUSED_S)
            self._boxes[queue], box.used_s = box, time.monotonic()
            if len(self._boxes) > MAX_MAILBOXES or box.used_s - self._swept_s >= SWEEP_S:
                self._sweep(box)
            return box

    def bind(self, box: Mailbox, binding: Binding) -> None:
        """Give a mailbox the matching messages that are published from now on."""
        with self._lock:
            box.bindings.add(binding)
            self._routes.add(binding)
            if (exchange := binding.exchange) not in self._listeners:
                topic = self._cluster.names.broadcast(exchange)
                self._listeners[exchange] = Listener(self._cluster, topic, partial(self._on_record, exchange))

    def unbind(self, box: Mailbox, binding: Binding) -> None:
        """Remove a binding."""
        with self._lock:
            box.bindings.discard(binding)
            self._routes.discard(binding)

    def delete(self, box: Mailbox) -> None:
        """Remove a mailbox with its messages."""
        with self._lock:
            self._boxes.pop(box.name, None)
            for binding in box.bindings.copy():
                self.unbind(box, binding)

    def catch_up(self, box: Mailbox) -> None:
        """Wait until a mailbox has the messages that were durable before this call."""
        for exchange in {binding.exchange for binding in box.bindings.copy()}:
            if (listener := self._listeners.get(exchange)) is not None:
                listener.catch_up()

    def _on_record(self, exchange: str, record: Record[bytes, bytes]) -> None:
        is_command = exchange.endswith(".pidbox") and not exchange.startswith("reply.")
        value = _with_time(record) if is_command else record.value
        for queue in self._routes.match(exchange, (record.key or b"").decode(errors="replace")):
            if (box := self._boxes.get(queue)) is not None:
                box.put(value)

    def _sweep(self, spared: Mailbox) -> None:
        now_s = self._swept_s = time.monotonic()
        unused = [box for box in self._boxes.values() if not box.consumers and box is not spared]
        for box in sorted(unused, key=lambda box: box.used_s):
            if len(self._boxes) > MAX_MAILBOXES or now_s - box.used_s >= box.unused_s:
                self.delete(box)
        for exchange in self._listeners.keys() - {binding.exchange for binding in self._routes.all()}:
            self._listeners.pop(exchange).close()
