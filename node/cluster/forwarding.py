"""The only way for a node to call an "owner" (a leader, a coordinator or the controller), with retries (ADR 62).

Invariant: after an attempt that may have had an effect, a call fails only with an unknown outcome. If a later attempt
is refused, that proves nothing: the effect of the earlier one may be the cause. Loop thread only.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Container, Iterator
from enum import Enum
from typing import Any, NamedTuple, Protocol

import grpc

from penstock.node.cluster.peers import PeerEndpoint, is_connected
from penstock.node.process.clock import loop_s
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.protocol.tuples import new
from penstock.raft.callee import WRONG_CALLEE
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, PartitionInfo, TopicInfo

RETRY_S = 0.05
"""The pause between two attempts, unless an owner may have changed earlier."""
LAST_ANSWER_S = 1.0
"""How long a former owner may take to answer a call that cannot be repeated."""
MOVING_S = 10.0
"""How long to wait for a coordinator that moves or loads, within the call's deadline."""
LEADER_MOVES = frozenset({Reason.NOT_LEADER, Reason.LEADER_NOT_AVAILABLE, Reason.NOT_SERVING})
COORDINATOR_MOVES = LEADER_MOVES | {Reason.NOT_COORDINATOR, Reason.COORDINATOR_LOADING}
"""The reasons for which a coordinator call is retried. OVERLOADED is not one: a retry would only wait elsewhere."""
RETRIABLE = frozenset(reason for reason in Reason if reason.outcome is Outcome.RETRIABLE)
_READY, _NO_LEADER = grpc.ChannelConnectivity.READY, Reason.LEADER_NOT_AVAILABLE  # members of enums are slow to look up

Stop = Callable[[], object]
"""Ends some work, whose outcome is then not reported."""


class Effect(Enum):
    """What a call changes. That decides what follows an attempt without an answer."""

    NONE = "none"
    """The call reads, or prepares something that clients do not see. It is retried, and its errors are unchanged."""
    IDEMPOTENT = "idempotent"
    """The call is retried, because a duplicate does no harm."""
    UNREPEATABLE = "unrepeatable"
    """A duplicate could do harm. The call is retried only if it certainly had no effect."""


class Owner(NamedTuple):
    """The node that is in charge of a call."""

    node_id: int
    role: str
    """The owner's description in error messages, such as "the controller"."""
    is_current: Callable[[], bool] = lambda: True
    """Whether it is still in charge, as far as this node knows."""
    unavailable: Reason = Reason.LEADER_NOT_AVAILABLE
    """The reason if it cannot be reached."""


def leader_of(topic: TopicInfo, info: PartitionInfo, image: Callable[[], MetadataImage]) -> Owner:
    """Return the leader of a partition. Raises LEADER_NOT_AVAILABLE if there is none."""

    def is_current() -> bool:
        latest = image().partition(topic.topic_id, info.partition)
        return latest is not None and latest.leader == info.leader

    role = f"the leader of partition {info.partition} of {topic.name!r}"
    if info.leader == NO_LEADER:
        raise PenstockError(
            Reason.LEADER_NOT_AVAILABLE, f"partition {info.partition} of {topic.name!r} has no leader now"
        )
    return new(Owner, (info.leader, role, is_current, _NO_LEADER))  # as Owner(...), but faster


def coordinator_of[Result](find: Callable[[], Result]) -> Result | Owner:
    """Return the result of `find` if this node coordinates, or else the node that its NOT_COORDINATOR error names."""

    def is_current() -> bool:
        try:
            find()
        except PenstockError as error:
            return error.reason is Reason.NOT_SERVING or error.metadata.get("coordinator") == coordinator_id
        return False

    try:
        return find()
    except PenstockError as error:
        if error.reason is not Reason.NOT_COORDINATOR or "coordinator" not in error.metadata:
            raise
        coordinator_id = error.metadata["coordinator"]
    return Owner(int(coordinator_id), "the coordinator", is_current)


def unknown_outcome(error: PenstockError) -> PenstockError:
    """Return what an error means after an attempt or a step that may have had an effect."""
    if error.outcome is Outcome.UNKNOWN:
        return error
    return PenstockError(Reason.OUTCOME_UNKNOWN, f"the call may have had an effect before this error: {error}")


@contextlib.contextmanager
def after_write(*, may_have_written: bool) -> Iterator[None]:
    """Wrap a later step of a multi-step call. If an earlier step may have written, no error is retriable."""
    try:
        yield
    except PenstockError as error:
        if may_have_written and error.outcome is Outcome.RETRIABLE:
            raise unknown_outcome(error) from error
        raise


