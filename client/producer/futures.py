"""The future that `send` returns, and the waiter through which the producer completes it.

The producer refers to such a future only weakly. So it can tell a future that the program has dropped, whose failure
`flush` or `close` must raise, from one that the program may still look at.
"""

import asyncio
import weakref
from collections.abc import Callable
from contextvars import Context
from typing import Any, NamedTuple, Protocol, Self

from penstock.client.records import Delivery
from penstock.protocol.errors import PenstockError


class SendFuture(Protocol):
    """The future of a `send`, of the asyncio or the blocking producer."""

    is_followed: bool
    """The program has added a callback, or has begun to wait for it."""

    @property
    def is_asked(self) -> bool:
        """Whether the program has looked at its failure."""

    def settle(self, delivery: Delivery | None, error: PenstockError | None) -> None:
        """Complete it, unless it was cancelled."""


class FailedFuture(NamedTuple):
    """What a FutureWaiter returns for a failure: the future that has got it, or None if the program has dropped it."""

    future: SendFuture | None


class FutureWaiter(weakref.ref[SendFuture]):
    """The delivery callback that completes a future. Being the weak reference itself saves an object a record."""

    __slots__ = ("followed",)
    followed: SendFuture | None
    """Keeps a future alive that has callbacks, which may be all that the program has left of it."""

    def __call__(self, delivery: Delivery | None, error: PenstockError | None) -> FailedFuture | None:  # type: ignore[override]  # it is called as a callback
        """Pass the result on."""
        if (future := _referent(self)) is not None:
            self.followed = None
            future.settle(delivery, error)
        return None if error is None else FailedFuture(future)


_referent = weakref.ref.__call__


class DeliveryFuture(asyncio.Future[Delivery]):
    """The future of a `send` with asyncio."""

    __slots__ = ("waiter",)
    waiter: FutureWaiter
    is_followed = False

    def add_done_callback(self, fn: Callable[[Self], object], /, *, context: Context | None = None) -> None:
        """See asyncio.Future. A task that awaits the future calls it too."""
        self.is_followed = True
        if not self.done():
            self.waiter.followed = self
        if context is None:  # asyncio takes the present context only if the argument is missing
            super().add_done_callback(fn)
        else:
            super().add_done_callback(fn, context=context)

    @property
    def is_asked(self) -> bool:
        """See SendFuture."""
        return is_retrieved(self)

    def settle(self, delivery: Any, error: PenstockError | None) -> None:
        """See SendFuture."""
        if self.done():
            return
        if error is None:
            self.set_result(delivery)
        else:
            self.set_exception(error)

    def __del__(self) -> None:
        """Log nothing. The producer reports failures that nobody has seen, in one line for all."""


def is_retrieved(future: "asyncio.Future[Any]") -> bool:
    """Return whether the program has looked at the exception of a future that is done."""
    return not (future.cancelled() or future._log_traceback)  # noqa: SLF001 - asyncio has no other way to tell
