"""Seeded programs that end process() in every way, again and again, until a topic is done: in groups and in queues.

A seed fixes the records, the handler, the settings, and how and when each run ends. The timing is the machine's. No run
is killed, so each record must be finished exactly once, after those before it with its key. No task may be left.
A group repeats finished records only in the cases of ADR 97, and then in the order of their keys.
"""

import asyncio
import contextlib
import contextvars
import random
import signal
import sys
import threading

import pytest

from penstock.client import Admin, Consumer, HandlerError, Producer, Retry, Stop
from tests.cluster.queues.queueing import PATIENCE_S
from tests.names import new_name

pytestmark = pytest.mark.long

RECORDS, ENDED_RUNS = 60, 4
ENDS = (
    "stop",
    "stop from a thread",
    "close",
    "cancel",
    "cancel all",
    "signal stops",
    "signal exits",
    "Ctrl-C",
    "handler exits",
)


class Program:
    """An application, and the checks of what its handler sees."""

    def __init__(self, boot, kind, seed):
        self.rng = rng = random.Random(f"{kind} {seed}")
        self.boot, self.kind, self.name = boot, kind, new_name("random")
        self.keys = [rng.choice([b"busy", b"busy", b"%d" % rng.randrange(8)]) for _ in range(RECORDS)]
        self.turns = [rng.choice([0, 1, 5, 30]) for _ in range(RECORDS)]
        self.failing = set(rng.sample(range(RECORDS), 3))
        """The records that fail at their next attempt."""
        self.style = rng.choice(["coroutine", "task group", "cleanup raises", "plain", "lambda"])
        self.ends = [(ENDS[(seed * ENDED_RUNS + run) % len(ENDS)], rng.randint(1, 12)) for run in range(ENDED_RUNS)]
        """How each run ends, and when how many handlers have begun in it."""
        self.done, self.running, self.problems = [], set(), []
        self.logs, self.repeatable, self.last_of_key = ([], []), set(), {}
        self.lock = threading.Lock()

    async def fill(self):
        async with Admin(self.boot) as admin, Producer(self.boot) as producer:
            await admin.create_topic(self.name, partitions=2)
            if self.kind == "queue":
                # Cancelling all tasks may cancel a Take whose answer is on its way. Its jobs come after their lease.
                await admin.create_queue(self.name, ordered=True, max_deliveries=100, lease_ms=30_000)
            sent = [await producer.send(self.name, b"%d" % number, key=key) for number, key in enumerate(self.keys)]
            for number, delivery in enumerate(sent):
                self.logs[(await delivery).partition].append(number)

    def allow_repeats(self, *, has_failed):
        """Note which finished records the next runs may get again."""
        self.last_of_key = {}
        for log in self.logs if self.kind == "group" else ():
            first = next((at for at, one in enumerate(log) if one not in self.done or one in self.repeatable), len(log))
            after = log[first:] if has_failed or first == 0 else log[first:][-1:]
            self.repeatable.update(one for one in after if one in self.done)

    # -- the handler

    @contextlib.contextmanager
    def working_on(self, record):
        number = int(record.value)
        with self.lock:
            expected = next((n for n, key in enumerate(self.keys) if key == record.key and n not in self.done), None)
            is_repeat = number in self.repeatable and number > self.last_of_key.get(record.key, -1)
            if (number != expected and not is_repeat) or record.key in self.running:
                self.problems.append(f"{number} began, {expected} was next, and {self.running} ran, at {self.how!r}")
            self.running.add(record.key)
            self.left -= 1
            is_end = self.left == 0
        try:
            if is_end and self.how == "handler exits":
                sys.exit(1)
            if is_end:
                self.loop.call_soon_threadsafe(self.end, context=contextvars.Context())  # not as a part of the handler
            yield number
            self.last_of_key[record.key] = number
            if number in self.repeatable:
                self.repeatable.remove(number)
            else:
                self.done.append(number)
            if len(self.done) == RECORDS:
                self.consumer.stop()
        finally:
            self.running.discard(record.key)

    def fail_once(self, number):
        if number in self.failing:
            self.failing.remove(number)
            self.has_failed |= self.stops_at_failure
            raise ConnectionError

    async def work(self, number):
        for _ in range(self.turns[number]):
            await asyncio.sleep(0)
        self.fail_once(number)

    def plain(self, record):
        with self.working_on(record) as number:
            self.fail_once(number)

    async def coroutine(self, record):
        with self.working_on(record) as number:
            if self.style == "task group":
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(self.work(number))
            elif self.style == "cleanup raises":
                try:
                    await self.work(number)
                except asyncio.CancelledError:
                    raise OSError from None
            else:
                await self.work(number)

    # -- runs

    def end(self):
        if self.main.done() or not self.consumer.processor.is_running:
            return
        if self.how == "stop":
            self.consumer.stop()
        elif self.how == "stop from a thread":
            (thread := threading.Thread(target=self.consumer.stop)).start()
            thread.join()
        elif self.how == "close":
            self.closing = asyncio.create_task(self.consumer.close())
        elif self.how.startswith("cancel"):
            for task in asyncio.all_tasks():
                if task is self.main or self.how == "cancel all":
                    task.cancel()
        else:
            signal.raise_signal(signal.SIGINT if self.how == "Ctrl-C" else signal.SIGUSR1)

    def on_signal(self, *_):
        if self.how == "signal exits":
            sys.exit(143)
        self.consumer.stop()

    async def run(self):
        rng, self.loop, self.main, self.closing = self.rng, asyncio.get_running_loop(), asyncio.current_task(), None
        handler = {"plain": self.plain, "lambda": lambda record: self.coroutine(record)}.get(self.style, self.coroutine)  # noqa: PLW0108 - the case
        options = {
            "concurrency": rng.choice([1, 3, 8]),
            "max_in_flight": rng.choice([7, 1000]),
            "on_failure": Stop() if self.how and rng.random() < 0.2 else Retry(50, backoff_ms=1, max_backoff_ms=1),
        }
        self.stops_at_failure = isinstance(options["on_failure"], Stop)
        patience = {"session_timeout_ms": 30_000} if self.kind == "group" else {}  # a stall must not repeat records
        self.consumer = Consumer(self.boot, topics=[self.name], **{self.kind: self.name}, **patience)
        watchdog = self.loop.call_later(PATIENCE_S, lambda: self.problems.append("it hangs") or self.main.cancel())
        try:
            async with self.consumer:
                try:
                    await self.consumer.process(handler, **options)
                except HandlerError, SystemExit, KeyboardInterrupt:
                    self.has_failed = True
                    raise
                finally:
                    if self.closing is not None:
                        await self.closing
        finally:
            watchdog.cancel()
            if left := [task for task in asyncio.all_tasks() if "HandlerRun" in repr(task) or "Loop._" in repr(task)]:
                self.problems.append(f"{left} are left after {self.how!r}")

    def run_to_the_end(self):
        for end in [*self.ends, ("", -1)]:
            self.how, self.left = end
            if len(self.done) < RECORDS:
                self.has_failed = False
                with contextlib.suppress(HandlerError, asyncio.CancelledError, SystemExit, KeyboardInterrupt):
                    asyncio.run(self.run())
                self.allow_repeats(has_failed=self.has_failed)
            assert (self.problems, self.running) == ([], set()), (self.style, self.ends)
        assert sorted(self.done) == list(range(RECORDS)), (self.style, self.ends)


@pytest.mark.parametrize("kind", ["group", "queue"])
@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.long if seed < 3 else pytest.mark.nightly) for seed in range(60)]
)
def test_each_record_is_finished_once_and_in_order_however_the_runs_end(node, monkeypatch, kind, seed):
    monkeypatch.setattr("penstock.client.consumer.processing.run.GAPS_MS", 2000 * (seed % 2))
    program = Program(node.bootstrap, kind, seed)
    asyncio.run(program.fill())
    handlers = {signal.SIGUSR1: program.on_signal, signal.SIGINT: signal.default_int_handler}
    former = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    try:
        program.run_to_the_end()
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)
