"""Lets an application skip records that are delivered again, by marking each handled record in an SQLite file.

A mark counts for the group or queue that has read the record, or else for all who give the same `scope`.

Guarantees: they do not handle a marked record again in any process that uses the same file, also after crashes. Nor do
they handle two records with the same id at the same time in one process. If the process crashes after a wrapped handler
has returned and before its mark is written, the handler runs again. `transaction` avoids that: it writes the effect and
the mark together. A record is marked only when what was sent for it is stored.
There is no guarantee for marks that were deleted because of their age or number, or between machines: each has its own
file.
"""

import asyncio
import functools
import inspect
import logging
import os
import struct
import threading
import weakref
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import AbstractContextManager, contextmanager
from contextvars import copy_context
from pathlib import Path
from sqlite3 import Connection
from typing import Self, cast

from penstock.client.checks import between, invalid
from penstock.client.clock import Clock, SystemClock
from penstock.client.consumer.callables import check_has_run, check_runs, no_thread
from penstock.client.consumer.group_records import GroupRecord
from penstock.client.consumer.marks import DeduplicationError, DeduplicationRetention, DeduplicationStore, Mark
from penstock.client.consumer.output_results import (
    RecentOutputs,
    await_results,
    await_stored,
    need_own_loop,
    wait_until_stored,
)
from penstock.client.consumer.processing.calls import is_asynchronous, run_returned
from penstock.client.consumer.queue.jobs import Job, Lease
from penstock.client.consumer.read_topics import topic_id_of
from penstock.client.producer import outputs, senders
from penstock.client.records import Record
from penstock.client.tasks import spawn
from penstock.protocol.lineage import ContinuedTopicId

__all__ = ["DeduplicationError", "Deduplicator", "by_header"]

type MessageId = Callable[[Record], str | bytes]
"""A function that returns the id of a message, which is the same wherever the message is stored."""
type _Claim = tuple[str | None, bytes]
"""The owner of a mark, and one of its ids."""
MAX_ID_BYTES = 1024
MAX_LOOKED_UP = 100_000
"""How many records may lie between `seen` and `done`. For an older one, all recent outputs of the caller count."""
DAY_MS = 24 * 60 * 60 * 1000
_RECORD_ID = struct.Struct(">IqqH")
_LOG = logging.getLogger("penstock.client")
_INHERITED = (
    "%s is skipped, because it was handled in a topic that a restore or a promotion links to this one. So may be "
    "further records of this topic. If the handler's effects were lost with the cluster, give the "
    "Deduplicator a new `scope`, and set the group back to where the restore or the promotion had put it"
)


def by_header(name: str) -> MessageId:
    """Take the message id from the last header of this name. A record without it raises DeduplicationError."""

    def message_id(record: Record) -> bytes:
        for header, value in reversed(record.headers):
            if header == name and value:
                return value
        raise DeduplicationError(f"the record at {_where(record)} has no header {name!r} with its message id")

    return message_id


