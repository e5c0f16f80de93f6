"""Fetches the partitions of a consumer from their leaders, or from followers in its rack, and recovers from errors.

Owns the cursors (the position and the fetched batches of each partition), one stream to each broker, and a recovery
task for each partition that has failed. After an error it continues at the new leader, tries again after a wait,
continues at another offset if the settings allow that, or hands the error to the application. After any error of a
follower it only continues at the leader (rule 88 of docs/internals/replication-rules.md).

A broker sends only as many bytes as the consumer has granted it as *credit*. So the credit of each batch must be given
back when the batch is given out or dropped.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Literal

from penstock.client.consumer import seen_notes
from penstock.client.consumer.consume_stream import LeaderConsumeStream
from penstock.client.consumer.cursor import NO_EPOCH, PartitionCursor
from penstock.client.consumer.decoding_cursor import DeserializingCursor
from penstock.client.consumer.fetched import FetchedBatch, credit_of
from penstock.client.consumer.missed_deletions import check_deletions
from penstock.client.consumer.nearest import FIRST_PAUSE_MS, NearestReplicaChooser
from penstock.client.consumer.options import ConsumerConfig
from penstock.client.errors import (
    LogDamagedError,
    UnknownPartitionError,
    UnknownTopicError,
    is_retriable,
    is_unknown,
    make_error,
    with_name,
)
from penstock.client.network.catalog import CachedTopicMetadata
from penstock.client.network.list_offsets import ISOLATIONS, list_offsets
from penstock.client.network.session import ClientSession
from penstock.client.records import Record, Timestamp, TopicPartition
from penstock.client.schemas.serdes import RecordDeserializer
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as pb

MAX_ABOVE_END = 5
"""After this many answers in a row that the log ends before the position, the application gets the error."""
MAX_FAULTS = 8
"""After this many server faults in a row at a partition (INTERNAL and the like), the application gets the error."""
MIN_WINDOW_BYTES = 1
_LOG = logging.getLogger("penstock.client")


class ConsumerFetcher:
    """The part of a consumer that fetches its partitions. Used from one event loop."""

    def __init__(
        self,
        config: ConsumerConfig,
        session: ClientSession,
        *,
        deletions_are_normal: bool = False,
        decoding: RecordDeserializer | None = None,
    ) -> None:
        """With `deletions_are_normal` a deleted topic is no error: the group revokes its partitions.

        `decoding` deserializes the records. Without it they stay bytes.
        """
        self.decoding = decoding
        self.cursors: dict[TopicPartition, PartitionCursor] = {}
        self.aside: dict[TopicPartition, PartitionCursor] = {}
        """Cursors of revoked partitions. Reading continues from them if the revocation is withdrawn."""
        self.ready: dict[PartitionCursor, None] = {}
        """Cursors that have records or batches to give out."""
        self.errors: deque[PenstockError] = deque()
        """Errors that the application has not got yet. Each is raised once."""
        self.on_cut: Callable[[TopicPartition, int], None] | None = None
        """Called with the new position when the log no longer has records that were given out."""
        self.record_class: type[Record] = Record
        """The class of the records. A group has its own."""
        self.group: str | None = None
        """The consumer's group. Only in one does it check for tombstones that were removed unread."""
        self._config = config
        self._session = session
        self._deletions_are_normal = deletions_are_normal
        self._replaced: set[bytes] = set()
        """The ids of deleted topics whose successors were warned of."""
        self.is_closed = False
        self._changed = asyncio.Event()
        self._streams: dict[str, LeaderConsumeStream[PartitionCursor]] = {}
        self._stream_of: dict[PartitionCursor, LeaderConsumeStream[PartitionCursor]] = {}
        self._backoffs: dict[PartitionCursor, Backoff] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._ending: dict[asyncio.Task[None], None] = {}
        """Recovery tasks that were cancelled and have not ended yet."""
        self._mending: dict[PartitionCursor, asyncio.Task[None]] = {}
        """The recovery task of each cursor that has failed. It runs `_mend`."""
        self._nearest = NearestReplicaChooser(config.rack, session.metadata.catalog)
        """Chooses a follower in the consumer's rack. A partition that it has *paused* is read from the leader."""
        self._at_followers: dict[PartitionCursor, None] = {}
        """The cursors in `_stream_of` whose stream leads to a follower."""
        self._return_task: asyncio.Task[None] | None = None
        """Moves partitions back to their followers when those pauses end."""
        session.metadata.listeners.append(self._metadata_changed)
        session.connections.cluster.on_gone.append(self._start_afresh)

    # -- what the consumer calls

    async def wait(self, is_enough: Callable[[], bool]) -> None:
        """Wait until there is an error, until `is_enough` returns true (it is called after each change), or `close`."""
        while not (self.errors or self.is_closed or is_enough()):
            self._changed.clear()
            await self._changed.wait()

    @property
    def is_behind(self) -> bool:
        """Whether a stream is being opened."""
        return any(stream.is_opening for stream in self._streams.values())

    def wake(self) -> None:
        """Make `wait` check its condition again."""
        self._changed.set()

    def add_partition(self, partition: TopicPartition, offset: int, last_epoch: int | None = None) -> PartitionCursor:
        """Start to read this partition from `offset`. `last_epoch` is the leader epoch of the record before that."""
        cursor = self._new_cursor(self._known(partition).topic_id, partition, offset)
        if last_epoch is not None:
            cursor.expect_after(last_epoch)
        self.remove(partition)
        self.cursors[partition] = cursor
        self._assign(cursor)
        return cursor

    def remove(self, partition: TopicPartition) -> None:
        """Stop reading this partition and drop what was fetched of it. Other partitions are not interrupted."""
        self.aside.pop(partition, None)
        cursor = self.cursors.pop(partition, None)
        if cursor is not None:
            self._drop(cursor)

    def put_aside(self, partition: TopicPartition) -> None:
        """Stop reading this partition, but keep its cursor: it can be sought, paused, resumed and continued."""
        cursor = self.cursors.pop(partition, None)
        if cursor is not None:
            self._drop(cursor)
            self.aside[partition] = cursor

    def go_on(self, partition: TopicPartition, position: int, last_epoch: int | None = None) -> None:
        """Continue to read a partition that was put aside, from this position, after a record of `last_epoch`."""
        kept_cursor = self.aside.pop(partition, None)
        if kept_cursor is not None:
            cursor = self.cursors[partition] = kept_cursor.again(position)
            if last_epoch is not None:
                cursor.expect_after(last_epoch)
            self._assign(cursor)
            if kept_cursor.error is not None:
                self._stop(cursor, kept_cursor.error)  # put_aside took it out of `errors`

    def replace(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Read these partitions from these offsets, and no others. Their topics must be in the metadata."""
        cursors = {}
        for partition, offset in offsets.items():
            topic = self._known(partition)
            cursors[partition] = self._new_cursor(topic.topic_id, partition, offset)
        for cursor in list(self.cursors.values()):
            self._drop(cursor)
        self.errors.clear()
        self.cursors = cursors
        for cursor in cursors.values():
            self._assign(cursor)

    def seek(self, cursor: PartitionCursor, offset: int) -> None:
        """Read from an offset of the topic that has this name now. An error at the old position is dropped."""
        cursor.topic_id, cursor.reading_start = self._known(cursor.partition).topic_id, None
        self.go_back(cursor, offset)

    def go_back(self, cursor: PartitionCursor, offset: int) -> None:
        """Read again from an offset of the cursor's own topic. If that was deleted, the cursor stops, or stays so."""
        self._cancel_recovery(cursor)
        if self._session.metadata.catalog.topic_of(cursor.topic_id) is None and (error := cursor.error) is not None:
            self.give_back(cursor, cursor.move(offset))
            cursor.stopped, cursor.error = True, error
        else:
            self._take_error_back(cursor)
            self._move(cursor, offset)

    def cursor_of(self, partition: TopicPartition) -> PartitionCursor | None:
        """Return the cursor of a partition that is being read or given up."""
        return self.cursors.get(partition) or self.aside.get(partition)

    def discard_finished(self, partitions: Iterable[TopicPartition]) -> None:
        """Let process() handle all records of these partitions from their positions on. Any thread may call it."""
        for cursor in filter(None, map(self.cursor_of, partitions)):
            if cursor.finished:
                cursor.finished = ()
                seen_notes.see(cursor.note)

    def is_replaced(self, cursor: PartitionCursor) -> bool:
        """Return whether the cursor's topic was deleted, and another one has its name."""
        topic = self._session.metadata.catalog.topics.get(cursor.partition.topic)
        return topic is not None and topic.topic_id != cursor.topic_id

    def pause(self, cursor: PartitionCursor) -> None:
        """Stop fetching, and drop what was fetched: other partitions need its credit."""
        if not cursor.paused:
            cursor.paused = True
            self._leave(cursor)
            self.give_back(cursor, cursor.rewind())

    def resume(self, cursor: PartitionCursor) -> None:
        """Fetch again from the position."""
        if cursor.paused:
            cursor.paused = False
            self._assign(cursor)

    def stop(self, cursor: PartitionCursor, error: PenstockError) -> None:
        """Stop reading the partition until a seek, and hand this error to the application."""
        self._stop(cursor, error)
        self.give_back(cursor, cursor.rewind())

    def give_back(self, cursor: PartitionCursor, batches: Iterable[FetchedBatch]) -> None:
        """Return the credit of batches that were given out or dropped."""
        for stream in self._streams.values():
            for batch in batches:
                stream.give_back(batch.source, batch.size)
        if not cursor.has_data:
            self.ready.pop(cursor, None)

    async def close(self) -> None:
        """End all tasks and all waits, and drop what was fetched."""
        if not self.is_closed:  # two closes may be under way
            self._session.metadata.listeners.remove(self._metadata_changed)
        self.is_closed = True
        returning = [] if self._return_task is None else [self._return_task]
        await end_tasks([*self._mending.values(), *self._ending, *self._tasks, *returning])
        for cursor in self.cursors.values():
            cursor.rewind()
        self.ready.clear()
        self._changed.set()

    # -- what streams call (ConsumeStreamListener)

    def received(self, cursor: PartitionCursor, consumed: pb.ConsumedPartition, source: object) -> None:
        """See ConsumeStreamListener."""
        if cursor.is_stale(consumed):
            self._drop_unread(consumed, source)
            self._assign(cursor)
            return
        if (missed := self._missed_deletions(cursor, consumed.tombstones_below)) is not None:
            self._drop_unread(consumed, source)
            self._stop(cursor, missed)
            return
        try:
            cursor.accept(consumed, source, check_crc=self._config.check_crc, record_class=self.record_class)
        except LogDamagedError as error:
            self._drop_unread(consumed, source)
            if cursor in self._at_followers:
                self._fall_back(cursor, error.message, is_refusal=False)
            else:
                self._stop(cursor, error)
            return
        self._backoffs.pop(cursor, None)
        self.refill(cursor)

    def _missed_deletions(self, cursor: PartitionCursor, tombstones_below: int) -> PenstockError | None:
        """Return the error for a group that tombstones have not waited for (rule 133), or None."""
        if self.group is None or (cursor.reading_start is not None and tombstones_below <= cursor.fetch_offset):
            return None
        topic = self._session.metadata.catalog.topic_of(cursor.topic_id)
        return check_deletions(self.group, cursor, topic, tombstones_below, self._session.clock.wall_ms())

    def _drop_unread(self, consumed: pb.ConsumedPartition, source: object) -> None:
        """Return the credit of batches that no cursor takes. Otherwise the stream would run out of credit."""
        for stream in self._streams.values():
            stream.give_back(source, credit_of(consumed.batches))

    def refill(self, cursor: PartitionCursor) -> None:
        """Note that a cursor may have something to give out."""
        if cursor.has_data and self.cursors.get(cursor.partition) is cursor:
            self.ready[cursor] = None
            self._changed.set()

    def failed(self, cursor: PartitionCursor, error: PenstockError, _consumed: object = None) -> None:
        """See ConsumeStreamListener."""
        if cursor in self._at_followers:
            self._fall_back(cursor, error.message, is_refusal=True)
            return
        error = with_name(error, cursor.topic_id, cursor.partition.topic)
        self._stream_of.pop(cursor, None)
        recovery = self._mending.get(cursor)
        if recovery is None or recovery.done():
            self._mending[cursor] = spawn(self._mend(cursor, error))

    def broken(self, address: str, cursors: Sequence[PartitionCursor], fault: PenstockError | None) -> None:
        """See ConsumeStreamListener."""
        self._session.metadata.refresh_soon()
        cursors = [cursor for cursor in cursors if cursor not in self._at_followers]
        for cursor in [cursor for cursor in self._at_followers if self._stream_of[cursor].address == address]:
            self._fall_back(cursor, f"the stream from {address} broke", is_refusal=False)
        if fault is None:
            return
        _LOG.warning("the stream from %s for %d partitions failed: %s", address, len(cursors), fault)
        for cursor in cursors:
            if self._is_too_often(cursor):
                self._stop(cursor, _failed(cursor, fault))

    # -- assigning cursors to streams

    def _new_cursor(self, topic_id: bytes, partition: TopicPartition, offset: int) -> PartitionCursor:
        if self.decoding is None:
            return PartitionCursor(topic_id, partition, offset)
        return DeserializingCursor(topic_id, partition, offset, self.decoding, self.refill)

    def _known(self, partition: TopicPartition) -> CachedTopicMetadata:
        topic = self._session.metadata.catalog.topics.get(partition.topic)
        if topic is None:
            raise self._session.metadata.missing(partition.topic, "does not exist")
        if not 0 <= partition.partition < len(topic.partitions):
            message = (
                f"topic {partition.topic!r} has partitions 0 to {len(topic.partitions) - 1}, not {partition.partition}"
            )
            raise UnknownPartitionError(Reason.UNKNOWN_PARTITION, message)
        return topic

    def _assign(self, cursor: PartitionCursor) -> None:
        """Assign the cursor to the present leader of its partition, or to a follower in the consumer's rack."""
        self._leave(cursor)
        if cursor.paused or cursor.stopped or self.cursors.get(cursor.partition) is not cursor:
            return
        catalog = self._session.metadata.catalog
        topic = catalog.topic_of(cursor.topic_id)
        if topic is None:
            self._stop(cursor, self._session.metadata.missing(cursor.partition.topic))
            return
        if (error := catalog.one_address_error()) is not None:
            self._stop(cursor, error)
            return
        leadership = topic.partitions[cursor.partition.partition]
        address = catalog.leader_address(leadership)
        if address is None:
            self._session.metadata.refresh_soon(topic.name)
            return
        cursor.leader_epoch = max(cursor.leader_epoch, leadership.leader_epoch)
        if (follower := self._nearest.follower_for(cursor)) is not None:
            self._at_followers[cursor] = None
        stream = self._stream_to(follower or address)
        self._stream_of[cursor] = stream
        stream.assign(cursor)

    def avoid_followers(self, partitions: Iterable[TopicPartition]) -> None:
        """Read these partitions only from their leaders from now on."""
        self._nearest.leader_only.update(partitions)
        if self._at_followers:
            self._review(list(self.cursors.values()))

    def _fall_back(self, cursor: PartitionCursor, why: str, *, is_refusal: bool) -> None:
        """Read from the leader for a while, because a follower has failed."""
        _LOG.debug("reading %s-%d from its leader for a while: %s", *cursor.partition, why)
        self._nearest.pause(cursor, self._session.clock.monotonic_ms(), is_refusal=is_refusal)
        self._session.metadata.refresh_soon()
        self._assign(cursor)
        if self._return_task is None or self._return_task.done():
            self._return_task = spawn(self._return_to_followers())

    async def _return_to_followers(self) -> None:
        while self._nearest.paused:
            await self._session.clock.sleep_ms(FIRST_PAUSE_MS)
            if self._nearest.end_pauses(self._session.clock.monotonic_ms()):
                self._review(list(self.cursors.values()))

    def _leave(self, cursor: PartitionCursor) -> None:
        self._at_followers.pop(cursor, None)
        stream = self._stream_of.pop(cursor, None)
        if stream is not None:
            stream.unassign(cursor)

    def _drop(self, cursor: PartitionCursor) -> None:
        self._leave(cursor)
        self.give_back(cursor, cursor.rewind())
        self._backoffs.pop(cursor, None)
        self._nearest.forget(cursor)
        self._cancel_recovery(cursor)
        self._take_error_back(cursor)

    def _take_error_back(self, cursor: PartitionCursor) -> None:
        """Drop the cursor's error if the application has not got it yet."""
        if cursor.error is not None and cursor.error in self.errors:
            self.errors.remove(cursor.error)

    def _cancel_recovery(self, cursor: PartitionCursor) -> None:
        task = self._mending.pop(cursor, None)
        if task is not None:
            task.cancel()
            self._ending[task] = None
            task.add_done_callback(self._ending.pop)

    def _move(self, cursor: PartitionCursor, offset: int) -> None:
        self.give_back(cursor, cursor.move(offset))
        self._assign(cursor)

    def _stop(self, cursor: PartitionCursor, error: PenstockError) -> None:
        self._leave(cursor)
        cursor.stopped = True
        if cursor.error is not None:
            return  # the leader and the metadata may both report a revoked permission, or a deleted topic
        if isinstance(error, UnknownTopicError) and self._deletions_are_normal:
            _LOG.warning("%s", error)
            return
        cursor.error = error
        self.errors.append(error)
        self._changed.set()

    def _stream_to(self, address: str) -> LeaderConsumeStream[PartitionCursor]:
        stream = self._streams.get(address)
        if stream is None:
            brokers = max(1, len(self._session.metadata.catalog.brokers))
            start = pb.ConsumeStart(
                isolation=ISOLATIONS[self._config.isolation],
                max_response_bytes=self._config.max_response_bytes,
                takes_kafka_batches=True,
                rack=self._config.rack or "",
            )
            window_bytes = max(MIN_WINDOW_BYTES, self._config.prefetch_bytes // brokers)
            stream = LeaderConsumeStream(address, self, start, window_bytes, self._session.clock)
            self._streams[address] = stream
            self._tasks.append(spawn(stream.run(self._session.connections, self._session.rng)))
        return stream

    def _start_afresh(self, _: PenstockError) -> None:
        """Drop what was fetched from a cluster that another has replaced. New metadata shows which topics are gone."""
        for cursor in self.cursors.values():
            self._cancel_recovery(cursor)
            self._leave(cursor)
            self.give_back(cursor, cursor.rewind())
            cursor.leader_epoch = NO_EPOCH

    def _metadata_changed(self, names: Collection[str]) -> None:
        self._review([cursor for partition, cursor in self.cursors.items() if partition.topic in names])

    def _review(self, cursors: Iterable[PartitionCursor]) -> None:
        """Assign those cursors again that are not at the broker which the metadata names."""
        catalog = self._session.metadata.catalog
        for cursor in cursors:
            if cursor.stopped and not self._deletions_are_normal:
                self._warn_if_replaced(cursor)
            if cursor.paused or cursor.stopped:
                continue
            topic = catalog.topics.get(cursor.partition.topic)
            if topic is None or topic.topic_id != cursor.topic_id:
                self._assign(cursor)
                continue
            leadership = topic.partitions[cursor.partition.partition]
            stream = self._stream_of.get(cursor)
            address = self._nearest.follower_for(cursor) or catalog.leader_address(leadership)
            moved = stream is None or stream.address != address
            if leadership.leader_epoch > cursor.leader_epoch or (moved and cursor not in self._mending):
                self._assign(cursor)

    def _warn_if_replaced(self, cursor: PartitionCursor) -> None:
        if cursor.topic_id not in self._replaced and self.is_replaced(cursor):
            self._replaced.add(cursor.topic_id)
            text = "topic %r was created again, and is not read until its partitions are sought or assigned"
            _LOG.warning(text, cursor.partition.topic)

    # -- recovery

    async def _mend(self, cursor: PartitionCursor, error: PenstockError) -> None:
        """Recover a partition from an error: assign it again, or stop it and hand the error to the application."""
        try:
            if await self._recover(cursor, error):
                await self._session.clock.sleep_ms(self._backoff(cursor).next_ms())
            # Perhaps it failed once more meanwhile, and `failed` left that to this task.
            if cursor not in self._stream_of:
                self._assign(cursor)
        except PenstockError as raised:
            if cursor not in self._stream_of:  # else a new leader has it now, and reports its own errors
                self._stop(cursor, raised)
        finally:
            if self._mending.get(cursor) is asyncio.current_task():
                del self._mending[cursor]

    def _backoff(self, cursor: PartitionCursor) -> Backoff:
        return self._backoffs.setdefault(cursor, Backoff(self._session.rng))

    async def _recover(self, cursor: PartitionCursor, error: PenstockError) -> bool:
        """Act on an error. Return whether to try again after a wait. Raises the errors that the application gets."""
        metadata = self._session.metadata
        reason = error.reason
        if reason in {Reason.NOT_LEADER, Reason.STALE_LEADER_EPOCH}:
            metadata.learn_leader(cursor.topic_id, cursor.partition.partition, error.metadata)
            return cursor not in self._stream_of
        if reason is Reason.OFFSET_BELOW_START:
            return await self._reset(cursor, error)
        if reason is Reason.OFFSET_ABOVE_END:
            return await self._above_end(cursor, error)
        if reason is Reason.DIVERGED:
            return self._diverged(cursor, error)
        # Report the loss only after the buffered records were read: the application's seek past it would drop them.
        if reason is Reason.RECORDS_LOST and cursor.has_data:
            return True
        is_missing = reason in {Reason.UNKNOWN_TOPIC, Reason.UNKNOWN_PARTITION}
        if is_unknown(error):
            _LOG.warning("reading %s-%d from offset %d failed: %s", *cursor.partition, cursor.fetch_offset, error)
            if self._is_too_often(cursor):
                raise _failed(cursor, error)
        elif not (is_retriable(error) or (is_missing and metadata.catalog.topic_of(cursor.topic_id))):
            raise error
        metadata.refresh_soon(cursor.partition.topic)
        return True

    def _is_too_often(self, cursor: PartitionCursor) -> bool:
        return cursor.count_fault(self._session.clock.monotonic_ms()) >= MAX_FAULTS

    async def _reset(self, cursor: PartitionCursor, error: PenstockError) -> bool:
        """Handle the error that the next records were deleted."""
        if self._config.after_deletion == "error":
            raise error
        deleted_offset = cursor.fetch_offset
        offset = await self._offset(cursor, "earliest", self._config.isolation)
        if offset is None:
            return True
        if cursor.fetch_offset == deleted_offset and cursor not in self._stream_of:
            _LOG.error(
                "%s-%d: %d offsets are skipped: the record at %d was deleted before it was read. Reading goes on at %d",
                *cursor.partition,
                offset - deleted_offset,
                deleted_offset,
                offset,
            )
            cursor.skip_to(offset)
            self._assign(cursor)
        return False

    async def _above_end(self, cursor: PartitionCursor, error: PenstockError) -> bool:
        """Handle the error that the log ends before the position. That never moves the position (rule 23).

        After records were read, the assignment carries their leader epoch, and the leader would answer DIVERGED if its
        log no longer had them. So this answer means that the leader is behind, and the consumer tries again. If nothing
        was read yet, the position may be wrong: that is an error once the end of the log is known.
        """
        cursor.above_end += 1
        self._session.metadata.refresh_soon()
        if cursor.last_epoch == NO_EPOCH:
            end = await self._offset(cursor, "latest", "read_uncommitted")  # it may lie behind an open transaction
            if end is not None and end < cursor.fetch_offset:
                raise error
        if cursor.above_end >= MAX_ABOVE_END:
            raise error
        return True

    def _diverged(self, cursor: PartitionCursor, error: PenstockError) -> bool:
        """Handle the error that the log lacks the batch that was fetched last.

        If batches were fetched and not given out, fetch them again: the leader then checks the position itself.
        """
        if cursor.fetch_offset > cursor.position:
            self.give_back(cursor, cursor.rewind())
            self._assign(cursor)
            return False
        try:
            end_offset = int(error.metadata["end_offset"])
        except KeyError, ValueError:
            raise error from None
        if self._config.on_divergence == "error":
            raise error
        self._move(cursor, min(end_offset, cursor.position))
        if self.on_cut is not None:
            self.on_cut(cursor.partition, cursor.position)
        return False

    async def _offset(
        self, cursor: PartitionCursor, position: Literal["earliest", "latest"] | Timestamp, isolation: str
    ) -> int | None:
        """Look up an offset. Return None if no leader has answered in time; the recovery then starts over."""
        wanted = {cursor.partition: position}
        try:
            offsets = await list_offsets(self._session, wanted, isolation, self._config.request_timeout_ms)
        except PenstockError as error:
            if not is_retriable(error):
                raise
            _LOG.warning("reading %s-%d waits for its leader: %s", *cursor.partition, error)
            return None
        return offsets[cursor.partition].offset


def _failed(cursor: PartitionCursor, error: PenstockError) -> PenstockError:
    """Make the error for the application. It is no OutcomeUnknownError: a read changes nothing."""
    topic, partition = cursor.partition
    text = f"reading {topic}-{partition} from offset {cursor.fetch_offset} failed {MAX_FAULTS} times in a row"
    make = PenstockError if is_unknown(error) else make_error
    return make(error.reason, f"{text}; the last time: {error.message}", error.metadata)
