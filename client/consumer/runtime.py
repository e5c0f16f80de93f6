"""The running state of a consumer, from `open` to `close`: its connections, partitions and group membership.

Both consumers (asyncio and blocking) and `process()` work on this. Owns the session, the fetcher, the polling and the
group reader, and through them all tasks of the consumer. `close` ends these tasks. A *cursor* is the fetcher's position
in one partition, with the batches fetched beyond it.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Literal, NamedTuple

from penstock.client.checks import invalid, not_open, one_of
from penstock.client.consumer import read_topics, seen_notes
from penstock.client.consumer.catch_up import ConsumerCatchUp
from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.consumer.decoding_cursor import DeserializingCursor
from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.consumer.group.options import GroupConfig
from penstock.client.consumer.group.reader import ConsumerGroupReader
from penstock.client.consumer.group_records import record_class_of
from penstock.client.consumer.listener import RevocationDrainer
from penstock.client.consumer.options import (
    ConsumerConfig,
    NoPositionError,
    Start,
    no_position,
    partitions_of,
    place_of,
)
from penstock.client.consumer.polling import RecordPoller
from penstock.client.consumer.queue.options import QueueConfig
from penstock.client.consumer.queue.reader import QueueReader
from penstock.client.consumer.unread import partition_names
from penstock.client.network.catalog import CachedTopicMetadata
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.list_offsets import ISOLATIONS, ask_leaders, find_ends, find_places, readable_end
from penstock.client.network.session import ClientSession
from penstock.client.producer import senders
from penstock.client.records import CommitPoint, Isolation, Position, TopicPartition
from penstock.client.schemas.serdes import DeserializerSettings, RecordDeserializer
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.lineage import id_with_lineage
from penstock.v1.consumer_service_pb2 import FoundOffset

FIRST_WAIT_MS = 5_000
"""How long a reader waits for the transactions that are open when it looks up an end."""
LOOK_INTERVAL_MS = 100
_LOG = logging.getLogger("penstock.client")


class NewPartitionWatcher:
    """Assigns new partitions of its topics to a consumer without a group, which reads them from their beginning.

    Owns one task each time that partitions were added. The task tries until their leaders answer. Used from one event
    loop.
    """

    def __init__(
        self,
        topics: Iterable[CachedTopicMetadata],
        config: ConsumerConfig,
        session: ClientSession,
        fetcher: ConsumerFetcher,
    ) -> None:
        """`topics` has the topics' metadata from the time when their partitions were assigned."""
        self._topics = {topic.name: topic for topic in topics}
        self._config = config
        self._session = session
        self._fetcher = fetcher
        self._tasks: dict[asyncio.Task[None], None] = {}
        session.metadata.listeners.append(self._look)
        self._look(tuple(self._topics))

    async def close(self) -> None:
        """Stop looking, and end the tasks."""
        self._session.metadata.listeners.remove(self._look)
        await end_tasks(self._tasks)

    def _look(self, names: Iterable[str]) -> None:
        """Look for partitions of these topics that are new since the last time."""
        for old_topic in filter(None, map(self._topics.get, names)):
            topic = self._session.metadata.catalog.topics.get(old_topic.name)
            if topic is None or topic.topic_id != old_topic.topic_id:
                continue  # the topic was deleted: the fetcher raises that
            self._topics[topic.name] = topic
            added = [
                TopicPartition(topic.name, index) for index in range(len(old_topic.partitions), len(topic.partitions))
            ]
            if added:
                task = spawn(self._add(topic.topic_id, added))
                self._tasks[task] = None
                task.add_done_callback(self._tasks.pop)

    async def _add(self, topic_id: bytes, partitions: list[TopicPartition]) -> None:
        start = self._config.begin
        if start == "error":
            for partition in partitions:
                self._fetcher.stop(self._fetcher.add_partition(partition, 0), no_position(partition))
            return
        pending = dict.fromkeys(partitions, "earliest" if start == "latest" else start)
        backoff = Backoff(self._session.rng)
        while self._is_there(topic_id):
            answer = await ask_leaders(self._session, pending, self._config.isolation)
            if not self._is_there(topic_id):
                return
            for partition, place in answer.found.items():
                self._fetcher.add_partition(partition, place.offset)
                del pending[partition]
            if not pending:
                return
            why = answer.final or answer.passing or "no leader is known"
            _LOG.debug("%d new partitions cannot be read yet: %s", len(pending), why)
            self._session.metadata.refresh_soon(partitions[0].topic)
            await self._session.clock.sleep_ms(backoff.next_ms())

    def _is_there(self, topic_id: bytes) -> bool:
        return self._session.metadata.catalog.topic_of(topic_id) is not None


