"""Each job and listener has its own context, and a job that is given up is logged as an error."""

import asyncio
import json
import logging
import subprocess
import sys

import pytest

from penstock.client import Consumer, DeadLetter, HandlerError, RebalanceListener, Skip, Stop
from tests.client.test_contexts import TENANT, Pieces
from tests.client.test_docs import FORKING
from tests.client.test_log_handlers import PROJECT
from tests.cluster.queues.queueing import raw_queue
from tests.cluster.queues.test_queue_workers import numbers, process_until, worker
from tests.simulation.scripted import simulated
from tests.waiting import until

pytestmark = pytest.mark.long


async def observed(queue, *arguments, manual=""):
    """Run a program of `observed_program`, with the example of the manual that has this text."""
    example = next(one for one in FORKING if manual in one)
    for name, own in {"mailing": queue.name, "mails": queue.topic, "mails-dead": queue.dead}.items():
        example = example.replace(f'"{name}"', f'"{own}"')
    command = [sys.executable, "-m", "tests.client.observed_program", queue.cluster.bootstrap, *arguments]
    options = {"cwd": PROJECT, "input": example, "capture_output": True, "text": True, "timeout": 200}
    done = await asyncio.to_thread(subprocess.run, command, **options)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def errors(caplog):
    return [line.message for line in caplog.records if line.levelno == logging.ERROR]


async def test_each_job_begins_with_the_context_of_process(node):
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(*numbers(10))
        pieces = Pieces()

        async def handle(job):
            pieces()

        TENANT.set("caller")
        await process_until(queue, consumer, handle, {"done": 10}, concurrency=2)
    assert set(pieces.inherited) == {"caller"}


async def test_listeners_and_commit_callbacks_have_their_own_contexts(node):
    pieces = Pieces()

    class Listener(RebalanceListener):
        on_assigned = staticmethod(pieces)

        async def on_revoked(self, partitions):
            pieces()

    async with raw_queue(node, create=False) as queue:
        await queue.send(b"")
        async with Consumer(node.bootstrap, group=queue.name) as consumer:
            await consumer.subscribe([queue.topic], listener=Listener())
            await anext(consumer)
            for _ in range(2):
                consumer.commit_soon(on_done=pieces)
            await consumer.commit()
    assert (set(pieces.inherited), len(pieces.inherited) >= 4, TENANT.get()) == ({None}, True, None)


@pytest.mark.parametrize(
    ("kind", "source"),
    [
        ("plain", "queue"),
        ("coroutine", "group"),
        pytest.param("coroutine", "queue", marks=pytest.mark.nightly),
        pytest.param("plain", "group", marks=pytest.mark.nightly),
    ],
)
async def test_sentry_and_structlog_name_the_job_that_failed(node, kind, source):
    async with raw_queue(node, create=False) as queue:
        await queue.send(*numbers(8))
        seen = await observed(queue, "scopes", kind, queue.topic, source)
    assert seen[0::2] == [[{"id": job}, {"service": "mail", "job": str(job)}, {"tenant": job}] for job in (0, 2, 4, 6)]
    assert seen[1::2] == [[None, {"service": "mail"}, {}]] * 4


async def test_the_manuals_worker_gives_sentry_one_event_for_a_dead_letter(node):
    async with raw_queue(node) as queue:
        await queue.send(b"bad")
        seen = await observed(queue, "sentry", manual="sentry_sdk")
    assert seen == [["error", {"job": f"{queue.topic}-0@0"}, "ZeroDivisionError"]]


async def test_the_manuals_worker_renews_djangos_connections(node, tmp_path):
    async with raw_queue(node) as queue:
        await queue.send(*numbers(8))
        assert await observed(queue, "django", str(tmp_path / "db"), manual="close_old_connections") == [1] * 8


@pytest.mark.parametrize("how", ["last delivery", "letter", "skip", "stop", "timeout", "give_up", "again"])
@simulated(nodes=1)
async def test_a_job_that_is_given_up_is_one_error(cluster, caplog, how):
    async with raw_queue(cluster, max_deliveries=1) as queue, worker(queue) as consumer:
        await queue.send(b"bad")

        async def handle(job):
            if how == "timeout":
                await asyncio.Event().wait()
            if how not in {"give_up", "again"}:
                raise ValueError("no such mailbox")
            getattr(consumer, how)(job)

        policy = {"letter": DeadLetter(queue.dead), "skip": Skip(), "stop": Stop()}.get(how)
        options = {"on_failure": policy, "job_timeout_ms": 100 if how == "timeout" else None}
        if how == "stop":
            with pytest.raises(HandlerError):
                await consumer.process(handle, **options)
        else:
            await process_until(queue, consumer, handle, {"done" if how == "skip" else "given_up": 1}, **options)
    assert [f"{queue.topic}-0 offset 0" in text for text in errors(caplog)] == [True]


@simulated(nodes=1)
async def test_a_last_lease_that_runs_out_is_an_error(cluster, caplog):
    briefly = {"lease_ms": 1000, "auto_extend_ms": 1}
    async with raw_queue(cluster, max_deliveries=1) as queue, worker(queue, **briefly) as consumer:
        await queue.send(b"slow")
        polling = asyncio.create_task(anext(consumer))
        await until(lambda: errors(caplog))
        polling.cancel()
    assert "last lease" in errors(caplog)[0]
