"""Copies one topic into another for `penstock topic copy`, in transactions that also commit the source's offsets.

So after any interruption the next run goes on where the last committed transaction ended: for `read_committed`
consumers, no record is lost or duplicated. Only records that are deleted before they are read are missing: see `gaps`.
"""

import asyncio
import logging
import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from penstock.backup.copies.replicas import factor_to_name, min_insync_of_copy, present_factor
from penstock.backup.copies.retention import pause_for
from penstock.cli.copying.gaps import CopyGaps
from penstock.cli.copying.merge_queue import TimestampMergeQueue
from penstock.client.admin import Admin
from penstock.client.admin.descriptions import TopicConfig, TopicDescription
from penstock.client.checks import MAX_OFFSET
from penstock.client.clock import SystemClock
from penstock.client.consumer import Consumer
from penstock.client.consumer.end_offsets import EndOffsetTracker
from penstock.client.errors import (
    BufferFullError,
    InvalidRequestError,
    OffsetOutOfRangeError,
    TransactionAbortedError,
    UnknownTopicError,
)
from penstock.client.producer import Producer
from penstock.client.producer.transaction import Transaction
from penstock.client.records import Record, TopicPartition
from penstock.client.tasks import let_loop_run
from penstock.protocol.limits import DEFAULT_DELETE_RETENTION_MS
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
from penstock.protocol.topic_settings import TOPIC_SETTINGS

POLL_RECORDS = 2_000
POLL_S = 0.2
MOST_WAITING = 20_000
"""A partition is paused when this many of its records wait for those of other partitions."""
TRANSACTION_S = 1.0
"""A transaction takes no more records after this time."""
MOST_ABORTS = 10
"""The cluster may abort this many transactions in a row. More than that indicates a lasting problem."""
RECORDS_A_TURN = 500
"""How many records are sent before the event loop runs other tasks."""
_LOG = logging.getLogger("penstock.client")


