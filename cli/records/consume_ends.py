"""The ends up to which `penstock consume --exit-at-end` reads in a group or a queue, beside open transactions."""

from collections.abc import Collection, Iterable
from typing import Any

from penstock.cli.common.output import say
from penstock.client import Admin, Consumer, TopicPartition
from penstock.client.consumer.open_transactions import OpenTransactionError, WantedRange, await_transactions
from penstock.client.records import Isolation


async def log_ends(admin: Admin, topics: Iterable[str], isolation: Isolation) -> dict[TopicPartition, int]:
    """Return the end of each partition of the topics."""
    return {
        TopicPartition(topic, one.partition): one.offset
        for topic in topics
        for one in await admin.list_offsets(topic, isolation=isolation)
    }


async def await_shared(
    admin: Admin, consumer: Consumer[Any, Any], topics: Collection[str], timeout_ms: int | None
) -> dict[TopicPartition, int]:
    """Wait for the transactions that are open now. Return the log ends where they still hold committed records back.

    Groups and queues cannot read past a transaction: their progress would skip it.
    """
    written, stable = await log_ends(admin, topics, "read_uncommitted"), await log_ends(admin, topics, "read_committed")
    wanted = {one: WantedRange(range(end)) for one, end in written.items() if stable.get(one, end) < end}
    tails = await await_transactions(consumer, wanted, timeout_ms)
    return {one: written[one] for one, tail in tails.items() if tail.is_blocked}


def report_blocked(blocked: Collection[TopicPartition]) -> bool:
    """Say so if an open transaction holds back records of some partitions, and return whether it does."""
    if blocked:
        say(f"penstock: {OpenTransactionError.of(blocked).message}")
    return bool(blocked)
