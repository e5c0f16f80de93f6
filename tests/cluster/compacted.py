"""A compacted topic whose node compacts it only when a test asks for that."""

import random
from dataclasses import dataclass

from penstock.client import Admin, NewRecord, Producer
from tests.waiting import poll_until

KEYS = [b"%d" % number for number in range(10)]
BUSY_KEYS = KEYS[7:]
VALUE = random.Random(1).randbytes(500_000)
"""Three of these are compacted without a pause, and seven are more than a subscription fetches ahead."""
AT_REST = {"cleanup_policy": "compact", "min_dirty_ratio": 0, "min_compaction_lag_ms": 10**9}


@dataclass
class CompactedTopic:
    """A topic with one partition, on a node with a short `compaction_interval_ms`."""

    name: str
    admin: Admin
    producer: Producer

    async def fill(self) -> None:
        """Give each key a value."""
        await self.admin.alter_topic(self.name, AT_REST)
        await self.write(KEYS)

    async def write(self, keys: list[bytes], value: bytes | None = VALUE) -> None:
        for key in keys:
            await self.producer.append(self.name, 0, [NewRecord(value, key=key)])

    async def overtake(self, records_left: int = len(KEYS)) -> None:
        """Write the busy keys again, and wait until their former records are gone."""
        await self.write(BUSY_KEYS)
        await self.admin.alter_topic(self.name, {"min_compaction_lag_ms": 0})

        async def is_compacted() -> bool:
            nodes = await self.admin.list_logs(topics=[self.name])
            return all(log.record_count <= records_left for node in nodes for log in node.logs)

        await poll_until(is_compacted)
        await self.admin.alter_topic(self.name, AT_REST)
