"""Keeps an outage of the cluster from holding up a worker of Celery that stops. Docker kills it after 10 s.

Never shortens a task's own wait, or that of a program which is no worker.
"""

import atexit
import os
import sys
import time
from contextlib import suppress
from typing import Any

from penstock.client import PenstockError
from penstock.client.celery import broker
from penstock.client.tasks import is_called_by

ACKS_S = 5.0
"""For so long after its signal, a worker tries to send its acks even if no node answers."""
EVENTS_S = 1.0
"""How long its exit waits for its last events."""


class _Worker:
    """How far the worker of this process has come, by Celery's signals."""

    def __init__(self) -> None:
        self.is_ready = False
        self.stopping_s: float | None = None

    def on_ready(self, **_: Any) -> None:
        self.is_ready = True

    def on_signal(self, exitcode: int = 0, **_: Any) -> None:
        """End a worker that waits for the cluster as it starts, or to answer a command. This is a signal handler."""
        self.stopping_s = self.stopping_s or time.monotonic()
        is_waiting = is_called_by("kombu") and is_called_by("penstock.client.blocking")
        if is_waiting and (not self.is_ready or is_called_by("celery.worker.pidbox")):
            raise sys.modules["celery.exceptions"].WorkerShutdown(exitcode)

    def on_shutdown(self, **_: Any) -> None:
        atexit.unregister(_give_up_events)
        atexit.register(_give_up_events)  # the last one runs first, before the client's own wait for all producers


_worker = _Worker()


def give_up_s() -> float | None:
    """Return the monotonic time from which acks need not wait for a cluster that is down, if a signal has come."""
    return None if _worker.stopping_s is None else _worker.stopping_s + ACKS_S


def _give_up_events() -> None:
    """Close the transport's producers if they cannot deliver. Each sender of a task has waited for it already."""
    for (pid, _), one in list(broker._brokers.items()):  # noqa: SLF001 - of this package
        if pid == os.getpid():
            try:
                one.cluster.producer.flush(EVENTS_S)
            except PenstockError:
                with suppress(PenstockError):
                    one.cluster.producer.close(0)


if (signals := sys.modules.get("celery.signals")) is not None:  # a worker loads it before the transport
    signals.worker_ready.connect(_worker.on_ready, weak=False)
    signals.worker_shutting_down.connect(_worker.on_signal, weak=False)
    signals.worker_shutdown.connect(_worker.on_shutdown, weak=False)
