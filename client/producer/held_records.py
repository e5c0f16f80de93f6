"""Holds a producer's records until the metadata of their topics is known. Keeps their order and limits their memory.

Owns one task for each topic that is being looked up. Each record is either passed on to its topic's "route" (a
TopicPartitioner), or its "waiter" (its future or callback) gets an error, at the latest when its time is over.
"""

import asyncio
import sys
from collections import deque
from functools import partial
from typing import Protocol

from penstock.client.errors import BufferFullError, RecordTooLargeError, RequestTimeoutError, is_retriable
from penstock.client.network.catalog import CachedTopicMetadata
from penstock.client.network.metadata import MetadataUpdater
from penstock.client.producer.accumulator import RECORD_OVERHEAD, Waiter
from penstock.client.producer.delivery_clock import DeliveryClock
from penstock.client.producer.futures import forget_frames
from penstock.client.producer.ledger import SingleRecord
from penstock.client.producer.partitioner import TopicPartitioner
from penstock.client.producer.record_types import fixed_fields, refusal_of
from penstock.client.producer.sequencing import after_failure
from penstock.client.records import Headers
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

RECORD_MEMORY = 512
"""Bytes of memory for each held record, without its content."""
GRACE_MS = 100
"""A held record fails so long after its deadline, so that a lookup which fails at that deadline can say why."""
FIRST_BYTES = 128 * 1024
FIRST_WAIT_STEPS, FIRST_WAIT_STEP_S = 30, 0.1
"""A new producer whose held records have more than FIRST_BYTES on the wire waits for its first lookup, for at most so
many steps. It stops waiting at the first step at which the cluster cannot be reached.

A held record costs several times as much as one that goes into a batch at once. Senders that went on would take the
event loop from the lookup, and so delay it until their buffers are full. The steps are counted, not timed, because on a
busy loop the lookup takes longer too.
"""

type Held = tuple[bytes | None, bytes | None, Headers, int, int | None, str | None, Waiter]
"""The fields of a record: value, key, headers, timestamp, partition, request id and waiter."""


class HeldRecord(SingleRecord):
    """A record that waits for its topic. It fails at `deadline_ms`: the time spent here counts towards its timeout."""

    __slots__ = ("deadline_ms", "fields")

    def __init__(self, fields: Held, deadline_ms: int) -> None:
        self.fields, self.waiter, self.deadline_ms, self.outputs = fields, fields[-1], deadline_ms, None

    @property
    def has_request_id(self) -> bool:
        """Whether the application has given it a request id."""
        return self.fields[-2] is not None


class MetadataWaitQueueOwner(Protocol):
    """The methods by which the queue passes records on. The producer's BatchDispatcher implements them."""

    def begin_route(self, known: CachedTopicMetadata) -> TopicPartitioner:
        """Make the route of a topic. Until `open_route`, only `put` uses it."""

    def put(self, route: TopicPartitioner, record: HeldRecord) -> None:
        """Add a record to a batch. Raises BufferFullError and other PenstockErrors."""

    def open_route(self, route: TopicPartitioner) -> None:
        """Let the producer use the route directly from now on."""

    def flush_route(self, route: TopicPartitioner) -> None:
        """Send the records of the route without lingering."""

    def refuse_held(self, record: HeldRecord, error: PenstockError) -> None:
        """Report the failure of a record."""

    async def wait_for_memory(self) -> None:
        """Return when the accumulator has freed memory. Held records do not count: they wait for that memory."""

    def memory_freed(self) -> None:
        """Note that `bytes_held` has decreased."""

    def is_cluster_away(self) -> bool:
        """Return whether all attempts to connect have failed."""


