"""kombu in the test's own process: connections, senders and consumers."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from kombu import Connection, Queue

from penstock.client import QueueCounts, blocking
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.sites import TRANSPORT, new_prefix, records, url_of
from tests.waiting import wait_until


class Inbox:
    """A consumer with a connection of its own, and the messages that it was given."""

    def __init__(self, connection: Connection, queues: list[Queue], prefetch: int | None) -> None:
        self.connection, self.messages = connection, list[Any]()
        self.consumer = connection.Consumer(queues, on_message=self.messages.append, prefetch_count=prefetch)
        self.consumer.consume()

    def drain(self) -> list[Any]:
        with suppress(TimeoutError):
            while True:
                self.connection.drain_events(timeout=0)
        return [message.payload for message in self.messages]

    def receive(self, count: int) -> list[Any]:
        """Wait until so many messages have come in all, and return their bodies."""
        return wait_until(self.drain, lambda bodies: len(bodies) >= count, what=f"{count} messages")

    def drain_for(self, seconds: float) -> list[Any]:
        """For claims about the passing of time itself."""
        until_s = time.monotonic() + seconds
        return wait_until(self.drain, lambda _: time.monotonic() >= until_s)


class Messaging:
    def __init__(self, cluster: DevCluster, stack: ExitStack) -> None:
        self.cluster, self.prefix, self._stack = cluster, new_prefix(), stack
        self.admin = stack.enter_context(blocking.Admin(cluster.bootstrap))
        self.sender = self.connect()

    def connect(self, **options: Any) -> Connection:
        url = url_of(self.cluster, self.prefix)
        connection = Connection(url, transport=TRANSPORT, transport_options=options)
        return self._stack.enter_context(connection)

    def inbox(self, *queues: str | Queue, prefetch: int | None = None, **options: Any) -> Inbox:
        return Inbox(self.connect(**options), [Queue(one) if isinstance(one, str) else one for one in queues], prefetch)

    def send(self, *bodies: object, queue: str = "jobs", delay_s: float | None = None, **options: Any) -> None:
        """Send messages with the headers of tasks."""
        eta = None if delay_s is None else (datetime.now(UTC) + timedelta(seconds=delay_s)).isoformat()
        for body in bodies:
            headers = {"task": "work", "id": str(body), "eta": eta}
            self.sender.Producer().publish(body, routing_key=queue, headers=headers, serializer="json", **options)

    def counts(self, queue: str = "jobs") -> QueueCounts | None:
        return self.admin.describe_queue(f"{self.prefix}.{queue}").summary.counts

    def await_counts(self, queue: str = "jobs", **expected: int) -> None:
        def holds(counts: QueueCounts | None) -> bool:
            return all(getattr(counts, name, None) == value for name, value in expected.items())

        wait_until(lambda: self.counts(queue), holds, what=f"queue {queue} has {expected}")

    def dead(self, count: int, queue: str = "jobs") -> list[Any]:
        topic = f"{self.prefix}.dead.{queue}"
        return wait_until(lambda: records(self.cluster, topic), lambda found: len(found) >= count)


@contextmanager
def open_messaging(cluster: DevCluster) -> Iterator[Messaging]:
    with ExitStack() as stack:
        yield Messaging(cluster, stack)
