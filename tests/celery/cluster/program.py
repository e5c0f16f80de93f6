"""An ordinary Celery program, which knows nothing of Penstock. Its tasks note their starts and ends in a ledger.

A worker gets its settings as JSON in CELERY_SETTINGS, and the folder of the ledger in FOLDER.
"""

import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from celery import Celery, current_task
from celery.exceptions import Reject
from kombu import Exchange, Queue
from kombu.common import Broadcast

GATE_S = 0.05


def note(name: str, event: str) -> None:
    line = {"name": name, "event": event, "worker": os.environ["WORKER"], "pid": os.getpid(), "at": time.time()}
    with Path(os.environ["FOLDER"], "ledger").open("a") as ledger:
        ledger.write(json.dumps(line) + "\n")


def start(name: str, gate: str | None) -> None:
    """Note the start, and run until a file has the name of the gate."""
    note(name, "start")
    while gate is not None and not Path(os.environ["FOLDER"], gate).exists():
        time.sleep(GATE_S)


def work(name: str, gate: str | None = None, seconds: float = 0) -> str:
    start(name, gate)
    time.sleep(seconds)
    note(name, "end")
    return name


def flaky(task: Any, name: str, gate: str | None = None) -> str:
    start(name, gate)
    if task.request.retries < 2:
        raise task.retry(countdown=0.1)
    note(name, "end")
    return name


def fatal(name: str, how: str) -> None:
    note(name, "start")
    if how == "reject":
        raise Reject("it is malformed", requeue=False)
    if how == "memory":
        raise MemoryError
    os.kill(os.getpid() if how == "child" else 0, signal.SIGKILL)  # 0 is the worker's own process group


def call_grpc(name: str, address: str) -> None:
    """Call a gRPC service before and after the child sends a task, on one channel."""
    import grpc  # noqa: PLC0415 - the other tasks know nothing of gRPC

    with grpc.insecure_channel(address) as channel:
        check = channel.unary_unary("/grpc.health.v1.Health/Check")
        check(b"", timeout=60)
        current_task.app.tasks["work"].apply_async([name], queue="later")
        check(b"", timeout=60)
    note(name, "end")


def add(*numbers: int | list[int]) -> int:
    return sum(sum(one) if isinstance(one, list) else one for one in numbers)


def make_app(settings: dict[str, Any]) -> Celery:
    made = Celery("program", set_as_current=False)
    made.conf.update(settings)
    if settings.get("with_exchanges"):
        made.conf.task_queues = [
            Queue("celery", routing_key="celery"),
            Queue("images", Exchange("media", type="topic"), routing_key="image.*"),
            Broadcast("everybody"),
        ]
    for function in (work, flaky, fatal, call_grpc, add):
        made.task(function, name=function.__name__, bind=function is flaky, shared=False)
    return made


if "CELERY_SETTINGS" in os.environ:
    app = make_app(json.loads(os.environ["CELERY_SETTINGS"]))