class MetadataWaitQueue:
    """The records that wait for the metadata of their topics, in order."""

    def __init__(
        self,
        metadata: MetadataUpdater,
        dependencies: MetadataWaitQueueOwner,
        clock: DeliveryClock,
        limit_bytes: int,
        timeout_ms: int,
        *,
        awaits_first: bool = True,
    ) -> None:
        self.bytes_held = 0
        self._metadata = metadata
        self._dependencies = dependencies
        self._clock = clock
        self._limit_bytes = limit_bytes
        self._timeout_ms = timeout_ms
        self._records: dict[str, deque[HeldRecord]] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        """For the deadline of each topic's oldest record."""
        self._awaited: set[str] = set()
        """Topics whose records do not linger, because a caller waits for one of them."""
        self.full_at_bytes = FIRST_BYTES if awaits_first else sys.maxsize
        """Senders should wait while more than this is held. It is sys.maxsize when the first lookup is not awaited."""
        self._first_wait: asyncio.Handle | None = None  # the timer of the present step, while senders wait
        self.is_closed = False

    @property
    def count(self) -> int:
        """The number of held records."""
        return sum(map(len, self._records.values()))

    def hold(self, topic: str, record: Held) -> HeldRecord:
        """Hold and return a copy of a record whose types were checked. Raises BufferFullError, RecordTooLargeError."""
        size = _size(record)
        if size > self._limit_bytes:
            raise RecordTooLargeError(
                Reason.RECORD_TOO_LARGE,
                f"the record needs {size} bytes of memory, and the producer's buffer has {self._limit_bytes}",
                {"topic": topic, "size": str(size), "limit": str(self._limit_bytes)},
            )
        if self.bytes_held + size > self._limit_bytes:
            raise BufferFullError(
                Reason.OVERLOADED, f"{self.bytes_held} bytes of records wait for the metadata of their topics"
            )
        value, key, headers, timestamp_ms, partition, request_id, waiter = record
        record = value, key, *fixed_fields(headers, timestamp_ms, partition), request_id, waiter
        self.bytes_held += size
        if self.full_at_bytes != sys.maxsize:
            self.full_at_bytes += RECORD_MEMORY - RECORD_OVERHEAD  # only its size on the wire counts
        held = HeldRecord(record, self._clock.now_ms() + self._timeout_ms)
        self._records.setdefault(topic, deque()).append(held)
        if topic not in self._tasks:
            self._look_up(topic)
        if self.bytes_held > self.full_at_bytes and self._first_wait is None:
            self._first_wait = asyncio.get_running_loop().call_soon(self._wait_first, FIRST_WAIT_STEPS)
        return held

    def _look_up(self, topic: str) -> None:
        self._tasks[topic] = spawn(self._resolve(topic))
        self._tasks[topic].add_done_callback(partial(self._ended, topic))
        self._set_timer(topic)

    def _wait_first(self, steps: int) -> None:
        if steps and not self._dependencies.is_cluster_away():
            self._first_wait = asyncio.get_running_loop().call_later(FIRST_WAIT_STEP_S, self._wait_first, steps - 1)
        else:
            self._end_first_wait()

    def _end_first_wait(self) -> None:
        self.full_at_bytes = sys.maxsize
        timer, self._first_wait = self._first_wait, None
        if timer is not None:
            timer.cancel()
            self._dependencies.memory_freed()

    def _set_timer(self, topic: str) -> None:
        self._stop_timer(topic)
        left_ms = self._records[topic][0].deadline_ms + GRACE_MS - self._clock.now_ms()
        self._timers[topic] = asyncio.get_running_loop().call_later(max(1, left_ms) / 1000, self._expire, topic)

    def _stop_timer(self, topic: str) -> None:
        if (timer := self._timers.pop(topic, None)) is not None:
            timer.cancel()

    def _expire(self, topic: str) -> None:
        """Fail the records whose time is over, whatever the topic's task waits for. End that if none is left."""
        text = f"not sent within the delivery timeout: it has waited for the metadata of {topic!r}, or for memory"
        while (held := self._records.get(topic)) and held[0].deadline_ms + GRACE_MS <= self._clock.now_ms():
            self._refuse_first(topic, RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, text))
        if self._records.get(topic):
            self._set_timer(topic)
        elif topic in self._tasks:
            self._records.pop(topic, None)
            self._tasks[topic].cancel()
        self._dependencies.memory_freed()

    def _ended(self, topic: str, task: asyncio.Task[None]) -> None:
        """Restart a lookup whose task was cancelled from outside, as asyncio.run does at its end."""
        self._end_first_wait()
        if self._tasks.get(topic) is task:  # it was cancelled before it began
            del self._tasks[topic]
        if topic not in self._tasks:
            self._stop_timer(topic)
        if self._records.get(topic) and topic not in self._tasks and not self.is_closed:
            self._look_up(topic)

    def end_linger(self, topic: str) -> None:
        """Send the held records of this topic without lingering, once the topic is known."""
        if topic in self._tasks:
            self._awaited.add(topic)

    def refuse_all(self, error: PenstockError) -> None:
        """Let all held records fail."""
        for topic in list(self._records):
            self._refuse(topic, error)

    def give_up_request_ids(self, topic: str, cause: PenstockError) -> None:
        """Let the topic's records with request ids fail, so that none overtakes an earlier one that has failed."""
        held = self._records.get(topic, ())
        if given_up := [record for record in held if record.has_request_id]:
            self._records[topic] = deque(record for record in held if not record.has_request_id)
            error = after_failure(cause)
            for record in given_up:
                self._fail(record, error)

    async def close(self) -> None:
        """End the tasks."""
        self.is_closed = True
        await end_tasks(self._tasks.values())

    async def _resolve(self, topic: str) -> None:
        try:
            route = self._dependencies.begin_route(await self._find_despite_blocks(topic))
            await self._hand_over(topic, route)
        except Exception as error:  # noqa: BLE001 - each record must get a result
            self._refuse(topic, refusal_of(error))
        finally:
            self._tasks.pop(topic, None)
            self._awaited.discard(topic)

    async def _find_despite_blocks(self, topic: str) -> CachedTopicMetadata:
        """Repeat a lookup whose time has run out while the clock of the records stood still."""
        timeout_ms = self._timeout_ms
        while True:
            stopped_ms = self._clock.stopped_ms()
            try:
                return await self._find(topic, timeout_ms)
            except PenstockError as error:
                held = self._records.get(topic)
                timeout_ms = held[0].deadline_ms - self._clock.now_ms() if held else 0
                if not is_retriable(error) or self._clock.stopped_ms() == stopped_ms or timeout_ms <= 0:
                    raise

    async def _find(self, topic: str, timeout_ms: int) -> CachedTopicMetadata:
        known = await self._metadata.topic(topic, timeout_ms)
        self._metadata.catalog.check_own_addresses()
        # `fields[4]` is the partition that the application has chosen, if any.
        if any((held.fields[4] or 0) >= len(known.partitions) for held in self._records.get(topic, ())):
            return await self._metadata.newest_topic(topic, timeout_ms)  # the partition may be new
        return known

    async def _hand_over(self, topic: str, route: TopicPartitioner) -> None:
        while held := self._records.get(topic):  # looked up each time: `refuse_all` may have taken them meanwhile
            route.check_open()
            try:
                self._dependencies.put(route, held[0])
            except BufferFullError:
                await self._dependencies.wait_for_memory()
                continue
            except Exception as error:  # noqa: BLE001 - one record must not stop those after it
                self._refuse_first(topic, refusal_of(error))
                continue
            self.bytes_held -= _size(held.popleft().fields)
        self._records.pop(topic, None)
        self._dependencies.open_route(route)
        if topic in self._awaited:
            self._dependencies.flush_route(route)
        self._dependencies.memory_freed()

    def _refuse_first(self, topic: str, error: PenstockError) -> None:
        record = self._records[topic].popleft()
        self._fail(record, error)
        if record.has_request_id:
            self.give_up_request_ids(topic, error)

    def _refuse(self, topic: str, error: PenstockError) -> None:
        for record in self._records.pop(topic, ()):
            self._fail(record, error)
        self._dependencies.memory_freed()

    def _fail(self, record: HeldRecord, error: PenstockError) -> None:
        self.bytes_held -= _size(record.fields)
        forget_frames(error)
        self._dependencies.refuse_held(record, error)


def _size(record: Held) -> int:
    return RECORD_MEMORY + len(record[0] or b"") + len(record[1] or b"")