class Deduplicator:
    """A durable filter for records that were handled before. Thread-safe. Use it as a context manager, or close it.

    A mark counts only for the group or queue that has read the record. Consumers with neither share their marks.
    If its handler has sent records, it does not count after a restore or a promotion, which may have lost them.

    - `path`: an SQLite database, which is created if it does not exist. It may be the application's own.
    - `key`: returns the message id of a record. By default, a record is identified by topic, partition, offset and
      timestamp.
    - `topic_id`: returns the id of a topic, for example `consumer.topic_id`. Without it the topic's name is used. Then
      only the timestamp distinguishes a record from one of an earlier topic with the same name. With
      `consumer.topic_id`, a record is also recognized in a restored or promoted copy of its topic, under any name.
      The first such record of each topic logs a warning: if the handler's effects were lost with the cluster, it needs
      a new `scope` to make them again.
    - `scope`: a name for the handler. Its marks then count under that name alone, in every group and queue. It keeps
      apart handlers that get the same records in one group, or without a group.
    - `keep_ms`, `keep_records`: how long marks are kept, and how many, in the whole file. Choose them to cover all
      records that may be delivered again.
    """

    def __init__(  # noqa: PLR0913 - settings, by keyword
        self,
        path: str | os.PathLike[str],
        *,
        key: MessageId | None = None,
        topic_id: Callable[[str], bytes] | None = None,
        scope: str = "",
        keep_ms: int = 7 * DAY_MS,
        keep_records: int = 1_000_000,
        clock: Clock | None = None,
    ) -> None:
        between("keep_ms", keep_ms, 1, 1 << 53)
        between("keep_records", keep_records, 1, 1 << 53)
        if key is not None and topic_id is not None:
            raise invalid("a message id has no topic: give key or topic_id, not both")
        self._key = key
        self._topic_id = topic_id
        self._scope = scope.encode()
        self._marks = DeduplicationStore(
            Path(path), DeduplicationRetention(keep_ms, keep_records), clock or SystemClock()
        )
        self._lock = threading.Lock()
        self._claims: dict[_Claim, Future[None]] = {}
        """Ids whose handlers run in this process. The future is done when the handler has ended."""
        self._marking: dict[_Claim, asyncio.Task[None]] = {}
        """Ids that count as marked, and whose marks are written when their outputs are stored."""
        self._looked_up: OrderedDict[_Claim, int] = OrderedDict()
        """For the ids that `seen` has not found, the number of the last outputs at that time."""
        self._outputs = RecentOutputs()
        weakref.finalize(self, self._outputs.close).atexit = False
        self._duplicates = 0
        self._warned: set[bytes] = set()
        """The ids of the topics in which a mark from a related topic was met."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the file. The marks stay in it."""
        self._outputs.close()
        self._marks.close()

    @property
    def duplicates(self) -> int:
        """How many records wrapped handlers and transactions have skipped since this object was made."""
        return self._duplicates

    def seen(self, record: Record) -> bool:
        """Return whether the record is marked as done."""
        mark = self._mark_of(record)
        if self._is_marked(record, mark):
            return True
        senders.sender_here()  # the tasks that the caller starts now descend from it
        with self._lock:
            self._looked_up[mark.owner, mark.ids[0]] = outputs.seal()
            self._looked_up.move_to_end((mark.owner, mark.ids[0]))
            if len(self._looked_up) > MAX_LOOKED_UP:
                self._looked_up.popitem(last=False)
        return False

    def done(self, record: Record) -> None:
        """Mark the record as done, once what the caller has sent since `seen` is stored. Raises the failure of that.

        Returns when the mark is durable. But it cannot wait for an asyncio producer of the caller's event loop: then
        the mark is written later, unless a record fails.
        """
        mark = self._mark_of(record)
        with self._lock:
            after = self._looked_up.pop((mark.owner, mark.ids[0]), 0)
            # A record that was looked up before other sends, and is not marked yet, may have been skipped.
            are_shared = next(reversed(self._looked_up.values()), 0) >= after
        sent = self._outputs.since(after)
        for one in sent:
            if one.withdrawn is not None and 0 < after < one.number:  # a later record was done first
                raise one.withdrawn
        self._mark_when_stored(mark, sent, are_shared=are_shared)

    def _mark_when_stored(self, mark: Mark, sent: Sequence[outputs.Outputs], *, are_shared: bool = False) -> None:
        if need_own_loop(sent):
            outputs.seal()
            self._marking[mark.owner, mark.ids[0]] = spawn(self._mark_later(mark, sent))
        else:
            wait_until_stored(sent, are_shared=are_shared)
            self._marks.put(mark, has_outputs=bool(sent))

    async def _mark_later(self, mark: Mark, sent: Sequence[outputs.Outputs]) -> None:
        try:
            await await_results(sent)
            if not outputs.unseen_failures(sent):  # else the consumer raises that, and the record comes again
                self._marks.put(mark, has_outputs=True)
        except DeduplicationError as error:
            _LOG.warning("a record that was handled is not marked: %s", error)
        finally:
            self._marking.pop((mark.owner, mark.ids[0]), None)

    def wrap[H: Callable[[Record], object]](self, handler: H) -> H:
        """Return a handler that skips marked records, calls this one for the others, and marks them when it returns.

        The wrapper of a coroutine function is a coroutine function. It waits for the records that the handler has
        sent, and raises their failure. Then, or if the handler raises, the record is not marked. Nor is a job that it
        puts back or gives up. If a plain handler returns an awaitable, its work is not done yet, and DeduplicationError
        is raised.
        """
        check_runs("the handler", handler, is_awaited=True)
        if is_asynchronous(handler):
            async_handler = cast("Callable[[Record], Awaitable[object]]", handler)

            @functools.wraps(handler)
            async def once_async(record: Record) -> object:
                return await self._run_async(async_handler, record)

            return cast("H", once_async)

        @functools.wraps(handler)
        def once(record: Record) -> object:
            return self._run(handler, record)

        return cast("H", once)

    def transaction(self, record: Record) -> AbstractContextManager[Connection | None]:
        """Yield a connection to the database in a transaction that also marks the record, or None if it is marked.

        The transaction is committed when the block ends. Do not commit in the block. It blocks the thread, and other
        threads that use this object, so do not await in the block. If the block puts its job back or gives it up, the
        transaction is rolled back, as after an exception.
        """
        return self._transaction(record, self._mark_of(record))

    @contextmanager
    def _transaction(self, record: Record, mark: Mark) -> Iterator[Connection | None]:
        with self._marks.transaction(mark, functools.partial(_is_done, record)) as connection:
            if connection is None:
                self._count_duplicate()
            with self._outputs.collecting() as sent:
                yield connection
            wait_until_stored(sent)
        if connection is None:
            self._warn_if_inherited(record, mark)

    def _run(self, handler: Callable[[Record], object], record: Record) -> object:
        mark = self._mark_of(record)
        while (running_claim := self._claim(mark)) is not None:
            wait([running_claim])
        try:
            if self._is_duplicate(record, mark):
                return None
            with self._outputs.collecting() as sent:
                result = handler(record)
            if inspect.isawaitable(result):
                raise DeduplicationError("the handler returned an awaitable: wrap the coroutine function itself")
            check_has_run("the handler", result, handler)
            if _is_done(record):
                self._mark_when_stored(mark, sent)
            return result
        finally:
            self._release(mark)

    async def _run_async(self, handler: Callable[[Record], Awaitable[object]], record: Record) -> object:
        mark = self._mark_of(record)
        while (running_claim := self._claim(mark)) is not None:
            await asyncio.shield(asyncio.wrap_future(running_claim))
        try:
            if await self._look_up(record, mark):
                return None
            with self._outputs.collecting() as sent:
                result = await run_returned(await handler(record), handler)
            if _is_done(record):
                await await_stored(sent)
                await _to_the_end(spawn(asyncio.to_thread(self._marks.put, mark, has_outputs=bool(sent))))
            return result
        finally:
            self._release(mark)

    def _look_up(self, record: Record, mark: Mark) -> asyncio.Future[bool]:
        """Have a thread find out whether the record is a duplicate. If none starts, the record has not failed."""
        look = functools.partial(copy_context().run, self._is_duplicate, record, mark)
        try:
            return asyncio.get_running_loop().run_in_executor(None, look)
        except RuntimeError as error:
            raise no_thread(error) from error

    def _claim(self, mark: Mark) -> Future[None] | None:
        """Claim the ids. If another handler has one, return a future that is done when that one has ended."""
        claims = [(mark.owner, one) for one in mark.ids]
        with self._lock:
            running_claim = next((self._claims[one] for one in claims if one in self._claims), None)
            if running_claim is None:
                self._claims.update(dict.fromkeys(claims, Future()))
            return running_claim

    def _release(self, mark: Mark) -> None:
        with self._lock:
            claim = self._claims[mark.owner, mark.ids[0]]
            for one in set(mark.ids):
                del self._claims[mark.owner, one]
        claim.set_result(None)

    def _is_duplicate(self, record: Record, mark: Mark) -> bool:
        if is_marked := self._is_marked(record, mark):
            self._count_duplicate()
        return is_marked

    def _is_marked(self, record: Record, mark: Mark) -> bool:
        if (mark.owner, mark.ids[0]) in self._marking:
            return True
        if is_marked := self._marks.has(mark):
            self._warn_if_inherited(record, mark)
        return is_marked

    def _warn_if_inherited(self, record: Record, mark: Mark) -> None:
        """Warn once for each topic if a marked record has its mark from another topic."""
        topic = mark.ids[0][1 + _RECORD_ID.size :]  # its id, and the scope
        if self._topic_id is None or topic in self._warned or self._marks.has_own(mark):
            return
        with self._lock:
            is_first = topic not in self._warned
            self._warned.add(topic)
        if is_first:
            _LOG.warning(_INHERITED, _where(record))

    def _count_duplicate(self) -> None:
        with self._lock:
            self._duplicates += 1

    def _mark_of(self, record: Record) -> Mark:
        if not isinstance(record, Record):
            raise DeduplicationError(f"{type(record).__name__} is not a Record: parse in the handler, not before it")
        reader = _reader_of(record)
        topic = topic_id_of(reader, record.topic) if self._topic_id is None else self._topic_id(record.topic)
        first = topic.lineage.ancestors[0].topic_id if isinstance(topic, ContinuedTopicId) else topic
        return Mark(self._ids(record), None if self._scope else reader, topic and first and first + topic)

    def _ids(self, record: Record) -> tuple[bytes, ...]:
        """Return the ids for the mark. Two records that count as different have none in common."""
        if self._key is not None:
            raw_id: object = self._key(record)
            message_id = raw_id.encode() if isinstance(raw_id, str) else raw_id
            if not isinstance(message_id, bytes) or not 0 < len(message_id) <= MAX_ID_BYTES:
                raise DeduplicationError(
                    f"the message id of the record at {_where(record)} is {raw_id!r}, not 1 to {MAX_ID_BYTES} bytes"
                )
            # The first byte keeps the kinds of ids apart: "m" message id, "n" topic name, "i" topic id.
            return (b"m" + len(self._scope).to_bytes(4) + self._scope + message_id,)
        topic = record.topic.encode() if self._topic_id is None else self._topic_id(record.topic)
        # A topic that was last known as mirrored may have been promoted since, and have new records at any offset.
        ancestors = topic.lineage.ancestors if isinstance(topic, ContinuedTopicId) and topic.lineage.is_final else ()
        former = (one.topic_id for one in ancestors if one.shared(record.partition, record.offset + 1) > record.offset)
        return tuple(self._id_in(one, record) for one in (topic, *former))

    def _id_in(self, topic: bytes, record: Record) -> bytes:
        packed = _RECORD_ID.pack(record.partition, record.offset, record.timestamp_ms, len(topic))
        return (b"n" if self._topic_id is None else b"i") + packed + topic + self._scope


def _reader_of(record: Record) -> str:
    """Return who has read the record, as the owner of its mark. Stored marks depend on it, so it must never change."""
    if isinstance(record, GroupRecord):
        return f"group {record.group}"
    lease = _lease_of(record)
    return "" if lease is None else f"queue {lease.queue}"


def _is_done(record: Record) -> bool:
    """Return whether a record is done, now that its handler has returned. A job may be meant to come again."""
    lease = _lease_of(record)
    return lease is None or not lease.is_declined


def _lease_of(record: Record) -> Lease | None:
    """A job that a test of the application has made has no lease."""
    return getattr(record, "lease", None) if isinstance(record, Job) else None


async def _to_the_end(marking: asyncio.Task[None]) -> None:
    """Wait until the mark is written, even if this wait is cancelled: the record was handled."""
    try:
        await asyncio.shield(marking)
    except asyncio.CancelledError:
        await asyncio.wait([marking])
        raise


def _where(record: Record) -> str:
    return f"{record.topic}-{record.partition} offset {record.offset}"
