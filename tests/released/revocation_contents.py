"""Celery's tasks with a priority, and a revocation, in a release's cluster (see contents.py).

As a program it is a worker for them, which notes each task that it runs in a file.
"""

import subprocess
import sys
from pathlib import Path

from celery import Celery

from penstock.client.celery.broker import close_brokers
from tests.waiting import wait_until

PREFIX = "steps"
PRIORITIES = {"low": 6, "revoked": 0, "behind the revoked one": 0}
"""By the tasks' ids. These are no UUIDs, so only the time in its message lets the revocation stop a task."""


def _application(bootstrap: str) -> Celery:
    urls = ";".join(f"penstock://{address}/{PREFIX}" for address in bootstrap.split(","))
    app = Celery(broker=urls, set_as_current=False)
    app.conf.broker_transport_options = {"priority_steps": [0, 3, 6, 9]}
    return app


def fill(bootstrap: str) -> None:
    """Send the tasks, and revoke one while no worker runs."""
    try:
        with _application(bootstrap) as app:
            for task_id, priority in PRIORITIES.items():
                app.send_task("note", [task_id], task_id=task_id, priority=priority)
            app.control.revoke("revoked")
    finally:
        close_brokers()


def check_that_only_the_revoked_task_is_left_out(bootstrap: str, folder: Path) -> None:
    (notes := folder / "notes").touch()
    expected = sorted(PRIORITIES.keys() - {"revoked"})
    with subprocess.Popen([sys.executable, "-m", __name__, bootstrap, notes], cwd=Path(__file__).parents[2]) as worker:
        try:
            wait_until(lambda: {*notes.read_text().splitlines()} >= {*expected}, what="the other tasks have run")
        finally:
            worker.kill()
    assert sorted(notes.read_text().splitlines()) == expected


def _work(bootstrap: str, notes: str) -> None:
    app = _application(bootstrap)

    @app.task(name="note")
    def note(task_id: str) -> None:
        with Path(notes).open("a") as file:
            print(task_id, file=file)

    app.worker_main(["worker", "--pool", "solo", "--without-mingle", "--without-gossip"])


if __name__ == "__main__":
    _work(*sys.argv[1:])
