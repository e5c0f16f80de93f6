"""The only way for a node to call an "owner" (a leader, a coordinator or the controller), with retries (ADR 62).

Invariant: after an attempt that may have had an effect, a call fails only with an unknown outcome. If a later attempt
is refused, that proves nothing: the effect of the earlier one may be the cause. Loop thread only.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Container, Iterator
from enum import Enum
from typing import Any, NamedTuple, TypeVar

import grpc

from penstock.node.cluster.peers import PeerEndpoint, is_connected
from penstock.node.process.clock import loop_s
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.protocol.tuples import new
from penstock.raft.addressee import WRONG_ADDRESSEE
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

Result = TypeVar("Result")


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


def coordinator_of(find: Callable[[], Result]) -> Result | Owner:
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
        self._attempts: dict[asyncio.Task[Any], tuple[Owner, float]] = {}
        """The attempts in flight, each with its owner and the seconds it may go on after that owner is replaced."""
        self._timers: dict[asyncio.Task[Any], asyncio.TimerHandle] = {}
        """Timers for the attempts whose owners were replaced. An asyncio.timeout for each would slow Publish down."""
        self._news = asyncio.Event()
        """Set and replaced when an owner may have changed. That ends the pauses between attempts."""

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Check the owners again if topics or nodes have changed."""
        if old.topics is not new.topics or old.nodes is not new.nodes:
            self.recheck()

    def recheck(self) -> None:
        """Give up the attempts whose owners were replaced, and end the pauses between attempts."""
        for task, (owner, patience_s) in self._attempts.items():
            if task not in self._timers and not owner.is_current():
                self._timers[task] = task.get_loop().call_later(patience_s, self._give_up, task)
        self._news.set()
        self._news = asyncio.Event()

    def _give_up(self, task: asyncio.Task[Any]) -> None:
        del self._attempts[task]
        task.cancel()

    async def retry(
        self,
        attempt: Callable[[bool], Awaitable[Result]],
        until_s: float,
        reasons: Container[Reason],
        effect: Effect,
        on_refused: Callable[[PenstockError], None] | None = None,
        *,
        out_of_service: Reason | None = Reason.NOT_SERVING,
    ) -> Result:
        """Repeat `attempt` after one of `reasons`, and after no answer if `effect` allows it, but not past `until_s`.

        `attempt` is told whether an earlier one may have had an effect. `on_refused` is called before a retry.

        A node that is out of service raises `out_of_service` instead of an attempt, unless that is None or an earlier
        attempt may have had an effect, whose outcome it still tries to learn.
        """
        is_in_doubt = False
        while True:
            if out_of_service is not None and not is_in_doubt and self._is_out_of_service():
                text = "this node has no session: no controller is elected, or this node is cut off; try another node"
                raise PenstockError(out_of_service, text)
            news = self._news
            try:
                return await attempt(is_in_doubt)
            except PenstockError as error:
                is_repeated = error.reason is Reason.OUTCOME_UNKNOWN and effect is not Effect.UNREPEATABLE
                if not (is_repeated or error.reason in reasons) or loop_s() + RETRY_S >= until_s:
                    if is_in_doubt and error.outcome is not Outcome.UNKNOWN:
                        raise unknown_outcome(error) from error
                    raise
                is_in_doubt = is_in_doubt or (is_repeated and effect is not Effect.NONE)
                if on_refused is not None and not is_in_doubt:
                    on_refused(error)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S):
                    await news.wait()

    async def call(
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
            channel = self._channel_to(owner.node_id)
            if channel is None or channel.get_state() is not _READY:
                channel = await self.connect(owner, deadline_s)
            self._attempts[task], is_sent = (owner, LAST_ANSWER_S if effect is Effect.UNREPEATABLE else 0.0), True
            return await answer_of(send(channel, max(0.001, deadline_s - loop_s())))
        except asyncio.CancelledError:
            # `_give_up` removes the task and cancels it once. Any other cancellation is meant for the caller.
            if task in self._attempts or task.uncancel():
                raise
            is_harmless = not is_sent or effect is Effect.NONE
            raise self._error(owner, "was replaced before it answered", is_harmless=is_harmless) from None
        except PenstockError as error:
            if WRONG_ADDRESSEE in error.metadata:
                raise self._error(owner, f"cannot be reached: {error.message}") from error
            if error.reason is Reason.OUTCOME_UNKNOWN:
                text = f"did not complete the call: {error.message}"
                raise self._error(owner, text, is_harmless=effect is Effect.NONE) from error
            raise
        finally:
            self._attempts.pop(task, None)
            if task in self._timers:
                self._timers.pop(task).cancel()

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
