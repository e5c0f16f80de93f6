"""Waits for the outputs of one record, and raises their failure. A `Deduplicator` does so before it marks it."""

import asyncio
import concurrent.futures
from collections.abc import Iterator, Sequence
from contextlib import suppress

from penstock.client.producer.output_watcher import LOOK_MS, is_awaited
from penstock.client.producer.outputs import Outputs, unseen_failures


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


def wait_until_stored(sent: Sequence[Outputs]) -> None:
    """Block until the outputs have their results, and raise a failure that the program has not seen."""
    for settled in _waits([one for one in sent if not need_own_loop([one])]):
        concurrent.futures.wait([settled], LOOK_MS / 1000)
    _raise_failure(sent)


async def await_results(sent: Sequence[Outputs]) -> None:
    """Return when the outputs have their results."""
    for settled in _waits(sent):
        await asyncio.wait([asyncio.wrap_future(settled)], timeout=LOOK_MS / 1000)


async def await_stored(sent: Sequence[Outputs]) -> None:
    """Like `wait_until_stored`, for a coroutine."""
    await await_results(sent)
    _raise_failure(sent)


def _raise_failure(sent: Sequence[Outputs]) -> None:
    if failures := unseen_failures(sent):
        for failure in failures:
            failure.outputs.withdraw()
        raise failures[0].error
