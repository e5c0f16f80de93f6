"""Finds the outputs of one record, waits for them, and raises their failure. A `Deduplicator` does so before a mark."""

import asyncio
import concurrent.futures
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import takewhile

from penstock.client.producer import senders
from penstock.client.producer.output_watcher import LOOK_MS, is_awaited
from penstock.client.producer.outputs import Outputs, numbers, seal, unseen_failures

MAX_RECENT = 10_000
"""How many Outputs are remembered. All records of a sender for one topic are one, until something seals them."""


class RecentOutputs:
    """The Reader of a Deduplicator. Any thread may use it."""

    is_group = False

    def __init__(self) -> None:
        self.is_open = True
        self.failed: dict[Outputs, None] = {}
        self._recent: deque[tuple[int, Outputs]] = deque()
        """With the number of the last outputs at that time, since their own numbers may come out of order."""
        self._older: deque[Outputs] = deque()
        """Those that have left `_recent` without a result."""
        senders.opened(self)

    def add_outputs(self, outputs: Outputs) -> None:
        """See Reader."""
        self._recent.append((numbers.last, outputs))
        with suppress(IndexError, RuntimeError, StopIteration):  # another thread was quicker, and the next call does it
            if len(self._recent) > MAX_RECENT and (oldest := self._recent.popleft()[1]).pending:
                self._older.append(oldest)
            while self._older and not self._older[0].pending:
                if (oldest := self._older.popleft()).pending:
                    self._older.append(oldest)
            if len(self.failed) > MAX_RECENT:
                self.failed.pop(next(iter(self.failed)), None)

    def close(self) -> None:
        """Hear of no further outputs."""
        self.is_open = False
        senders.closed(self)
        self._recent.clear()

    def since(self, after: int) -> list[Outputs]:
        """Return what the caller, its tasks and helping threads have sent since `seal` returned this number."""
        seal()
        sender = senders.current.get()  # a thread that a task has started for the blocking call is that task here
        if sender is not None and sender.call is not None:
            return [*sender.call.outputs, *self._of(None, after)]
        return self._of(sender and sender.identity, after)

    @contextmanager
    def collecting(self) -> Iterator[list[Outputs]]:
        """Yield a list that has, after the block, what that and helping threads have sent."""
        with senders.collecting() as sent:
            after = seal()
            yield sent
        sent += self._of(None, after)

    def _of(self, identity: object, after: int) -> list[Outputs]:
        added = takewhile(lambda pair: pair[0] > after, reversed(self._recent.copy()))
        known = (*(one for _, one in added), *self._older.copy(), *self.failed.copy())
        recent = (one for one in dict.fromkeys(known) if one.number > after)
        own = (one for one in recent if identity in one.sender.lineage or one.sender.is_helper)
        return [one for one in own if after or not (one.is_reported or one.producer.is_closed)]


class _Settled(concurrent.futures.Future[None]):
    """A Watcher that any thread or task can wait for."""

    def on_settled(self, _: Sequence[Outputs]) -> None:
        with suppress(concurrent.futures.InvalidStateError):
            self.set_result(None)


def _waits(sent: Sequence[Outputs]) -> Iterator[_Settled]:
    """Yield something to wait for, for LOOK_MS at most, until all have their results."""
    for outputs in sent:
        while is_awaited(outputs):
            settled = _Settled()
            outputs.watchers += (settled,)
            outputs.producer.end_linger_soon()
            try:
                if outputs.pending:
                    yield settled
            finally:
                outputs.watchers = tuple(one for one in outputs.watchers if one is not settled)


def need_own_loop(sent: Sequence[Outputs]) -> bool:
    """Return whether some get their results only when the caller has yielded to its event loop."""
    loop = asyncio._get_running_loop()  # noqa: SLF001 - asyncio exports it; None is no error here
    return loop is not None and any(one.pending and one.producer.loop is loop for one in sent)


def wait_until_stored(sent: Sequence[Outputs], *, are_shared: bool = False) -> None:
    """Block until the outputs have their results, and raise a failure that the program has not seen.

    If they `are_shared`, they may be those of other records too, whose consumers must still hear of the failure.
    """
    for settled in _waits([one for one in sent if not need_own_loop([one])]):
        concurrent.futures.wait([settled], LOOK_MS / 1000)
    _raise_failure(sent, are_shared=are_shared)


async def await_results(sent: Sequence[Outputs]) -> None:
    """Return when the outputs have their results."""
    for settled in _waits(sent):
        await asyncio.wait([asyncio.wrap_future(settled)], timeout=LOOK_MS / 1000)


async def await_stored(sent: Sequence[Outputs]) -> None:
    """Like `wait_until_stored`, for a coroutine."""
    await await_results(sent)
    _raise_failure(sent)


def _raise_failure(sent: Sequence[Outputs], *, are_shared: bool = False) -> None:
    if failures := unseen_failures(sent):
        for failure in failures:
            if not (are_shared or failure.outputs.sender.is_helper):
                failure.outputs.withdraw()
        raise failures[0].error
