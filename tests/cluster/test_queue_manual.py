"""The commands and programs of docs/queues.md run as they stand."""

import asyncio
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.client import Admin, UnknownQueueError
from tests.client.test_docs import DOCS, examples
from tests.cluster.queueing import PATIENCE_S

EXAMPLES = examples("queues.md")
SENDS, DELAYS = (example for example in EXAMPLES if "Producer(" in example)
WORKERS = [example for example in EXAMPLES if "Producer(" not in example]


@pytest.fixture(scope="module")
def bootstrap(start_cluster):
    """A node with the page's topics, three jobs and a delayed one."""
    address = start_cluster(nodes=1).bootstrap
    commands = re.search(r"^```shell\n(.*?)^```", (DOCS / "queues.md").read_text(), re.MULTILINE | re.DOTALL)[1]
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    subprocess.run(
        ["bash", "-euc", commands], env=os.environ | {"PATH": path, "PENSTOCK_BOOTSTRAP": address}, check=True
    )
    for example in (DELAYS, SENDS):
        asyncio.run(main_of(example, address)())
    return address


def main_of(example, bootstrap):
    names = {"BOOTSTRAP": bootstrap}
    exec(compile(example, "example", "exec"), names)
    return names["main"]


async def until_done(admin, name, is_running):
    async with asyncio.timeout(PATIENCE_S):
        while is_running():
            try:
                counts = (await admin.describe_queue(name)).summary.counts
            except UnknownQueueError:
                counts = None
            if counts is not None and (counts.done, counts.delayed) == (3, 1):
                return
            await asyncio.sleep(0.05)


@pytest.mark.parametrize("number", range(len(WORKERS)))
async def test_a_worker_does_the_jobs_that_are_due(number, bootstrap, capfd):
    example = WORKERS[number]
    name = re.search(r'queue="([\w-]+)"', example)[1]
    async with Admin(bootstrap) as admin:
        if "async def main" in example:
            running = asyncio.create_task(main_of(example, bootstrap)())
            await until_done(admin, name, lambda: not running.done())
            running.cancel()
            with pytest.raises(asyncio.CancelledError):
                await running
        else:
            program = f"BOOTSTRAP = {bootstrap!r}\n{example}\nmain()"
            process = await asyncio.create_subprocess_exec(sys.executable, "-c", program)
            try:
                await until_done(admin, name, lambda: process.returncode is None)
            finally:
                process.send_signal(signal.SIGTERM)
                assert await process.wait() == 0
        await admin.delete_queue(name, force=True)
    assert sorted(re.findall(r"sending b'(.*?)'", capfd.readouterr().out)) == [
        f"welcome, {who}" for who in ("ada", "bob", "eve")
    ]
