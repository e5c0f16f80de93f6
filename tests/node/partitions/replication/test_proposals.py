"""Rule 5 between leader and controller: what is sent again, what the view decides, what is final."""

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from penstock.internal.v1 import controller_pb2, metadata_pb2
from penstock.node.partitions.replication import proposals
from penstock.node.partitions.replication.events import IsrProposal
from penstock.node.partitions.replication.proposals import AlterPartitionManager
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import PartitionKey
from tests.waiting import until

PROPOSAL = IsrProposal(1, 5, 7, (1, 2, 3), ((3, 13),), ())


class Leader:
    """What AlterPartitionManager needs of a replica that leads."""

    def __init__(self) -> None:
        self.key = PartitionKey(bytes(16), 0)
        self.name = "0 of 'orders'"
        self.node_id = 1
        self.core = SimpleNamespace(leader=SimpleNamespace(pending=PROPOSAL, leader_epoch=5))
        self.refused: list[IsrProposal] = []

    def on_proposal_refused(self, proposal: IsrProposal) -> None:
        self.refused.append(proposal)


class Controller:
    """Answers as it is told; None: the answer is lost."""

    def __init__(self, *answers: metadata_pb2.Refusal.ValueType | None) -> None:
        self.answers = list(answers)
        self.asked: list[bytes] = []
        self.done = asyncio.Event()

    async def __call__(self, request: controller_pb2.AlterPartitionsRequest) -> controller_pb2.AlterPartitionsResponse:
        self.asked.append(request.SerializeToString(deterministic=True))
        answer = self.answers.pop(0)
        if not self.answers:
            self.done.set()
        if answer is None:
            raise PenstockError(Reason.OUTCOME_UNKNOWN, "no answer")
        return controller_pb2.AlterPartitionsResponse(changes=[metadata_pb2.ChangeResult(refusal=answer)])


async def settled(controller: Controller) -> list[IsrProposal]:
    """Propose once; what the leader heard of refusals when all answers were given."""
    leader = Leader()
    queue = AlterPartitionManager(controller, lambda error: pytest.fail(str(error)))
    queue.propose(cast("ReplicaShell", leader), PROPOSAL)
    await controller.done.wait()
    for _ in range(10):
        await asyncio.sleep(0)
    await queue.close()
    return leader.refused


@pytest.mark.parametrize("name", ["UNSPECIFIED", "STALE", "NOT_LEADER", "UNKNOWN_TOPIC", "UNKNOWN_PARTITION"])
async def test_rule_5_what_the_view_will_show_releases_nothing(name: str) -> None:
    assert await settled(Controller(metadata_pb2.Refusal.Value(f"REFUSAL_{name}"))) == []


@pytest.mark.parametrize("name", ["INELIGIBLE_MEMBER", "INVALID"])
async def test_rule_5_a_final_refusal_is_told_to_the_leader(name: str) -> None:
    assert await settled(Controller(metadata_pb2.Refusal.Value(f"REFUSAL_{name}"))) == [PROPOSAL]


async def test_a_refusal_that_keeps_coming_is_not_logged_each_time(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    leader, controller = Leader(), Controller(*[metadata_pb2.REFUSAL_INELIGIBLE_MEMBER] * 5)
    queue = AlterPartitionManager(controller, lambda error: pytest.fail(str(error)))
    for count in range(1, 6):
        queue.propose(cast("ReplicaShell", leader), PROPOSAL)
        await until(lambda count=count: len(leader.refused) == count)
    await queue.close()
    assert caplog.messages == ["the controller refused 1 change of in-sync replicas, first partition 0 of 'orders': "]


async def test_rule_5_without_an_answer_the_same_change_is_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposals, "RETRY_PAUSE_MS", 0)
    controller = Controller(None, None, metadata_pb2.REFUSAL_UNSPECIFIED)
    assert await settled(controller) == []
    assert len(controller.asked) == 3
    assert len(set(controller.asked)) == 1


async def test_many_changes_are_not_all_looked_at_again_for_each_request(monkeypatch: pytest.MonkeyPatch) -> None:
    """When a node fails, there is one for nearly each partition."""
    monkeypatch.setattr(proposals, "CHANGES_PER_REQUEST", 5)
    looks: list[int] = []

    class Counted(Leader):
        def __init__(self) -> None:
            super().__init__()
            self.state = self.core
            del self.core

        def __getattr__(self, name: str) -> SimpleNamespace:
            assert name == "core"
            looks.append(1)
            return self.state

    sent: list[int] = []
    all_sent = asyncio.Event()

    async def alter(request: controller_pb2.AlterPartitionsRequest) -> controller_pb2.AlterPartitionsResponse:
        sent.append(len(request.changes))
        if sum(sent) == 100:
            all_sent.set()
        return controller_pb2.AlterPartitionsResponse(changes=[metadata_pb2.ChangeResult() for _ in request.changes])

    queue = AlterPartitionManager(alter, lambda error: pytest.fail(str(error)))
    for _ in range(100):
        queue.propose(cast("ReplicaShell", Counted()), PROPOSAL)
    await all_sent.wait()
    await queue.close()
    assert sent == [5] * 20
    assert len(looks) <= 2 * 100


async def test_many_refusals_are_one_line(caplog: pytest.LogCaptureFixture) -> None:
    """While a node comes back, there is one for each of its partitions."""
    answered = asyncio.Event()

    async def alter(request: controller_pb2.AlterPartitionsRequest) -> controller_pb2.AlterPartitionsResponse:
        answered.set()
        result = metadata_pb2.ChangeResult(refusal=metadata_pb2.REFUSAL_INELIGIBLE_MEMBER, detail="node 2 is fenced")
        return controller_pb2.AlterPartitionsResponse(changes=[result for _ in request.changes])

    caplog.set_level("INFO", logger=proposals.__name__)
    queue = AlterPartitionManager(alter, lambda error: pytest.fail(str(error)))
    for _ in range(3):
        queue.propose(cast("ReplicaShell", Leader()), PROPOSAL)
    await answered.wait()
    await asyncio.sleep(0)
    await queue.close()
    (line,) = caplog.messages
    assert "refused 3 changes" in line
    assert "partition 0 of 'orders': node 2 is fenced" in line
