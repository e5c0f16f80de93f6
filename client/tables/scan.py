"""Scans a range of a topic for `read_table`: reads committed records in bounded chunks, and fetches their schemas.

The end offsets are found when the scan opens, and move only if compaction passes them. Each chunk carries offsets that
lie after its last record and before the next chunk's first one, so a scan that starts from them misses no record and
repeats none. `saved` keeps that true for the records that were passed: those that are too late for a time as `until`,
and those of open transactions.

A "bound" is the `since` or `until` of the range: one position for all partitions, or a dict of offsets by partition.
"""

import logging
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Literal

from penstock.client.blocking.admin import Admin
from penstock.client.blocking.consumer import Consumer
from penstock.client.checks import MAX_OFFSET, invalid
from penstock.client.clock import SystemClock, real_monotonic_s
from penstock.client.consumer.end_offsets import EndOffsetTracker
from penstock.client.consumer.fetched import FetchedBatch
from penstock.client.consumer.open_transactions import (
    OpenTransactionError,
    Tail,
    WantedRange,
    await_transactions,
    read_past,
)
from penstock.client.consumer.runtime import FIRST_WAIT_MS
from penstock.client.consumer.unread import partition_names, warn_of_deleted
from penstock.client.errors import OffsetOutOfRangeError, RequestTimeoutError, UnknownSchemaError, UnknownTopicError
from penstock.client.records import BeforeEnd, CommitPoint, Isolation, Record, Timestamp, TopicPartition
from penstock.client.schemas.codec import SchemaText
from penstock.client.schemas.registry import SchemaRegistryClient
from penstock.client.tables.frontier import Frontier, PartitionProgress, TimeMark, marked, unmarked
from penstock.client.tables.options import Bootstrap, ParsedBound, TableConfig
from penstock.client.tables.saved_offsets import ScannedTopic, names_its_topic
from penstock.protocol.lineage import NO_LINEAGE
from penstock.protocol.reasons import Reason

type Offsets = dict[int, CommitPoint]
"""By partition number: the next offset to read, with the leader epoch of the record before it, if known."""
type Chunk = tuple[list[Record], Offsets]
POLL_TIMEOUT_S = 0.2
MAX_RUNS = 1_000
"""The most runs of records that are read past an open transaction in a partition. Saved offsets remember each."""
_LOG = logging.getLogger("penstock.client")


def chunked(steps: Iterable[Chunk], starts: Offsets, config: TableConfig) -> Iterator[Chunk]:
    """Regroup records into chunks of the configured size. A step is one batch's records, and the offsets after it."""
    chunk: list[Record] = []
    offsets, size = dict(starts), 0
    for records, after in steps:
        for first in range(0, len(records), config.max_rows):
            some = records[first : first + config.max_rows]
            if len(chunk) + len(some) > config.max_rows or size >= config.max_bytes:
                yield chunk, dict(offsets)
                chunk, size = [], 0
            chunk += some
            size += _size_of(some)
            if after:
                offsets[some[-1].partition] = CommitPoint(some[-1].offset + 1, some[-1].leader_epoch)
        offsets |= after
    yield chunk, offsets


def _size_of(records: list[Record]) -> int:
    size = 0
    for _, _, _, _, key, value, headers, _ in records:
        size += len(key or b"") + len(value or b"")
        if headers:
            size += sum(len(name) + len(data or b"") for name, data in headers)
    return size


def within(records: list[Record], end: int, since: ParsedBound) -> list[Record]:
    """Return the records of a batch below `end`, and not before a time as `since`. Timestamps may be in any order."""
    if records and records[-1].offset >= end:
        records = [record for record in records if record.offset < end]
    if isinstance(since, Timestamp):
        records = [record for record in records if record.timestamp_ms >= since.ms]
    return records


def _unmarked(offsets: Offsets) -> Offsets:
    return {number: unmarked(point) for number, point in offsets.items()}


def _with_marks(bound: ParsedBound) -> dict[int, Frontier]:
    frontiers = {number: Frontier.of(point) for number, point in bound.items()} if isinstance(bound, dict) else {}
    return {number: one for number, one in frontiers.items() if one.marks}


