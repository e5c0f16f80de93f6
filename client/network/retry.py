"""How the client retries: backoff with jitter, and unary calls that try one broker after another.

Each unary call has a deadline. A call is retried when it had no effect, or when its policy says that a repetition is
harmless. When an attempt may have had an effect and no later one succeeds, the call raises OutcomeUnknownError.

An `rpc` is a function that picks the stub method from a connection, such as `lambda c: c.topics.ListTopics`.
"""

import asyncio
import math
import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc

from penstock.client.clock import Clock
from penstock.client.errors import (
    ClientClosedError,
    NotLeaderError,
    OutcomeUnknownError,
    RefusedError,
    RequestTimeoutError,
    UnavailableError,
    is_retriable,
    is_unknown,
)
from penstock.client.network.callee import ClusterGoneError, for_node, forwarded, is_wrong_callee
from penstock.client.network.connection import BrokerConnection, BrokerConnectionPool
from penstock.client.network.connection_errors import is_explained, refused
from penstock.client.network.failures import UnknownCallError, error_of_call
from penstock.protocol.backoff import Backoff
from penstock.protocol.callee import OTHER_NODE, WENT_BACK, WRONG_CALLEE
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

MAX_ERRORS_SHOWN = 5
"""An error names the problems of at most this many brokers."""
REFUSED_TIMEOUT_MS = 1_000
"""How long a call tries again while all brokers refuse connections and none was ever reached."""


@dataclass(frozen=True, slots=True)
class CallRetryPolicy:
    """The timeouts of a unary call, and whether it may be repeated."""

    timeout_ms: int
    """The timeout of the whole call, including all attempts and waits."""
    attempt_timeout_ms: int = 10_000
    write: bool = False
    """The call changes something. So without an answer its outcome is unknown."""
    repeatable: bool = True
    """Repeating the call after an unknown outcome is harmless: reads, calls with a request id, absolute settings."""
    rules_out_effect: Callable[[PenstockError], bool] = lambda _: False
    """Tells the refusals which prove that no earlier attempt has had an effect either, or can still have one."""
    least_attempt_ms: Callable[[PenstockError | None], int] = lambda _: 0
    """With less time left after this error, it is not tried again: a cut attempt has an unknown outcome."""


class _ConnectionRefusalTimer:
    """A timer for how long all brokers have refused connections."""

    def __init__(self) -> None:
        self._since_ms: float | None = None

    def patience_ms(self, now_ms: float, *, all_refuse: bool) -> float:
        """Return how long to go on trying, after each broker was tried."""
        if not all_refuse:
            self._since_ms = None
            return math.inf
        if self._since_ms is None:
            self._since_ms = now_ms
        return self._since_ms + REFUSED_TIMEOUT_MS - now_ms