class ConsumerRuntimeSettings(NamedTuple):
    """The checked settings with which a consumer is opened."""

    bootstrap: tuple[str, ...]
    config: ConsumerConfig
    group: GroupConfig | None
    """Without a group, nothing is committed. The consumer reads `topics`, or the application assigns partitions."""
    topics: tuple[str, ...] = ()
    """The topics to read without a group."""
    waits_for_start: bool = False
    """Whether to keep waiting for a cluster that refuses connections and was never reached."""
    schemas: DeserializerSettings | None = None
    """None if keys and values stay bytes."""
    queue: QueueConfig | None = None
    """If this is set, the consumer takes jobs and reads no partitions."""


class ConsumerRuntime:
    """The state of a consumer from `open` to `close`. Made and used inside one running event loop."""

    def __init__(
        self, settings: ConsumerRuntimeSettings, dependencies: ClientDependencies, check_reader: Callable[[], None]
    ) -> None:
        """`check_reader` raises an error if the caller may not poll now."""
        bootstrap, config, group, _, waits_for_start, schemas, queue = settings
        self.settings = settings
        self.dependencies = dependencies
        self.session = ClientSession(
            bootstrap, config.credentials, dependencies, config.address_map, waits_for_start=waits_for_start
        )
        self.session.metadata.operation = "READ"
        self.session.connections.needs_each_node = queue is None
        self.session.connections.client_id = ("" if (member := group or queue) is None else member.client_id) or ""
        self.decoding = RecordDeserializer(schemas, self.session, config.request_timeout_ms) if schemas else None
        self.fetcher = ConsumerFetcher(
            config, self.session, deletions_are_normal=group is not None, decoding=self.decoding
        )
        self.group: ConsumerGroupReader | None = None
        if group is not None:
            self.fetcher.record_class, self.fetcher.group = record_class_of(group.group), group.group
            self.group = ConsumerGroupReader(group, config, dependencies, self.session, self.fetcher)
        self.queue = None if queue is None else QueueReader(queue, config, self.session, self.decoding)
        self.catch_up = ConsumerCatchUp(self._is_behind)
        if self.queue is not None:
            self.queue.turn = self.catch_up.turn
            if dependencies.watchdog is not None:
                self.queue.start_watchdog()
        self.polling = RecordPoller(self.fetcher, self.group, check_reader, self.catch_up)
        self.on_seek: Callable[[TopicPartition, int], int] = lambda _, offset: offset
        """Is told of each seek before it takes effect, and returns the offset at which reading goes on."""
        self._added: NewPartitionWatcher | None = None
        self._is_working = False
        self._ends_deadline_ms: int | None = None
        """Until when `end_offsets` waits for transactions. A loop that asks after each poll must not wait each time."""
        self._held_back: set[TopicPartition] = set()
        """The partitions for which it has waited in vain."""

    async def start(self) -> None:
        """Start the tasks. A broker is needed only to read topics without a group or a queue."""
        group, queue = self.settings.group, self.settings.queue
        read_topics.readers[f"group {group.group}" if group else f"queue {queue.queue}" if queue else ""] = self
        self.session.start()
        if self.group is not None:
            self.group.start()
        elif self.settings.topics and self.queue is None:
            await self._follow(self.settings.topics)

    def note_close(self) -> None:
        """Note who closes the consumer. Call it in the application's own task or thread."""
        if self.group is not None:
            senders.note_close(self.group.outputs)

    async def finish(self, *, told: bool, is_orderly: bool) -> None:
        """Prepare to close. In a group, call the listener unless it was `told`, and commit.

        If the close `is_orderly`, so that no exception is under way, raises the failure of an output.
        """
        if self.group is not None:
            await self.group.finish(told=told, is_orderly=is_orderly)
        if self.queue is not None:
            await self.queue.finish(is_orderly=is_orderly)

    async def close(self, *, leave: bool) -> None:
        """End all tasks. With `leave` the member leaves its group."""
        try:
            if self.group is not None:
                await self._depart(self.group, leave=leave)
            await self._end_following()
        finally:
            self.catch_up.close()
            if self.queue is not None:
                await self.queue.close()
            if self.decoding is not None:
                await self.decoding.close()
            await self.fetcher.close()
            await self.session.close()

    async def _depart(self, group: ConsumerGroupReader, *, leave: bool) -> None:
        try:
            if leave:
                await self.catch_up.turn()  # after a block, leaving needs a new connection
        finally:
            await group.depart(leave=leave)

    def _is_behind(self) -> bool:
        parts = (self.session.connections, self.fetcher, self.group, self.queue)
        return any(part is not None and part.is_behind for part in parts)

    @property
    def is_open(self) -> bool:
        """Whether it was not closed yet."""
        return not self.fetcher.is_closed

    def check_open(self) -> None:
        """Raise ClientClosedError after `close`."""
        if self.fetcher.is_closed:
            raise not_open("Consumer", is_async=True)

    def note_poll(self) -> None:
        """Note that the calling task or thread polls, so that what it sends is an output of this consumer's inputs."""
        if self.group is not None:
            senders.work_for(self.group.outputs)
        elif self.queue is not None:
            if not self._is_working:
                self.note_work()
            senders.work_for(self.queue.outputs)

    def note_work(self) -> None:
        """Let the jobs of a queue wait for the sends of all tasks and threads that may work on them."""
        if self.queue is not None and self.dependencies.watches_exit and not self._is_working:
            self._is_working = True
            senders.opened(self.queue.outputs)

    def check_no_queue(self, what: str) -> None:
        """Refuse the operation `what` for a queue's worker, with InvalidRequestError. Raises ClientClosedError too."""
        self.check_open()
        if self.queue is not None:
            why = "it takes jobs and settles each one, and has neither partitions nor offsets"
            raise invalid(f"{what} is not for the worker of a queue: {why} (docs/queues.md)")

    # -- which partitions

    async def assign(self, positions: Mapping[TopicPartition, Position | Start]) -> None:
        """Read these partitions and no others. The position "error" makes a poll raise, and waits for a `seek`."""
        self.check_no_queue("assign()")
        if self.group is not None:
            raise invalid("the group assigns the partitions: use subscribe()")
        offsets = await self.offsets({partition: 0 if at == "error" else at for partition, at in positions.items()})
        await self._end_following()
        self.check_open()
        self.polling.forget_turns()
        self.fetcher.replace({partition: self.on_seek(partition, offset) for partition, offset in offsets.items()})
        for partition, at in positions.items():
            if at == "error":
                self.fetcher.stop(self.fetcher.cursors[partition], no_position(partition))

    async def assign_topics(self, topics: Iterable[str], start: Position | Start) -> list[CachedTopicMetadata]:
        """Read all present partitions of these topics and no others."""
        self.check_no_queue("assign_topics()")
        names = [topics] if isinstance(topics, str) else list(topics)
        topic_metadata = await self.topics(names)
        partitions = [
            TopicPartition(topic.name, index) for topic in topic_metadata for index in range(len(topic.partitions))
        ]
        await self.assign(dict.fromkeys(partitions, start))
        return topic_metadata

    async def _follow(self, topics: Iterable[str]) -> None:
        """Read all partitions of these topics, and those that are added later."""
        topic_metadata = await self.assign_topics(topics, self.settings.config.begin)
        self._added = NewPartitionWatcher(topic_metadata, self.settings.config, self.session, self.fetcher)

    async def _end_following(self) -> None:
        added, self._added = self._added, None
        if added is not None:
            await added.close()

    def assignment(self) -> tuple[TopicPartition, ...]:
        """See Consumer.assignment."""
        return tuple(self.fetcher.cursors) if self.is_open else ()

    def pause(self, partitions: Iterable[TopicPartition]) -> None:
        """See Consumer.pause."""
        self.check_no_queue("pause()")
        for cursor in [self._cursor(partition) for partition in partitions]:  # all of them, or none
            self.fetcher.pause(cursor)

    def resume(self, partitions: Iterable[TopicPartition]) -> None:
        """See Consumer.resume."""
        self.check_no_queue("resume()")
        for cursor in [self._cursor(partition) for partition in partitions]:
            self.fetcher.resume(cursor)

    def paused(self) -> tuple[TopicPartition, ...]:
        """See Consumer.paused."""
        self.check_no_queue("paused()")
        return tuple(partition for partition, cursor in self.fetcher.cursors.items() if cursor.paused)

    # -- positions

    async def seek(self, partition: TopicPartition, to: Position) -> None:
        """See Consumer.seek."""
        self.check_no_queue("seek()")
        assigned = self._cursor(partition).partition
        offsets = await self.offsets({assigned: to})
        cursor = self._cursor(assigned)
        offset = self.on_seek(assigned, offsets[assigned])
        self.fetcher.seek(cursor, offset)
        self.fetcher.discard_finished([assigned])
        if self.group is not None:
            self.group.positions.seek(assigned, offset)
            self.group.positions.retract_note(assigned)

    def move(self, partition: TopicPartition, offset: int) -> None:
        """Go back to an offset that was read. In a group this also changes the offset that is committed next."""
        cursor = self._cursor(partition)
        self.fetcher.go_back(cursor, offset)
        if self.group is not None:
            self.group.positions.seek(cursor.partition, offset)

    def fetch_again(self, partition: TopicPartition, offset: int) -> None:
        """Fetch records again that were polled and did not reach the application, if the partition is assigned."""
        cursor = self.fetcher.cursors.get(partition)
        if cursor is not None:
            self.fetcher.go_back(cursor, offset)

    def position(self, partition: TopicPartition) -> int:
        """See Consumer.position."""
        self.check_no_queue("position()")
        cursor = self._cursor(partition)
        if isinstance(cursor.error, NoPositionError):
            raise no_position(cursor.partition)
        if cursor.finished:  # the application may count the records from here on
            self.fetcher.discard_finished([cursor.partition])
        if self.group is not None and cursor.partition in self.fetcher.aside:
            # The partition is revoked. Its cursor may be ahead, by records that the blocking consumer has buffered.
            handed_out = self.group.positions.position(cursor.partition)
            return cursor.position if handed_out is None else handed_out
        # A program that has reached `end_offsets` polls no more, and may append at its position.
        return cursor.hidden.tail.stop if cursor.position in cursor.hidden.tail else cursor.position

    async def offsets(
        self, positions: Mapping[TopicPartition, Position], isolation: Isolation | None = None
    ) -> dict[TopicPartition, int]:
        """Find the offsets of positions. Raises UnknownTopicError, also if all positions are offsets.

        `isolation` defaults to the consumer's.
        """
        if isolation is not None:
            one_of("isolation", isolation, ISOLATIONS)
        self.check_open()
        now_ms = self.dependencies.clock.wall_ms()
        parsed = {partition: place_of(partition, at, now_ms) for partition, at in positions.items()}
        await self.topics(dict.fromkeys(partition.topic for partition in parsed))
        config = self.settings.config
        lookups = {partition: at for partition, at in parsed.items() if not isinstance(at, int)}
        places = await find_places(self.session, lookups, isolation or config.isolation, config.request_timeout_ms)
        return {partition: at if isinstance(at, int) else places[partition].offset for partition, at in parsed.items()}

    async def ends_of(
        self,
        partitions: Iterable[TopicPartition],
        end: Literal["earliest", "latest"],
        isolation: Isolation | None = None,
    ) -> dict[TopicPartition, int]:
        """Find the first offsets of logs, or their ends. See Consumer.end_offsets."""
        wanted = partitions_of(partitions)
        if end == "latest":  # the application may count the records up to there
            self.fetcher.discard_finished(wanted)
            seen_notes.see_ends(partition for partition in wanted if self.cursor_of(partition) is None)
            if isolation is None and self.settings.config.isolation == "read_committed":
                # A group does not wait: it gets in its next run what a transaction holds back.
                ends = await (
                    self._awaited_ends(wanted) if self.group is None else self._committed_ends(dict.fromkeys(wanted))
                )
                return {partition: readable_end(found) for partition, found in ends.items()}
        return await self.offsets(dict.fromkeys(wanted, end), isolation)

    async def _awaited_ends(self, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, FoundOffset]:
        """Find the ends after a wait for the open transactions. Log what they hold back, once for each partition."""
        written = await self.offsets(dict.fromkeys(partitions, "latest"), "read_uncommitted")
        found = await self._committed_ends(dict.fromkeys(written))
        ends = {one: end for one, end in written.items() if found[one].offset < end and one not in self._held_back}
        if not ends:
            return found
        if self._ends_deadline_ms is None:
            self._ends_deadline_ms = self.session.clock.monotonic_ms() + FIRST_WAIT_MS
        stable = await self.await_stable(ends, self._ends_deadline_ms)
        if held_back := {one: range(offset, ends[one]) for one, offset in stable.items()}:
            self._held_back.update(held_back)
            _LOG.warning(
                "an open transaction holds back %d offsets in %s: `end_offsets` lies before them",
                sum(map(len, held_back.values())),
                partition_names(held_back),
            )
        return await self._committed_ends(dict.fromkeys(written))

    async def await_stable(self, ends: Mapping[TopicPartition, int], deadline_ms: int) -> dict[TopicPartition, int]:
        """Wait until no transaction is open below these ends, at most until the deadline.

        Return the last stable offsets of the partitions in which one is.
        """
        stable = dict(ends)
        while stable:
            found = await self.offsets(dict.fromkeys(stable, "latest"), "read_committed")
            stable = {one: offset for one, offset in found.items() if offset < ends[one]}
            if not stable or self.session.clock.monotonic_ms() >= deadline_ms:
                break
            await self.session.clock.sleep_ms(LOOK_INTERVAL_MS)
        return stable

    async def lag(self, positions: Mapping[TopicPartition, int]) -> dict[TopicPartition, int]:
        """See Consumer.lag. Partitions that a group takes away meanwhile are left out."""
        if self.settings.config.isolation != "read_committed":
            ends = await self.ends_of(positions, "latest")
            return {one: max(0, end - positions[one]) for one, end in ends.items() if one in self.fetcher.cursors}
        hidden = {one: cursor.hidden for one, cursor in self.fetcher.cursors.items() if one in positions}
        starts = {one: offsets.unlisted_from(positions[one]) for one, offsets in hidden.items()}
        for partition, found in (await self._committed_ends(starts)).items():
            hidden[partition].tail = range(readable_end(found), found.offset)  # a seek may have replaced the cursor's
            if (start := starts[partition]) is not None:
                ranges = (range(one.start_offset, one.end_offset) for one in found.hidden)
                hidden[partition].add(range(start, found.hidden_below), ranges)
        return {one: hidden[one].records_from(positions[one]) for one in hidden if one in self.fetcher.cursors}

    async def _committed_ends(
        self, hidden_from: Mapping[TopicPartition, int | None]
    ) -> dict[TopicPartition, FoundOffset]:
        self.check_open()
        ends = await find_ends(self.session, hidden_from, self.settings.config.request_timeout_ms)
        for partition, found in ends.items():
            if (cursor := self.fetcher.cursors.get(partition)) is not None:
                cursor.hidden.tail = range(readable_end(found), found.offset)
        return ends

    # -- topics and group

    async def topic(self, name: str) -> CachedTopicMetadata:
        """Return the metadata of a topic. Raises UnknownTopicError and AccessDeniedError."""
        self.check_open()
        return await self.session.metadata.topic(name, self.settings.config.request_timeout_ms)

    async def topics(self, names: Collection[str]) -> list[CachedTopicMetadata]:
        """Like `topic`, for several topics."""
        self.check_open()
        return await self.session.metadata.topics(names, self.settings.config.request_timeout_ms)

    def topic_id(self, name: str) -> bytes | None:
        """Return the id of a topic if it is known now."""
        known = self.session.metadata.catalog.topics.get(name)
        return None if known is None else id_with_lineage(known.topic_id, known.lineage)

    def in_queue(self) -> QueueReader:
        """Return the queue reader. Raises InvalidRequestError without a queue."""
        self.check_open()
        if self.queue is None:
            raise invalid("the consumer has no queue, and only jobs are settled one by one: give queue=...")
        return self.queue

    async def commit(self, offsets: Mapping[TopicPartition, int | CommitPoint] | None) -> None:
        """See Consumer.commit."""
        if self.queue is not None and offsets is None:
            await self.in_queue().commit()
        else:
            await self.in_group("commit() with offsets").commit(offsets)

    def in_group(self, what: str = "this") -> ConsumerGroupReader:
        """Return the group reader for the operation `what`. Raises InvalidRequestError without a group."""
        self.check_no_queue(what)
        if self.group is None:
            raise invalid("the consumer has no group: give group=...")
        return self.group

    def drive(self, drainer: RevocationDrainer | None) -> None:
        """Switch to process(), which as the `drainer` finishes revoked partitions and commits. None switches back."""
        self.polling.forget_iteration()
        if self.decoding is not None:  # process() decodes by itself: it needs the bytes, too
            self.decoding.is_off = drainer is not None
            for cursor in self.fetcher.cursors.values():
                if isinstance(cursor, DeserializingCursor):
                    cursor.undecode()
                    self.fetcher.refill(cursor)
        if self.group is not None:
            if drainer is not None:
                self.check_open()
            self.group.drive(drainer)

    def check_not_replaced(self) -> None:
        """Raise UnknownTopicError if all that is assigned waits for a seek into a new topic of the same name."""
        cursors = self.fetcher.cursors.values()
        if self.group is None and cursors and not self.fetcher.errors and all(map(self.fetcher.is_replaced, cursors)):
            why = "was deleted and created again: seek its partitions, or assign them again"
            raise self.session.metadata.missing(next(iter(cursors)).partition.topic, why)

    def cursor_of(self, partition: TopicPartition) -> PartitionCursor | None:
        """Return the cursor of a partition that is being read or given up."""
        return self.fetcher.cursor_of(partition)

    def _cursor(self, partition: TopicPartition) -> PartitionCursor:
        self.check_open()
        cursor = self.cursor_of(TopicPartition(*partition))
        if cursor is None:
            raise invalid(f"{partition} is not assigned")
        return cursor