def _progress(partition: int, since: ParsedBound, until: ParsedBound) -> PartitionProgress:
    start, stop = (
        Frontier.of(one[partition]) if isinstance(one, dict) and partition in one else Frontier()
        for one in (since, until)
    )
    if isinstance(until, Timestamp):
        stop = Frontier(0, (TimeMark(MAX_OFFSET, until.ms),))
    return PartitionProgress(start, stop if stop.marks else None)


class OvertakenError(OffsetOutOfRangeError):
    """Compaction may have removed records of a range before they were read."""


class _ScanConsumer(Consumer):
    """A consumer with the few steps that a scan needs beyond the public ones. Each runs on the event loop."""

    _tail_batches: AsyncGenerator[list[Record]] | None = None

    def described(self, topic: str) -> ScannedTopic:
        known = self._run(self._runtime.topic(topic))
        return ScannedTopic(topic, known.topic_id, len(known.partitions), known.lineage)

    def has_been_promoted(self, topic: ScannedTopic) -> bool:
        """Return whether a topic that was described as mirrored has another lineage by now."""
        if topic.lineage.is_final:
            return False
        self._run(self._runtime.session.metadata.refresh(self.config.request_timeout_ms, at_controller=True))
        return self.described(topic.name).lineage != topic.lineage

    def offsets_at(
        self,
        partitions: Iterable[TopicPartition],
        at: ParsedBound,
        default: Literal["earliest", "latest"],
        isolation: Isolation | None = None,
    ) -> Offsets:
        """Look up a bound. `default` is for the partitions that a mapping does not name."""
        if isinstance(at, CommitPoint):
            return {one.partition: at for one in partitions}
        given, fallback = (at, default) if isinstance(at, dict) else ({}, at)
        looked_up = self._run(self._runtime.offsets(dict.fromkeys(partitions, fallback), isolation))
        return {one.partition: given.get(one.partition, CommitPoint(offset)) for one, offset in looked_up.items()}

    def begin(self, starts: Mapping[TopicPartition, CommitPoint]) -> None:
        """Read from these offsets. With a leader epoch, the leader checks that its log has what was read before."""

        async def add() -> None:
            for partition, start in starts.items():
                self._runtime.fetcher.add_partition(partition, start.offset, start.leader_epoch)

        self._run(add())

    def track(
        self, ends: Mapping[TopicPartition, int], limits: Mapping[TopicPartition, int], until: ParsedBound
    ) -> EndOffsetTracker:
        tracker = EndOffsetTracker(self._runtime)
        self._run(tracker.add(ends, limits, until if isinstance(until, Timestamp) else None))
        return tracker

    def poll_until(self, ends: EndOffsetTracker) -> tuple[list[FetchedBatch], int]:
        """Return the next batches, and how many partitions are not at their ends yet. The others are paused."""

        async def poll() -> tuple[list[FetchedBatch], int]:
            runtime = self._runtime
            batches = await runtime.polling.poll_batches(100, POLL_TIMEOUT_S)
            runtime.pause(await ends.reached({one: runtime.position(one) for one in runtime.assignment()}))
            return batches, len(runtime.assignment()) - len(runtime.paused())

        return self._run(poll())

    def await_transactions(
        self, wanted: Mapping[TopicPartition, WantedRange], timeout_ms: int | None
    ) -> dict[TopicPartition, Tail]:
        return self._run(await_transactions(self, wanted, timeout_ms))

    def read_past(
        self, tails: Mapping[TopicPartition, Tail], reached: Mapping[TopicPartition, int]
    ) -> Iterator[list[Record]]:
        batches = read_past(self, tails, reached)

        async def take() -> list[Record] | None:
            return await anext(batches, None)

        self._tail_batches = batches
        while (records := self._run(take())) is not None:
            yield records

    async def _close(self, *, leave: bool, told: bool, is_orderly: bool) -> None:
        try:
            if self._tail_batches is not None:
                with suppress(RuntimeError):  # it still runs if an interrupt has cancelled it, and then ends itself
                    await self._tail_batches.aclose()
        finally:
            await super()._close(leave=leave, told=told, is_orderly=is_orderly)

    def schema(self, schema_id: int) -> SchemaText:
        return self._run(SchemaRegistryClient(self._runtime.session, self.config.request_timeout_ms).schema(schema_id))


