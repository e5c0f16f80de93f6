"""Compaction on three nodes, in its simplest case. test_compaction.py has large logs, and nodes that die meanwhile."""

from collections.abc import Callable

from penstock.client import Admin, Producer
from penstock.client.local.cluster import DevCluster
from tests.cluster.conftest import CALM
from tests.cluster.reading import create_topic, read_all
from tests.waiting import poll_until

KEYS = 10
RECORDS = 200


async def test_each_replica_keeps_the_last_record_of_each_key(start_cluster: Callable[..., DevCluster]) -> None:
    bootstrap = start_cluster(**CALM, compaction_interval_ms=100).bootstrap
    async with Admin(bootstrap) as admin, Producer(bootstrap) as producer:
        await create_topic(admin, "state", 1)
        for number in range(RECORDS):
            await producer.send("state", b"%d" % number, key=b"%d" % (number % KEYS))
        await producer.flush()
        await admin.alter_topic("state", {"cleanup_policy": "compact", "min_dirty_ratio": 0})

        async def is_compacted() -> bool:
            nodes = await admin.list_logs(topics=["state"])
            return [log.record_count for node in nodes for log in node.logs] == [KEYS] * 3

        await poll_until(is_compacted)
    (rows,) = (await read_all(bootstrap, "state")).values()
    assert rows == [(number, b"%d" % number) for number in range(RECORDS - KEYS, RECORDS)]
