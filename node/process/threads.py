"""Runs a node's work in threads. Each kind of work has its own, so work that hangs takes nothing from other work.

A thread cannot be cancelled. So work keeps its place until its thread has ended, even if its caller has left, and a
caller that tries again waits for a place like any other. Work that has not begun is dropped when its caller leaves.
The threads are daemons: the process can exit while one hangs.

All state belongs to the running event loop, because a simulation has many nodes in one process. Loop thread only.
"""

import asyncio
import contextlib
import contextvars
import subprocess
import threading
import weakref
from collections.abc import Callable, Hashable, Mapping
from concurrent.futures import Executor, Future
from dataclasses import dataclass
from enum import Enum
from functools import partial
from queue import SimpleQueue
from typing import Any, NamedTuple

STALLED_S = 1.0
"""Work that has run for this long no longer counts towards `at_once`: it probably waits, and needs no processor."""
PATIENCE_S = 10.0
"""How long a task that has other things to do waits for a thread."""


class ThreadLimits(NamedTuple):
    """The limits of one kind of work."""

    what: str
    """Names one piece of such work in a message."""
    at_once: int
    """How many pieces run at a time, without those that have stalled."""
    threads: int
    """How many pieces run at a time, with those that have stalled."""
    per_key: int = 1
    """How many pieces with the same key run at a time, stalled or not."""
    is_quick_disk_work: bool = False
    """Whether each piece is short and needs only the node's own disk. If such work gets old, the node is at fault."""


class Work(Enum):
    """The kinds of work that a node does in threads. docs/operations/limits.md lists them for operators."""

    # The key of these is the PartitionKey of the log, if they read only one.
    READ = ThreadLimits("a read of records", 4, 32, per_key=2, is_quick_disk_work=True)
    SEARCH = ThreadLimits("a search by time or offset", 2, 16, is_quick_disk_work=True)
    PRODUCERS = ThreadLimits("a read of producers", 4, 16, per_key=2, is_quick_disk_work=True)
    REPAIR = ThreadLimits("a read for a repair", 2, 16, is_quick_disk_work=True)
    PEER_REPAIR = ThreadLimits("a read for another node's repair", 2, 16, is_quick_disk_work=True)
    RETENTION = ThreadLimits("a read for retention", 1, 16, is_quick_disk_work=True)
    LOG_SIZES = ThreadLimits("a read of what is left to compact", 2, 16, is_quick_disk_work=True)
    SCRUB = ThreadLimits("a check of stored records", 1, 16, is_quick_disk_work=True)
    KEY_LOOKUP = ThreadLimits("a lookup in an index of keys", 4, 16, is_quick_disk_work=True)

    # These take long by their nature, or depend on something other than the node's disk.
    ACCESS_COPY = ThreadLimits("a mirror's copy of users and ACLs", 1, 2)
    STORE_FILES = ThreadLimits("work on the store's files", 2, 2)
    REWRITE = ThreadLimits("the preparation of a compaction or a repair", 2, 16)
    KEY_FILES = ThreadLimits("work on the files of an index of keys", 4, 16, per_key=4)
    LOAD = ThreadLimits("the loading of a coordinator", 4, 4)
    CONVERT = ThreadLimits("the decoding or encoding of records", 4, 4)
    DECOMPRESS = ThreadLimits("the decompression of a gRPC message", 1, 1)
    VALIDATE = ThreadLimits("the check of a large Kafka batch", 1, 1)
    CONSOLE = ThreadLimits("a request of the console", 2, 2)
    PASSWORD = ThreadLimits("a check of a password", 2, 2)
    METRICS = ThreadLimits("the collection of metrics", 2, 2)
    CHILD_EXIT = ThreadLimits("a wait for a child process", 4, 16)
    LOOKUP = ThreadLimits("a lookup of a host name", 64, 64)


@dataclass(frozen=True, slots=True)
class PendingWork:
    """A piece of work that waits for a thread or runs in one."""

    kind: Work
    key: Hashable
    """What it works on, or None. For work on the disk it is a PartitionKey."""
    age_ms: int
    """The time since it was asked for."""
    running_ms: int
    """The part of `age_ms` since it has had a thread. Unlike the rest, it does not grow with the length of a queue."""

    @property
    def what(self) -> str:
        """Names the work in a message, such as "a read of records"."""
        return self.kind.value.what


