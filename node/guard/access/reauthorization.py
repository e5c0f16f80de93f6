"""Ends the requests in progress whose callers lose a right that the request was granted, or their credentials.

A request is checked when it begins, and may then wait: for jobs, for records, for a quota, for another node. Its
`CallerPermissions` remember what they have granted, and `Reauthorizer` checks that again whenever users or ACLs change
or a token expires. A request that fails this check is cancelled, as if its client had left. So no handler has to check
after a wait, and a request pays for nothing but an entry in a table (ADR 30).

Loop thread only.
"""

import asyncio
import contextvars
from collections.abc import Callable
from contextvars import ContextVar
from math import inf
from types import TracebackType
from typing import Self

from penstock.node.guard.access.authorizer import Authorizer, CallerPermissions
from penstock.node.guard.access.decisions import users_concerned
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import AccessControlImage

type OnLoss = Callable[[PenstockError], None]
"""Ends a request. Its argument is UNAUTHENTICATED or ACCESS_DENIED."""


class Reauthorizer:
    """The requests in progress at all ports of a node, by their permissions."""

    def __init__(self, authorizer: Authorizer, wall_ms: Callable[[], int]) -> None:
        self._authorizer = authorizer
        self._wall_ms = wall_ms
        self._open: dict[CallerPermissions, OnLoss] = {}
        self._expiry_ms = inf
        """No token of an open request expires before this time, for which `_timer` is set."""
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, permissions: CallerPermissions, on_loss: OnLoss) -> None:
        """Call `on_loss` once if the request may not go on, unless it is released before."""
        if self._authorizer.enforces:
            self._open[permissions] = on_loss
            if 0 < permissions.identity.expires_ms < self._expiry_ms:
                self._set_timer(permissions.identity.expires_ms)

    def release(self, permissions: CallerPermissions) -> None:
        """Stop watching a request. It may be repeated."""
        self._open.pop(permissions, None)

    def token_ids(self) -> set[str]:
        """Return the token id of each caller with a request in progress."""
        return {one.identity.token_id for one in self._open}

    def void_credentials(self, permissions: CallerPermissions) -> PenstockError | None:
        """Return UNAUTHENTICATED if the caller's token or password has ended since it was shown."""
        identity = permissions.identity
        if not self._authorizer.enforces:
            return None
        if identity.expires_ms and identity.expires_ms <= self._wall_ms():
            return PenstockError(Reason.UNAUTHENTICATED, "the token has expired")
        if self._authorizer.is_revoked(identity):
            return PenstockError(Reason.UNAUTHENTICATED, "the token was revoked, or the password was changed")
        return None

    def loss(self, permissions: CallerPermissions) -> PenstockError | None:
        """Return why a request may not go on, or None if it may."""
        return self.void_credentials(permissions) or permissions.lost_right()

    def on_change(self, old: AccessControlImage, new: AccessControlImage) -> None:
        """End the requests that a change of users or ACLs has made void."""
        if old is not new and self._open:
            is_concerned = users_concerned(old, new)
            self._check([one for one in self._open if is_concerned(one.identity.user)])

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _check(self, requests: list[CallerPermissions]) -> None:
        for permissions in requests:
            if permissions in self._open and (error := self.loss(permissions)) is not None:
                self._open.pop(permissions)(error)

    def _set_timer(self, expiry_ms: float) -> None:
        self.close()
        self._expiry_ms = expiry_ms
        if expiry_ms < inf:  # the empty context keeps the timer from holding the variables of a call
            wait_s = max(1, expiry_ms - self._wall_ms()) / 1000
            self._timer = asyncio.get_running_loop().call_later(wait_s, self._expire, context=contextvars.Context())

    def _expire(self) -> None:
        now_ms = self._wall_ms()
        self._check([one for one in self._open if 0 < one.identity.expires_ms <= now_ms])
        self._set_timer(min((one.identity.expires_ms or inf for one in self._open), default=inf))


