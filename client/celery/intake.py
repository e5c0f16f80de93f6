"""The threads around a channel's `Prefetch`: one for each queue, which takes jobs while there are free slots.

Invariant: `Prefetch` is used only under the lock, and nobody waits for the cluster under it.
"""

import shlex
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from kombu.utils.compat import detect_environment

from penstock.client import ClientClosedError, LeaseLostError, PenstockError, UnknownQueueError, UnknownTopicError
from penstock.client.celery import messages, stopping
from penstock.client.celery.cluster import Cluster
from penstock.client.celery.feed import RENEW_S, REPEAT_S, Feed, Outcome, Taken
from penstock.client.celery.log import LOG
from penstock.client.celery.messages import Payload
from penstock.client.celery.names import priority_of
from penstock.client.celery.ordered_prefetch import OrderedPrefetch
from penstock.client.celery.prefetch import Held, Prefetch
from penstock.client.celery.readers import Readers
from penstock.client.consumer.queue.jobs import Lease

POLL_S = 1.0
"""How long a thread waits for jobs, until its queue has been idle for a while."""
GET_S = 0.5
"""How long `get` waits, since a queue needs a moment to see a new record."""
RETRY_S = 2.0
"""The pause after an error."""
CLOSE_S = 5.0
"""How long closing waits for the threads whose polls it has ended."""
JOIN_S = 0.2
"""How long it waits for all threads to end. One may be in a call to a cluster that does not answer."""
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
        settings = cluster.settings
        self._is_ordered = bool(settings.priority_steps)
        self._prefetch = (
            OrderedPrefetch[Taken](settings.queue_order_strategy) if self._is_ordered else Prefetch[Taken]()
        )
        self._readers: Readers | None = None
        self._polling: set[str] = set()
        """The queues whose threads may get jobs that `Prefetch` does not know of yet."""
        self._feeds: dict[str, Feed] = {}
        self._threads: list[threading.Thread] = []
        self._closed = threading.Event()
        self._next_warning_s: dict[str, float] = {}
        """For each queue, when its thread may say again that a suspect waits."""

    def close(self, *, has_failed: bool) -> None:
        """Put all jobs back, and wait until the settlements are durable.

        If the program has failed, a job that it was handed may be why. So those count as suspects.
        """
        if self._readers is not None:
            self._readers.stop_polling()
        with self._changed:
            self._prefetch.consumed.clear()
            for one in list(self._prefetch.held.values()):
                self._prefetch.remove(one.tag)
                if not has_failed or one.handed_s is None:
                    one.job.settle("untouched")
            self._closed.set()
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._polling, CLOSE_S)
        if self._readers is not None:
            self._readers.close(stopping.give_up_s())
        until_s = time.monotonic() + JOIN_S
        for thread in self._threads:
            thread.join(max(0, until_s - time.monotonic()))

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
            self._prefetch.consume(queue)
            self._changed.notify_all()

    def cancel(self, queue: str) -> None:
        """Take no more jobs of a queue. Those that were handed out stay, and may still be settled."""
        with self._changed:
            self._prefetch.consumed.discard(queue)
            if queue in self._polling:
                self._feeds[queue].end_wait()
            self._put_back_unwanted(queue)
            self._changed.notify_all()
        self._wake()  # the jobs of other queues may have waited for this one

    def next(self) -> tuple[str, Payload] | None:
        """Hand out a message with its queue, if one is ready. Never waits."""
        with self._changed:
            while (one := self._prefetch.hand_out(time.monotonic())) is not None and (
                one.job.is_over or one.job.is_paused
            ):
                self._prefetch.remove(one.tag)
                one.job.settle("untouched")
                self._changed.notify_all()
            if one is None:
                return None
            if (job := one.job.job).lease.is_at_limit and job.deliveries > 1:
                LOG.warning(_LAST, one.queue, job.deliveries)
            if self._is_ordered or self._prefetch.wanted(one.queue):
                self._changed.notify_all()
            return one.queue, one.job.payload

    def get(self, queue: str) -> Payload | None:
        """Take one message and hand it out, whatever the limit is. Raises the client's errors."""
        with self._changed:
            feed = self._feed(queue)
        for taken in feed.get(GET_S):
            one = _held(queue, taken)
            with self._changed:
                self._prefetch.held[one.tag], one.handed_s = one, one.arrived_s
            return taken.payload
        return None

    def lease_of(self, tag: str) -> Lease | None:
        """Return the lease of a message that is not settled."""
        with self._changed:
            return None if (one := self._prefetch.held.get(tag)) is None else one.job.job.lease

    def is_paused(self, tag: str) -> bool:
        """Return whether a message that is not settled is from a paused queue."""
        with self._changed:
            return (one := self._prefetch.held.get(tag)) is not None and one.job.is_paused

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
            self._readers = self._readers or Readers(self._cluster)
            feed = self._feeds[queue] = Feed(self._cluster, queue, self._readers)
            self._threads.append(threading.Thread(target=self._run, args=[feed], name="penstock-celery", daemon=True))
            self._threads[-1].start()
        return self._feeds[queue]

    def _put_back_unwanted(self, queue: str) -> None:
        for one in self._prefetch.remove_unwanted(queue, time.monotonic()):
            one.job.settle("untouched")
            self._changed.notify_all()

    # -- in the thread of a queue

    def _run(self, feed: Feed) -> None:
        with suppress(ClientClosedError):
            while not self._closed.is_set():
                self._turn(feed)

    def _turn(self, feed: Feed) -> None:
        try:
            if self._await_free_slot(feed.queue):
                feed.open()
                self._fill(feed)
                self._warn(feed)
            if self._is_consumed(feed.queue):
                feed.attend()
            feed.renew(partial(self._held_since, feed.queue))
        except LeaseLostError:  # the client has logged it
            return
        except PenstockError as error:
            if not self._closed.is_set():
                self._recover(feed, error)

    def _is_consumed(self, queue: str) -> bool:
        with self._changed:
            return queue in self._prefetch.consumed

    def _recover(self, feed: Feed, error: PenstockError) -> None:
        LOG.error("cannot take tasks of queue %r, and tries again: %s", feed.queue, error)
        self._on_answer(feed.queue, [])
        if isinstance(error, UnknownQueueError | UnknownTopicError):  # somebody has deleted it
            feed.close()
        self._closed.wait(RETRY_S)

    def _await_free_slot(self, queue: str) -> bool:
        """Return whether to take jobs, or False after a while."""
        with self._changed:
            self._put_back_unwanted(queue)
            if self._prefetch.look(time.monotonic()):
                self._changed.notify_all()
                self._wake()
            wanted = self._prefetch.wanted
            self._changed.wait_for(lambda: self._closed.is_set() or wanted(queue), RENEW_S)
            if is_wanted := wanted(queue) > 0:
                self._prefetch.on_asking(queue, time.monotonic(), POLL_S)
            return is_wanted

    def _fill(self, feed: Feed) -> None:
        queue, asked_s = feed.queue, time.monotonic()
        with self._changed:
            if not (count := self._prefetch.wanted(queue)):
                return
            wait_s, was_full = self._prefetch.on_asking(queue, asked_s, POLL_S), self._prefetch.is_full
            self._polling.add(queue)
        try:
            if (taken := feed.take(count, wait_s)) is not None:
                self._on_answer(queue, [_held(queue, one, is_unasked=was_full) for one in taken])
        finally:
            with self._changed:
                self._polling.discard(queue)
                if self._closed.is_set():
                    self._changed.notify_all()

    def _on_answer(self, queue: str, arrived: list[Held[Taken]]) -> None:
        with self._changed:
            for one in arrived:
                if not self._prefetch.add(one):
                    one.job.settle("untouched")
            self._prefetch.on_answer(queue, is_empty=not arrived)
            self._put_back_unwanted(queue)
            if self._is_ordered:
                self._changed.notify_all()
            has_ready = self._prefetch.has_ready
        if has_ready:
            self._wake()

    def _warn(self, feed: Feed) -> None:
        if feed.awaits_idle and time.monotonic() >= self._next_warning_s.get(feed.queue, 0):
            self._next_warning_s[feed.queue] = time.monotonic() + REPEAT_S
            LOG.warning(_WAITS, feed.queue, shlex.quote(feed.queue))
        if not self._closed.is_set():
            feed.watch()

    def _held_since(self, queue: str, time_s: float) -> list[Taken]:
        with self._changed:
            return [one.job for one in self._prefetch.held.values() if one.queue == queue and one.arrived_s <= time_s]


def _held(queue: str, taken: Taken, *, is_unasked: bool = False) -> Held[Taken]:
    tag, priority = messages.tag_of(taken.payload), priority_of(taken.job.topic)
    return Held(tag, queue, time.monotonic(), taken, priority=priority, is_unasked=is_unasked)
