"""The workers of docs/queues.md, under a supervisor, do all good jobs and give up all bad ones with nobody's help.

All times are divided by SPEED. PENSTOCK_REAL_TIME=1 keeps those of the manual, and takes a quarter of an hour.
"""

import asyncio
import os
import random
import re
import signal
import sys
from collections import Counter

import pytest

from penstock.client import Admin, Consumer, Producer
from penstock.testing import LocalBroker
from tests.client.test_docs import examples

pytestmark = pytest.mark.nightly

SPEED = 1 if os.environ.get("PENSTOCK_REAL_TIME") else 10
JOBS = 10_000
BAD = {"raises": 10, "exits": 2, "hangs": 2, "crashes": 3}
SLOW = 6
WITH_ASYNCIO, WITH_THREADS = (one for one in examples("queues.md") if "consumer.stop" in one)

BEFORE = """
import asyncio, os, pathlib, signal, sys, time
from penstock.client.consumer.processing import policies, queue_run
from penstock.client.consumer.queue import suspects
BOOTSTRAP, FOLDER, SPEED = sys.argv[1], pathlib.Path(sys.argv[2]), int(sys.argv[3])
policies.QUEUE_BACKOFF_MS //= SPEED
queue_run.STOP_TIMEOUT_MS //= SPEED
suspects.ALONE_MS //= SPEED
done = os.open(FOLDER / "done", os.O_WRONLY | os.O_APPEND)

def begin(job):
    kind = job.value.split()[0]
    if kind == b"outage" and not (FOLDER / "outage").stat().st_mtime:
        os.utime(FOLDER / "outage", (0, time.time() + 60 / SPEED))
    if time.time() < (FOLDER / "outage").stat().st_mtime:
        raise ConnectionRefusedError("the mail server is down")
    if kind == b"raises":
        raise ValueError("no such mailbox")
    if kind == b"exits":
        sys.exit(2)
    if kind == b"crashes":
        os.kill(os.getpid(), signal.SIGKILL)
    return {b"hangs": 1e6, b"slow": 35}.get(kind, 0.02) / SPEED
"""
AFTER = {
    WITH_ASYNCIO: """
async def send(job):
    await asyncio.sleep(begin(job))
    os.write(done, job.value + b"\\n")
asyncio.run(main())
""",
    WITH_THREADS: """
def send(job):
    time.sleep(begin(job))
    os.write(done, job.value + b"\\n")
main()
""",
}


class Supervisor:
    """Starts a worker again whenever it ends."""

    def __init__(self, example, bootstrap, folder):
        limit = re.sub(r"job_timeout_ms=[\d_]+", r"\g<0> // SPEED", example)
        self.command = sys.executable, "-c", BEFORE + limit + AFTER[example], bootstrap, str(folder), str(SPEED)
        self.log = folder / "log"
        self.process = None

    async def run(self):
        with self.log.open("ab") as log:
            while True:
                self.process = await asyncio.create_subprocess_exec(*self.command, stderr=log)
                try:
                    await self.process.wait()
                finally:
                    if self.process.returncode is None:
                        self.process.kill()
                        await self.process.wait()

    def deploy(self):
        if self.process.returncode is None:
            self.process.send_signal(signal.SIGTERM)


@pytest.mark.timeout(3000 // SPEED + 120)
async def test_a_bad_day(tmp_path):
    kinds = [*Counter(BAD).elements(), *["slow"] * SLOW]
    kinds += ["good"] * (JOBS - len(kinds))
    random.Random(1).shuffle(kinds)
    kinds[kinds.index("good", JOBS // 2)] = "outage"
    values = [f"{kind} {number}".encode() for number, kind in enumerate(kinds)]
    bad = [value for value in values if value.split()[0].decode() in BAD]
    for name in ("done", "outage"):
        (tmp_path / name).touch()
    os.utime(tmp_path / "outage", (0, 0))
    with LocalBroker() as broker:
        async with Admin(broker.bootstrap) as admin, Producer(broker.bootstrap) as producer:
            await admin.create_topic("mails", partitions=3)
            await admin.create_topic("mails-dead", partitions=1)
            await admin.create_queue(
                "mailing", ["mails"], dead_letter_topic="mails-dead", lease_ms=max(5000, 30_000 // SPEED)
            )
            await asyncio.gather(*[await producer.send("mails", value) for value in values])

            async def settled(count):
                while True:
                    counts = (await admin.describe_queue("mailing")).summary.counts
                    if counts.done + counts.given_up >= count and not counts.dying:
                        return counts
                    await asyncio.sleep(0.05)

            supervisors = [Supervisor(one, broker.bootstrap, tmp_path) for one in [*AFTER, *AFTER]]
            tasks = [asyncio.create_task(one.run()) for one in supervisors]
            try:
                await settled(JOBS // 4)
                for supervisor in supervisors:
                    supervisor.deploy()
                counts = await settled(JOBS)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
        letters = []
        async with Consumer(broker.bootstrap, topics=["mails-dead"]) as consumer:
            while len(letters) < counts.given_up:
                letters += await consumer.poll()
    assert sorted(letter.value for letter in letters) == sorted(bad)
    assert set((tmp_path / "done").read_bytes().splitlines()) == set(values) - set(bad)
    assert "the mail server is down" in (tmp_path / "log").read_text()
