"""Measures the memory of a queue's coordinator: with one stuck job and many behind it, and with many open jobs.

    python -m benchmarks.stuck_job [--jobs 1000000] [--delayed 100000] [--path DIR]

Each measurement has a new cluster of three nodes, and a topic of one partition that is filled first, with records of
100 B. Memory is what the coordinator's node has for itself (RssAnon). It includes cached records.

1. The first job stays leased, while workers in Python settle --jobs behind it.
2. The queue reads --delayed jobs that are due tomorrow, each with its own key. This runs unordered and ordered.
"""

import argparse
import asyncio
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.duration_pb2 import Duration

from benchmarks.common.cluster import new_cluster
from benchmarks.common.procfs import usage
from benchmarks.common.queue_calls import Queue, new_queue
from penstock.cli.bench.machine import interpreter
from penstock.client import Admin, Producer
from penstock.client.local.cluster import DevCluster
from penstock.protocol.limits import MAX_LEASE_MS, MAX_OPEN_JOBS, NOT_BEFORE_HEADER
from penstock.v1.queue_service_pb2 import Job, QueueSettings

NAME = "jobs"
STATE_TOPIC = "__queues"
VALUE = bytes(100)
FLUSH_EVERY = 10_000
WORKERS = 8
PER_TAKE = 200
WAIT_S = 0.2
LOOK_S = 0.2
STALL_TIMEOUT_S = 60.0
"""The run fails if the queue gets no further for this long."""
DAY_MS = 86_400_000


@dataclass(frozen=True, slots=True)
class Sizes:
    """One sample of the coordinator's memory and log, in bytes."""

    memory: int
    log: int
    """The size of one replica of `__queues`."""


@dataclass(frozen=True, slots=True)
class Stuck:
    """The time and the memory that it took to settle the jobs behind a stuck one."""

    jobs: int
    seconds: float
    sizes: Sequence[Sizes]
    """The samples, from before the first job until after the last."""

    def __str__(self) -> str:
        def course(values: Sequence[int]) -> str:
            return f"{values[0] / 1e6:.1f} MB before, {max(values) / 1e6:.1f} at most, {values[-1] / 1e6:.1f} after"

        return (
            f"{self.jobs:,} jobs behind a stuck one: {self.jobs / self.seconds:,.0f} a second, "
            f"by {WORKERS} workers that take {PER_TAKE}\n"
            f"  own memory of the coordinator: {course([sizes.memory for sizes in self.sizes])}\n"
            f"  {STATE_TOPIC}: {course([sizes.log for sizes in self.sizes])}"
        )


class Gauge:
    """Reads the sizes at a queue's coordinator."""

    def __init__(self, cluster: DevCluster, admin: Admin, queue: Queue) -> None:
        process = cluster.process(queue.node_id)
        if process is None:
            raise RuntimeError("the coordinator does not run")
        self._pid = process.pid
        self._admin = admin
        self._node_id = queue.node_id

    async def read(self) -> Sizes:
        """Return the present sizes."""
        (node,) = await self._admin.list_logs([self._node_id], topics=[STATE_TOPIC])
        if node.error is not None:
            raise node.error
        return Sizes(usage(self._pid).rss_anon, sum(log.size_bytes for log in node.logs))


async def fill(bootstrap: str, count: int, *, delayed: bool) -> None:
    """Create the topic and fill it. Raises PenstockError."""
    headers = [(NOT_BEFORE_HEADER, b"%d" % (time.time() * 1000 + DAY_MS))] if delayed else []
    async with Admin(bootstrap) as admin, Producer(bootstrap) as producer:
        await admin.create_topic(NAME, 1)
        for first in range(0, count, FLUSH_EVERY):
            numbers = range(first, min(first + FLUSH_EVERY, count))
            sent = [await producer.send(NAME, VALUE, key=b"%d" % number, headers=headers) for number in numbers]
            for delivery in sent:
                await delivery


