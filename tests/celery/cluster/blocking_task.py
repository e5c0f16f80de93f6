"""A task that lets no other thread of its worker run, so the worker cannot extend its leases."""

import ctypes

from celery import shared_task

from tests.celery.cluster.program import note, start


@shared_task(name="block")
def block(name: str, gate: str, seconds: int) -> None:
    start(name, gate)
    ctypes.PyDLL(None).sleep(seconds)  # PyDLL keeps the GIL
    note(name, "end")