async def in_thread[*Arguments, Result](
    kind: Work, function: Callable[[*Arguments], Result], *arguments: *Arguments, key: Hashable = None
) -> Result:
    """Call a function in a thread as soon as its kind has a place, and return or raise what it does.

    Work with the same `key` may hang for the same reason, so it gets only `per_key` places. It begins in order.
    """
    loop = asyncio.get_running_loop()
    result: Result = await _pool_of(loop, kind).perform(loop, _Job(key), partial(function, *arguments))
    return result


async def in_thread_for_each[Key: Hashable, Result](
    kind: Work, calls: Mapping[Key, Callable[[], Result]]
) -> dict[Key, Result]:
    """Make several calls in one thread, and return their results by key. Raises what a call raises.

    This is for tasks that go through all logs, and must get past one whose reads hang. A call that hangs has no result.
    Its key is left out at once, here and in later rounds, until that call has ended.
    """
    loop = asyncio.get_running_loop()
    pool, results, left = _pool_of(loop, kind), dict[Key, Result](), dict(calls)
    while True:
        stalled = pool.stalled_keys(loop.time())
        left = {key: call for key, call in left.items() if key not in results and key not in stalled}
        if not left:
            return results
        job, found = _Job(None), dict[Key, Result]()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                await pool.perform(loop, job, partial(_call_each, job, left, found, loop.time))
        in_hand = job.in_hand
        results |= found.copy()  # the thread may still add to it
        if in_hand is None:  # it has made all calls, or it got no thread
            return results
        left = {key: call for key, call in left.items() if key != in_hand[0]}


def _call_each[Key: Hashable, Result](
    job: _Job, calls: Mapping[Key, Callable[[], Result]], results: dict[Key, Result], now_s: Callable[[], float]
) -> None:
    """Runs in a thread, until the caller has left."""
    for key, call in calls.items():
        if job.outcome is None:
            break
        job.in_hand = (key, now_s())
        results[key] = call()
    job.in_hand = None


def _pool_of(loop: asyncio.AbstractEventLoop, kind: Work) -> _Pool:
    pools = _pools.setdefault(loop, {})
    return pools.get(kind) or pools.setdefault(kind, _Pool(kind))


async def wait_for_exit(process: subprocess.Popen[bytes]) -> None:
    """Wait for a child that was killed, for PATIENCE_S at most: one that hangs on a disk may not end even then."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(PATIENCE_S):
            await in_thread(Work.CHILD_EXIT, process.wait)


def call_later_in_thread(seconds: float, call: Callable[[], None]) -> None:
    """Make a short call after a time, whatever the event loop does. Any thread may use this."""
    timer = threading.Timer(seconds, call)
    timer.daemon = True
    timer.start()


def oldest_disk_work() -> PendingWork | None:
    """Return the oldest work that should be quick and needs only this node's disk, or None if there is none.

    Work counts until its thread has ended, even if nobody waits for it any more.
    """
    loop = asyncio.get_running_loop()
    pools = (pool for kind, pool in _pools.get(loop, {}).items() if kind.value.is_quick_disk_work)
    return max(filter(None, (pool.oldest(loop.time()) for pool in pools)), key=lambda one: one.age_ms, default=None)


@dataclass(slots=True, eq=False)
class _Job:
    key: Hashable
    asked_s: float = 0.0
    in_hand: tuple[Hashable, float] | None = None
    """For a job of several calls, the key of the present one and when it began. The job's thread sets it."""
    call: Any = None
    outcome: Any = None
    """The future for which the caller waits. It and `call` are None once the caller has left, so that a job that hangs
    does not keep its loop alive."""


