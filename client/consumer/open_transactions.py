"""What a reader of committed records does when an open transaction lies before the end of its range.

Leaders give out committed records only up to the last stable offset. The *tail* is the rest of the range. A reader
first waits, because most transactions end soon. Then it reads the tail uncommitted, to see what it would lack:

- Records outside transactions are committed. It can read them past the transaction, unless it continues by offsets.
- Records of the transaction that begins the tail are undecided. So are those of any other that no marker follows.
  A range up to the present end is whole without them. A range with a named end is not: no later one would have them.
- Markers arrive as empty batches, which name no producer. So any other transaction before one may be committed.

A partition whose range cannot be read whole is *blocked*. For those the reader waits once more, and then gives up.
"""

from bisect import bisect_right
from collections.abc import AsyncGenerator, Collection, Mapping
from contextlib import aclosing
from dataclasses import replace
from operator import attrgetter
from typing import Any, NamedTuple

from penstock.client.consumer.base import ConsumerBase
from penstock.client.consumer.fetched import FetchedBatch
from penstock.client.consumer.runtime import FIRST_WAIT_MS, ConsumerRuntime, ConsumerRuntimeSettings
from penstock.client.consumer.unread import partition_names
from penstock.client.errors import RequestTimeoutError
from penstock.client.records import Record, Timestamp, TopicPartition
from penstock.protocol.batch import BatchHeader, header_of
from penstock.protocol.kafka_batch import header_of_kafka
from penstock.protocol.reasons import Reason

BLOCKED_WAIT_MS = 15_000
"""How long a reader waits in all for a blocked partition, unless the user has given a timeout."""
MAX_RUNS = 100_000
"""The most runs of committed records that are read in one tail. Records of transactions lie between two runs."""
_POLL_TIMEOUT_S = 0.5


class OpenTransactionError(RequestTimeoutError):
    """A range cannot be read whole until a transaction has ended."""

    @classmethod
    def of(cls, blocked: Collection[TopicPartition]) -> OpenTransactionError:
        """Return the error for these partitions."""
        text = f"an open transaction holds back records of the range in {partition_names(blocked)}"
        advice = "Read again when it has ended, or with a longer timeout; `penstock transaction list` shows it"
        return cls(Reason.TRANSACTION_ENDING, f"{text}. {advice}")


class WantedRange(NamedTuple):
    """The records that a reader wants of one partition."""

    offsets: range
    since: Timestamp | None = None
    until: Timestamp | None = None
    has_named_end: bool = False
    """Whether the user has named an offset or a time as the end."""
    max_runs: int = 0
    """How many runs of committed records the reader can take from a tail. 0 if it cannot read past a transaction."""
    before_end: int | None = None
    """How many offsets before the end the range begins, if the user has named its start in that way."""

    def of(self, records: list[Record]) -> list[Record]:
        """Return those of the partition's records that are wanted."""
        return in_time([one for one in records if one.offset in self.offsets], self.since, self.until)


def in_time(records: list[Record], since: Timestamp | None, until: Timestamp | None) -> list[Record]:
    """Return the records of a range of time. Their timestamps may be in any order."""
    if since is not None:
        records = [one for one in records if one.timestamp_ms >= since.ms]
    return records if until is None else [one for one in records if one.timestamp_ms < until.ms]