async def pause(news: asyncio.Event, pause_s: float = RETRY_S) -> None:
    """Wait between two attempts. `news` is the forwarder's, from before the last attempt."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(pause_s):
            await news.wait()


class Retries:
    """The rules by which one call is repeated: after one of `reasons`, or after no answer if `effect` allows it."""

    __slots__ = ("_effect", "_reasons", "_until_s", "is_in_doubt")

    def __init__(self, until_s: float, reasons: Container[Reason], effect: Effect) -> None:
        self._until_s, self._reasons, self._effect = until_s, reasons, effect
        self.is_in_doubt = False
        """Whether an attempt so far may have had an effect."""

    def allow_another(self, error: PenstockError) -> bool:
        """Note the error of an attempt, and return whether another one follows."""
        is_repeated = error.reason is Reason.OUTCOME_UNKNOWN and self._effect is not Effect.UNREPEATABLE
        if not (is_repeated or error.reason in self._reasons) or loop_s() + RETRY_S >= self._until_s:
            return False
        self.is_in_doubt = self.is_in_doubt or (is_repeated and self._effect is not Effect.NONE)
        return True

    def final(self, error: PenstockError) -> PenstockError:
        """Return the error of the call, whose last attempt has had this one."""
        return unknown_outcome(error) if self.is_in_doubt else error


class _Attempt(Protocol):
    """An attempt in flight: a task in `Forwarder.call`, or a SentAttempt."""

    def cancel(self) -> object:
        """Give it up, because its owner was replaced."""


class SentAttempt[Result]:
    """An attempt without a task, on a channel that is connected. Its errors are those of `Forwarder.call`."""

    __slots__ = ("_done", "_effect", "_forwarder", "_owner", "_withdraw")

    def __init__(
        self, forwarder: Forwarder, owner: Owner, effect: Effect, done: Callable[[Result | PenstockError], None]
    ) -> None:
        self._forwarder, self._owner, self._effect, self._done = forwarder, owner, effect, done
        self._withdraw: Stop

    def sent(self, withdraw: Stop) -> None:
        """Note that the request is on its way. After `withdraw`, nobody may call `answer`."""
        self._withdraw = withdraw
        self._forwarder.watch(self, self._owner, self._effect)

    def answer(self, outcome: Result | PenstockError) -> None:
        """Report the owner's answer."""
        self._forwarder.unwatch(self)
        if isinstance(outcome, PenstockError):
            outcome = self._forwarder.explained(self._owner, outcome, self._effect)
        self._done(outcome)

    def stop(self) -> None:
        """End the attempt without an outcome."""
        self._forwarder.unwatch(self)
        self._withdraw()

    def cancel(self) -> None:
        """See _Attempt."""
        self.stop()
        self._done(self._forwarder.replaced(self._owner, is_harmless=self._effect is Effect.NONE))


