"""A real node on which the reads of one segment hang: a lock on the file keeps them in a system call."""

import asyncio
import contextlib
import fcntl
import os
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from penstock.client import Admin, Consumer, NewRecord, Producer, TopicPartition
from penstock.client.local.cluster import DevCluster
from tests.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc/locks")]

MARK = b"the oldest record of the topic whose reads hang"
READERS = 40
"""More than a node has threads for reads."""
IMPATIENT = "from penstock.node import broker, main; broker.STOP_LIMIT_S = 1.0; main.app()"


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., DevCluster]) -> DevCluster:
    return start_cluster(nodes=1, tail_cache_bytes=1024 * 1024, shutdown_grace_ms=100, store_check_interval_ms=0)


async def fill(cluster: DevCluster, topic: str, first: bytes) -> None:
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap, compression="none") as producer:
        await admin.create_topic(topic, 1)
        for value in (first, *(os.urandom(200_000) for _ in range(30))):
            await producer.append(topic, 0, [NewRecord(value)])


@contextlib.asynccontextmanager
async def reads_hanging(cluster: DevCluster, mark: bytes) -> AsyncIterator[Callable[[], int]]:
    """Lock the segment with a record. Give a function that counts the threads which wait for it."""

    def segments() -> list[Path]:
        return [file for file in (cluster.data_dir(1) / "store/segments").iterdir() if mark in file.read_bytes()]

    await until(segments)
    with segments()[0].open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        inode = f":{os.fstat(file.fileno()).st_ino} "
        yield lambda: sum("->" in line and inode in line for line in Path("/proc/locks").read_text().splitlines())


async def first_value(cluster: DevCluster, topic: str, timeout_s: float) -> bytes | None:
    async with Consumer(cluster.bootstrap) as consumer:
        await consumer.assign({TopicPartition(topic, 0): 0})
        records = await consumer.poll(1, timeout_s)
        return records[0].value if records else None


@pytest.mark.own_cluster
async def test_other_topics_go_on_and_the_node_stops(cluster: DevCluster) -> None:
    await fill(cluster, "hung", MARK)
    await fill(cluster, "other", b"first")
    async with reads_hanging(cluster, MARK) as hung_threads:
        while True:
            assert not any(await asyncio.gather(*(first_value(cluster, "hung", 0.5) for _ in range(READERS))))
            if hung_threads():
                break
        assert await first_value(cluster, "other", 60.0) == b"first"
        async with Producer(cluster.bootstrap, transactional_id="t") as producer, producer.transaction() as transaction:
            await transaction.send("other", b"last")
        assert hung_threads() <= 3  # two of readers, and perhaps one of retention
        assert await asyncio.to_thread(cluster.stop, timeout_s=60.0) == []
    assert "stopped" in cluster.log_tail(1).splitlines()[-1]


@pytest.mark.own_cluster
async def test_a_stop_does_not_wait_for_ever_for_a_writer_that_hangs(cluster: DevCluster) -> None:
    await asyncio.to_thread(cluster.stop)
    impatient = DevCluster(cluster.home, cluster.plan, (sys.executable, "-c", IMPATIENT))
    await asyncio.to_thread(impatient.start)
    await asyncio.to_thread(impatient.wait_serving)
    await fill(cluster, "trimmed", mark := b"the oldest record of the topic that is trimmed")
    async with reads_hanging(cluster, mark) as hung_threads, Admin(cluster.bootstrap) as admin:
        before = hung_threads()
        trimming = asyncio.create_task(admin.trim_topic("trimmed", 2))
        await until(lambda: hung_threads() > before)
        trimming.cancel()
        assert await asyncio.to_thread(impatient.stop, timeout_s=60.0) == []
    assert "the node must end: it has not stopped within" in cluster.log_path(1).read_text()
