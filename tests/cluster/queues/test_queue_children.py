"""On real nodes: the children of a worker end at its SIGTERM only, and their signals never stop the worker."""

import asyncio
import os
import re
import signal
import sys
from contextlib import asynccontextmanager, suppress

import pytest

from tests.client.test_docs import examples
from tests.client.test_log_handlers import PROJECT
from tests.cluster.queues.queueing import raw_queue

pytestmark = pytest.mark.long

CHILDREN = ["pool [1, 2]", "executor 3", "resting -15", "computing -15", "starting -15", "own handler 7"]
HANDLERS = {"asyncio": "add_signal_handler(signal.SIGTERM, consumer.stop)", "blocking": "lambda *_: consumer.stop()"}


@asynccontextmanager
async def running(queue, *arguments):
    command = [sys.executable, "-m", "tests.cluster.queues.children_program", queue.cluster.bootstrap, *arguments]
    process = await asyncio.create_subprocess_exec(
        *command, cwd=PROJECT, stdout=asyncio.subprocess.PIPE, start_new_session=True
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


async def expect(process, *lines):
    async with asyncio.timeout(110):
        for line in lines:
            assert (await process.stdout.readline()).decode().strip() == line


@pytest.mark.parametrize(
    ("client", "kind", "handler"),
    [
        ("asyncio", "queue", "function"),
        ("asyncio", "group", "coroutine"),
        ("blocking", "queue", "function"),
        ("blocking", "group", "function"),
    ],
)
async def test_a_job_of_the_manuals_worker_ends_its_children(node, client, kind, handler):
    example = next(one for one in examples("queues.md") if HANDLERS[client] in one)
    if kind == "group":
        example = re.sub(r", job_timeout_ms=\w+", "", example).replace("queue=", 'start="earliest", group=')
    async with raw_queue(node, create=False) as queue:
        for name, own in {"mailing": queue.name, "mails": queue.topic, "mails-dead": queue.dead}.items():
            example = example.replace(f'"{name}"', f'"{own}"')
        await queue.send(b"fork")
        async with running(queue, "of_the_manual", handler, example) as worker:
            await expect(worker, *CHILDREN)
            await queue.send(b"next")
            await expect(worker, "next job")
            worker.terminate()
            assert await worker.wait() == 0


async def test_a_handler_that_does_more_than_stop_ends_the_children_of_jobs_and_pools(node):
    async with raw_queue(node, create=False) as queue:
        await queue.send(b"fork")
        async with running(queue, "with_longer_handler", queue.topic) as worker:
            await expect(worker, *CHILDREN, "stopped before False")
            assert await worker.wait() == 0


async def test_the_children_of_a_job_finish_after_a_sigterm_to_all_processes(node):
    async with raw_queue(node, create=False) as queue:
        await queue.send(b"fork")
        async with running(queue, "in_a_deploy", queue.topic) as worker:
            await expect(worker, "working")
            os.killpg(worker.pid, signal.SIGTERM)
            await expect(worker, "process finished", "executor finished", "pool finished")
            assert await worker.wait() == 0


async def test_a_terminated_child_ends_with_any_handler_and_delivers_its_records(node):
    async with raw_queue(node, create=False) as queue:
        await queue.send(b"fork")
        async with running(queue, "with_any_handler", queue.topic) as worker:
            await expect(worker, "flag finished")
            await expect(worker, "blocked", "grandchild -15", "sent True", "rest -15", "sent True", "deaf -15")
            await expect(worker, "cleaned up", "exits by itself True", "never returns -15")
            assert await worker.wait() == 0


async def test_children_that_rely_on_inherited_handlers_keep_them(node):
    async with raw_queue(node, create=False) as queue:
        await queue.send(b"fork")
        async with running(queue, "as_a_server", queue.topic) as server:
            await expect(server, "child of a job 4", "with a flag 5", "with its own consumer 6", "helper -15")
            await expect(server, "parent runs True")
            assert await server.wait() == 0