class Tail:
    """What lies in a partition from its last stable offset on, as far as `add` was told. Pure."""

    def __init__(self, stable: int, wanted: WantedRange, log: range) -> None:
        self.stable = stable
        self.wanted = wanted
        """With `before_end`, its start follows the last of the runs."""
        self.runs: list[range] = []
        """The offsets of committed records that the reader is to read past the transaction, in ascending order."""
        self._log = log
        self._before_end = None if wanted.has_named_end else wanted.before_end
        if self._before_end is not None:
            self._begin_at(log.start)
        self._first_producer: int | None = None
        self._others_end = 0
        """The offset after the last wanted record of another transaction than the first."""
        self._blocking_end = 0
        """The offset after the last record that the reader can neither take nor leave out."""

    @property
    def is_blocked(self) -> bool:
        """Whether the range cannot be read whole."""
        return self._blocking_end > self.wanted.offsets.start or len(self.runs) > self.wanted.max_runs

    def span(self) -> range:
        """Return the offsets whose batches `add` needs, as far as is known by now."""
        if self.is_blocked and (self._before_end is None or len(self.runs) > self.wanted.max_runs):
            return range(0)
        # The marker of another transaction may lie beyond the range.
        return range(self.stable, self._log.stop if self._others_end else self.wanted.offsets.stop)

    def add(self, offsets: range, header: BatchHeader, *, is_wanted: bool) -> None:
        """Take the next batch. `is_wanted` says whether it has records of the range."""
        if not header.record_count:
            self._blocking_end = max(self._blocking_end, self._others_end)
        elif header.transactional:
            # At the start of a trimmed log, the open transaction may have begun in the deleted records.
            if offsets.start == self.stable and not 0 < self._log.start >= self.stable:
                self._first_producer = header.producer_id
            if is_wanted and self.wanted.has_named_end:
                self._blocking_end = offsets.stop
            if is_wanted and header.producer_id != self._first_producer:
                self._others_end = offsets.stop
        elif is_wanted:
            start = self.runs.pop().start if self.runs and self.runs[-1].stop == offsets.start else offsets.start
            self.runs.append(range(start, min(offsets.stop, self.wanted.offsets.stop)))
            if self._before_end is not None:
                self._begin_at(max(self._log.start, self.runs[-1].stop - self._before_end))

    def _begin_at(self, offset: int) -> None:
        self.wanted = self.wanted._replace(offsets=range(offset, self.wanted.offsets.stop))
        del self.runs[: bisect_right(self.runs, offset, key=attrgetter("stop"))]


async def await_transactions(
    consumer: ConsumerBase[Any, Any], wanted: Mapping[TopicPartition, WantedRange], timeout_ms: int | None
) -> dict[TopicPartition, Tail]:
    """Wait for the transactions that are open within the ranges, and return the tails of those that stay open.

    The other ranges can then be read as committed. `consumer` lends its settings, and need not be open. Raises the
    errors of `Consumer.poll` and of `Consumer.end_offsets`.
    """
    if not wanted:
        return {}
    async with _TailReader(consumer) as reader:
        began_ms, timeout_ms = reader.clock.monotonic_ms(), timeout_ms or BLOCKED_WAIT_MS
        tails = await reader.tails(await reader.wait(wanted, began_ms + min(FIRST_WAIT_MS, timeout_ms)), wanted)
        if blocked := {one: wanted[one] for one, tail in tails.items() if tail.is_blocked}:
            await reader.wait(blocked, began_ms + timeout_ms)
            tails = await reader.tails(await reader.wait({one: wanted[one] for one in tails}, 0), wanted)
        return tails


async def read_past(
    consumer: ConsumerBase[Any, Any], tails: Mapping[TopicPartition, Tail], reached: Mapping[TopicPartition, int]
) -> AsyncGenerator[list[Record]]:
    """Yield the wanted records in the runs of tails, a batch at a time, as `consumer` would decode them.

    `reached` has the offsets up to which committed records were read. Compaction may have moved them into a tail.
    """
    runs = {one: tail.runs for one, tail in tails.items() if tail.runs and not tail.is_blocked}
    spans = {one: range(max(some[0].start, reached.get(one, 0)), some[-1].stop) for one, some in runs.items()}
    if not spans:
        return
    async with _TailReader(consumer) as reader, aclosing(reader.batches(spans)) as batches:
        async for batch in batches:
            some = runs[partition := TopicPartition(batch.topic, batch.partition)]
            run = some[bisect_right(some, batch.base_offset, key=attrgetter("start")) - 1]
            if batch.base_offset in run and (records := tails[partition].wanted.of(batch.to_records())):
                yield await reader.decoded(records)


