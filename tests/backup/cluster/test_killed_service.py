"""The service dies at each of its requests to a real S3 server, beside long readers. Then the cluster is lost."""

import asyncio
import itertools
import os
from contextlib import suppress

import pytest

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans import pack_plan
from penstock.backup.plans.restore_plan import logs_of, targets
from penstock.backup.restore.backup_reader import BackupReader
from penstock.backup.restore.verify_job import VerifyJob
from penstock.client import Admin, Consumer, Producer, TopicPartition
from tests.backup.cluster.test_tiered_topics import tiered_cluster
from tests.backup.operating import (
    TIERED,
    backup,
    run,
)
from tests.backup.seaweed import BUCKET, needs_seaweed, seaweed

pytestmark = [pytest.mark.long, needs_seaweed]

LOCATION, PARTITIONS = f"s3://{BUCKET}/main", 2


class Killed(BaseException):
    """Nothing in a backup catches it, and the service makes no request afterwards."""


def dying_after(changes):
    """Return what lets a job die just after this many writes and deletions. A read leaves nothing behind."""

    def prepare(job):
        store, numbers = job.repository.store, itertools.count(1)

        def dying(request):
            async def call(*arguments):
                if (number := next(numbers)) <= changes:
                    await request(*arguments)
                if number >= changes:
                    raise Killed

            return call

        store.write, store.delete = dying(store.write), dying(store.delete)

    return prepare


def schema_of(version):
    fields = [{"name": f"added{one}", "type": "int", "default": 0} for one in range(version)]
    return {"type": "record", "name": "Order", "fields": [{"name": "number", "type": "int"}, *fields]}


async def verify_and_drill(stopped):
    """Read the location again and again. Return how often."""
    rounds = 0
    while not stopped.is_set():
        rounds += 1
        await (job := VerifyJob(repository := BackupRepository(LOCATION), None)).open()
        assert await job.run() == []
        manifest = await repository.find(None)
        await (reader := BackupReader(repository, manifest, skips_damaged=False)).open()
        for log in logs_of(targets(manifest, (), {})):
            offsets = [one.last_offset async for some in reader.log_batches(log, 0, 0) for one in some]
            assert offsets == [*range(log.saved.end)]
    return rounds


async def test_rule_93_each_record_that_has_left_a_disk_comes_back_and_decodes(tmp_path, monkeypatch):
    monkeypatch.setattr(pack_plan, "MERGED_RUNS", 2)
    monkeypatch.setattr(pack_plan, "MERGES", 1)
    monkeypatch.setattr("tests.forks.IS_POSSIBLE", False)  # a forked node has a dead proxy, which S3 would use
    with seaweed(tmp_path / "seaweed") as (_, environment):
        for name in [name for name in os.environ if name.startswith("AWS_") or "proxy" in name.lower()]:
            monkeypatch.delenv(name)
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        with tiered_cluster(tmp_path / "old", LOCATION) as cluster:
            async with Admin(cluster.bootstrap) as admin:
                await admin.create_topic("t", PARTITIONS, 1, TIERED)
                await run(cluster, LOCATION)
                reading = asyncio.create_task(verify_and_drill(stopped := asyncio.Event()))
                for number, changes in enumerate([*range(1, 15), *range(14, 0, -1)]):
                    async with Producer(cluster.bootstrap, value_schema=schema_of(number)) as producer:
                        for partition in range(PARTITIONS):
                            await (await producer.send("t", {"number": number}, partition=partition))
                    with suppress(Killed):
                        await run(cluster, LOCATION, 3, dying_after(changes))
                stopped.set()
                assert await reading > 0
                saved_ends = [one.end_offset for one in await tier_pointers(cluster)]
        assert min(saved_ends) > 14
        with tiered_cluster(tmp_path / "new", LOCATION) as cluster:
            await backup(cluster, "restore", LOCATION, "--attach", "--take-over")
            async with Consumer(cluster.bootstrap, value_schema=schema_of(0)) as consumer:
                for partition, end in enumerate(saved_ends):
                    await consumer.assign([TopicPartition("t", partition)], start="earliest")
                    numbers = []
                    while len(numbers) < end:
                        numbers += [one.value["number"] for one in await consumer.poll(timeout=5.0)]
                    assert numbers[:end] == [*range(end)]


async def tier_pointers(cluster):
    async with BackupAdmin(cluster.bootstrap) as admin:
        return sorted((await admin.list_tiers()).tiers, key=lambda one: one.partition)