class Forwarder:
    """The caller of owners on other nodes, over one set of channels. Deadlines are on the loop's clock.

    It raises PenstockError. Call `on_image` when the metadata changes, and `recheck` when the controller does.
    """

    def __init__(
        self,
        channel_to: Callable[[int], grpc.aio.Channel | None],
        find_peer: Callable[[int], PeerEndpoint | None],
        is_out_of_service: Callable[[], bool],
    ) -> None:
        self._is_out_of_service = is_out_of_service
        """Whether this node has long served nobody, so that its callers do better at another node."""
        self._channel_to = channel_to
        self._find_peer = find_peer
        self._attempts: dict[_Attempt, tuple[Owner, float]] = {}
        """The attempts in flight, each with its owner and the seconds it may go on after that owner is replaced."""
        self._timers: dict[_Attempt, asyncio.TimerHandle] = {}
        """Timers for the attempts whose owners were replaced. An asyncio.timeout for each would slow Publish down."""
        self.news = asyncio.Event()
        """Set and replaced when an owner may have changed. That ends the pauses between attempts."""

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Check the owners again if topics or nodes have changed."""
        if old.topics is not new.topics or old.nodes is not new.nodes:
            self.recheck()

    def recheck(self) -> None:
        """Give up the attempts whose owners were replaced, and end the pauses between attempts."""
        for attempt, (owner, patience_s) in self._attempts.items():
            if attempt not in self._timers and not owner.is_current():
                self._timers[attempt] = asyncio.get_running_loop().call_later(patience_s, self._give_up, attempt)
        self.news.set()
        self.news = asyncio.Event()

    def watch(self, attempt: _Attempt, owner: Owner, effect: Effect) -> None:
        """Cancel an attempt that was sent if its owner is replaced before `unwatch`."""
        self._attempts[attempt] = owner, LAST_ANSWER_S if effect is Effect.UNREPEATABLE else 0.0

    def unwatch(self, attempt: _Attempt) -> None:
        """Note that an attempt has ended."""
        self._attempts.pop(attempt, None)
        if attempt in self._timers:
            self._timers.pop(attempt).cancel()

    def _give_up(self, attempt: _Attempt) -> None:
        del self._attempts[attempt]
        attempt.cancel()

    def check_in_service(self, reason: Reason = Reason.NOT_SERVING) -> None:
        """Raise an error with this reason if this node is out of service."""
        if self._is_out_of_service():
            text = "this node has no session: no controller is elected, or this node is cut off; try another node"
            raise PenstockError(reason, text)

    async def retry[Result](
        self,
        attempt: Callable[[bool], Awaitable[Result]],
        until_s: float,
        reasons: Container[Reason],
        effect: Effect,
        *,
        out_of_service: Reason | None = Reason.NOT_SERVING,
    ) -> Result:
        """Repeat `attempt` after one of `reasons`, and after no answer if `effect` allows it, but not past `until_s`.

        `attempt` is told whether an earlier one may have had an effect.

        A node that is out of service raises `out_of_service` instead of an attempt, unless that is None or an earlier
        attempt may have had an effect, whose outcome it still tries to learn.
        """
        retries = Retries(until_s, reasons, effect)
        while True:
            if out_of_service is not None and not retries.is_in_doubt:
                self.check_in_service(out_of_service)
            news = self.news
            try:
                return await attempt(retries.is_in_doubt)
            except PenstockError as error:
                if not retries.allow_another(error):
                    raise retries.final(error)  # noqa: B904  mostly the same error
            await pause(news)

    async def call[Result](
        self,
        owner: Owner,
        send: Callable[[grpc.aio.Channel, float], Awaitable[Result]],
        deadline_s: float,
        effect: Effect,
    ) -> Result:
        """Make one attempt at another node. `send` gets a connected channel and the seconds that are left.

        Raises the owner's error, `owner.unavailable` if the attempt certainly had no effect, or OUTCOME_UNKNOWN.
        """
        task: Any = asyncio.current_task()
        self._attempts[task], is_sent = (owner, 0.0), False
        try:
            channel = self.connected(owner.node_id) or await self.connect(owner, deadline_s)
            self.watch(task, owner, effect)
            is_sent = True
            return await answer_of(send(channel, max(0.001, deadline_s - loop_s())))
        except asyncio.CancelledError:
            # `_give_up` removes the task and cancels it once. Any other cancellation is meant for the caller.
            if task in self._attempts or task.uncancel():
                raise
            raise self.replaced(owner, is_harmless=not is_sent or effect is Effect.NONE) from None
        except PenstockError as error:
            raise self.explained(owner, error, effect)  # noqa: B904  mostly the same error
        finally:
            self.unwatch(task)

    def replaced(self, owner: Owner, *, is_harmless: bool) -> PenstockError:
        """Return the error of an attempt that was given up. `is_harmless`: it certainly had no effect."""
        return self._error(owner, "was replaced before it answered", is_harmless=is_harmless)

    def explained(self, owner: Owner, error: PenstockError, effect: Effect) -> PenstockError:
        """Return what the error of an attempt means for its caller."""
        if WRONG_CALLEE in error.metadata:
            return self._error(owner, f"cannot be reached: {error.message}")
        if error.reason is Reason.OUTCOME_UNKNOWN:
            return self._error(owner, f"did not complete the call: {error.message}", is_harmless=effect is Effect.NONE)
        return error

    def connected(self, node_id: int) -> grpc.aio.Channel | None:
        """Return the channel to a node if it is connected now."""
        channel = self._channel_to(node_id)
        return channel if channel is not None and channel.get_state() is _READY else None

    async def connect(self, owner: Owner, deadline_s: float) -> grpc.aio.Channel:
        """Return a connected channel, for a stream that carries many calls. Raises `owner.unavailable`."""
        channel = self._channel_to(owner.node_id)
        if channel is None or not await is_connected(channel, deadline_s - loop_s()):
            raise self._error(owner, "cannot be reached")
        return channel

    def _error(self, owner: Owner, text: str, *, is_harmless: bool = True) -> PenstockError:
        peer = self._find_peer(owner.node_id)
        address = "an unknown address" if peer is None else peer.endpoint
        reason = owner.unavailable if is_harmless else Reason.OUTCOME_UNKNOWN
        return PenstockError(reason, f"{owner.role}, node {owner.node_id} at {address}, {text}")
