"""examples/django_queue, copied into a project of Django with the settings that its docstring shows."""

import json
import os
import re
import shutil
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from examples import django_queue
from penstock.client import blocking
from penstock.testing import LocalBroker
from tests.waiting import PATIENCE_S, wait_until

pytestmark = pytest.mark.long

SETTINGS = """
import os

INSTALLED_APPS = []
{documented}
TASKS["default"]["QUEUES"] = ["default", "mails"]
TASKS["default"]["OPTIONS"] |= dict(BOOTSTRAP=os.environ["BOOTSTRAP"], PREFIX=os.environ["PREFIX"], LEASE_MS=5_000)
"""
SHOP = """
import json
import os
import time
from datetime import timedelta

from django.tasks import signals, task
from django.utils import timezone


def note(name, value):
    with open("ledger", "a") as ledger:
        ledger.write(json.dumps([name, value]) + "\\n")


def finished(task_result, **_):
    note(task_result.id, "failed" if task_result.errors else task_result.return_value)


signals.task_finished.connect(finished)


@task
def add(one, other):
    return one + other


@task
async def now():
    return time.time()


@task
def fail():
    raise KeyError("no such customer")


@task(takes_context=True)
def crash_once(context):
    if context.attempt == 1:
        os._exit(9)
    return context.attempt
"""


class Project:
    def __init__(self, folder: Path, bootstrap: str, workers: ExitStack) -> None:
        example = Path(django_queue.__file__).parent
        shutil.copytree(example, folder / example.name)
        documented = textwrap.dedent("".join(re.findall(r"^    .*\n", django_queue.__doc__, re.MULTILINE)))
        (folder / "settings.py").write_text(SETTINGS.format(documented=documented))
        (folder / "shop.py").write_text(SHOP)
        (folder / "ledger").touch()
        self.folder, self.bootstrap, self.queue = folder, bootstrap, f"{folder.name}.default"
        variables = {"DJANGO_SETTINGS_MODULE": "settings", "BOOTSTRAP": bootstrap, "PREFIX": f"{folder.name}."}
        self._place = {"cwd": folder, "env": os.environ | variables, "text": True}
        self._workers = workers

    def run(self, code: str) -> list[str]:
        """Run code beside the tasks, and return the lines that it prints."""
        command = [sys.executable, "-c", f"import django; django.setup(); from shop import *\n{textwrap.dedent(code)}"]
        done = subprocess.run(command, capture_output=True, timeout=PATIENCE_S, check=False, **self._place)
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()

    def worker(self, *options: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "django", "penstock_worker", *options]
        worker = self._workers.enter_context(subprocess.Popen(command, **self._place))
        self._workers.callback(worker.kill)
        return worker

    def result(self, call: str) -> object:
        def ledger() -> dict[str, object]:
            return dict(map(json.loads, (self.folder / "ledger").read_text().split("\n")[:-1]))

        return wait_until(ledger, lambda results: call in results, what="the task has finished")[call]

    def wait_for_counts(self, **expected: int) -> None:
        with blocking.Admin(self.bootstrap) as admin:
            wait_until(
                lambda: admin.describe_queue(self.queue).summary.counts,
                lambda counts: all(getattr(counts, name) == count for name, count in expected.items()),
            )


@pytest.fixture(scope="module")
def broker() -> Iterator[LocalBroker]:
    with LocalBroker() as running:
        yield running


@pytest.fixture
def project(broker: LocalBroker, tmp_path: Path) -> Iterator[Project]:
    with ExitStack() as workers:
        yield Project(tmp_path, broker.bootstrap, workers)


def test_a_worker_runs_tasks_and_sets_aside_one_that_fails(project: Project) -> None:
    worker = project.worker()
    failing, adding = project.run("print(fail.enqueue().id); print(add.enqueue(1, other=2).id)")
    assert (project.result(failing), project.result(adding)) == ("failed", 3)
    with blocking.Consumer(project.bootstrap, topics=[f"{project.queue}-dead"], start="earliest") as consumer:
        (letter,) = wait_until(consumer.poll)
    assert json.loads(letter.value)["id"] == failing
    assert b"KeyError: 'no such customer'" in dict(letter.headers).values()
    worker.terminate()
    assert worker.wait(PATIENCE_S) == 0
    project.wait_for_counts(done=1, given_up=1, waiting=0, leased=0)


@pytest.mark.nightly
def test_a_coroutine_runs_in_its_queue_and_not_before_its_time(project: Project) -> None:
    project.worker("--queue=mails")
    due, call = project.run("""
        due = timezone.now() + timedelta(seconds=3)
        print(due.timestamp())
        print(now.using(queue_name="mails", run_after=due).enqueue().id)
    """)
    assert project.result(call) >= float(due)


@pytest.mark.nightly
def test_the_task_of_a_dead_worker_runs_again_and_knows_its_attempt(project: Project) -> None:
    (call,) = project.run("print(crash_once.enqueue().id)")
    assert project.worker().wait(PATIENCE_S) == 9
    project.worker()
    assert project.result(call) >= 2


@pytest.mark.nightly
def test_a_process_that_was_forked_from_a_connected_one_enqueues(project: Project) -> None:
    project.worker()
    calls = project.run("""
        print(add.enqueue(1, 1).id, flush=True)
        if os.fork() == 0:
            print(add.enqueue(2, 2).id, flush=True)
            os._exit(0)
        os.wait()
    """)
    assert [project.result(call) for call in calls] == [2, 4]


@pytest.mark.nightly
def test_a_job_that_names_no_task_calls_nothing_and_is_retried(project: Project) -> None:
    project.run("add.get_backend().declare('default')")
    call = {"id": "1", "task": "shop.note", "enqueued_at": "2027-01-01T00:00:00Z", "args": ["a", 1], "kwargs": {}}
    with blocking.Producer(project.bootstrap) as producer:
        for value in (call, call | {"task": "shop.of_a_later_version"}, "no call"):
            producer.send_and_wait(project.queue, json.dumps(value).encode())
    project.worker()
    project.wait_for_counts(put_back=3, done=0)
    assert (project.folder / "ledger").read_text() == ""


@pytest.mark.nightly
def test_what_the_backend_cannot_do_is_refused(project: Project) -> None:
    refusals = project.run("""
        for call in (lambda: add.using(priority=1), lambda: add.get_result("1"), lambda: add.enqueue(object(), 1)):
            try:
                call()
            except Exception as error:
                print(type(error).__name__.removesuffix("Error"))
    """)
    assert refusals == ["InvalidTask", "NotImplemented", "Type"]
    assert project.worker("--queue=misspelt").wait(PATIENCE_S) == 1
