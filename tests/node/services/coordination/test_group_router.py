"""Calls to a group's coordinator: which errors are retried, and which are returned at once."""

from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.cluster.forwarding import Effect
from penstock.node.services.coordination.group_router import GroupRequestRouter
from penstock.node.services.coordination.router import CoordinatorRpcSpec
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb
from tests.node.cluster.forwarders import forwarder_over

COMMIT = CoordinatorRpcSpec("CommitOffsets", Effect.UNREPEATABLE)


class Here:
    """A coordinator on this node that refuses calls at first."""

    def __init__(self, *refusals: Reason) -> None:
        self.refusals = list(refusals)
        self.asked = 0
        coordinators: Any = SimpleNamespace(find=lambda group_id: self, await_topic=self._know)
        self.calls = GroupRequestRouter(coordinators, forwarder_over(lambda _: None))

    async def _know(self, timeout_s: float) -> None:
        """The topic is known."""

    async def answer(self, at: Any, left_s: float) -> pb.CommitOffsetsResponse:
        assert at is self
        assert left_s > 0
        self.asked += 1
        if self.refusals:
            raise PenstockError(self.refusals.pop(0), "no")
        return pb.CommitOffsetsResponse(results=[{}, {"error": to_status(PenstockError(Reason.STALE_COMMIT, "no"))}])

    async def ask(self, rpc: CoordinatorRpcSpec = COMMIT) -> pb.CommitOffsetsResponse:
        context: Any = SimpleNamespace(time_remaining=lambda: 60.0)
        return await self.calls.answer(rpc, pb.CommitOffsetsRequest(group_id="g"), context, self.answer)


async def test_a_coordinator_that_moves_is_waited_for() -> None:
    here = Here(Reason.COORDINATOR_LOADING, Reason.LEADER_NOT_AVAILABLE)
    await here.ask()
    assert here.asked == 3


@pytest.mark.parametrize("reason", [Reason.OVERLOADED, Reason.OUTCOME_UNKNOWN, Reason.GROUP_NOT_EMPTY])
async def test_what_a_repeat_makes_worse_is_told_at_once(reason: Reason) -> None:
    here = Here(reason)
    with pytest.raises(PenstockError) as caught:
        await here.ask()
    assert caught.value.reason is reason
    assert here.asked == 1


@pytest.mark.parametrize(
    ("first", "told"), [(Reason.OUTCOME_UNKNOWN, Reason.OUTCOME_UNKNOWN), (Reason.NOT_COORDINATOR, Reason.STALE_COMMIT)]
)
async def test_an_item_is_refused_only_if_no_attempt_may_have_had_an_effect(first: Reason, told: Reason) -> None:
    done, failed = (await Here(first).ask(COMMIT._replace(effect=Effect.IDEMPOTENT))).results
    assert not done.HasField("error")
    assert from_status(failed.error).reason is told