async def behind_a_stuck_job(cluster: DevCluster, jobs: int) -> Stuck:
    """Settle so many jobs behind one that stays leased. Raises RuntimeError unless each is settled exactly once."""
    await fill(cluster.bootstrap, 1 + jobs, delayed=False)
    settings = QueueSettings(lease=Duration(seconds=MAX_LEASE_MS // 1000))
    async with Admin(cluster.bootstrap) as admin, new_queue(cluster.bootstrap, NAME, settings) as queue:
        gauge = Gauge(cluster, admin, queue)
        sizes = [await gauge.read()]
        stuck = await queue.take(1, STALL_TIMEOUT_S / 2)
        began = time.perf_counter()
        work = asyncio.create_task(_work_off(queue, set(range(1, 1 + jobs))))
        while not work.done():
            sizes.append(await gauge.read())
            await asyncio.wait([work], timeout=LOOK_S)
        seconds = work.result() - began
        sizes.append(await gauge.read())
        counts = await queue.counts()
        if (counts.done, counts.open, counts.leased) != (jobs, 1, 1):
            raise RuntimeError(f"the queue counts otherwise: {counts}")
        await queue.settle(stuck)  # this fails if the job's lease has expired
    return Stuck(jobs, seconds, sizes)


async def _work_off(queue: Queue, left: set[int]) -> float:
    """Settle the jobs with these offsets, and return the time at which the last was confirmed."""
    last = time.perf_counter()

    async def work() -> None:
        nonlocal last
        held: Sequence[Job] = ()
        while left or held:
            taken = await queue.take(PER_TAKE, WAIT_S, done=held)
            if held:
                last = time.perf_counter()
            elif time.perf_counter() - last > STALL_TIMEOUT_S:
                raise TimeoutError(f"{len(left)} jobs were not given")
            for job in taken:
                if job.offset not in left:
                    raise RuntimeError(f"job {job.offset} was delivered more than once")
                left.remove(job.offset)
            held = taken

    async with asyncio.TaskGroup() as group:
        for _ in range(WORKERS):
            group.create_task(work())
    return last


async def open_jobs(cluster: DevCluster, jobs: int, *, ordered: bool) -> str:
    """Let a queue read this many delayed jobs, and describe the memory and log space that they take."""
    await fill(cluster.bootstrap, jobs, delayed=True)
    settings = QueueSettings(ordered=ordered, max_open=MAX_OPEN_JOBS)
    async with Admin(cluster.bootstrap) as admin, new_queue(cluster.bootstrap, NAME, settings) as queue:
        gauge = Gauge(cluster, admin, queue)
        before = await gauge.read()
        met, last = 0, time.monotonic()
        while met < jobs:
            if await queue.take(PER_TAKE, WAIT_S):  # a queue reads only while workers ask
                raise RuntimeError("a job was given before it was due")
            if (count := (await queue.counts()).open) > met:
                met, last = count, time.monotonic()
            elif time.monotonic() - last > STALL_TIMEOUT_S:
                raise TimeoutError(f"{met} of {jobs} jobs are open")
        after = await gauge.read()
    return (
        f"{jobs:,} delayed jobs, {'ordered' if ordered else 'unordered'}: own memory from {before.memory / 1e6:.1f} to "
        f"{after.memory / 1e6:.1f} MB; for each job {(after.memory - before.memory) / jobs:.0f} B, "
        f"and {(after.log - before.log) / jobs:.0f} B in {STATE_TOPIC}"
    )


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=1_000_000, help="0: leave this out")
    parser.add_argument("--delayed", type=int, default=100_000, help="0: leave this out")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to use")
    asked = parser.parse_args()
    if asked.jobs < 0 or not 0 <= asked.delayed <= MAX_OPEN_JOBS:
        parser.error(f"--jobs is at least 0, and --delayed from 0 to {MAX_OPEN_JOBS}")
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    os.environ.setdefault("grpc_proxy", "")  # no HTTP proxy between the benchmark and its nodes
    print(interpreter(), flush=True)
    if asked.jobs:
        with new_cluster(3, asked.path) as cluster:
            print(asyncio.run(behind_a_stuck_job(cluster, asked.jobs)), flush=True)
    for ordered in (False, True) if asked.delayed else ():
        with new_cluster(3, asked.path) as cluster:
            print(asyncio.run(open_jobs(cluster, asked.delayed, ordered=ordered)), flush=True)


if __name__ == "__main__":
    main()
