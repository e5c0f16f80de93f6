"""The program of program.py, with an error callback and the tasks that test_dead_letters.py needs."""

import json
import os
import signal
from pathlib import Path
from typing import Any

from celery import Celery, signals
from celery.exceptions import Reject
from kombu import serialization

from tests.celery.cluster.program import make_app, note, start


def on_error(request: Any, error: Exception, _traceback: str) -> None:
    note(request.id, "errback")
    if "kills" in (request.args or ()):
        os.kill(0, signal.SIGKILL)


def requeues(name: str, gate: str | None = None) -> str:
    """Succeed only once the file `fixed` exists."""
    start(name, gate)
    if not Path(os.environ["FOLDER"], "fixed").exists():
        raise Reject("not yet", requeue=True)
    return name


def part(number: int) -> int:
    note(str(number), "part")
    return number


def dead_part(number: int) -> int:
    requeues(str(number))
    return number


def body(results: object, name: str) -> str:
    note(name, "body")
    return f"{name}({results})"


def decode_or_die(text: bytes) -> Any:
    """The decoder of the serializer `risky`, which kills its worker as a pickle can."""
    if b"explodes" in text:
        note("bomb", "decoded")
        os.kill(0, signal.SIGKILL)
    return json.loads(text)


def add_tasks(made: Celery) -> Celery:
    serialization.register("risky", json.dumps, decode_or_die, "application/x-risky")
    for function in (on_error, requeues, part, dead_part, body):
        made.task(function, name=function.__name__, shared=False)
    return made


if "CELERY_SETTINGS" in os.environ:
    app = add_tasks(make_app(json.loads(os.environ["CELERY_SETTINGS"])))
    signals.task_failure.connect(lambda task_id, **_: note(task_id, "signal"), weak=False)
