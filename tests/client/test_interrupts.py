"""After a signal handler has raised in the import of a client, or in its first call, the process can still send."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.client.conftest import ServedCluster
from tests.interpreter import PYTHON

pytestmark = pytest.mark.long

IMPORTS = """
import signal, sys, threading

class Timeout(BaseException):
    pass

def on_timer(*_):
    handled.set()
    raise Timeout

def at_import(event, said):
    if event == "import" and not handled.is_set() and sys.argv[3] in sys.modules:
        signal.pthread_kill(threading.main_thread().ident, signal.SIGALRM)
        while not handled.wait(0.1):  # a signal that comes just before a wait does not end it
            signal.pthread_kill(threading.main_thread().ident, signal.SIGURG)

handled = threading.Event()
signal.signal(signal.SIGALRM, on_timer)
signal.signal(signal.SIGURG, lambda *_: None)
sys.addaudithook(at_import)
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
elif sys.argv[4] == "send":
    send(b"after")
"""
EACH_IMPORT = """
import itertools, sys, threading
from tests import interrupting

def play(place):
    imports = itertools.count()

    def at_import(event, _):
        if event == "import" and threading.current_thread() is threading.main_thread() and next(imports) == place:
            raise interrupting.Timeout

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

interrupting.at_each_place(play)
"""


def output_of(program: str, *arguments: str) -> list[str]:
    command = [PYTHON, "-c", program, *arguments]
    done = subprocess.run(
        command, cwd=Path(__file__).parents[2], capture_output=True, text=True, timeout=280, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.parametrize(
    ("statement", "inside", "then"),
    [
        pytest.param("from penstock.client import Producer", "grpc._cython.cygrpc", "send", marks=pytest.mark.first),
        ("from penstock.client.blocking import Producer", "grpc._cython.cygrpc", "send"),
        ("from penstock.client.blocking import Producer", "grpc._cython.cygrpc", "fork"),
        ("from penstock.client.blocking import Producer", "penstock.client.blocking.base", "send"),
        ("from penstock.client import blocking", "google.protobuf.descriptor", "send"),
        ("from penstock.client.celery import Transport", "grpc._cython.cygrpc", "send"),
    ],
)
def test_a_process_sends_after_an_interrupted_import(served: ServedCluster, statement, inside, then) -> None:
    served.cluster.create("orders")
    assert output_of(IMPORTS, served.cluster.bootstrap(), statement, inside, then) == ["interrupted"]
    assert [record.value for record in served.cluster.records("orders")] == [b"after"]


@pytest.mark.nightly
def test_a_process_sends_whichever_import_of_its_main_thread_was_interrupted(served: ServedCluster) -> None:
    served.cluster.create("orders")
    passed = output_of(EACH_IMPORT, served.cluster.bootstrap())
    assert len(passed) > 10
    assert [record.value.decode() for record in served.cluster.records("orders")] == passed


def test_a_process_may_end_after_an_interrupted_import() -> None:
    assert output_of(IMPORTS, "", "from penstock.client import Admin", "grpc._cython.cygrpc", "end") == ["interrupted"]


def test_an_import_that_fails_raises_its_error_and_leaves_no_thread() -> None:
    program = """
import sys, threading, penstock.client
sys.modules["grpc"] = None
try:
    penstock.client.Producer
except ModuleNotFoundError as error:
    print(error.name, threading.active_count())
"""
    assert output_of(program) == ["grpc", "1"]


@pytest.mark.skipif(sys.version_info < (3, 15) or sys.executable != PYTHON, reason="there are no lazy imports")
def test_a_lazy_import_of_python_finds_the_clients() -> None:
    program = "lazy from penstock.client import Producer\nprint(Producer.__name__)"
    assert output_of(program) == ["Producer"]


@pytest.mark.parametrize("places", ["in_penstock", pytest.param("under_penstock", marks=pytest.mark.nightly)])
def test_clients_work_and_close_after_an_interrupt_in_their_first_call(served: ServedCluster, places: str) -> None:
    served.cluster.create("orders")
    passed = output_of(FIRST_CALLS, served.cluster.bootstrap(), places)
    stored = [record.value for record in served.cluster.records("orders")]
    assert len(passed) > 50
    assert {f"second {place}".encode() for place in passed} <= set(stored)
    assert len(stored) == len(set(stored))
