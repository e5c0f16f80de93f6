"""Reads what a cluster has of the application in penstock.chaos.bank. The callers set timeouts."""

from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from typing import Any

from penstock.chaos import bank
from penstock.chaos.history import value_of
from penstock.chaos.workload.options import ORDERS
from penstock.client import Admin, Consumer, Record, UnknownGroupError

POLL_S = 0.1


async def committed_records(bootstrap: str, topics: Sequence[str]) -> AsyncIterator[Record]:
    """Read topics to their present ends, which waits for the open transactions. Raises PenstockError."""
    async with Consumer(bootstrap, isolation="read_committed") as reader:
        await reader.assign_topics(topics, start="earliest")
        ends = await reader.end_offsets(reader.assignment(), "read_uncommitted")
        while any(reader.position(partition) < end for partition, end in ends.items()):
            for record in await reader.poll(timeout=POLL_S):
                yield record


def key_of(record: Record) -> str:
    """Return a record's key as text."""
    return (record.key or b"").decode()


async def positions(admin: Admin) -> dict[str, list[int]]:
    """Return for each program the offsets of `orders` below which it is done. Raises PenstockError."""
    found = {program: [0] * bank.PARTITIONS for program in bank.PROGRAMS}
    for group in (*bank.TELLERS, bank.GROUP):
        try:
            offsets = await admin.group_offsets(group)
        except UnknownGroupError:
            continue
        for partition, committed in offsets.items():
            found[group][partition.partition] = committed.offset
    for one in (await admin.describe_queue(bank.QUEUE)).partitions:
        found[bank.QUEUE][one.partition] = one.start_offset or 0
    return found


async def contents(bootstrap: str) -> dict[str, Any]:
    """Return the fields of the history's line `contents`. Nobody may write meanwhile. Raises PenstockError."""
    async with Admin(bootstrap) as admin:
        topics, done = [topic.name for topic in await admin.list_topics()], await positions(admin)
    logs: dict[str, list[Record]] = defaultdict(list)
    async for record in committed_records(bootstrap, topics):
        logs[record.topic].append(record)
    entries = defaultdict(list)
    for record in logs[bank.ENTRIES]:
        entries[key_of(record)].append(value_of(record.value))
    latest = {key_of(record): record for record in logs[bank.BALANCES]}
    accounts = [key for teller in bank.TELLERS for key in bank.accounts(teller) if key in latest]
    return {
        "orders": [_by_offset(logs[ORDERS], partition) for partition in range(bank.PARTITIONS)],
        "positions": done,
        "entries": entries,
        "balances": {key: bank.Balance.decode(latest[key].value) for key in accounts},
        "latest": {key: record.offset for key, record in latest.items()},
        "oldest": min((record.offset for record in logs[bank.BALANCES]), default=0),
        "archive": len({record.key for record in logs[bank.ARCHIVE]}),
        "resident": [value_of(record.value) for record in logs[bank.RESIDENT]],
    }


def _by_offset(records: Sequence[Record], partition: int) -> list[int]:
    """Return a partition's values, with -1 where an offset has no record."""
    values = {record.offset: value_of(record.value) for record in records if record.partition == partition}
    return [values.get(offset, -1) for offset in range(max(values, default=-1) + 1)]
