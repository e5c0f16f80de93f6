"""After a signal handler has raised in the import of a client, or in its first call, the process can still send."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.client.conftest import ServedCluster

pytestmark = pytest.mark.long

IMPORTS = """
import sys
if sys.argv[4] == "gevent":
    from gevent import monkey
    monkey.patch_all()
from tests.interrupting import Timeout, time_out_inside

time_out_inside(sys.argv[3])
try:
    exec(sys.argv[2])
except Timeout:
    print("interrupted")

def send(value):
    from penstock.client.blocking import Producer
    with Producer(sys.argv[1]) as producer:
        producer.send_and_wait("orders", value)

if sys.argv[4] == "fork":
    import os
    if os.fork() == 0:
        send(b"after")
        os._exit(0)
    assert os.wait()[1] == 0
elif sys.argv[4] != "end":
    send(b"after")
"""
EACH_IMPORT = """
import itertools, signal, sys
from tests import interrupting

def play(place):
    imports = itertools.count()

    def at_import(event, _):
        if event == "import" and signal.getsignal(signal.SIGALRM) is interrupting.time_out and next(imports) == place:
            signal.raise_signal(signal.SIGALRM)

    signal.signal(signal.SIGALRM, interrupting.time_out)
    sys.addaudithook(at_import)
    try:
        from penstock.client.blocking import Producer
    except interrupting.Timeout:
        from penstock.client.blocking import Producer
    else:
        return False
    with Producer(sys.argv[1]) as producer:
        producer.send_and_wait("orders", b"%d" % place)
    return True

interrupting.at_each_place(play)
"""
POSTPONING = """
import faulthandler, os, signal, sys, threading
from penstock.client.interrupts import postponed
"""
FIRST_CALLS = """
import sys
from penstock.client import exits
from penstock.client.blocking import Admin, Producer
from tests import interrupting

def play(place):
    with Admin(sys.argv[1]) as admin, Producer(sys.argv[1]) as producer:
        def work(name):
            producer.send_and_wait("orders", b"%s %d" % (name, place))
            admin.describe_topic("orders")
        is_reached = interrupting.interrupt(lambda: work(b"first"), place, getattr(interrupting, sys.argv[2]))
        work(b"second")
    assert not exits._open, "the end of the process would wait for a producer"
    return is_reached

interrupting.at_each_place(play, int(sys.argv[3]))
"""


def output_of(program: str, *arguments: str) -> list[str]:
    command = [sys.executable, "-c", program, *arguments]
    done = subprocess.run(
        command, cwd=Path(__file__).parents[2], capture_output=True, text=True, timeout=280, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.parametrize(
    ("statement", "inside", "then"),
    [
        ("from penstock.client import Producer", "grpc._cython.cygrpc", "send"),
        ("from penstock.client.blocking import Producer", "grpc._cython.cygrpc", "send"),
        ("from penstock.client.blocking import Producer", "grpc._cython.cygrpc", "fork"),
        ("from penstock.client.blocking import Producer", "grpc._cython.cygrpc", "gevent"),
        pytest.param(
            "from penstock.client.blocking import Producer",
            "penstock.client.blocking.base",
            "send",
            marks=pytest.mark.nightly,
        ),
        pytest.param(
            "from penstock.client import blocking", "google.protobuf.descriptor", "send", marks=pytest.mark.nightly
        ),
        ("from penstock.client.celery import Transport", "grpc._cython.cygrpc", "send"),
    ],
)
def test_a_process_sends_after_an_interrupted_import(served: ServedCluster, statement, inside, then) -> None:
    served.cluster.create("orders")
    assert output_of(IMPORTS, served.cluster.bootstrap(), statement, inside, then) == ["interrupted"]
    assert [record.value for record in served.cluster.records("orders")] == [b"after"]


@pytest.mark.nightly
def test_a_process_sends_whichever_import_a_handler_could_interrupt(served: ServedCluster) -> None:
    served.cluster.create("orders")
    passed = output_of(EACH_IMPORT, served.cluster.bootstrap())
    assert len(passed) > 10
    assert [record.value.decode() for record in served.cluster.records("orders")] == passed


@pytest.mark.nightly
def test_a_process_may_end_after_an_interrupted_import() -> None:
    assert output_of(IMPORTS, "", "from penstock.client import Admin", "grpc._cython.cygrpc", "end") == ["interrupted"]


def test_an_import_that_fails_raises_its_error_and_restores_the_handlers() -> None:
    program = """
import signal, sys, penstock.client
sys.modules["grpc"] = None
try:
    penstock.client.Producer
except ModuleNotFoundError as error:
    print(error.name, signal.getsignal(signal.SIGINT).__name__)
"""
    assert output_of(program) == ["grpc", "default_int_handler"]


def test_each_postponed_handler_runs_once_at_the_end_also_if_one_raises() -> None:
    program = """
signal.signal(signal.SIGUSR1, lambda *_: print("handled"))
try:
    with postponed():
        with postponed():
            signal.raise_signal(signal.SIGINT)
            signal.raise_signal(signal.SIGUSR1)
        print("loaded")
except KeyboardInterrupt:
    print("interrupted")
"""
    assert output_of(POSTPONING + program) == ["loaded", "handled", "interrupted"]


def test_postponing_keeps_a_handler_in_c_and_one_that_is_set_meanwhile() -> None:
    program = """
signal.signal(signal.SIGUSR1, signal.default_int_handler)
faulthandler.register(signal.SIGINT, sys.stdout, all_threads=False)
with postponed():
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)
signal.raise_signal(signal.SIGUSR1)
signal.raise_signal(signal.SIGINT)
"""
    assert output_of(POSTPONING + program)[0] == "Stack"


def test_nothing_is_postponed_by_another_thread_or_in_a_child() -> None:
    program = """
def load():
    with postponed():
        print(signal.getsignal(signal.SIGINT) is signal.default_int_handler, flush=True)

(thread := threading.Thread(target=load)).start()
thread.join()
signal.signal(signal.SIGUSR1, lambda *_: print("handled", flush=True))
with postponed():
    if os.fork() == 0:
        signal.raise_signal(signal.SIGUSR1)
        os._exit(0)
    os.wait()
"""
    assert output_of(POSTPONING + program) == ["True", "handled"]


def test_a_process_sends_after_an_interrupted_lazy_import(served: ServedCluster) -> None:
    served.cluster.create("orders")
    program = "lazy from penstock.client import Producer\n" + IMPORTS
    assert output_of(program, served.cluster.bootstrap(), "Producer", "grpc._cython.cygrpc", "send") == ["interrupted"]
    assert [record.value for record in served.cluster.records("orders")] == [b"after"]


@pytest.mark.parametrize(
    ("places", "every"), [("in_penstock", 7), pytest.param("under_penstock", 1, marks=pytest.mark.nightly)]
)
def test_clients_work_and_close_after_an_interrupt_in_their_first_call(served: ServedCluster, places, every) -> None:
    served.cluster.create("orders")
    passed = output_of(FIRST_CALLS, served.cluster.bootstrap(), places, str(every))
    stored = [record.value for record in served.cluster.records("orders")]
    assert len(passed) > 50 // every
    assert {f"second {place}".encode() for place in passed} <= set(stored)
    assert len(stored) == len(set(stored))