class RetryingCaller:
    """Makes unary calls, and tries one broker after another until one answers."""

    def __init__(
        self,
        connections: BrokerConnectionPool,
        addresses: Callable[[], Sequence[str]],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._connections = connections
        self._addresses = addresses
        self._clock = clock
        self._rng = rng

    async def call[T](
        self, rpc: Callable[[BrokerConnection], Any], request: object, returns: type[T], policy: CallRetryPolicy
    ) -> T:
        """Make the call and return its answer, which has the type `returns`. Raises PenstockError."""
        deadline = self._clock.monotonic_ms() + policy.timeout_ms
        backoff, refusals = Backoff(self._rng), _ConnectionRefusalTimer()
        last_error: PenstockError | None = None
        errors: dict[str, PenstockError] = {}
        may_have_effect = False
        # The call is bound to the present cluster: it fails if the client switches to another one meanwhile.
        rpc, fresh_starts = self._connections.cluster.only_here(rpc), self._connections.cluster.fresh_starts
        while True:
            addresses, refused_count = self._addresses(), 0
            for address in addresses:
                left_ms = deadline - self._clock.monotonic_ms()
                if left_ms <= policy.least_attempt_ms(last_error):
                    break
                try:
                    return await self._attempt(rpc, request, returns, address, min(left_ms, policy.attempt_timeout_ms))
                except (ClientClosedError, ClusterGoneError) as ended:
                    may_have_effect = may_have_effect or isinstance(ended, ClientClosedError)
                    raise _final(ended, unknown=may_have_effect and policy.write) from None
                except UnavailableError as error:
                    last_error = errors[address] = error
                    refused_count += isinstance(error, RefusedError) and self._connections.gives_up(error)
                except grpc.aio.AioRpcError as failure:
                    last_error = errors[address] = error_of_call(failure, write=policy.write)
                    may_have_effect = may_have_effect or is_unknown(last_error)
                    self._connections.cluster.note_rollback(fresh_starts, is_proved=WENT_BACK in last_error.metadata)
                    if not _is_worth_another(last_error, policy):
                        may_have_effect = may_have_effect and not policy.rules_out_effect(last_error)
                        raise _final(last_error, unknown=may_have_effect and policy.write) from None
            else:
                self._connections.cluster.was_sought_at(addresses)  # all were tried in vain: the cluster may be gone
            now_ms = self._clock.monotonic_ms()
            patience_ms = refusals.patience_ms(now_ms, all_refuse=refused_count == len(addresses))
            if fatal_error := _hopeless(errors, sorted(addresses), patience_ms):
                raise _final(fatal_error, unknown=may_have_effect and policy.write)
            wait_ms = min(backoff.next_ms(), patience_ms)
            if now_ms + wait_ms + policy.least_attempt_ms(last_error) >= deadline:
                raise _given_up(last_error, policy, errors, unknown=may_have_effect and policy.write)
            await self._clock.sleep_ms(wait_ms)

    async def once[T](
        self,
        rpc: Callable[[BrokerConnection], Any],
        request: object,
        returns: type[T],
        address: str,
        timeout_ms: int,
        *,
        write: bool = False,
    ) -> T:
        """Make a call to one broker. Raises PenstockError.

        It is repeated once, and only if it has reached the wrong node: the name may give the right address by now.
        """
        rpc = self._connections.cluster.only_here(rpc)
        for _ in range(2):
            try:
                return await self._attempt(rpc, request, returns, address, timeout_ms)
            except ClientClosedError as closed:
                raise _final(closed, unknown=write) from None
            except grpc.aio.AioRpcError as failure:
                error = error_of_call(failure, write=write)
            if not is_wrong_callee(error):
                break
        raise error

    async def at_node[T](  # noqa: PLR0913 - those of `once`, and one more
        self,
        rpc: Callable[[BrokerConnection], Any],
        request: object,
        returns: type[T],
        node: tuple[int, str],
        timeout_ms: int,
        *,
        write: bool = False,
        on_detour: Callable[[UnavailableError], None] = lambda _: None,
    ) -> T:
        """Make a call that the node with this id and address must answer, once. Raises PenstockError.

        If the address is that of several nodes, or leads to another one, the node that is reached passes the call on.
        If the address was never reachable, the call goes to the load balancer or tunnel that the client is using.
        Before the call is retried in such a way, `on_detour` gets the error of the address.
        """
        (node_id, address), connections = node, self._connections
        rpc = for_node(node_id, rpc)
        once = partial(self.once, request=request, returns=returns, timeout_ms=timeout_ms, write=write)
        if connections.cluster.addresses.count(address) > 1:
            return await once(forwarded(rpc), address=address)
        try:
            return await once(rpc, address=address)
        except UnavailableError as error:
            detour_address = connections.load_balancer() if connections.is_out_of_reach(address) else None
            if error.metadata.get(WRONG_CALLEE) == OTHER_NODE:
                detour_address = address
            if connections.needs_each_node or detour_address is None:
                raise
            on_detour(error)
            try:
                return await once(forwarded(rpc), address=detour_address)
            except UnavailableError:
                raise error from None

    async def _attempt[T](
        self, rpc: Callable[[BrokerConnection], Any], request: object, returns: type[T], address: str, timeout_ms: int
    ) -> T:
        try:
            connection = await self._connections.ready(address)
            answer = await rpc(connection)(request, timeout=timeout_ms / 1000)
        except BaseException:
            task = asyncio.current_task()
            if self._connections.is_closed and task is not None and not task.cancelling():
                raise ClientClosedError(Reason.NOT_SERVING, "the client was closed during the call") from None
            raise  # also if the application has cancelled the task, which looks like a closed channel
        if not isinstance(answer, returns):
            raise UnavailableError(Reason.NOT_SERVING, f"{address} answered with a {type(answer).__name__}")
        return answer


def _is_worth_another(error: PenstockError, policy: CallRetryPolicy) -> bool:
    """Whether another attempt may succeed, and does no harm. During an upgrade, another broker may know the call."""
    return is_retriable(error) or (is_unknown(error) and policy.repeatable) or isinstance(error, UnknownCallError)


def _hopeless(
    errors: Mapping[str, PenstockError], addresses: Sequence[str], patience_ms: float
) -> PenstockError | None:
    """Return the error of a call that has tried every broker, if trying again would not help."""
    if patience_ms <= 0:
        return next(filter(is_explained, errors.values()), None) or refused(addresses)
    return next((error for error in errors.values() if isinstance(error, UnknownCallError)), None)


def _final(error: PenstockError, *, unknown: bool) -> PenstockError:
    """Return the error of the last attempt, or OutcomeUnknownError if an earlier attempt may have had an effect."""
    if unknown and not is_unknown(error):
        return OutcomeUnknownError(
            Reason.OUTCOME_UNKNOWN, f"an earlier attempt was not answered; last error: {error}", error.metadata
        )
    return error


def _given_up(
    last: PenstockError | None, policy: CallRetryPolicy, errors: Mapping[str, PenstockError], *, unknown: bool
) -> PenstockError:
    """Return the error of a call that no broker served in time. `errors` has the last error of each broker."""
    if unknown:
        return OutcomeUnknownError(
            Reason.OUTCOME_UNKNOWN, f"no answer within {policy.timeout_ms} ms; {_why(last, errors)}"
        )
    moved = isinstance(last, NotLeaderError)  # clients follow leaders by themselves, so applications need not see this
    if last is not None and last.reason is not Reason.NOT_SERVING and not moved and not is_unknown(last):
        return last
    return RequestTimeoutError(
        Reason.NOT_SERVING, f"no broker served the call within {policy.timeout_ms} ms; {_why(last, errors)}"
    )


def _why(last: PenstockError | None, errors: Mapping[str, PenstockError]) -> str:
    """Name the problem of each broker, since the last error alone may hide a more useful one."""
    if len(errors) < 2:
        return f"last error: {last or 'no broker was tried'}"
    messages = [
        error.message if address in error.message else f"{address}: {error.message}"
        for address, error in sorted(errors.items())
    ]
    more = [f"{len(messages) - MAX_ERRORS_SHOWN} more"] if len(messages) > MAX_ERRORS_SHOWN else []
    return f"last error: {'; '.join([*messages[:MAX_ERRORS_SHOWN], *more])}"
