"""`penstock backup create --every` as a process, beside real nodes."""

import asyncio
import os
import shutil
import sys
from contextlib import asynccontextmanager

import pytest

from penstock.client import Admin
from tests.backup.cluster.test_tiered_topics import tiered_cluster
from tests.backup.operating import TIERED, backup, local_start_reaches, names, read, run, send
from tests.waiting import poll_until

pytestmark = pytest.mark.long


@asynccontextmanager
async def service(cluster, place):
    command = [sys.executable, "-m", "penstock", "backup", "create", str(place), "--every", "1s", "--keep", "1"]
    process = await asyncio.create_subprocess_exec(*command, "-b", cluster.bootstrap)
    try:
        yield
    finally:
        process.kill()
        await process.wait()


async def test_health_tells_of_a_service_that_fails_although_no_topic_is_tiered(tmp_path):
    place = tmp_path / "mount" / "main"

    async def warnings_become(expected):
        async def is_so():
            return {one.reason for one in (await admin.health()).warnings if "BACKUP" in one.reason} == expected

        await poll_until(is_so)

    with tiered_cluster(tmp_path / "nodes", "") as cluster:
        async with Admin(cluster.bootstrap) as admin:
            place.parent.write_text("")  # nothing can be written below a file
            async with service(cluster, place):
                await warnings_become({"BACKUP_FAILED"})
                place.parent.unlink()
                await warnings_become(set())
                assert names(place)


@pytest.mark.nightly
async def test_a_topic_that_is_larger_than_the_disks_comes_back_from_a_second_location(tmp_path):
    first, second, third = (tmp_path / name for name in ("first", "second", "third"))
    limits, sent = {"store_bytes": 64 << 20, "store_journal_bytes": 8 << 20, "store_ballast_bytes": 8 << 20}, []
    with tiered_cluster(tmp_path / "old", first, **limits) as cluster:
        async with Admin(cluster.bootstrap) as admin:
            await admin.create_topic("t", 1, 1, TIERED)
            for _ in range(5):
                sent += await send(cluster, "t", [os.urandom(4).hex() for _ in range(40)], size=500_000)
                await run(cluster, first)
                await local_start_reaches(admin, "t", len(sent) - 1)
            await run(cluster, second)
    shutil.rmtree(first)
    with tiered_cluster(tmp_path / "new", third, **limits) as cluster:
        async with service(cluster, third):
            await backup(cluster, "restore", second)
        assert await read(cluster, "t") == sent
        await run(cluster, third)
        assert (await backup(cluster, "verify", third))["bytes"] > 100_000_000
