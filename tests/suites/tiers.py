"""Java, librdkafka, franz-go and Penstock's client read from a tier on SeaweedFS, while nodes and the bucket fail.

Transactions write to three partitions, and every third aborts. All but the last records leave the disks. Then, for each
fault, new readers begin at the earliest offsets. Each must get every committed record in order, and no other. They read
slowly and buffer little, and a fault counts only if all of them still needed the tier afterwards.
"""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from unittest import mock

from penstock.chaos.cluster import Action
from penstock.chaos.history import value_of
from penstock.chaos.local import LocalCluster, LocalOptions
from penstock.chaos.mirror_options import PENSTOCK
from penstock.chaos.mirror_processes import MirrorProcess
from penstock.chaos.scenario import QUEUE_LIMITS
from penstock.client import Admin, Consumer
from tests.backup.seaweed import BUCKET, seaweed
from tests.suites import running
from tests.suites.results import Result
from tests.suites.trial import ASSIGNMENTS, KAFKAS, TOPIC, Reader, Trial, nodes, with_clients

LOCATION = f"s3://{BUCKET}/main"
LIMITS = QUEUE_LIMITS | {"tier_cache_bytes": 16 * 1024 * 1024}
RECORD_BYTES = 100_000
IN_TIER, ON_DISKS = 400, 20
"""Committed records of each partition. The tier has more than twice as much as a node's cache."""
PAUSE_S = 0.1
"""A client takes so long for a record, so that its reading outlasts the faults on a busy machine too."""
HANG_S, DOWN_S = 45, 3
"""The first is longer than the 30 s for which Kafka's clients wait for an answer."""
PATIENCE_S = 300


class TiersTrial(Trial):
    """See the module."""

    def __init__(self, cluster: LocalCluster, bucket: subprocess.Popen[bytes]) -> None:
        super().__init__(cluster)
        self.bucket = bucket

    async def commit(self, total: int) -> None:
        self.is_writing = True
        writing = asyncio.create_task(self.write(RECORD_BYTES, 0.0))
        while len(self.committed) < total and not writing.done():
            await asyncio.wait([writing], timeout=0.05)
        self.is_writing = False
        await writing

    async def fill(self) -> None:
        async with Admin(self.cluster.bootstrap) as admin, asyncio.timeout(PATIENCE_S):
            config = {"remote_storage": True, "local_retention_bytes": 1}
            await admin.create_topic(TOPIC, assignments=ASSIGNMENTS, config=config)
            command = [*PENSTOCK, "backup", "create", LOCATION, "--every=2s", "--keep=1", "-b", self.cluster.bootstrap]
            service = MirrorProcess(command, running.FOLDER / "tiers-backup.log")
            try:
                await self.commit(IN_TIER)
                while any(log.record_count > 2 for one in await admin.list_logs(topics=[TOPIC]) for log in one.logs):  # noqa: ASYNC110  the nodes are asked
                    await asyncio.sleep(0.5)
            finally:
                service.kill()
        await self.commit(len(self.committed) + ON_DISKS)

    async def read_under(self, number: int, name: str, fault: Callable[[], Awaitable[None]]) -> None:
        self.readers = {client: Reader() for client in (*KAFKAS, "penstock")}
        since_s = time.monotonic()
        async with asyncio.TaskGroup() as group:
            works = [self.read("penstock", PAUSE_S, prefetch_bytes=2 * 1024 * 1024)]
            for client in KAFKAS:
                small = {"queued.max.messages.kbytes": "2048"} if client == "librdkafka" else {}
                options = {"pace_s": 5 * PAUSE_S, "most_records": 5, "kafka": small}
                works.append(self.read_with(client, f"tiers-{number}-{client}", **options))
            tasks = [group.create_task(work) for work in works]
            await fault()
            slowest = {client: min(map(len, one.values)) for client, one in self.readers.items()}
            await self.until_read(len(self.committed), PATIENCE_S)
            for task in tasks:
                task.cancel()
        said = f"afterwards their slowest partitions had {slowest}; all were read in {time.monotonic() - since_s:.0f} s"
        self.note(name, said, passed=max(slowest.values()) < IN_TIER)
        self.note_what_was_read(f"{name}: ")

    @contextlib.asynccontextmanager
    async def hanging(self) -> AsyncIterator[None]:
        self.bucket.send_signal(signal.SIGSTOP)
        try:
            yield
            await asyncio.sleep(HANG_S)
        finally:
            self.bucket.send_signal(signal.SIGCONT)

    async def restart(self, node_id: int) -> None:
        await self.cluster.do(Action.KILL, node_id)
        await asyncio.sleep(DOWN_S)
        await self.cluster.do(Action.START, node_id)

    async def kill_in_turn(self) -> None:
        await self.until_read(1, PATIENCE_S)
        for node_id in self.cluster.node_ids:
            await self.restart(node_id)
            await asyncio.sleep(DOWN_S)

    async def hang_later(self) -> None:
        await self.until_read(1, PATIENCE_S)
        async with self.hanging():
            await self.restart(1)

    async def hang_at_once(self) -> None:
        async with self.hanging():
            pass

    async def drain_a_queue(self) -> None:
        done: list[tuple[int, int]] = []
        async with Admin(self.cluster.bootstrap) as admin:
            await admin.create_queue("work", [TOPIC], start="earliest")
        with contextlib.suppress(TimeoutError):
            async with (
                asyncio.timeout(PATIENCE_S),
                Consumer(self.cluster.bootstrap, topics=TOPIC, queue="work") as jobs,
            ):
                while len(done) < 3 * len(self.committed):
                    for job in await jobs.poll():
                        done.append((job.partition, value_of(job.value)))
                        jobs.done(job)
        wanted = [(partition, value) for partition in range(3) for value in self.committed]
        self.note("a queue", f"{len(done)} of {len(wanted)} jobs", passed=sorted(done) == wanted)

    async def play(self) -> None:
        await self.fill()
        faults = {
            "nodes are killed in turn": self.kill_in_turn,
            "the bucket hangs and a node is killed": self.hang_later,
            "the bucket hangs before the readers begin": self.hang_at_once,
        }
        for number, (name, fault) in enumerate(faults.items(), 1):
            await self.read_under(number, name, fault)
        await self.drain_a_queue()


async def _run() -> list[Result]:
    folder = running.FOLDER / "tiers-bucket"
    shutil.rmtree(folder, ignore_errors=True)
    kept = {name: value for name, value in os.environ.items() if "proxy" not in name.lower() and name[:4] != "AWS_"}
    options = LocalOptions(hosts=(), limits=LIMITS, kafka=True, tier_location=LOCATION)
    with mock.patch.dict(os.environ, kept, clear=True), seaweed(folder) as (bucket, variables):
        os.environ |= variables
        async with nodes("tiers", options) as (cluster, _):
            trial = TiersTrial(cluster, bucket)
            await trial.play()
    return trial.results


def run() -> list[Result]:
    """Run the suite, which takes about ten minutes."""
    if shutil.which("weed") is None:
        raise running.UnavailableError("it needs `weed` on the PATH: conda-forge has seaweedfs")
    return with_clients(_run)
