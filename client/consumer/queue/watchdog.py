"""Keeps a worker's leases from a thread while the application blocks the event loop.

The thread wakes several times in each lease. If the loop has not run meanwhile, the thread calls Settle on a channel of
its own: it extends the leases of started jobs, puts back the others, and sends the settlements that have no answer.

The thread takes no lock, since the loop may be blocked under any, and with gevent the locks are those of greenlets. It
only uses the methods that `WorkerCore` has for it. The loop may send a settlement again, which does no harm. Owns the
thread, and a timer of the loop.
"""

import asyncio
import threading
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import NamedTuple

import grpc

from penstock.client import green
from penstock.client.consumer.queue.core import CALL_SETTLEMENTS, EXTEND, OK, Settlement, WorkerCore, fill
from penstock.client.consumer.queue.jobs import Lease
from penstock.client.network.session import ClientSession
from penstock.protocol.errors import PenstockError
from penstock.v1 import queue_service_pb2 as pb

METHOD = "/penstock.v1.QueueService/Settle"
LOOKS_PER_LEASE = 10
LONGEST_LOOK_MS = 500
BLOCKED_LOOKS = 3
"""The event loop counts as blocked when the thread has woken so many times since the loop's timer last ran."""


class WatchedWorker(NamedTuple):
    """What the thread needs of a queue's reader. It calls all functions but the last."""

    queue: str
    core: WorkerCore
    lease_ms: Callable[[], int]
    timeout_ms: Callable[[], int]
    """Returns the timeout of a Settle."""
    addresses: Callable[[], Sequence[str]]
    """Returns the nodes to call, the best first."""
    renew_until_ms: Callable[[Lease], int]
    """Returns the time after which the thread no longer extends a lease."""
    on_blocked: Callable[[asyncio.Task[object], int], None]
    """Is told the task that blocks the loop, and the milliseconds since the thread last looked."""
    on_results: Callable[[Sequence[Settlement], Sequence[int], int, int], None]
    """Is called on the event loop with settlements, their results, and the times of the call and of its answer."""


class LeaseWatchdog:
    """The thread that keeps a worker's leases while the event loop is blocked. Made and closed on that loop."""

    def __init__(self, worker: WatchedWorker, session: ClientSession) -> None:
        self._worker = worker
        self._session = session
        self._looks = 0
        """How often the thread has woken since the loop's timer last ran."""
        self._answered: set[tuple[bytes, int]] = set()
        """The receipts and actions that need no further call in this block. Only the thread uses it."""
        self._failures = 0
        """How many calls have failed in this block. After each, the next node is called."""
        self._goes_on = green.native_lock()
        """A lock that is held until `close`."""
        self._goes_on.acquire()
        make = threading.Thread if green.library() is None else green.NativeThread
        make(target=self._run, name="penstock-leases", daemon=True).start()
        self._timer: asyncio.TimerHandle
        self._on_timer()

    def close(self) -> None:
        """End the timer and the thread. The thread may finish its present call first."""
        self._timer.cancel()
        if self._goes_on.locked():
            self._goes_on.release()

    def _interval_s(self) -> float:
        return min(self._worker.lease_ms() / LOOKS_PER_LEASE, LONGEST_LOOK_MS) / 1000

    def _on_timer(self) -> None:
        self._looks = 0
        self._timer = self._session.loop.call_later(self._interval_s(), self._on_timer)

    # -- in the thread

    def _run(self) -> None:
        loop, now_ms = self._session.loop, self._session.clock.monotonic_ms
        looked_ms = now_ms()
        while not (self._goes_on.acquire(timeout=self._interval_s()) or loop.is_closed()):
            self._looks += 1
            former_ms, looked_ms = looked_ms, now_ms()
            if self._looks < BLOCKED_LOOKS:
                self._answered.clear()
                self._failures = 0
            else:
                if (task := asyncio.current_task(loop)) is not None:
                    self._worker.on_blocked(task, looked_ms - former_ms)
                self._stand_in()
        green.end_hub()

    def _stand_in(self) -> None:
        """Send what the event loop would send now."""
        worker, now_ms = self._worker, self._session.clock.monotonic_ms()
        due = worker.core.due_while_blocked(now_ms, worker.renew_until_ms)
        due = [one for one in due if (one.lease.receipt, one.action) not in self._answered]
        try:
            for first in range(0, len(due), CALL_SETTLEMENTS):
                self._settle(due[first : first + CALL_SETTLEMENTS])
        except OSError, grpc.RpcError, PenstockError:  # the event loop reports what lasts, when it runs again
            self._failures += 1

    def _settle(self, sent: Sequence[Settlement]) -> None:
        now_ms = self._session.clock.monotonic_ms
        sent_ms, results = now_ms(), self._call(sent)
        answered_ms, settled, their_results = now_ms(), list[Settlement](), list[int]()
        for one, result in zip(sent, results, strict=True):
            if one.action == EXTEND and result == OK:
                one.lease.note_extended(sent_ms)
            else:
                self._answered.add((one.lease.receipt, one.action))
            if one.number:
                settled.append(one)
                their_results.append(result)
        if settled:
            answers = settled, their_results, sent_ms, answered_ms
            with suppress(RuntimeError):  # the loop is closed
                self._session.loop.call_soon_threadsafe(self._worker.on_results, *answers)

    def _call(self, sent: Sequence[Settlement]) -> Sequence[int]:
        """Make one attempt. Its channel is not kept, since nothing would answer the node's pings."""
        request, addresses = pb.SettleRequest(queue=self._worker.queue), self._worker.addresses()
        fill(request.settlements, sent)
        channel, cluster = self._session.connections.dial_blocking(addresses[self._failures % len(addresses)])
        with closing(channel):
            answer = channel.call(METHOD, request.SerializeToString(), cluster.named, self._worker.timeout_ms() / 1000)
        return pb.SettleResponse.FromString(answer).results
