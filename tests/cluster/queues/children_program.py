"""Workers whose processes fork: BOOTSTRAP NAME ARGUMENT... They print what became of their children."""

import asyncio
import faulthandler
import hashlib
import multiprocessing
import os
import signal
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor

from penstock.client import blocking
from penstock.client.consumer.processing import child_signals

BOOTSTRAP = sys.argv[1]
FORKS = multiprocessing.get_context("fork")


def say(*words):
    os.write(1, f"{' '.join(map(str, words))}\n".encode())


def ready_and_then(act, *arguments):
    BEGUN.release()
    act(*arguments)


BEGUN = FORKS.Semaphore(0)


def started(act, *arguments):
    child = FORKS.Process(target=ready_and_then, args=(act, *arguments))
    child.start()
    BEGUN.acquire()
    return child


def terminated(child):
    child.terminate()
    child.join()
    return child.exitcode


def nap():
    """Sleep, and then run the handlers of the signals that have come.

    A process that a thread has forked runs them only if the signal interrupts a system call, or
    when a function such as pthread_sigmask looks for signals. One that came between two sleeps would be left for ever.
    """
    time.sleep(0.01)
    signal.pthread_sigmask(signal.SIG_BLOCK, ())


def rest():
    while True:
        nap()


def compute():
    sum(range(10**15))  # no handler in Python runs meanwhile


def with_own_handler():
    signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
    BEGUN.release()
    rest()


def use_children():
    with FORKS.Pool(2) as pool:
        say("pool", pool.map(abs, [-1, -2]))
        pool.apply_async(ready_and_then, (rest,))
        BEGUN.acquire()
    with ProcessPoolExecutor(1, FORKS) as executor:
        say("executor", executor.submit(abs, -3).result())
    say("resting", terminated(started(rest)))
    say("computing", terminated(started(compute)))
    codes = set()
    for _ in range(5):
        (child := FORKS.Process(target=rest)).start()
        codes.add(terminated(child))
    say("starting", *codes)
    child = started(with_own_handler)
    BEGUN.acquire()
    say("own handler", terminated(child))


def of_the_manual(handler_kind, example):
    """Run a worker of the manual, with another `send`."""

    def send(job):
        use_children() if job.value == b"fork" else say("next job")

    async def send_on_the_loop(job):
        send(job)

    names = {"BOOTSTRAP": BOOTSTRAP}
    exec(example, names)
    names["send"] = send if handler_kind == "function" else send_on_the_loop
    if (running := names["main"]()) is not None:
        asyncio.run(running)


def with_longer_handler(topic):
    """The handler does more than stop, and one pool is older than the run."""

    def shut_down(*_):
        notes.append("stopping")
        consumer.stop()

    def handle(_):
        use_children()
        say("stopped before", bool(notes))
        os.kill(os.getpid(), signal.SIGTERM)

    notes = []
    child_signals.GRACE_MS = 100
    with blocking.Consumer(BOOTSTRAP, topics=[topic], start="earliest") as consumer:
        signal.signal(signal.SIGTERM, shut_down)
        with FORKS.Pool(1) as pool:
            pool.apply_async(ready_and_then, (rest,))
            BEGUN.acquire()
            consumer.process(handle)


def in_a_job(topic, handler, job):
    def handle(_):
        try:
            job()
        finally:
            consumer.stop()

    with blocking.Consumer(BOOTSTRAP, topics=[topic], start="earliest") as consumer:
        signal.signal(signal.SIGTERM, lambda *_: handler(consumer))
        consumer.process(handle)


def in_a_deploy(topic):
    """The test sends SIGTERM to all processes, while the children of a job work."""

    def job():
        with FORKS.Pool(1) as pool, ProcessPoolExecutor(1, FORKS) as executor:
            child = started(lambda: say("process", until_signalled()))
            of_pool, of_executor = pool.apply_async(begin_and_wait), executor.submit(begin_and_wait)
            BEGUN.acquire()
            BEGUN.acquire()
            say("working")
            child.join()
            say("executor", of_executor.result())
            say("pool", of_pool.get())

    in_a_job(topic, lambda consumer: (SIGNALS.append(1), consumer.stop()), job)


SIGNALS = []


def until_signalled():
    while not SIGNALS:
        nap()
    return "finished"


def begin_and_wait():
    BEGUN.release()
    return until_signalled()


def with_any_handler(topic):
    """The handler stops nothing, or exits, or never returns."""

    def with_a_record(then):
        producer = blocking.Producer(BOOTSTRAP, linger_ms=60_000)
        producer.open()
        producer.send(topic, b"lingering").add_done_callback(lambda sent: say("sent", sent.result().topic == topic))
        BEGUN.release()
        then()

    def deaf():
        hashlib.pbkdf2_hmac("sha256", b"", b"", 2 * 10**9)  # other threads run meanwhile, but no handler

    def with_cleanup():
        try:
            BEGUN.release()
            rest()
        finally:
            say("cleaned up")

    def terminated_when_ready(act, *arguments):
        child = started(act, *arguments)
        BEGUN.acquire()
        return terminated(child)

    def job():
        actions.append(lambda: SIGNALS.append(1))
        terminated(started(lambda: say("flag", until_signalled())))
        actions.pop()
        child_signals.GRACE_MS = 1000
        started(lambda: say("blocked", *signal.pthread_sigmask(signal.SIG_BLOCK, ()))).join()
        started(lambda: say("grandchild", terminated(started(rest)))).join()
        for then in (rest, deaf):
            say(then.__name__, terminated_when_ready(with_a_record, then))
        actions.append(lambda: sys.exit(3))
        child_signals.GRACE_MS = 60_000
        say("exits by itself", terminated_when_ready(with_cleanup) > 0)
        actions.append(rest)
        child_signals.GRACE_MS = 100
        say("never returns", terminated(started(rest)))

    actions = [bool]
    in_a_job(topic, lambda _: actions[-1](), job)


def as_a_server(topic):
    """The children rely on the handlers that they inherit, while their parent is a worker too."""

    def shut_down(*_):
        stopping.append(True)
        consumer.stop()

    def serve():
        while not stopping:
            time.sleep(0.01)
        os._exit(5)

    def work():
        nonlocal consumer
        with blocking.Consumer(BOOTSTRAP, topics=[topic], start="earliest") as consumer:
            consumer.process(lambda _: BEGUN.release())
        os._exit(6)

    def handle(_):
        signal_is_set.wait()
        say("child of a job", terminated(started(rest)))
        has_forked.set()

    stopping, signal_is_set, has_forked = [], threading.Event(), threading.Event()
    with blocking.Consumer(BOOTSTRAP, topics=[topic], start="earliest") as consumer:
        running = threading.Thread(target=consumer.process, args=[handle])
        running.start()
        signal.signal(signal.SIGTERM, lambda *_: os._exit(4))
        signal_is_set.set()
        has_forked.wait()
        signal.signal(signal.SIGTERM, shut_down)
        say("with a flag", terminated(started(serve)))
        signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
        child_signals.GRACE_MS = 100
        child = started(work)
        BEGUN.acquire()
        say("with its own consumer", terminated(child))
        say("helper", terminated(started(rest)))
        say("parent runs", running.is_alive())
        consumer.stop()
        running.join()


if __name__ == "__main__":
    faulthandler.dump_traceback_later(100, exit=True)
    globals()[sys.argv[2]](*sys.argv[3:])
