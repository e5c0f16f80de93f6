"""The Celery application of benchmarks.celery_tasks, and its caller. celery_site.py sets its variables.

Tasks append their start to a file, which costs far less than a result backend would. As a program, this reads lines
of the form `COUNT PAUSE_S`, calls so many tasks for each, and answers with an empty line.
"""

import os
import sys
import time

from celery import Celery

from benchmarks.peers.celery_site import START

app = Celery("benchmark", broker=os.environ["BROKER"])
app.conf.update(task_acks_late=True, task_ignore_result=True, worker_prefetch_multiplier=int(os.environ["PREFETCH"]))
if os.environ["BROKER"].startswith("penstock:"):
    app.conf.broker_transport = "penstock.client.celery:Transport"

_ledger = os.open(os.environ["LEDGER"], os.O_WRONLY | os.O_APPEND)


def _start(called_at: float) -> None:
    os.write(_ledger, START.pack(called_at, time.monotonic()))


start = app.task(_start, name="start")


def main() -> None:
    """Call tasks, one after the other."""
    for order in sys.stdin:
        count, pause_s = order.split()
        for _ in range(int(count)):
            start.delay(time.monotonic())
            if float(pause_s):
                time.sleep(float(pause_s))
        print(flush=True)


if __name__ == "__main__":
    main()
