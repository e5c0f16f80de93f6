"""The program's log lines pass untouched, and a log handler may publish through a blocking producer."""

import asyncio
import io
import json
import logging
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.client import Consumer, blocking, log_relay
from penstock.client.blocking import record_sender
from penstock.client.blocking.loop_thread import EventLoopThread
from tests.client.conftest import ServedCluster
from tests.client.test_docs import FORKING

pytestmark = pytest.mark.long

PROJECT = Path(__file__).parents[2]
LOG = logging.getLogger("penstock.client")
(QUEUED,) = (one for one in FORKING if "logging.Handler" in one)
DIRECT = """
import logging
import os

from penstock.client.blocking import Producer


class PenstockHandler(logging.Handler):
    def __init__(self):
        super().__init__()
        self.producer = Producer(os.environ["PENSTOCK_BOOTSTRAP"])
        self.producer.open()

    def emit(self, record):
        try:
            self.producer.send("logs", self.format(record).encode())
        except Exception:
            self.handleError(record)


logging.getLogger().addHandler(PenstockHandler())
"""
"""The handler in the manual of 0.18, which programs have copied."""
HELD_UNTIL_THE_END = f"""{QUEUED}
import threading

ends, end, emit = threading.Event(), listener.enqueue_sentinel, PenstockHandler.emit
listener.enqueue_sentinel = lambda: (ends.set(), end())
PenstockHandler.emit = lambda self, record: (ends.wait(), emit(self, record))
for number in range(3):
    logging.getLogger("program").error("%d", number)
"""
"""The manual's handler with three lines, which stay in its queue until the process ends."""
CHILD = """
import multiprocessing
import sys
import time


def work():
    exec(sys.argv[1], {})
    has_logged.set()
    while sys.argv[2] == "terminated":
        time.sleep(0.1)


from penstock.client import exits

exits.TERMINATED_S = exits.EXIT_S = 100  # a busy machine may take long
forking = multiprocessing.get_context("fork")
has_logged = forking.Event()
(child := forking.Process(target=work, daemon=True)).start()
has_logged.wait()
if sys.argv[2] == "terminated":
    child.terminate()
child.join()
"""


def run(served: ServedCluster, *arguments: str, handler: str = DIRECT) -> subprocess.CompletedProcess[str]:
    """Run a program of `logging_program`."""
    command = [sys.executable, "-m", "tests.client.logging_program", served.cluster.bootstrap(), *arguments]
    done = subprocess.run(command, cwd=PROJECT, input=handler, capture_output=True, text=True, timeout=200, check=False)
    assert done.returncode == 0, done.stderr
    return done


def published(served: ServedCluster) -> list[str]:
    return [record.value.decode() for record in served.cluster.records("logs")]


def losses(text: str) -> list[int]:
    return [int(line.split()[4]) for line in text.splitlines() if line.startswith("a producer gave up")]


@pytest.mark.parametrize("handler", [QUEUED, DIRECT], ids=["queued", "direct"])
def test_the_lines_of_several_threads_arrive_in_order(served: ServedCluster, handler: str) -> None:
    served.cluster.create("logs")
    assert run(served, "threads", handler=handler).stderr == ""
    by_thread = sorted(published(served), key=lambda line: line[0])
    assert by_thread == [f"{name} {number}" for name in range(4) for number in range(50)]


def test_under_gevent_the_client_starts_in_the_callers_greenlet(served: ServedCluster) -> None:
    served.cluster.create("logs")
    assert run(served, "first_used_elsewhere", "gevent").stderr == ""
    assert published(served) == ["sent", "logged"]


@pytest.mark.skipif(sys.platform == "win32", reason="there is no fork here")
def test_a_forked_child_publishes(served: ServedCluster) -> None:
    served.cluster.create("logs")
    run(served, "forked")
    assert published(served) == ["first child", "parent", "second child", "parent"]


@pytest.mark.parametrize("name", ["lost_at_exit", "lost_at_shutdown", "lost_at_shutdown gevent", "lost_while_it_runs"])
def test_a_lost_line_gives_one_warning_and_that_gives_no_more(served: ServedCluster, name: str) -> None:
    done = run(served, *name.split())
    assert losses(done.stdout) == [1]
    assert "a producer gave up 1 record" in done.stderr  # the program may have no other handler


def test_the_manuals_handler_reports_a_lost_line_on_stderr(served: ServedCluster) -> None:
    assert losses(run(served, "lost_at_exit", handler=QUEUED).stderr) == [1]


@pytest.mark.parametrize("wait", ["flush", "capacity"])
def test_a_handler_may_begin_to_wait_while_a_callback_waits_for_its_lock(served: ServedCluster, wait: str) -> None:
    served.cluster.create("logs")
    assert run(served, f"blocked_at_{wait}").stderr == ""
    assert sorted(published(served)) == ["callback", "program", "sent", "sent", "sent", "sent"]