class TopicCopier:
    """The loop that copies a topic. Uses a transactional producer, and a consumer that is alone in its group.

    The consumer must read committed records, and have no `start`: with one, it would skip deleted records unnoticed.
    """

    def __init__(
        self,
        consumer: Consumer,
        producer: Producer,
        source: str,
        target: str,
        parts: Mapping[int, range],
        gaps: CopyGaps | None = None,
    ) -> None:
        """`parts` has the range to copy of each partition, from the committed offset to the log end at the start."""
        self.copied = 0
        """Records in committed transactions."""
        self.gaps = gaps or CopyGaps({}, {})
        """The offsets that were deleted before this run or an earlier one had read them."""
        self.held_up: list[TopicPartition] = []
        """The partitions in which an open transaction has ended the run."""
        self._consumer = consumer
        self._tracker = EndOffsetTracker.of(consumer)
        self._producer = producer
        self._source = source
        self._target = target
        self._parts = parts
        self._ends = {at: part.stop for at, part in parts.items()}
        """Where the copy is complete. That is beyond a part if compaction has passed its end."""
        self._offsets = {at: part.start for at, part in parts.items()}
        """Where the next transaction begins."""
        self._queue = TimestampMergeQueue()
        self._is_stopped = False

    def stop(self) -> None:
        """End after the present transaction."""
        self._is_stopped = True

    @property
    def passed(self) -> int:
        """How many offsets of the ranges in `parts` are done."""
        return sum(min(self._offsets[at], part.stop) - part.start for at, part in self._parts.items())

    @property
    def is_done(self) -> bool:
        """Whether the ends of all parts are reached."""
        return all(self._offsets[at] >= end for at, end in self._ends.items())

    @property
    def doubts(self) -> list[str]:
        """What compaction may have removed before this run had read it."""
        return self._tracker.doubts()

    @property
    def is_complete(self) -> bool:
        """Whether the target has all that was written to the source before the run."""
        return self.is_done and not self.gaps.count and not self.doubts

    async def run(self, *, follows: bool, patience_s: float = math.inf) -> None:
        """Copy the ranges in `parts`. With `follows`, go on with newer records until stopped.

        Without `follows`, it also ends if an open transaction in the source has held it up for `patience_s`.
        Raises the errors of transactions.
        """
        if (group := self._consumer._runtime.group) is not None:  # noqa: SLF001 - it is hidden only from applications
            group.is_returning = False  # the member is static only so that it can replace a run that was killed
        aborts, ends, clock = 0, self._tracker, asyncio.get_running_loop().time
        await ends.add({TopicPartition(self._source, at): end for at, end in self._ends.items()})
        left, moved_s = self._left(), clock()
        while not self._is_stopped and not self.held_up and (follows or not self.is_done):
            try:
                await self._transaction()
                aborts = 0
            except TransactionAbortedError as error:  # the consumer is back at its committed offsets
                self._queue.clear()
                self.gaps.aborted()
                aborts += 1
                if aborts == MOST_ABORTS:
                    raise
                _LOG.warning("%s; the same records are copied again", error)
            await ends.reached({one: self._offsets[one.partition] for one in ends.offsets})
            self._ends = {one.partition: end for one, end in ends.offsets.items()}
            if left != self._left():
                left, moved_s = self._left(), clock()
            elif not follows and clock() >= moved_s + patience_s:
                self.held_up, moved_s = await self._at_open_transactions(), clock()

    def _left(self) -> int:
        return sum(max(0, end - self._offsets[at]) for at, end in self._ends.items())

    async def _at_open_transactions(self) -> list[TopicPartition]:
        """Return the partitions that are read up to an open transaction below their end."""
        unread = [one for one in self._consumer.assignment() if not self._is_read(one.partition)]
        stable = await self._consumer.end_offsets(unread, "read_committed")
        return [one for one, end in stable.items() if self._offsets[one.partition] >= end]

    async def _transaction(self) -> None:
        clock = asyncio.get_running_loop().time
        copied, deadline_s = 0, clock() + TRANSACTION_S
        async with self._producer.transaction(self._consumer) as tx:
            while clock() < deadline_s and not self._is_stopped:
                self._pause_those_ahead()
                self._queue.add(await self._poll())
                records = self._queue.take(self._parts, self._is_read)
                await self._send(tx, records)
                copied += len(records)
                if not self._queue and all(map(self._is_read, self._parts)):
                    break
            reached = {
                partition: offset
                for partition, offset in self._reached().items()
                if offset > self._offsets.get(partition, -1)
            }
            await tx.commit_offsets(
                self._consumer,
                {TopicPartition(self._source, at): self.gaps.point(at, offset) for at, offset in reached.items()},
            )
        self._offsets |= reached
        self.gaps.committed(reached)
        self.copied += copied

    async def _poll(self) -> list[Record]:
        """Return the next records. Where they were deleted, go on at the first one that is left."""
        try:
            return await self._consumer.poll(POLL_RECORDS, POLL_S)
        except OffsetOutOfRangeError as error:
            if error.reason is not Reason.OFFSET_BELOW_START:
                raise
        for one, start in (await self._consumer.earliest_offsets(self._consumer.assignment())).items():
            if deleted := range(self._consumer.position(one), start):
                if self.gaps.skip(one.partition, deleted):
                    _LOG.error(
                        "%s-%d: offsets %d to %d were deleted before they were copied", *one, deleted[0], deleted[-1]
                    )
                await self._consumer.seek(one, start)
        return []

    async def _send(self, tx: Transaction, records: Sequence[Record]) -> None:
        for number, (_, _, _, timestamp_ms, key, value, headers, _) in enumerate(records):
            while True:
                try:
                    tx.send_nowait(self._target, value, key=key, headers=headers, timestamp_ms=timestamp_ms)
                    break
                except BufferFullError:
                    await tx.wait_for_room()
            if number % RECORDS_A_TURN == 0:
                await (tx.wait_for_room() if tx.must_wait() else let_loop_run())

    def _pause_those_ahead(self) -> None:
        """Pause the partitions that have many records waiting for their turn, and resume the others."""
        for partition in self._consumer.assignment():
            if self._queue.waiting(partition.partition) < MOST_WAITING:
                self._consumer.resume(partition)
            else:
                self._consumer.pause(partition)

    def _reached(self) -> dict[int, int]:
        """Return the offset of the next record to copy, of each partition."""
        return {
            index: self._consumer.position(TopicPartition(self._source, index)) if waiting is None else waiting
            for _, index in self._consumer.assignment()
            for waiting in [self._queue.next_offset(index)]
        }

    def _is_read(self, partition: int) -> bool:
        """Return whether a partition's range was read to its end, so that the merge need not wait for it."""
        source_partition = TopicPartition(self._source, partition)
        is_assigned = source_partition in self._consumer.assignment()
        position = self._consumer.position(source_partition) if is_assigned else self._offsets.get(partition, 0)
        return partition not in self._parts or position >= self._ends[partition]


