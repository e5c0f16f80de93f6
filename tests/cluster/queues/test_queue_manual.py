"""The commands and programs of docs/queues.md run as they stand."""

import asyncio
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.client import Admin, Producer, UnknownQueueError
from penstock.testing import LocalBroker
from tests.client.test_docs import DOCS, examples
from tests.cluster.queues.queueing import PATIENCE_S

pytestmark = pytest.mark.long

EXAMPLES = examples("queues.md")
SENDS, DELAYS = (example for example in EXAMPLES if "Producer(" in example)
WORKERS = [example for example in EXAMPLES if "Producer(" not in example]

MAKE_TOPICS, MAKE_QUEUE = re.findall(
    r"^```shell\n(.*?)^```", (DOCS / "queues.md").read_text(), re.MULTILINE | re.DOTALL
)


def run(commands, bootstrap):
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    subprocess.run(
        ["bash", "-euc", commands], env=os.environ | {"PATH": path, "PENSTOCK_BOOTSTRAP": bootstrap}, check=True
    )


@pytest.fixture(scope="module")
def bootstrap():
    """A node for clients of both kinds, with the page's topics, three jobs and a delayed one."""
    with LocalBroker() as broker:
        run(MAKE_TOPICS, broker.bootstrap)
        for example in (DELAYS, SENDS):
            asyncio.run(main_of(example, broker.bootstrap)())
        yield broker.bootstrap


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
    name = re.search(r'(?:queue=|"group.id": )"([\w-]+)"', example)[1]
    if "ShareConsumer" in example:
        await asyncio.to_thread(run, MAKE_QUEUE, bootstrap)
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
                assert await process.wait() == (0 if "SIGTERM" in example else -signal.SIGTERM)
        await admin.delete_queue(name, force=True)
    assert sorted(re.findall(r"sending b'(.*?)'", capfd.readouterr().out)) == [
        f"welcome, {who}" for who in ("ada", "bob", "eve")
    ]


async def test_the_share_consumer_takes_no_more_of_a_backlog_than_it_does_within_a_lease(bootstrap):
    (example,) = (example for example in WORKERS if "ShareConsumer" in example)
    program = f"BOOTSTRAP = {bootstrap!r}\n{example}\nmain()".replace('"mail', '"bulk-mail')
    async with Admin(bootstrap) as admin, Producer(bootstrap) as producer:
        await admin.create_topic("bulk-mails", partitions=1)
        await admin.create_queue("bulk-mailing", ["bulk-mails"])
        await asyncio.gather(*[await producer.send("bulk-mails", b"%d" % number) for number in range(500)])
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", program, stdout=subprocess.PIPE)
        try:
            lines = [await asyncio.wait_for(process.stdout.readline(), PATIENCE_S) for _ in range(15)]
            counts = (await admin.describe_queue("bulk-mailing")).summary.counts
        finally:
            process.kill()
            await process.communicate()
    assert (len(set(lines)), counts.leased <= 20, counts.done >= 5) == (15, True, True)
