"""The threads around a channel's `Prefetch`: one for each queue, which takes jobs while there is room.

Invariant: `Prefetch` is used only under the lock, and nobody waits for the cluster under it.
"""

import random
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
from penstock.client.celery.prefetch import Held, Prefetch, is_suspect

POLL_S = 1.0
"""How long a thread waits for jobs. Closing may take this long."""
GET_S = 0.5
"""How long `get` waits, since a queue needs a moment to see a new record."""
RETRY_S = 2.0
"""The pause after an error."""
SUSPECT_DELAYS_MS = range(2_000, 3_000)
"""A job that goes back, because a suspect would not be alone, comes again after one of these times.

The queue gives it to the oldest poll. After a fixed time, that would be the same worker's again and again."""
CLOSE_S = 40.0
"""How long closing waits for a thread. That is longer than the client waits for a cluster that does not answer."""
_ALONE = "a task of queue %r has its delivery %d. It may have killed a worker, so this one keeps it apart from others"
_WAITS = (
    "a task of queue %r may have killed a worker, so it waits until this one holds no task of another queue. If that "
    "takes too long, start a worker with `-Q %s`"
)


class Intake:
    """The jobs of one channel in one process. Threads may share it."""

    def __init__(self, cluster: Cluster, wake: Callable[[], None]) -> None:
        self._cluster = cluster
        self._wake = wake
        """Tells the connection that `next` may have a message."""
        self._changed = threading.Condition()
        self._prefetch = Prefetch[Taken]()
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
            if one.is_suspect:
                LOG.warning(_ALONE, one.queue, one.job.job.deliveries)
            if self._prefetch.wanted(one.queue, time.monotonic()):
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
            feed = self._feeds[queue] = Feed(self._cluster, queue)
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
        """Return how many jobs to take, or 0 after a while. Unless it is 0, `_fill` must follow."""
        with self._changed:
            self._put_back_unwanted(queue)
            wanted = self._prefetch.wanted
            self._changed.wait_for(lambda: self._closed.is_set() or wanted(queue, time.monotonic()), RENEW_S)
            if count := wanted(queue, time.monotonic()):
                self._prefetch.asked.add(queue)
            return count

    def _fill(self, feed: Feed, count: int) -> None:
        try:
            arrived = [_held(feed.queue, taken) for taken in feed.take(count, POLL_S)]
            with self._changed:
                refused = [one for one in arrived if not self._prefetch.add(one)]
                is_consumed = feed.queue in self._prefetch.consumed
            for one in refused:
                delay_ms = random.choice(SUSPECT_DELAYS_MS) if is_consumed else 0  # noqa: S311  no secret
                one.job.settle("untouched", delay_ms)
                if is_consumed and one.is_suspect and one.arrived_s >= self._next_warning_s.get(feed.queue, 0):
                    self._next_warning_s[feed.queue] = one.arrived_s + REPEAT_S
                    LOG.warning(_WAITS, feed.queue, shlex.quote(feed.queue))
            if refused:  # before a suspect of another queue may end this process
                feed.flush()
        finally:
            with self._changed:
                self._prefetch.asked.discard(feed.queue)
                has_ready = self._prefetch.has_ready
            if has_ready:
                self._wake()

    def _held_since(self, queue: str, time_s: float) -> list[Taken]:
        with self._changed:
            return [one.job for one in self._prefetch.held.values() if one.queue == queue and one.arrived_s <= time_s]


def _held(queue: str, taken: Taken) -> Held[Taken]:
    suspected = is_suspect(taken.job.deliveries, is_last=taken.job.lease.is_last)
    return Held(messages.tag_of(taken.payload), queue, suspected, time.monotonic(), taken)