class TopicScan:
    """One pass over a range of a topic. Used from one thread."""

    def __init__(self, bootstrap: Bootstrap, topic: str, config: TableConfig, *, may_leave_rest: bool = False) -> None:
        """With `may_leave_rest`, a scan from offsets ends at an open transaction: the caller continues from there."""
        self.topic = ScannedTopic(topic, b"", 0, NO_LINEAGE)
        self.starts: Offsets = {}
        self.ends: EndOffsetTracker
        """The ends of the partitions that have something to read, once the scan is open."""
        self._bootstrap, self._topic, self._config = bootstrap, topic, config
        self._since, self._until = config.bounds(SystemClock().wall_ms())
        self._given = _unmarked(self._since) if isinstance(self._since, dict) else {}
        self._progress: dict[int, PartitionProgress] = {}
        self.leaves_rest = (
            may_leave_rest and isinstance(self._since, dict) and not isinstance(self._until, dict | CommitPoint)
        )
        """Whether the scan is one of a series, so that a later one reads what it cannot."""
        self._tails: dict[TopicPartition, Tail] = {}
        self._consumer = _ScanConsumer(
            bootstrap,
            isolation="read_committed",
            rack=config.rack,
            start="earliest" if config.on_deleted == "skip" else None,  # where to go on if records were deleted
            request_timeout_ms=config.request_timeout_ms,
            credentials=config.credentials,
            address_map=config.address_map,
        )

    def open(self, *, awaits_transactions: bool = True) -> None:
        """Connect, and find where each partition starts and ends. Raises PenstockError.

        Without `awaits_transactions`, the range ends at the first open one.
        """
        self._consumer.open()
        bounds, waits = (self._since, self._until), awaits_transactions and self._since != "latest"
        self._find_range(*bounds, waits=waits)
        if self._consumer.has_been_promoted(self.topic):  # the range may include records that its source never had
            self._find_range(*bounds, waits=waits)

    @property
    def topic_id(self) -> bytes:
        """The id of the topic, once the scan is open."""
        return self.topic.topic_id

    def saved(self, offsets: Offsets) -> Offsets:
        """Return the offsets of a chunk for the application to keep."""
        reached = {number: self._progress[number].at(position) for number, position in offsets.items()}
        saved = self.topic.saved({number: point for number, (point, _) in reached.items()}, self._given)
        return saved | {number: marked(saved[number], marks) for number, (_, marks) in reached.items()}

    def check_start(self) -> None:
        """Raise OffsetOutOfRangeError if the range begins in deleted records, and warn if it may."""
        is_time = isinstance(self._since, Timestamp)
        # A partition that saved offsets do not name was added later, so all its records belong to the range.
        unsure = [number for number in self.starts if is_time or (self._given and number not in self._given)]
        starts = {TopicPartition(self._topic, number): self.starts[number].offset for number in unsure}
        is_saved = not is_time and all(map(names_its_topic, self._given.values()))
        if is_saved and self._config.on_deleted == "error" and (cut := [one for one in starts if starts[one]]):
            text = f"the saved offsets lack {partition_names(cut)}, whose first records are deleted"
            raise OffsetOutOfRangeError(Reason.OFFSET_BELOW_START, f"{text}. To go on without them: on_deleted='skip'")
        if starts:
            warn_of_deleted(starts, self._consumer.earliest_offsets(starts))

    def check_compaction(self) -> None:
        """Raise OvertakenError if compaction may have removed records of the range before they were read."""
        if (doubts := self.ends.doubts()) and self._config.on_deleted == "error" and not self.leaves_rest:
            raise OvertakenError(Reason.OFFSET_BELOW_START, f"{'; '.join(doubts)}. Read again")
        self.ends.warn(of_limits=self._config.latest)

    def _find_range(self, since: ParsedBound, until: ParsedBound, *, waits: bool) -> None:
        consumer, bounds = self._consumer, (since, until)
        self.topic = consumer.described(self._topic)
        self._since, self._until = (self._resolved(one) if isinstance(one, dict) else one for one in bounds)
        partitions = self._partitions()
        self.topic.check_nothing_skipped(self._given, (one.partition for one in partitions))
        self.starts = consumer.offsets_at(partitions, self._since, "earliest")
        log_ends = consumer.end_offsets(partitions, "read_uncommitted")
        self._check_starts(log_ends)
        # The latest values are also chosen among the records that were read before: these may replace a late one.
        read = self._since if self._config.latest else since
        self._progress = {one.partition: _progress(one.partition, read, until) for one in partitions}
        stops, stable = self._stops(partitions, until), consumer.end_offsets(partitions, "read_committed")
        wanted = {one: min(end, stops.get(one, end)) for one, end in log_ends.items()}
        unstable = {
            one: end for one, end in wanted.items() if end > max(stable[one], self.starts[one.partition].offset)
        }
        self._tails = {}
        if unstable and waits:
            self._await_transactions(unstable, until)
            stable = consumer.end_offsets(partitions, "read_committed") | {
                one: tail.stable for one, tail in self._tails.items()
            }
        ends = {one: min(end, stops.get(one, end)) for one, end in stable.items()}
        ends = {one: end for one, end in ends.items() if self.starts[one.partition].offset < end}
        limits = {one: stops.get(one, end) for one, end in ends.items() if self._has_named_end(one)}
        self.ends = consumer.track(ends, limits, self._until)

    def _stops(self, partitions: list[TopicPartition], until: ParsedBound) -> dict[TopicPartition, int]:
        """Return the offsets that `until` names. A time names none: timestamps may be out of order."""
        named = [one for one in partitions if self._has_named_end(one) and not isinstance(until, Timestamp)]
        points = self._consumer.offsets_at(named, self._until, "latest", "read_uncommitted")
        ends = {number: one.end for number, one in _with_marks(until).items()}
        return {one: ends.get(one.partition, points[one.partition].offset) for one in named}

    def _await_transactions(self, ends: Mapping[TopicPartition, int], until: ParsedBound) -> None:
        """Find the tails, and move the starts with the logs. Raises OpenTransactionError."""
        consumer, since = self._consumer, self._since
        firsts = consumer.offsets_at(ends, since, "earliest", "read_uncommitted")
        since_time, until_time = (one if isinstance(one, Timestamp) else None for one in (since, until))
        before_end = since.offsets if isinstance(since, BeforeEnd) else None
        wanted = {}
        for one, end in ends.items():
            is_named = self._has_named_end(one)
            # Who gives offsets may take the next ones from the rows, and would then skip the transaction.
            must_stop = isinstance(since, dict | CommitPoint) and not is_named
            max_runs = 0 if must_stop or self.leaves_rest or _with_marks(until) else MAX_RUNS
            wanted[one] = WantedRange(
                range(firsts[one.partition].offset, end), since_time, until_time, is_named, max_runs, before_end
            )
        timeout_ms = FIRST_WAIT_MS if self.leaves_rest else self._config.request_timeout_ms
        self._tails = consumer.await_transactions(wanted, timeout_ms)
        if blocked := [one for one, tail in self._tails.items() if tail.is_blocked]:
            if not self.leaves_rest:
                raise OpenTransactionError.of(blocked)
            _LOG.warning("an open transaction leaves records of %s to the next read", partition_names(blocked))
        self.starts = consumer.offsets_at(self._partitions(), since, "earliest")
        if isinstance(since, BeforeEnd):  # it counts from the end up to which a partition is read
            self.starts |= {
                one.partition: CommitPoint(tail.wanted.offsets.start) for one, tail in self._tails.items() if tail.runs
            }

    def _resolved(self, offsets: Offsets) -> Offsets:
        for number, point in offsets.items():
            if Frontier.of(point).marks and not self.topic.is_source_of(unmarked(point)):
                text = (
                    f"{self._topic}-{number}: the offset is of another topic, in which a read has also "
                    "taken records above it. Pass plain numbers once, and drop the rows whose _partition and _offset "
                    "you have: {p: o[0] for p, o in offsets.items()}"
                )
                raise OffsetOutOfRangeError(Reason.OFFSET_ABOVE_END, text)
        return self.topic.resolved(_unmarked(offsets))

    def _has_named_end(self, partition: TopicPartition) -> bool:
        return partition.partition in self._until if isinstance(self._until, dict) else self._until != "latest"

    def _partitions(self) -> list[TopicPartition]:
        known, chosen = range(self.topic.partitions), self._config.partitions
        named = [number for bound in (self._since, self._until) if isinstance(bound, dict) for number in bound]
        for number in (*named, *(chosen or ())):
            if number not in known:
                raise invalid(f"topic {self._topic!r} has partitions 0 to {known[-1]}, not {number!r}")
        return [TopicPartition(self._topic, number) for number in known if chosen is None or number in chosen]

    def _check_starts(self, log_ends: Mapping[TopicPartition, int]) -> None:
        for (topic, number), end in log_ends.items():
            if (start := self.starts[number].offset) > end:
                text = f"{topic}-{number} ends at offset {end}, before {start}"
                cause = "the offset is of another topic, or the log has lost records"
                raise OffsetOutOfRangeError(Reason.OFFSET_ABOVE_END, f"{text}: {cause}")

    def close(self) -> None:
        """End the connections."""
        self._consumer.close()

    def chunks(self) -> Iterator[Chunk]:
        """Yield the records of the range. The last chunk has the offsets of its ends."""
        return chunked(self._steps_past_transactions() if self._tails else self._steps(), self.starts, self._config)

    def _steps_past_transactions(self) -> Iterator[Chunk]:
        reached = dict(self.starts)
        for records, after in self._steps():
            reached |= after
            yield records, after
        for one, tail in self._tails.items():
            if not tail.is_blocked:
                self._progress[one.partition].read_past(reached[one.partition], tail.runs)
        for records in self._consumer.read_past(self._tails, self.ends.offsets):
            last = records[-1]
            after = {last.partition: CommitPoint(last.offset + 1, last.leader_epoch)}
            yield self._progress[last.partition].taken(records), after
        self._check_topic()

    def _check_topic(self) -> None:
        if self._consumer.topic_id(self._topic) != self.topic_id:
            raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {self._topic!r} was deleted while it was read")

    def _steps(self) -> Iterator[Chunk]:
        self._consumer.begin({one: self.starts[one.partition] for one in self.ends.offsets})
        self._check_topic()
        unread = dict.fromkeys(self.ends.offsets)
        for batch in self._batches():
            partition = TopicPartition(batch.topic, batch.partition)
            end = self.ends.offsets[partition]
            if partition in unread and batch.base_offset < end:
                after = CommitPoint(min(batch.last_offset + 1, end), batch.leader_epoch)
                records = within(batch.to_records(), end, self._since)
                yield self._progress[batch.partition].taken(records), {batch.partition: after}
                if after.offset >= end:
                    del unread[partition]
        # No batch reached the end of these partitions, because their last records were deleted.
        yield [], {one.partition: CommitPoint(self.ends.offsets[one]) for one in unread}

    def _batches(self) -> Iterator[FetchedBatch]:
        timeout_ms = self._consumer.config.request_timeout_ms
        unfinished, last_s = len(self.ends.offsets), real_monotonic_s()
        while unfinished:
            batches, unfinished = self._consumer.poll_until(self.ends)
            if batches:
                yield from batches
                last_s = real_monotonic_s()
            elif unfinished and real_monotonic_s() - last_s > timeout_ms / 1000:
                text = f"{unfinished} partitions of topic {self._topic!r} sent nothing for {timeout_ms} ms"
                raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, f"{text}; see `penstock cluster health`")

    def schema_ids(self) -> dict[str, list[int]]:
        """Return the schema ids of each subject whose name begins with `TOPIC-`, oldest version first."""
        config = self._config
        with Admin(
            self._bootstrap,
            timeout_ms=config.request_timeout_ms,
            credentials=config.credentials,
            address_map=config.address_map,
        ) as admin:
            subjects = admin.list_subjects(f"{self._topic}-", include_deleted=True).subjects
        return {one.subject: [version.id for version in one.versions] for one in subjects}

    def schema(self, schema_id: int) -> SchemaText | None:
        """Return a schema, or None if the registry has none with this id that the user may read."""
        try:
            return self._consumer.schema(schema_id)
        except UnknownSchemaError:
            return None
