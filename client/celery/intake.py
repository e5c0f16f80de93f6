"""The threads around a channel's `Prefetch`: one for each queue, which takes jobs while there is room.

Invariant: `Prefetch` is used only under the lock, and nobody waits for the cluster under it. The consumers
of all queues share one `Separation`, which keeps suspects apart before they get here. Only their event loop uses it.
"""

import shlex
import threading
import time
from collections.abc import Callable
from functools import partial

from kombu.utils.compat import detect_environment

from penstock.client import LeaseLostError, PenstockError, UnknownQueueError, UnknownTopicError
from penstock.client.celery import messages
from penstock.client.celery.cluster import Cluster
from penstock.client.celery.feed import RENEW_S, REPEAT_S, Feed, Outcome, Taken
from penstock.client.celery.log import LOG
from penstock.client.celery.messages import Payload
from penstock.client.celery.prefetch import Held, Prefetch
from penstock.client.consumer.queue.jobs import Lease
from penstock.client.consumer.queue.suspects import Separation

POLL_S = 1.0
"""How long a thread waits for jobs. Closing may take this long."""
GET_S = 0.5
"""How long `get` waits, since a queue needs a moment to see a new record."""
RETRY_S = 2.0
"""The pause after an error."""
CLOSE_S = 40.0
"""How long closing waits for a thread. That is longer than the client waits for a cluster that does not answer."""
_LAST = "a task of queue %r has its last delivery, number %d. If it has killed workers, this one runs it alone"
_WAITS = (
    "a task of queue %r may have killed a worker, so this one takes no tasks until those that it holds have ended. If "
    "that takes too long, start a worker with `-Q %s`"
)


class Intake:
    """The jobs of one channel in one process. Threads may share it."""

    def __init__(self, cluster: Cluster, wake: Callable[[], None]) -> None:
        self._cluster = cluster
        self._wake = wake
        """Tells the connection that `next` may have a message."""
        self._changed = threading.Condition()
        self._prefetch = Prefetch[Taken]()
        self._separation = Separation()
        self._feeds: dict[str, Feed] = {}
        self._threads: list[threading.Thread] = []
        self._closed = threading.Event()
        self._next_warning_s: dict[str, float] = {}
        """For each queue, when its thread may say again that a suspect waits."""

    def close(self, *, has_failed: bool) -> None:
        """Put all jobs back, and wait until the settlements are durable.

        If the program has failed, a job that it was handed may be why. So those count as suspects.
        """
        with self._changed:
            self._prefetch.consumed.clear()
            for one in list(self._prefetch.held.values()):
                self._prefetch.remove(one.tag)
                if not has_failed or one.handed_s is None:
                    one.job.settle("untouched")
            self._closed.set()
            self._changed.notify_all()
        for thread in self._threads:
            thread.join(CLOSE_S)

    def set_limit(self, limit: int) -> None:
        """Set how many jobs may be handed out and not settled. 0 is no limit."""
        with self._changed:
            self._prefetch.limit = limit
            self._changed.notify_all()
        self._wake()

    def consume(self, queue: str) -> None:
        """Begin to take the jobs of a queue."""
        with self._changed:
            self._feed(queue)
            self._prefetch.consumed.add(queue)
            self._changed.notify_all()

    def cancel(self, queue: str) -> None:
        """Take no more jobs of a queue. Those that were handed out stay, and may still be settled."""
        with self._changed:
            self._prefetch.consumed.discard(queue)
            self._put_back_unwanted(queue)

    def next(self) -> tuple[str, Payload] | None:
        """Hand out a message with its queue, if one is ready. Never waits."""
        with self._changed:
            if (one := self._prefetch.hand_out(time.monotonic())) is None:
                return None
            if (job := one.job.job).lease.is_last and job.deliveries > 1:
                LOG.warning(_LAST, one.queue, job.deliveries)
            if self._prefetch.wanted(one.queue):
                self._changed.notify_all()
            return one.queue, one.job.payload

    def get(self, queue: str) -> Payload | None:
        """Take one message and hand it out, whatever the limit is. Raises the client's errors."""
        with self._changed:
            feed = self._feed(queue)
        for taken in feed.take(1, GET_S):
            one = _held(queue, taken)
            with self._changed:
                self._prefetch.held[one.tag], one.handed_s = one, one.arrived_s
            return taken.payload
        return None

    def lease_of(self, tag: str) -> Lease | None:
        """Return the lease of a message that is not settled."""
        with self._changed:
            return None if (one := self._prefetch.held.get(tag)) is None else one.job.job.lease

    def settle(self, tag: str, outcome: Outcome) -> None:
        """Settle a message in the background, unless that was done before.

        With greenlets, an ack is waited for. An early one precedes its task, which may let no other greenlet run.
        """
        with self._changed:
            if (one := self._prefetch.remove(tag)) is not None:
                one.job.settle(outcome)
                self._changed.notify_all()
            has_ready = self._prefetch.has_ready
        if has_ready:
            self._wake()
        if one is not None and outcome == "done" and detect_environment() != "default":
            one.job.await_settled()

    def _feed(self, queue: str) -> Feed:
        if queue not in self._feeds:
            feed = self._feeds[queue] = Feed(self._cluster, queue, self._separation)
            self._threads.append(threading.Thread(target=self._run, args=[feed], name="penstock-celery", daemon=True))
            self._threads[-1].start()
        return self._feeds[queue]

    def _put_back_unwanted(self, queue: str) -> None:
        for one in self._prefetch.remove_unwanted(queue, time.monotonic()):
            one.job.settle("untouched")

    # -- in the thread of a queue

    def _run(self, feed: Feed) -> None:
        try:
            while not self._closed.is_set():
                self._turn(feed)
        finally:
            feed.close()

    def _turn(self, feed: Feed) -> None:
        try:
            if count := self._await_room(feed.queue):
                self._fill(feed, count)
                feed.watch()
            feed.renew(partial(self._held_since, feed.queue))
        except LeaseLostError:  # the client has logged it
            return
        except PenstockError as error:
            LOG.error("cannot take tasks of queue %r, and tries again: %s", feed.queue, error)
            if isinstance(error, UnknownQueueError | UnknownTopicError):  # somebody has deleted it
                feed.close()
            self._closed.wait(RETRY_S)

    def _await_room(self, queue: str) -> int:
        """Return how many jobs to take, or 0 after a while."""
        with self._changed:
            self._put_back_unwanted(queue)
            wanted = self._prefetch.wanted
            self._changed.wait_for(lambda: self._closed.is_set() or wanted(queue), RENEW_S)
            return wanted(queue)

    def _fill(self, feed: Feed, count: int) -> None:
        arrived = [_held(feed.queue, taken) for taken in feed.take(count, POLL_S)]
        with self._changed:
            for one in arrived:
                if not self._prefetch.add(one):
                    one.job.settle("untouched")
        if arrived:
            self._wake()
        if feed.awaits_room and time.monotonic() >= self._next_warning_s.get(feed.queue, 0):
            self._next_warning_s[feed.queue] = time.monotonic() + REPEAT_S
            LOG.warning(_WAITS, feed.queue, shlex.quote(feed.queue))

    def _held_since(self, queue: str, time_s: float) -> list[Taken]:
        with self._changed:
            return [one.job for one in self._prefetch.held.values() if one.queue == queue and one.arrived_s <= time_s]


def _held(queue: str, taken: Taken) -> Held[Taken]:
    return Held(messages.tag_of(taken.payload), queue, time.monotonic(), taken)
