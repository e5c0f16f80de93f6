"""Counts the ordinary jobs that start while urgent ones wait, in a worker with four handlers.

    python -m benchmarks.urgent_jobs [--nodes 3] [--max-in-flight 4] [--priority 10] [--path DIR]

The worker has a backlog of ordinary jobs in six partitions, and each job takes 10 ms. Urgent jobs are sent alone, and
in bursts. The count runs from when all are acknowledged until the last one starts. `--priority 0` prefers nothing.
"""

import argparse
import asyncio
import os
from collections.abc import Sequence
from pathlib import Path

from benchmarks.common.cluster import new_cluster
from penstock.client import Admin, Consumer, Producer, Record

QUEUE, ORDINARY, URGENT = "mailing", "ordinary", "urgent"
HANDLERS = 4
PARTITIONS = 6
JOB_S = 0.01
BURSTS = (*[1] * 15, 300, 3_000)
BACKLOG = 40_000
WARM_JOBS = 50
"""So many ordinary jobs start before each burst, so that the worker is busy with them."""


class Starts:
    """The topics of the jobs that a worker has started, in order."""

    def __init__(self) -> None:
        self.topics: list[str] = []
        self._has_more = asyncio.Event()

    async def handle(self, job: Record) -> None:
        """Do a job."""
        self.topics.append(job.topic)
        self._has_more.set()
        await asyncio.sleep(JOB_S)

    async def until(self, topic: str, count: int, first: int) -> int:
        """Wait until so many jobs of a topic have started from an index on. Return the index after the last of them."""
        while count:
            if first == len(self.topics):
                self._has_more.clear()
                await self._has_more.wait()
            count, first = count - (self.topics[first] == topic), first + 1
        return first


async def count_passing(
    bootstrap: str, bursts: Sequence[int], *, backlog: int = BACKLOG, max_in_flight: int = HANDLERS, priority: int = 10
) -> list[int]:
    """Return for each burst of urgent jobs how many ordinary ones have started while it waited."""
    async with Admin(bootstrap) as admin:
        await admin.create_topic(ORDINARY, PARTITIONS)
        await admin.create_topic(URGENT, 1)
        await admin.create_queue(QUEUE, [ORDINARY, URGENT], priorities={URGENT: priority})
    starts = Starts()
    async with Producer(bootstrap) as producer, Consumer(bootstrap, queue=QUEUE, topics=[ORDINARY, URGENT]) as worker:
        await asyncio.gather(*[await producer.send(ORDINARY, b"", partition=n % PARTITIONS) for n in range(backlog)])
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(worker.process(starts.handle, concurrency=HANDLERS, max_in_flight=max_in_flight))
            counts = [await _burst(producer, starts, jobs) for jobs in bursts]
            worker.stop()
    return counts


async def _burst(producer: Producer, starts: Starts, jobs: int) -> int:
    before = await starts.until(ORDINARY, WARM_JOBS, len(starts.topics))
    await asyncio.gather(*[await producer.send(URGENT, b"") for _ in range(jobs)])
    acknowledged = len(starts.topics)
    last = await starts.until(URGENT, jobs, before)
    return starts.topics[acknowledged:last].count(ORDINARY)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--max-in-flight", type=int, default=HANDLERS, help="of the worker, whose default is 1000")
    parser.add_argument("--priority", type=int, default=10, help="of the urgent topic")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to use")
    asked = parser.parse_args()
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    os.environ.setdefault("grpc_proxy", "")  # no HTTP proxy between the benchmark and its nodes
    with new_cluster(asked.nodes, asked.path) as cluster:
        work = count_passing(cluster.bootstrap, BURSTS, max_in_flight=asked.max_in_flight, priority=asked.priority)
        counts = asyncio.run(work)
    for jobs in sorted(set(BURSTS)):
        passed = sorted(count for size, count in zip(BURSTS, counts, strict=True) if size == jobs)
        print(f"{jobs:,} urgent: {', '.join(map(str, passed))} ordinary jobs started before the last")


if __name__ == "__main__":
    main()