# ---- Finds or creates the topic that a copy is written to.

LATER = tuple(setting.name for setting in TOPIC_SETTINGS if setting.affects_old_records)
"""Settings that would change or refuse old records. They are set after copying. That includes schema validation,
because schemas are registered for each topic."""


class CopyTargetTopic(NamedTuple):
    """The topic that a copy is written to."""

    topic: TopicDescription
    is_new: bool
    notes: tuple[str, ...] = ()
    """What the user should know."""


async def find_target(
    admin: Admin, source: TopicDescription, name: str, partitions: int | None, *, validate_only: bool
) -> CopyTargetTopic:
    """Return the topic `name`. If it does not exist, create it with the settings of `source`.

    Raises InvalidRequestError if it exists with another number of partitions than wanted.
    """
    try:
        existing = await admin.describe_topic(name)
    except UnknownTopicError:
        return await _create(admin, source, name, partitions, validate_only=validate_only)
    if partitions not in (None, len(existing.partitions)):
        text = f"topic {name!r} exists, and has {len(existing.partitions)} partitions instead of {partitions}"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
    return CopyTargetTopic(existing, is_new=False)


async def _create(
    admin: Admin, source: TopicDescription, name: str, partitions: int | None, *, validate_only: bool
) -> CopyTargetTopic:
    config = {setting: getattr(source.config, setting) for setting in TopicConfig.__dataclass_fields__}
    del config["mirror"], config["restoring"]  # they say who fills the source, and would keep this copy out
    deferred = {setting: config.pop(setting) for setting in LATER if setting in config}
    notes = []
    if "delete" not in source.config.cleanup_policy and (source.config.retention_ms or source.config.retention_bytes):
        del config["retention_ms"], config["retention_bytes"]  # only programs for Kafka may set them there
        notes.append(f"the retention of {source.name} has no effect with its cleanup_policy, and is not copied")
    count, factor = partitions or len(source.partitions), present_factor(source)
    if config.get("retention_bytes") and count < len(source.partitions):  # the limit is for each partition
        config["retention_bytes"] = min(-(-source.config.retention_bytes * len(source.partitions) // count), MAX_OFFSET)
    if min_insync_of_copy(source.config.min_insync_replicas, factor, factor) is None:
        del config["min_insync_replicas"]
    if source.config.delete_retention_ms == DEFAULT_DELETE_RETENTION_MS:
        del config["delete_retention_ms"]  # if it were named, the copy's tombstones would not wait for groups
    if pause := await pause_for(
        admin, source.name, source.config, SystemClock().wall_ms(), former=source.retention_pause
    ):
        config["pause"] = pause
    if source.default_retention:
        config["defaults"] = source.default_retention
    named = await _named_factor(admin, name, factor)
    created = await admin.create_topic(name, count, named, config, validate_only=validate_only)
    changed = [f"--config {setting}={value}" for setting, value in deferred.items()
               if value != getattr(created.config, setting)]  # fmt: skip
    text = f"some settings of {source.name} would change or refuse old records. Set them when the copy is complete: "
    text += command_line("penstock topic alter", name, options=" ".join(changed))
    return CopyTargetTopic(created, is_new=True, notes=(*notes, text) if changed else tuple(notes))


async def _named_factor(admin: Admin, name: str, factor: int) -> int | None:
    """Return the factor to ask for. The operator's default for new topics may be below the source's."""
    if factor_to_name(factor) or factor > (await admin.create_topic(name, 1, validate_only=True)).replication_factor:
        return factor
    return None
