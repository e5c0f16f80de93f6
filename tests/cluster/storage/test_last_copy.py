"""A replica that must be copied anew, and has the last intact copy of records. On real nodes."""

import json
import os
import random
import re

import pytest

from penstock.client import Admin, NewRecord, Producer, TopicPartition
from penstock.node.settings.config import load
from tests.cluster.conftest import CALM
from tests.cluster.reading import healthy
from tests.cluster.storage.test_compact_store import penstock
from tests.waiting import poll_until

pytestmark = pytest.mark.long

RECORDS = 60
BODY = random.Random(1).randbytes(500_000)
"""So large that the records soon leave the journal for segments."""
COMPACTED = {"cleanup_policy": "compact", "min_dirty_ratio": 0, "delete_retention_ms": 0, "min_insync_replicas": 1}


def damage(cluster, offset):
    """Change a byte of this record on node 1."""
    segments = load(cluster.node_dir(1) / "node.toml").store_dir.glob("segments/*")
    places = [(path, at) for path in segments if (at := path.read_bytes().find(b"<record %d>" % offset)) >= 0]
    assert places
    for path, at in places:
        with path.open("r+b", buffering=0) as file:
            os.pwrite(file.fileno(), b"=", at)


async def test_rule_75_a_replica_keeps_its_log_until_its_leader_can_read_all_of_it(start_cluster):
    """Node 3 returns with a log that lacks a tombstone. The second damage comes while it waits for the first."""
    cluster = start_cluster(store_check_interval_ms=0, compaction_interval_ms=200, **CALM)
    await healthy(cluster)
    partition = TopicPartition("t", 0)
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:

        async def counts():
            return {one.node_id: log.record_count for one in await admin.list_logs(topics=["t"]) for log in one.logs}

        async def has_moved():
            return not await admin.list_reassignments()

        async def has_no_tombstone():
            if (count := (await counts())[1]) == RECORDS + 2:
                return True
            # More records only once the last ones are compacted, or a busy node would never catch up.
            for index in range(3 if count <= RECORDS + 3 else 0):
                await producer.append("t", 0, [NewRecord(BODY * 2, key=b"other %d" % index)])
            return False

        async def waits_for(offset):
            async def is_reported():
                texts = [one.message for one in (await admin.health()).problems]
                assert not any("node 3 has no intact copy" in text for text in texts), "it has dropped its log"
                return any(f"offsets {offset} to" in text and "node 3 has values" in text for text in texts)

            await poll_until(is_reported, timeout_s=60, every_s=0.3)

        async def follow_advice():
            async def remedy():
                problems = json.loads((await penstock(cluster, "cluster", "health", "--format", "json"))[1])["problems"]
                return [one["remedy"] for one in problems if "too outdated" in one["message"]]

            await poll_until(remedy)
            (command,) = re.findall("`penstock (.+?)`", (await remedy())[0])
            code, out, err = await penstock(cluster, *command.split(), "--yes")
            assert (code, "replicas had them all" in out) == (0, True), out + err

        await admin.create_topic("t", assignments=[[1, 3]], config=COMPACTED)
        for offset in range(RECORDS):
            await producer.append("t", 0, [NewRecord(b"<record %d>" % offset + BODY, key=b"%d" % offset)])
        await admin.reassign_partitions({partition: [1]})
        await poll_until(has_moved)
        await producer.append("t", 0, [NewRecord(None, key=b"0")])
        await poll_until(has_no_tombstone, timeout_s=200, every_s=2.5)

        damage(cluster, 55)
        await admin.reassign_partitions({partition: [1, 3]})
        await waits_for(55)
        damage(cluster, 10)
        assert not await admin.give_up_records("t", 0, force=True)
        await waits_for(10)
        await follow_advice()
        await poll_until(has_moved)
        await healthy(cluster)
        assert await counts() == {1: RECORDS + 2, 3: RECORDS + 2}