def test_loguru_structlog_and_sentry_see_lines_as_without_a_client(served: ServedCluster) -> None:
    served.cluster.create("logs")
    command = [sys.executable, "-m", "tests.client.observed_program", served.cluster.bootstrap(), "lines"]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, timeout=200, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    seen = {"loguru": "__main__ log", "filter": "paid by hidden", "structlog": "KeyError", "sentry": "paid by %(card)s"}
    assert json.loads(done.stdout) == dict.fromkeys(["before", "open", "callback", "coroutine", "closed"], seen)


@pytest.mark.nightly
@pytest.mark.parametrize("end", ["returns", "terminated"])
def test_the_manuals_handler_sends_its_queue_when_a_child_ends(served: ServedCluster, end: str) -> None:
    served.cluster.create("logs")
    command = [sys.executable, "-c", CHILD, HELD_UNTIL_THE_END, end]
    variables = os.environ | {"PENSTOCK_BOOTSTRAP": served.cluster.bootstrap()}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=200, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert published(served) == ["0", "1", "2"]


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("name", "lines"),
    [
        ("rounds", [f"{text} {number}" for text in ("bridged", "direct", "order") for number in range(10)]),
        ("blocked", ["callback", "program"]),
        ("behind_a_bridge", ["callback", "first", "program", "thread"]),
        ("enqueued", ["first", *["x" * 10_000] * 30]),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_sink_of_loguru_may_wait_while_callbacks_log(served: ServedCluster, name: str, lines: list[str]) -> None:
    served.cluster.create("logs")
    served.cluster.create("orders")
    command = [sys.executable, "-m", "tests.client.loguru_program", served.cluster.bootstrap(), name]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, timeout=200, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert sorted(published(served)) == lines


def test_logging_may_be_configured_anew(served: ServedCluster) -> None:
    done = run(served, "lost_at_a_new_configuration")
    assert "a producer gave up 1 record" in done.stdout + done.stderr


@pytest.mark.parametrize("host", [(), ("gevent",)], ids=["threads", "gevent"])
def test_each_line_is_counted_if_the_cluster_is_silent_and_the_buffer_full(
    served: ServedCluster, host: tuple[str, ...]
) -> None:
    served.cluster.create("logs")
    served.cluster.hold_answers = True
    assert sum(losses(run(served, "full_buffer", *host).stdout)) == 30


def test_callbacks_may_log_and_warn_while_a_handler_waits_for_them(served: ServedCluster) -> None:
    served.cluster.create("logs")
    assert run(served, "callbacks").stderr == ""
    assert published(served) == ["sent", "sent", "offsets [0]", "warning 0", "offsets [0, 1]", "warning 1"]


class SlowHandler(logging.Handler):
    """A handler that keeps its lines, each as soon as it may."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []
        self.may = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.may.wait()
        self.lines.append(record.getMessage())


@pytest.fixture
def slow() -> Iterator[SlowHandler]:
    LOG.addHandler(handler := SlowHandler())
    yield handler
    handler.may.set()
    log_relay.catch_up(60_000)
    LOG.removeHandler(handler)


def test_a_call_returns_after_its_lines_were_handled(served: ServedCluster, slow: SlowHandler) -> None:
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        producer.send_nowait("orders", b"", on_delivery=lambda *_: LOG.warning("delivered"))
        LOG.addFilter(release := lambda _: threading.Timer(0.05, slow.may.set).start() or True)
        producer.flush()
        LOG.removeFilter(release)
        assert slow.lines == ["delivered"]


def test_a_handler_that_has_waited_keeps_its_lock_and_its_filters_see_the_arguments(served: ServedCluster) -> None:
    served.cluster.create("orders")
    log, emitted, kept = logging.Logger("program"), [], []

    class Waiting(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            producer.send_nowait(
                "orders", b"", on_delivery=lambda *_: kept.append(not self.lock.acquire(blocking=False))
            )
            producer.flush()
            emitted.append(record.getMessage())

    with blocking.Producer(served.cluster.bootstrap()) as producer:
        log.addHandler(handler := Waiting())
        producer.send_and_wait("orders", b"")
        with handler.lock:
            producer.flush()
        handler.addFilter(lambda record: vars(record).update(args=("hidden",)) or True)
        log.error("by %s", "1234")
        producer.send_nowait("orders", b"", on_delivery=lambda *_: log.error("callback by %s", "1234"))
        producer.flush()
        log_relay.catch_up(60_000)
    assert (emitted, kept) == (["by hidden", "callback by hidden"], [True, True])


def test_a_handler_that_waits_for_a_callbacks_line_does_not_wait_for_itself(served: ServedCluster) -> None:
    served.cluster.create("logs")
    log, waited_ms, done = logging.Logger("program"), [], threading.Event()

    class Waiting(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            producer.send_and_wait("logs", record.getMessage().encode())
            if record.msg == "callback":
                waited_ms.append(log_relay.lines[0].waited_ms)
                done.set()

    with blocking.Producer(served.cluster.bootstrap()) as producer:
        log.addHandler(Waiting())
        log.error("program")
        producer.send_nowait("logs", b"sent", on_delivery=lambda *_: log.error("callback"))
        assert done.wait(200)
    assert (published(served), waited_ms) == (["program", "sent", "callback"], [0])


def test_a_handler_that_tries_until_there_is_capacity_does_not_spin_in_a_callback(served, monkeypatch) -> None:
    """Only the callback's own thread could free memory."""
    served.cluster.create("logs")
    log, seen = logging.Logger("program"), []

    class Trying(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            with producer._changed, monkeypatch.context() as patch:
                patch.setattr(record_sender, "HANDOVER_RECORDS", 0)
                try:
                    seen.append(producer.wait_for_room())
                except RuntimeError:
                    seen.append("refused")

    with blocking.Producer(served.cluster.bootstrap()) as producer:
        log.addHandler(Trying())
        producer.send_nowait("logs", b"sent", on_delivery=lambda *_: log.error("first"))
        producer.flush()
    assert seen == ["refused"]


@pytest.mark.parametrize("wait", ["send_and_wait", "result", "flush", "capacity", "close"])
def test_a_handlers_first_wait_may_be_for_a_callbacks_line(served: ServedCluster, wait: str, monkeypatch) -> None:
    """The manual of 0.18 says that logging is safe in a callback."""
    served.cluster.create("logs")
    log, passed = logging.Logger("program"), []

    class Waiting(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            line = record.getMessage().encode()
            if wait == "send_and_wait":
                producer.send_and_wait("logs", line)
            elif wait == "result":
                producer.send("logs", line).result()
            elif wait == "flush":
                producer.send("logs", line)
                producer.flush()
            elif wait == "capacity":
                with producer._changed, monkeypatch.context() as patch:
                    patch.setattr(record_sender, "HANDOVER_RECORDS", 0 if producer._thread.is_current() else 9)
                    producer.send("logs", line)
            else:
                with blocking.Producer(served.cluster.bootstrap()) as own:
                    own.send("logs", line)

    def delivered(*_: object) -> None:
        log.error("first")
        log.error("second")
        passed.append(True)

    with blocking.Producer(served.cluster.bootstrap()) as producer:
        log.addHandler(Waiting())
        producer.send_nowait("logs", b"sent", on_delivery=delivered)
        producer.flush()
        log_relay.catch_up(60_000)
    assert (passed, published(served)) == ([True], ["sent", "first", "second"])


def test_lines_beyond_the_limit_go_to_stderr_while_a_handler_is_stuck(
    slow: SlowHandler, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_relay, "MAX_LINES", 2)
    monkeypatch.setattr(log_relay, "STUCK_MS", 5)
    monkeypatch.setattr(log_relay._stderr, "stream", stderr := io.StringIO())
    with log_relay.diverted():
        for number in range(4):
            LOG.warning("%d", number)
    slow.may.set()
    log_relay.catch_up(60_000)
    assert (slow.lines, stderr.getvalue()) == (["0", "1"], "2\n3\n")


def test_a_burst_beyond_the_limit_waits_for_the_handler(slow: SlowHandler, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_relay, "MAX_LINES", 2)
    monkeypatch.setattr(log_relay, "STUCK_MS", 60_000)
    slow.may.set()
    with log_relay.diverted():
        for number in range(100):
            LOG.warning("%d", number)
    log_relay.catch_up(60_000)
    assert slow.lines == [str(number) for number in range(100)]


def test_loops_that_end_beside_another_log_nothing(served: ServedCluster, caplog: pytest.LogCaptureFixture) -> None:
    """The cluster's loop gets gRPC's last events for those that have closed."""
    served.cluster.create("orders")

    async def main() -> None:
        async with Consumer(served.cluster.bootstrap(), topics="orders", start="earliest") as consumer:
            await consumer.poll(timeout=0.01)

    for _ in range(20):
        asyncio.run(main())
    assert "Event loop is closed" not in caplog.text


def test_a_handlers_lock_is_freed_only_while_no_lock_of_the_start_is_held(served: ServedCluster, monkeypatch) -> None:
    """Another thread may take the handler's lock then, and would wait for the others while it holds that one."""
    served.cluster.create("logs")
    unlock, held = log_relay._HandlerGuard.unlock, []

    def noting(guard):
        held.append(producer._starting._is_owned() or EventLoopThread._lock._is_owned())
        return unlock(guard)

    monkeypatch.setattr(log_relay._HandlerGuard, "unlock", noting)
    with blocking.Producer(served.cluster.bootstrap()) as producer, (handler := logging.Handler()).lock:
        producer.send("logs", b"line")
    handler.close()
    assert held == [False]