class _DaemonThreads(Executor):
    """An executor with `wanted` threads, which it starts on demand. Unlike ThreadPoolExecutor, no exit joins them."""

    def __init__(self, name: str) -> None:
        self.wanted = 0
        self._name, self._started = name, 0
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], object]] | None] = SimpleQueue()

    def submit(self, call: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Future[Any]:
        if self._started < self.wanted:
            threading.Thread(target=self._work, name=self._name, daemon=True).start()
            self._started += 1
        future: Future[Any] = Future()
        self._calls.put((future, partial(call, *arguments, **keywords)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002  as in Executor
        """Let each thread end after its call. It takes no lock, so the garbage collector may call it."""
        for _ in range(self._started):
            self._calls.put(None)

    def _work(self) -> None:
        for future, call in iter(self._calls.get, None):
            try:
                future.set_result(call())
            except BaseException as error:  # noqa: BLE001  the caller raises it
                future.set_exception(error)
            del future, call  # an idle thread must not keep records alive


class _Pool:
    """The threads of one kind of work, and the jobs that wait for them."""

    def __init__(self, kind: Work) -> None:
        self._kind, self._limits = kind, kind.value
        self._executor = _DaemonThreads(f"penstock-{kind.name.lower()}")
        weakref.finalize(self, self._executor.shutdown).atexit = False
        self._jobs: dict[_Job, None] = {}  # all, oldest first
        self._by_key: dict[Hashable, list[_Job]] = {}
        """The jobs of each key, oldest first. The first `per_key` of them are ready or running."""
        self._ready: dict[_Job, None] = {}
        self._running: dict[_Job, float] = {}  # with the time at which each began, in that order
        self._has_timer = False

    def oldest(self, now_s: float) -> PendingWork | None:
        job = next(iter(self._jobs), None)
        if job is None:
            return None
        running_s = now_s - self._running.get(job, now_s)
        key, _ = job.in_hand or (job.key, 0.0)
        return PendingWork(self._kind, key, int(1000 * (now_s - job.asked_s)), int(1000 * running_s))

    def stalled_keys(self, now_s: float) -> set[Hashable]:
        in_hand = filter(None, (job.in_hand for job in self._running))
        return {key for key, began_s in in_hand if now_s - began_s >= STALLED_S}

    async def perform(self, loop: asyncio.AbstractEventLoop, job: _Job, call: Callable[[], object]) -> Any:
        job.asked_s, job.outcome = loop.time(), loop.create_future()
        job.call = partial(contextvars.copy_context().run, call)
        try:
            self._add(loop, job)
            return await job.outcome
        finally:
            self._leave(loop, job)

    def _add(self, loop: asyncio.AbstractEventLoop, job: _Job) -> None:
        self._jobs[job] = None
        if job.key is not None:
            same_key = self._by_key.setdefault(job.key, [])
            same_key.append(job)
            if len(same_key) > self._limits.per_key:
                return
        self._ready[job] = None
        self._start_ready(loop)

    def _leave(self, loop: asyncio.AbstractEventLoop, job: _Job) -> None:
        """The caller no longer waits. A job that runs keeps its place."""
        job.call = job.outcome = None
        if job in self._jobs and job not in self._running:
            self._remove(job)
            self._start_ready(loop)

    def _remove(self, job: _Job) -> None:
        del self._jobs[job]
        self._ready.pop(job, None)
        self._running.pop(job, None)
        if job.key is None:
            return
        same_key, per_key = self._by_key[job.key], self._limits.per_key
        position = same_key.index(job)
        del same_key[position]
        if position < per_key <= len(same_key):
            self._ready[same_key[per_key - 1]] = None
        elif not same_key:
            del self._by_key[job.key]

    def _start_ready(self, loop: asyncio.AbstractEventLoop) -> None:
        while self._ready and len(self._running) < self._limits.threads:
            if (wait_s := self._until_place_s(loop.time())) > 0:
                if not self._has_timer:
                    self._has_timer = True
                    loop.call_later(wait_s, self._on_timer, loop)
                return
            self._start(loop, next(iter(self._ready)))

    def _until_place_s(self, now_s: float) -> float:
        """Return in how many seconds fewer than `at_once` jobs count, if none ends."""
        if len(self._running) < self._limits.at_once:
            return 0.0
        wait_s = list(self._running.values())[-self._limits.at_once] + STALLED_S - now_s
        return wait_s if wait_s > 0.002 else 0.0  # a loop's timers may be early by a millisecond

    def _on_timer(self, loop: asyncio.AbstractEventLoop) -> None:
        self._has_timer = False
        self._start_ready(loop)

    def _start(self, loop: asyncio.AbstractEventLoop, job: _Job) -> None:
        if job.outcome.cancelled():  # its caller is about to leave
            self._remove(job)
            return
        self._executor.wanted = len(self._running) + 1
        try:
            ended = loop.run_in_executor(self._executor, job.call)
        except RuntimeError as error:  # the system gives the process no further thread
            self._remove(job)
            job.outcome.set_exception(error)
            return
        del self._ready[job]
        self._running[job] = loop.time()
        ended.add_done_callback(partial(self._on_end, job))

    def _on_end(self, job: _Job, ended: asyncio.Future[Any]) -> None:
        error = ended.exception()
        if job.outcome is not None and not job.outcome.cancelled():
            if error is None:
                job.outcome.set_result(ended.result())
            else:
                job.outcome.set_exception(error)
        self._remove(job)
        self._start_ready(ended.get_loop())


_pools: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, dict[Work, _Pool]] = weakref.WeakKeyDictionary()
