"""Finds the records of keys in a leader's log: the index names candidates, and their batches say which are real.

Invariant: each result is what the log had for its key in one view, which was taken after the lookup began. When that is
in doubt, the key is looked for again in a new view (rules 129, 130). Loop thread only.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import AsyncGenerator, Awaitable, Callable, Hashable, Sequence
from contextlib import aclosing
from enum import Enum
from functools import partial
from hashlib import sha256

from penstock.node.partitions.keys.led_log import LedLog, LogView, ViewOutdatedError
from penstock.node.partitions.keys.opened_batches import FoundRecord, OpenedBatch
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import KEY_ANSWER_BYTES
from penstock.protocol.reasons import Reason

FIRST_CANDIDATES, MOST_CANDIDATES = 4, 1_024
"""How many candidates of one key the index is asked for at a time. The number doubles."""
PAGE_S = 1.0
"""A page of a history ends after this time."""
FRAME_BYTES = 5
"""What a record takes in a page besides its content."""
EMPTY_SPANS = 1_000
"""For how many keys a node remembers where they have only aborted or removed records."""


class Deferred(Enum):
    """The result for a key that was passed over, so that it holds up no other."""

    SLOW = "its newest candidate is in the tier, damaged, undecided, aborted or gone"
    ANSWER_FULL = "the answer is full"


Latest = FoundRecord | Deferred | None
type IsCommitted = Callable[[LedLog, TransactionKey], Awaitable[bool]]
"""Says whether a transaction that was undecided in a view is committed now. Raises ViewOutdatedError."""


class OpenRecordError(Exception):
    """A history cannot go on, because the key has a record in an open transaction, and later ones."""

    def __init__(self, transaction: TransactionKey, offset: int) -> None:
        super().__init__(transaction, offset)
        self.transaction, self.offset = transaction, offset


class AnswerBudget:
    """The bytes of records that one answer may still take. The record that exceeds them is the last one."""

    __slots__ = ("left",)

    def __init__(self, left: float = math.inf) -> None:
        self.left = left


class EmptySpans:
    """The offsets in which some keys have many candidates but no record. So nobody has to pass those twice."""

    def __init__(self) -> None:
        self._spans: OrderedDict[Hashable, range] = OrderedDict()

    def of(self, log: LedLog, key: bytes) -> range:
        """Return what is known of a key in this leadership."""
        return self._spans.get(_name(log, key), range(0)) if self._spans else range(0)

    def note(self, log: LedLog, key: bytes, span: range) -> None:
        """Remember a span in which all transactions are decided."""
        self._spans[name := _name(log, key)] = span
        self._spans.move_to_end(name)
        if len(self._spans) > EMPTY_SPANS:
            self._spans.popitem(last=False)


def _name(log: LedLog, key: bytes) -> Hashable:
    return log.partition.key, log.leader_epoch, sha256(key).digest()


class KeyLookup:
    """The search of one call, or of one round of calls, in one partition."""

    def __init__(self, log: LedLog, view: LogView, budget: AnswerBudget | None) -> None:
        """Without `budget`, the records are not encoded."""
        self.log, self.view = log, view
        self._budget, self._partition = (
            budget or AnswerBudget(),
            None if budget is None else log.partition.key.partition,
        )
        self._committed: set[TransactionKey] = set()
        self._left_out: set[TransactionKey] = set()
        """The undecided transactions that were not committed at some time after the view was taken."""
        self._passed: OpenRecordError | None = None
        """The first record of those that was left out in this view."""
        self.may_end_from = math.inf
        """A history ends before a record in an open transaction, if that is at this offset or a later one."""

    async def _renew(self) -> None:
        self.log.check_time("its records change faster than they can be read")
        await asyncio.sleep(0)
        self.view = await self.log.view()
        self._left_out.clear()
        self._passed = None

    def _is_in_doubt(self, *, is_absent: bool) -> bool:
        """Whether the key's latest record in the view may have gone, while the key has a newer one (rule 129)."""
        return self.log.was_compacted_beyond(self.view) or (is_absent and self.log.has_lost_start(self.view))

    # ---- many keys, without a wait for any of them

    async def latest_of_all(self, keys: Sequence[bytes]) -> list[Latest]:
        """Return each key's latest record if that is its newest candidate, and is in memory or on the disk."""
        while True:
            found = await self._newest_candidates(keys)
            self.log.check_leading()
            if not self._is_in_doubt(is_absent=None in found):
                return found
            await self._renew()

    async def _newest_candidates(self, keys: Sequence[bytes]) -> list[Latest]:
        log, view, budget, partition = self.log, self.view, self._budget, self._partition
        candidates = await log.index.offsets(keys, range(view.start, view.end), 1, newest_first=True)
        log.check_leading()
        found: list[Latest] = [Deferred.ANSWER_FULL if one else None for one in candidates]
        wanted = sorted([(one[0], position) for position, one in enumerate(candidates) if one])
        offsets, done = [offset for offset, _ in wanted], 0
        while done < len(wanted) and budget.left > 0:
            for opened in await log.open(view, offsets[done:]):
                offset, position = wanted[done]
                done += 1
                if opened is None or (view.undecided and view.is_undecided(opened.batch)):
                    found[position] = Deferred.SLOW
                elif budget.left > 0:
                    record = opened.find(keys[position], offset, partition)
                    found[position] = record or Deferred.SLOW
                    budget.left -= len(record.encoded) if record else 0
        return found

    # ---- one key, however long it takes

    async def latest(self, key: bytes, is_committed: IsCommitted, empty: EmptySpans) -> FoundRecord | None:
        """Return the latest record of a key, which may be a tombstone."""
        while True:
            try:
                found = await self._latest_in_view(key, is_committed, empty)
            except ViewOutdatedError:
                pass
            else:
                if not self._is_in_doubt(is_absent=found is None):
                    self._budget.left -= len(found.encoded) if found else 0
                    return found
            await self._renew()

    async def _latest_in_view(self, key: bytes, is_committed: IsCommitted, empty: EmptySpans) -> FoundRecord | None:
        log, view = self.log, self.view
        span, limit, known = range(view.start, view.end), FIRST_CANDIDATES, empty.of(log, key)
        while span:
            offsets = await self._candidates(key, span, limit, newest_first=True)
            async with aclosing(self._records(key, offsets, is_committed)) as records:
                async for record in records:
                    return record
            if len(offsets) < limit:
                break
            stop = min(offsets[-1], known.start) if offsets[-1] <= known.stop and known else offsets[-1]
            span, limit = range(span.start, stop), min(2 * limit, MOST_CANDIDATES)
            if limit == MOST_CANDIDATES:
                empty.note(log, key, range(stop, min([view.end, *view.undecided.values()])))
            log.check_time(f"the key has no record from offset {stop} on, but many aborted or removed ones")
        return None

    async def history(
        self, key: bytes, span: range, limit: int, is_committed: IsCommitted, *, newest_first: bool
    ) -> tuple[list[bytes], range]:
        """Return a page of a key's records in a span, each a serialized v1.KeyRecord, and what is left of the span.

        Raises OpenRecordError and OFFSET_BELOW_START, unless the newest come first.
        """
        page = partial(self._page, key, span, limit, is_committed, newest_first=newest_first)
        while True:
            try:
                records, rest = await page()
            except ViewOutdatedError:
                pass
            else:
                if not self._is_in_doubt(is_absent=not (records and newest_first)):  # else a trim may have left a gap
                    return records, rest
            await self._renew()

    async def _page(
        self, key: bytes, span: range, limit: int, is_committed: IsCommitted, *, newest_first: bool
    ) -> tuple[list[bytes], range]:
        page, size, count, until_s = list[bytes](), 0, min(limit + 1, MOST_CANDIDATES), loop_s() + PAGE_S
        rest = range(max(span.start, self.view.start), min(span.stop, self.view.end))
        if 0 < span.start < self.view.start and not newest_first:  # the caller has the records before that
            raise _deleted(self.log, span.start, self.view.start)
        while rest:
            offsets = await self._candidates(key, rest, count, newest_first=newest_first)
            async with aclosing(self._records(key, offsets, is_committed)) as records:
                async for record in records:
                    if self._passed is not None and not newest_first:  # a reader that goes on would miss that one
                        if self._passed.offset >= self.may_end_from:
                            return page, range(0)
                        raise self._passed
                    size += FRAME_BYTES + len(record.encoded)
                    if page and (len(page) == limit or size > KEY_ANSWER_BYTES or loop_s() >= until_s):
                        before = record.offset + 1 if newest_first else record.offset - 1
                        return page, _beyond(rest, before, newest_first=newest_first)
                    page.append(record.encoded)
            if len(offsets) < count:
                break
            rest, count = _beyond(rest, offsets[-1], newest_first=newest_first), min(2 * count, MOST_CANDIDATES)
            if len(page) == limit or loop_s() >= until_s:
                return page, rest if newest_first else self._with_open_records(rest, is_empty=not page)
        return page, range(0)

    def _with_open_records(self, rest: range, *, is_empty: bool) -> range:
        """Return what is left after a page, from its first open record on. An empty page would get no further."""
        if self._passed is None:
            return rest
        if is_empty:
            raise self._passed
        return range(self._passed.offset, rest.stop)

    async def _candidates(self, key: bytes, span: range, limit: int, *, newest_first: bool) -> list[int]:
        if limit == MOST_CANDIDATES:
            await asyncio.sleep(0)  # all of a long search may be in memory
        (offsets,) = await self.log.index.offsets((key,), span, limit, newest_first=newest_first)
        self.log.check_leading()
        return offsets

    async def _records(self, key: bytes, offsets: list[int], is_committed: IsCommitted) -> AsyncGenerator[FoundRecord]:
        """Yield the key's records among the candidates."""
        log, view, done = self.log, self.view, 0
        last: OpenedBatch | None = None
        while done < len(offsets):
            for opened in await log.open(view, offsets[done:]):
                offset, done = offsets[done], done + 1
                if opened is not None:
                    last = opened
                elif last is None or not last.base_offset <= offset <= last.last_offset:
                    last = await log.open_slowly(view, offset)
                record = last.find(key, offset, self._partition)
                if record is None and last.hides_records:
                    raise _unreadable(log, last)
                if record and (not view.is_undecided(last.batch) or await self._counts(last, offset, is_committed)):
                    yield record

    async def _counts(self, undecided: OpenedBatch, offset: int, is_committed: IsCommitted) -> bool:
        """Whether the records of a batch that is undecided in the view are visible (rule 130)."""
        header = undecided.batch.header
        transaction = TransactionKey(header.producer_id, header.producer_epoch)
        if transaction in self._committed:
            return True
        if transaction not in self._left_out and await is_committed(self.log, transaction):
            self._committed.add(transaction)
            raise ViewOutdatedError  # the commit may be later than the view, and the key's last records too
        self._left_out.add(transaction)
        self._passed = self._passed or OpenRecordError(transaction, offset)
        return False


def _deleted(log: LedLog, offset: int, start: int) -> PenstockError:
    text = f"partition {log.partition.name}: offsets {offset} to {start - 1} are deleted, and the key may have had some"
    return PenstockError(Reason.OFFSET_BELOW_START, text, {"log_start_offset": str(start)})


def _unreadable(log: LedLog, opened: OpenedBatch) -> PenstockError:
    start, end = opened.base_offset, opened.last_offset + 1
    text = (
        f"partition {log.partition.name}: the batch at offsets {start} to {end - 1} is malformed or too large to be "
        "read, and may have records of the key. Calls by key that depend on it fail until a trim or retention has "
        "deleted it"
    )
    return PenstockError(Reason.RECORDS_LOST, text, {"start_offset": str(start), "end_offset": str(end)})


def _beyond(span: range, offset: int, *, newest_first: bool) -> range:
    return range(span.start, offset) if newest_first else range(offset + 1, span.stop)
