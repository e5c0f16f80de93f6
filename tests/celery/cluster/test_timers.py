"""Senders with a timer around each send, whose signal handler raises. Airflow's scheduler is one."""

import subprocess
import sys
from pathlib import Path

import pytest

from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.sites import PROJECT, new_prefix, records, url_of

pytestmark = pytest.mark.long

SCHEDULER = """
import multiprocessing, sys
from concurrent.futures import ProcessPoolExecutor
import airflow
if sys.argv[3] == "kombu first":
    from kombu import Queue
from celery import Celery
import celery.backends.base  # as Airflow's executor does

def work():
    pass

def send(url):
    app = Celery("scheduler", broker=url)
    app.task(name="work")(work)
    task = app.tasks["work"]
    before = set(sys.modules)
    task.apply_async(task_id="sent")  # the timer is around this
    loaded = {name for name in sys.modules.keys() - before if name.startswith(("penstock", "grpc", "google", "h2"))}
    return sorted(name for name in loaded if not name.startswith("penstock.client.celery"))

if __name__ == "__main__":
    with ProcessPoolExecutor(1, multiprocessing.get_context(sys.argv[2])) as pool:
        print(*pool.submit(send, sys.argv[1]).result())
"""
INTERRUPTED_IMPORT = """
import sys
from celery import Celery, shared_task
from tests.interrupting import Timeout, time_out_inside

app = Celery("scheduler", broker=sys.argv[1])

@shared_task(name="work")
def work():
    pass

def send(task_id):
    app.send_task("work", task_id=task_id) if sys.argv[2] == "by name" else work.apply_async(task_id=task_id)

time_out_inside("grpc._cython.cygrpc")
try:
    send("first")
except Timeout:
    print("interrupted")
send("second")
"""
INTERRUPTED_SENDS = """
import sys
import celery.app.events, celery.events.dispatcher
from celery import Celery
from penstock.client.celery.broker import close_brokers
from tests import interrupting

app = Celery("scheduler", broker=sys.argv[1])
app.tasks, app.backend, app.amqp

def play(place):
    first = lambda: app.send_task("work", task_id=f"first {place}")
    is_reached = interrupting.interrupt(first, place, getattr(interrupting, sys.argv[2]))
    app.send_task("work", task_id=f"second {place}")
    close_brokers()
    return is_reached

interrupting.at_each_place(play, int(sys.argv[3]))
"""


def run(node: DevCluster, folder: Path, program: str, *arguments: str) -> tuple[list[str], list[str]]:
    """Return the words that a program prints, and the ids of the tasks that it has sent."""
    prefix = new_prefix()
    (file := folder / "sender.py").write_text(f"import sys; sys.path.append({str(PROJECT)!r})\n{program}")
    command = [sys.executable, file, url_of(node, prefix), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split(), [record.key.decode() for record in records(node, f"{prefix}.tasks.celery")]


@pytest.mark.parametrize(
    ("start", "order"), [pytest.param("fork", "kombu first", marks=pytest.mark.nightly), ("forkserver", "celery first")]
)
def test_a_new_child_of_airflow_has_loaded_the_clients_before_it_sends(
    node: DevCluster, tmp_path: Path, start, order
) -> None:
    (tmp_path / "airflow.py").touch()  # the suite `airflow` has the real one
    loaded, sent = run(node, tmp_path, SCHEDULER, start, order)
    assert set(loaded) <= {"penstock.client.delays", "penstock.protocol.due_times"}
    assert sent == ["sent"]


@pytest.mark.parametrize("how", [pytest.param("by name", marks=pytest.mark.nightly), "task"])
def test_a_send_works_after_one_that_was_interrupted_while_grpcio_started(
    node: DevCluster, tmp_path: Path, how
) -> None:
    assert run(node, tmp_path, INTERRUPTED_IMPORT, how) == (["interrupted"], ["second"])


@pytest.mark.parametrize(
    ("places", "every"), [("in_penstock", 29), pytest.param("in_penstock", 1, marks=pytest.mark.nightly)]
)
def test_a_send_works_wherever_the_first_was_interrupted(node: DevCluster, tmp_path: Path, places, every) -> None:
    passed, sent = run(node, tmp_path, INTERRUPTED_SENDS, places, str(every))
    assert len(passed) > 200 // every
    assert {f"second {place}" for place in passed} <= set(sent)
    assert len(sent) == len(set(sent))