class Reauthorization:
    """A context that cancels the work of a call when its caller loses a right or the credentials, and raises the cause.

    A stream ends with UNAUTHENTICATED or ACCESS_DENIED. For a unary call, see `_error`.
    """

    def __init__(
        self,
        reauthorizer: Reauthorizer,
        permissions: CallerPermissions,
        *,
        is_stream: bool = False,
        is_idle: bool = False,
    ) -> None:
        self._reauthorizer = reauthorizer
        self._permissions = permissions
        self._is_stream = is_stream
        self.is_idle = is_idle
        """Whether a unary call has changed nothing if it is cancelled now."""
        self.told = {"stream": "ended"} if is_stream else {}
        """Metadata of the error when the credentials end. A stream's handler may add how far the stream got."""
        self._loss: PenstockError | None = None
        self._limit: asyncio.Timeout

    async def __aenter__(self) -> Self:
        # A stream that yields its responses has a context for each, so it may have been granted something before.
        find_loss = self._reauthorizer.loss if self._is_stream else self._reauthorizer.void_credentials
        if (loss := find_loss(self._permissions)) is not None:
            raise loss
        self._limit = await asyncio.timeout(None).__aenter__()
        self._reauthorizer.watch(self._permissions, self._end)
        REAUTHORIZATION.set(self)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.release()
        limit = self._limit
        del self._limit  # it has the task, whose context has this object: a cycle that would keep the call's memory
        try:
            await limit.__aexit__(kind, error, traceback)
        except TimeoutError:
            if self._loss is None:
                raise
            raise self._error(self._loss) from None
        if self._is_stream and self._loss is not None and error is None:  # its response came before the cancellation
            raise self._error(self._loss)

    @property
    def has_ended(self) -> bool:
        """Whether the work is being cancelled. Its other tasks may run a moment longer."""
        return self._loss is not None

    def check(self) -> None:
        """Raise UNAUTHENTICATED if the credentials have ended, although the work may not be cancelled yet."""
        if (loss := self._reauthorizer.void_credentials(self._permissions)) is not None:
            raise PenstockError(loss.reason, loss.message, self.told)

    def release(self) -> None:
        """Let the call go on to its end, whatever happens to the caller's rights."""
        self._reauthorizer.release(self._permissions)

    def _end(self, loss: PenstockError) -> None:
        self._loss = loss
        self._limit.reschedule(0)

    def _error(self, loss: PenstockError) -> PenstockError:
        """Return the error of a call that was cancelled.

        A unary call whose token has ended gets an error after which clients repeat it. They may have a newer token by
        now, and if not, the repetition is refused.
        """
        has_credentials = loss.reason is not Reason.UNAUTHENTICATED
        if self._is_stream:
            return loss if has_credentials else PenstockError(loss.reason, loss.message, self.told)
        if not self.is_idle:
            return ended_at_work(loss)
        if has_credentials:
            return loss
        return PenstockError(Reason.NOT_SERVING, f"{loss.message} while the call waited: repeat it with a valid login")


def ended_at_work(loss: PenstockError) -> PenstockError:
    """Return the error of a unary call that had begun its work when its caller lost a right or its credentials."""
    return PenstockError(Reason.OUTCOME_UNKNOWN, f"the call was ended, perhaps after its effect: {loss.message}")


REAUTHORIZATION: ContextVar[Reauthorization | None] = ContextVar("reauthorization", default=None)
"""The reauthorization of the gRPC or HTTP call that is being handled. None without a guard."""


async def sleep_before_effect(seconds: float) -> None:
    """Delay a call that has changed nothing yet, so that its caller is told so if it loses a right meanwhile."""
    reauthorization = REAUTHORIZATION.get()
    if reauthorization is None or reauthorization.is_idle:
        await asyncio.sleep(seconds)
        return
    reauthorization.is_idle = True
    await asyncio.sleep(seconds)
    reauthorization.is_idle = False
