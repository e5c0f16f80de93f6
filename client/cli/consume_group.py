"""`penstock consume --group`: reads as a member of a group, and commits the records that were printed."""

import asyncio
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, cast

from penstock.client import (
    Admin,
    Consumer,
    OffsetOutOfRangeError,
    Record,
    RequestTimeoutError,
    TopicPartition,
)
from penstock.client.consumer.options import ConsumerOptions
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason

POLL_RECORDS = 5_000
POLL_TIMEOUT_S = 0.5
CLIENT_ID = "penstock-consume"


@dataclass(frozen=True, slots=True)
class GroupJob:
    """What to read, in which group, and when to stop."""

    servers: str
    group: str
    topics: tuple[str, ...]
    start: Literal["earliest", "latest"]
    """For partitions without a committed offset."""
    commits: bool
    exit_at_end: bool
    max_records: int | None
    options: ConsumerOptions


async def read_in_group(job: GroupJob, write: Callable[[Sequence[Record]], None]) -> None:
    """Read until done or cancelled, commit what was written, and leave the group.

    If writing fails, only the records that were written before are committed: the consumer commits records that it has
    moved past, and it does not poll again.
    """
    task = cast("asyncio.Task[None]", asyncio.current_task())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    ends = await _ends(job) if job.exit_at_end else None
    options: ConsumerOptions = {
        **job.options,
        "group": job.group,
        "topics": job.topics,
        "client_id": CLIENT_ID,
        "start": None if job.start == "earliest" else job.start,  # with "earliest", a deletion is no error
        "auto_commit": job.commits,
    }
    async with Consumer(job.servers, **options) as consumer:
        try:
            await _follow(job, consumer, ends, write)
        except asyncio.CancelledError:
            await _commit(job, consumer)
            raise
        except OffsetOutOfRangeError as error:
            raise _with_a_way_out(job, error) from error
        await _commit(job, consumer)


async def _follow(
    job: GroupJob,
    consumer: Consumer,
    ends: Mapping[TopicPartition, int] | None,
    write: Callable[[Sequence[Record]], None],
) -> None:
    left, has_joined = job.max_records, False
    until = asyncio.get_running_loop().time() + job.options["request_timeout_ms"] / 1000
    while left != 0 and (ends is None or not _at_end(consumer, ends)):
        records = await consumer.poll(POLL_RECORDS if left is None else min(left, POLL_RECORDS), POLL_TIMEOUT_S)
        if records:
            write(records)
        has_joined = has_joined or _has_joined(consumer)
        if not has_joined and asyncio.get_running_loop().time() > until:
            text = f"cannot join group {job.group!r} within {job.options['request_timeout_ms']} ms"
            raise RequestTimeoutError(Reason.NOT_SERVING, f"{text}; see `penstock cluster health`")
        if left is not None:
            left -= len(records)


def _has_joined(consumer: Consumer) -> bool:
    member = consumer.group_member
    return member is not None and member.joined


async def _commit(job: GroupJob, consumer: Consumer) -> None:
    """Commit all polled records, because all were written. `close()` would commit only those before the last poll."""
    if job.commits:
        await consumer.commit()


def _with_a_way_out(job: GroupJob, error: OffsetOutOfRangeError) -> OffsetOutOfRangeError:
    """Add a remedy to the message: every member that gets the partition would fail with the same error."""
    to = "earliest" if error.reason is Reason.OFFSET_BELOW_START else "latest"
    seek = command_line("penstock group seek", job.group, options=f"--topic TOPIC:PARTITION --to {to}")
    way = f"stop the group's members, then move its offsets: {seek}"
    return OffsetOutOfRangeError(error.reason, f"{error.message}; {way}", error.metadata)


async def _ends(job: GroupJob) -> dict[TopicPartition, int]:
    """Return the end offsets of the topics, before the consumer joins the group."""
    options = job.options
    async with Admin(
        job.servers, timeout_ms=options["request_timeout_ms"], address_map=options["address_map"]
    ) as admin:
        found = [one for topic in job.topics for one in await admin.list_offsets(topic)]
    return {TopicPartition(one.topic, one.partition): one.offset for one in found}


def _at_end(consumer: Consumer, ends: Mapping[TopicPartition, int]) -> bool:
    """Return whether the member has partitions and has reached the end of all of them."""
    member, reading = consumer.group_member, set(consumer.assignment())
    mine = () if member is None else member.assignment
    return bool(mine) and all(one in reading and consumer.position(one) >= ends.get(one, 0) for one in mine)
