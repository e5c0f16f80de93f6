"""Keeps an outage of the cluster from holding up a worker or beat that stops. Docker kills it after 10 s.

Never shortens a task's own wait, or that of a program which is neither.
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
        _limit_exit(EVENTS_S)


_worker = _Worker()


def give_up_s() -> float | None:
    """Return the monotonic time from which acks need not wait for a cluster that is down, if a signal has come."""
    return None if _worker.stopping_s is None else _worker.stopping_s + ACKS_S


def _limit_exit(timeout_s: float) -> None:
    atexit.unregister(_give_up)
    atexit.register(_give_up, timeout_s)  # the last one runs first, before the client's own wait for all producers


def _on_beat(**_: Any) -> None:
    """Limit the wait for the task whose sending a signal interrupts. Celery has noted that as sent already."""
    _limit_exit(ACKS_S)


def _give_up(timeout_s: float) -> None:
    """Close the transport's producers if they cannot deliver. No sender waits for these records any more."""
    for (pid, _), one in list(broker._brokers.items()):  # noqa: SLF001 - of this package
        if pid == os.getpid():
            try:
                one.cluster.producer.flush(timeout_s)
            except PenstockError:
                with suppress(PenstockError):
                    one.cluster.producer.close(0)


if (signals := sys.modules.get("celery.signals")) is not None:  # a worker loads it before the transport
    signals.worker_ready.connect(_worker.on_ready, weak=False)
    signals.worker_shutting_down.connect(_worker.on_signal, weak=False)
    signals.worker_shutdown.connect(_worker.on_shutdown, weak=False)
    signals.beat_init.connect(_on_beat, weak=False)
if "celery.apps.beat" in sys.modules:  # with --quiet, beat loads the transport after that signal
    _on_beat()
