"""A signal handler may raise, flush, close or wait for a record at any step of a blocking producer's `send`."""

import concurrent.futures
import contextlib
import itertools
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType

import pytest

from penstock.client import ClientClosedError, blocking
from penstock.client.blocking.loop_thread import SignalSafeCondition
from tests.client.conftest import ServedCluster
from tests.interrupting import may_handle


def interrupt(work: Callable[[], object], step: int, handler: Callable[[], object]) -> bool:
    """Call `handler` where Python could run one: as a function begins, or C code returns. False: no such step."""
    steps = itertools.count()

    def watch(frame: FrameType, event: str, argument: object) -> None:
        if may_handle(frame, event, argument) and next(steps) == step:
            handler()

    with contextlib.suppress(SystemExit, ClientClosedError):
        sys.setprofile(watch)
        try:
            work()
        finally:
            sys.setprofile(None)
    return next(steps) > step


def at_each_step(bootstrap: str, action: str) -> None:
    """Print the values that `send` has taken."""
    with blocking.Admin(bootstrap) as admin:
        admin.list_topics()  # so the background thread stays
        step = 0
        while at_step(blocking.Producer(bootstrap), action, step):
            step += 1


def at_step(producer: blocking.Producer, action: str, step: int) -> bool:
    def send(value: str) -> None:
        future = producer.send("orders", value.encode())
        print(value)
        if action == "exit":
            future.add_done_callback(id)

    handlers: dict[str, Callable[[], object]] = {"exit": sys.exit, "flush": producer.flush, "close": producer.close}
    handlers["send"] = lambda: producer.send_and_wait("orders", b"from the handler %d" % step)
    with producer:
        producer.send_and_wait("orders", b"before %d" % step)
        return interrupt(lambda: send(str(step)), step, handlers[action])


def run(served: ServedCluster, program: Callable[..., None], *arguments: str) -> list[bytes]:
    """Run a function of this module in a process of its own, and return the words that it prints."""
    served.cluster.create("orders")
    command = [sys.executable, "-m", __name__, program.__name__, served.cluster.bootstrap(), *arguments]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
    return done.stdout.split()


@pytest.mark.long
@pytest.mark.parametrize("action", ["exit", "flush", "close", "send"])
def test_nothing_hangs_and_each_record_that_was_taken_arrives_once(served: ServedCluster, action: str) -> None:
    taken, stored = run(served, at_each_step, action), [record.value for record in served.cluster.records("orders")]
    assert taken
    assert set(taken) <= set(stored)
    assert len(stored) == len(set(stored))


def with_a_timer(_bootstrap: str) -> None:
    """Print how often a real signal has left the clients' kind of lock held."""
    signal.signal(signal.SIGALRM, lambda *_: sys.exit())
    held = 0
    for _ in range(200):
        lock = SignalSafeCondition()
        with contextlib.suppress(SystemExit):
            signal.setitimer(signal.ITIMER_REAL, 0.0001)
            while True:
                with lock:
                    pass
        held += lock.locked()
    print(held)


@pytest.mark.long
def test_a_handler_that_raises_leaves_no_lock_held(served: ServedCluster) -> None:
    assert run(served, with_a_timer) == [b"0"]


def in_a_wait(bootstrap: str, action: str) -> None:
    """Call the handler when `concurrent.futures.wait` has locked all futures. Print their offsets."""

    def watch(frame: FrameType, event: str, _argument: object) -> None:
        if event == "return" and frame.f_code.co_qualname == "_AcquireFutures.__enter__":
            sys.setprofile(None)
            {"exit": sys.exit, "flush": producer.flush, "close": producer.close}[action]()

    with contextlib.suppress(SystemExit), blocking.Producer(bootstrap, linger_ms=10_000) as producer:
        futures = [producer.send("orders", b"x", partition=0) for _ in range(5)]
        futures[0].add_done_callback(lambda _: sys.exit(futures[1].result().offset))
        sys.setprofile(watch)
        concurrent.futures.wait(futures)
    assert all(future.done() for future in futures)
    print(*(future.result().offset for future in futures))


def at_the_start(bootstrap: str) -> None:
    """Send from a handler while the first `send` starts the background thread."""

    def watch(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call" and frame.f_code.co_qualname == "Thread.start":
            sys.setprofile(None)
            for each in (producer, other):
                with pytest.raises(RuntimeError, match="signal handler"):
                    each.send("orders", b"from the handler")
                print("refused")

    with blocking.Producer(bootstrap) as producer, blocking.Producer(bootstrap) as other:
        sys.setprofile(watch)
        producer.send("orders", b"first")


@pytest.mark.long
@pytest.mark.parametrize("action", ["exit", "flush", "close"])
def test_futures_that_a_wait_has_locked_hold_nothing_up(served: ServedCluster, action: str) -> None:
    assert run(served, in_a_wait, action) == [b"0", b"1", b"2", b"3", b"4"]


@pytest.mark.long
def test_a_handler_that_sends_while_the_client_starts_is_refused(served: ServedCluster) -> None:
    assert run(served, at_the_start) == [b"refused", b"refused"]
    assert [record.value for record in served.cluster.records("orders")] == [b"first"]


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