class _TailReader:
    """A reader of uncommitted records with the settings of a consumer, but outside its group or queue."""

    def __init__(self, consumer: ConsumerBase[Any, Any]) -> None:
        given, dependencies = consumer._settings, consumer._dependencies  # noqa: SLF001 - hidden only from applications
        config = replace(given.config, isolation="read_uncommitted", rack=None)
        settings = ConsumerRuntimeSettings(given.bootstrap, config, None, waits_for_start=True, schemas=given.schemas)
        self._runtime = ConsumerRuntime(settings, dependencies, lambda: None)
        self.clock = self._runtime.session.clock

    async def __aenter__(self) -> _TailReader:
        await self._runtime.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runtime.close(leave=False)

    async def wait(self, wanted: Mapping[TopicPartition, WantedRange], deadline_ms: int) -> dict[TopicPartition, int]:
        """Wait until the ranges are stable. Return the last stable offsets of those that are not at the deadline."""
        return await self._runtime.await_stable({one: each.offsets.stop for one, each in wanted.items()}, deadline_ms)

    async def tails(
        self, stable: Mapping[TopicPartition, int], wanted: Mapping[TopicPartition, WantedRange]
    ) -> dict[TopicPartition, Tail]:
        """Survey the tails from these last stable offsets on.

        If a transaction ends meanwhile, all are surveyed again: its records must be read in all partitions or in none.
        """
        while stable:
            starts = await self._runtime.offsets(dict.fromkeys(stable, "earliest"))
            ends = await self._runtime.offsets(dict.fromkeys(stable, "latest"))
            tails = {one: Tail(offset, wanted[one], range(starts[one], ends[one])) for one, offset in stable.items()}
            await self._survey(tails)
            before, stable = stable, await self.wait({one: wanted[one] for one in stable}, 0)
            if stable == before:
                return tails
        return {}

    async def _survey(self, tails: Mapping[TopicPartition, Tail]) -> None:
        """Show each tail the batches that it needs."""
        spans = {one: tail.span() for one, tail in tails.items()}
        async with aclosing(self.batches(spans)) as batches:
            async for batch in batches:
                tail = tails[partition := TopicPartition(batch.topic, batch.partition)]
                is_wanted = bool(tail.wanted.of(batch.to_records()))
                tail.add(range(batch.base_offset, batch.last_offset + 1), _header_of(batch), is_wanted=is_wanted)
                spans[partition] = tail.span()

    async def batches(self, spans: Mapping[TopicPartition, range]) -> AsyncGenerator[FetchedBatch]:
        """Yield the batches that have offsets of the spans. The caller may move the end of a span meanwhile."""
        runtime, timeout_ms = self._runtime, self._runtime.settings.config.request_timeout_ms
        await runtime.assign({one: span.start for one, span in spans.items()})
        progress_ms = self.clock.monotonic_ms()
        while unread := {one for one, span in spans.items() if runtime.position(one) < span.stop}:
            runtime.pause(spans.keys() - unread)
            if self.clock.monotonic_ms() - progress_ms > timeout_ms:
                text = f"{partition_names(unread)} sent nothing for {timeout_ms} ms; see `penstock cluster health`"
                raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, text)
            for batch in await runtime.polling.poll_batches(100, _POLL_TIMEOUT_S):
                if batch.base_offset < spans[TopicPartition(batch.topic, batch.partition)].stop:
                    yield batch
                progress_ms = self.clock.monotonic_ms()

    async def decoded(self, records: list[Record]) -> list[Record]:
        """Return the records with the consumer's schemas applied."""
        if (decoding := self._runtime.decoding) is None:
            return records
        return [decoded for one in records if (decoded := await decoding.decoded(one)) is not None]


def _header_of(batch: FetchedBatch) -> BatchHeader:
    stored = batch._stored()  # noqa: SLF001 - hidden only from applications
    return header_of_kafka(stored.kafka_batch) if stored.kafka_batch else header_of(stored.batch)
