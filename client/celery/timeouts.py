"""How long the present attempt to send or to connect may wait for the cluster, by the limits that a program has set.

The limit belongs to the calling thread or greenlet. `Cluster` then uses clients with this timeout, so a record whose
attempt has failed is in no buffer any more.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from penstock.client import OutcomeUnknownError, UnavailableError

TIMED_OUT = (UnavailableError, OutcomeUnknownError)
LONGEST_S = 120
"""A longer limit counts as this, which is the producer's own."""
CHANGE_MS = 10_000
"""The least time for creating a topic or a queue, after the cluster has answered."""
SAME_CALL_S = 2.0
"""If a thread connects so soon after a failed attempt, kombu is taken to be retrying that."""


class _Failure(NamedTuple):
    """An attempt that has used up its limit."""

    limit_ms: int
    at_s: float
    text: str | None
    """Its error, until that has been raised for the first attempt to reconnect."""


_limit_ms: ContextVar[int | None] = ContextVar("limit_ms", default=None)
_failure: ContextVar[_Failure | None] = ContextVar("failure", default=None)


def ms_of(seconds: object) -> int | None:
    """Return a limit in milliseconds, or None if it is none. It is rounded down, since each value needs its clients."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not seconds > 0:
        return None
    whole = max(1, int(min(seconds, LONGEST_S)))
    return 1000 * (whole if whole <= 10 else whole - whole % 5)  # 1 to 10, 15, 20 and so on


def current_ms() -> int | None:
    """Return the limit of the present attempt, or None if the clients' own timeouts apply."""
    return _limit_ms.get()


@contextmanager
def _limited(limit_ms: int | None) -> Iterator[None]:
    token = _limit_ms.set(limit_ms)
    try:
        yield
    finally:
        _limit_ms.reset(token)


@contextmanager
def changing() -> Iterator[None]:
    """Allow the time that a change of the cluster's metadata needs. A short limit is meant for outages."""
    with _limited(None if (limit_ms := current_ms()) is None else max(limit_ms, CHANGE_MS)):
        yield


@contextmanager
def attempt(limit_ms: int | None, *, counts_retries: bool) -> Iterator[None]:
    """Limit each wait for the cluster in a call of a channel. `counts_retries` says that kombu makes some more."""
    _failure.set(None)
    try:
        with _limited(limit_ms):
            yield
    except TIMED_OUT as error:
        if limit_ms is not None:
            _failure.set(_Failure(limit_ms, time.monotonic(), str(error) if counts_retries else None))
        raise


@contextmanager
def connecting(limit_ms: int | None) -> Iterator[None]:
    """Limit an attempt to connect. One that follows a failed attempt keeps its limit.

    After a failed attempt to send, kombu makes as many to connect as the whole call may make. So the first of these
    raises ConnectionError at once.
    """
    failure = _failure.get()
    _failure.set(None)
    if failure is not None and time.monotonic() - failure.at_s < SAME_CALL_S:
        limit_ms = failure.limit_ms
        if failure.text is not None:
            _failure.set(failure._replace(text=None))
            raise ConnectionError(failure.text)
    try:
        with _limited(limit_ms):
            yield
    except TIMED_OUT:
        if limit_ms is not None:
            _failure.set(_Failure(limit_ms, time.monotonic(), None))
        raise
