"""Offsets that were stuck in a connection, through the handlers, at real coordinators in virtual time."""

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from penstock.node.kafka import transactions
from penstock.node.kafka.api import ConnectionState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.groups.reconciliation import generation_of
from penstock.node.kafka.messages.end_txn import EndTxnRequest
from penstock.node.kafka.messages.init_producer_id import InitProducerIdRequest
from penstock.node.kafka.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from penstock.node.kafka.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from penstock.node.kafka.server.versions import APIS
from tests.simulation.transactions import new_world
from tests.simulation.transactions.grouping import GROUP
from tests.simulation.transactions.kafka_client import GENERATION, MEMBER
from tests.simulation.transactions.plan import CALM
from tests.simulation.transactions.servers import READ

pytestmark = pytest.mark.long

AGAIN = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
HANDLERS = {api.name: api.handle for api in APIS.values()}


class Program:
    """A member and its producer, with connections by number to the node that coordinates both."""

    def __init__(self, world: Any) -> None:
        self.world = world
        self.client_id = "app"
        self.connections: dict[int, ConnectionState] = {}
        for node in world.nodes:
            node.calm()
        self.services = world.nodes[world.offsets.leader.partition.leader_epoch % 2].services
        self.until(lambda: all(log.leader.service.state.value == "active" for log in world.logs[:2]))
        started = self.ask("InitProducerId", 4, InitProducerIdRequest("t", 60_000, -1, -1), 1)
        self.producer = started.producer_id, started.producer_epoch

    def until(self, condition: Any) -> None:
        self.world._calm("the test waits", condition)

    def send(self, api: str, version: int, request: object, connection: int) -> list:
        """Return the list that will have the answer."""
        known = self.connections.setdefault(connection, ConnectionState(connection, "127.0.0.1", opened_ms=0))
        context = RequestContext(version, self.client_id, known, self.services, open_permissions(api))
        answers: list = []

        async def handle() -> object:
            return await HANDLERS[api](request, context)

        self.world.loop.run(self.world.run, handle(), answers.append)
        return answers

    def ask(self, *request: Any) -> Any:
        answers = self.send(*request)
        self.until(lambda: self.world.wait(0.001) or answers)
        return answers[0]

    def stage(self, offset: int, connection: int, version: int = 3, member_id: str = MEMBER) -> int:
        topics = [TxnOffsetCommitRequestTopic("i", partitions=[TxnOffsetCommitRequestPartition(0, offset)])]
        request = TxnOffsetCommitRequest("t", GROUP, *self.producer, GENERATION, member_id, None, topics)
        return self.ask("TxnOffsetCommit", version, request, connection).topics[0].partitions[0].error_code

    def end(self, *, committed: bool) -> None:
        assert self.ask("EndTxn", 3, EndTxnRequest("t", *self.producer, committed), 1).error_code == ErrorCode.NONE
        self.until(self.world._is_quiet)

    def commit(self, offset: int, connection: int) -> int:
        return self.ask("OffsetCommit", 8, _commit(offset), connection).topics[0].partitions[0].error_code

    def move_group_and_back(self) -> None:
        for _ in range(2):
            self.world.loop.run(self.world.offsets.lead, CALM)
            self.world.loop.run(self.world.forget, self.world.offsets)
            self.until(lambda: self.world.offsets.leader.service.state.value == "active")

    @property
    def committed(self) -> int:
        return self.world.offsets.leader.service.offsets(GROUP)[READ].offset


def _commit(offset: int) -> OffsetCommitRequest:
    topic = OffsetCommitRequestTopic("i", partitions=[OffsetCommitRequestPartition(0, offset)])
    return OffsetCommitRequest(GROUP, GENERATION, MEMBER, topics=[topic])


@pytest.fixture
def program(monkeypatch: pytest.MonkeyPatch) -> Iterator[Program]:
    no_sessions = {"streams": SimpleNamespace(find=lambda _: None), "stream_of": lambda *_: 0}
    for name, value in no_sessions.items():
        monkeypatch.setattr(f"tests.simulation.transactions.grouping.Membership.{name}", value, raising=False)
    with new_world(3) as world:
        yield Program(world)


@pytest.mark.parametrize("has_committed", [False, True])
def test_rule_45_late_offsets_of_an_aborted_transaction_are_not_committed_with_the_next_one(
    program: Program, has_committed: bool
) -> None:
    assert program.commit(10, 2) == ErrorCode.NONE
    if has_committed:
        assert program.stage(10, 2) == ErrorCode.NONE
        program.end(committed=True)
    program.end(committed=False)
    assert program.stage(100, 2) == AGAIN
    program.end(committed=True)
    assert program.committed == 10


def test_rule_45_offsets_come_again_once_after_an_abort_and_never_after_a_commit(program: Program) -> None:
    program.end(committed=False)
    assert program.stage(10, 2) == AGAIN
    for offset in (10, 20, 30):
        assert program.stage(offset, 2) == ErrorCode.NONE
        program.end(committed=True)
        assert program.committed == offset


def test_rule_45_offsets_are_taken_at_once_by_the_connection_that_has_carried_the_abort(program: Program) -> None:
    program.end(committed=False)
    assert program.stage(10, 1) == ErrorCode.NONE
    program.end(committed=True)
    assert program.committed == 10


def test_kafkajs_is_told_to_send_offsets_again_by_the_only_code_after_which_it_does(program: Program) -> None:
    program.end(committed=False)
    assert [program.stage(10, 2, version=1) for _ in range(2)] == [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.NONE]


def test_rule_45_late_offsets_of_a_committed_transaction_take_nothing_back_after_a_move(program: Program) -> None:
    assert program.stage(20, 2) == ErrorCode.NONE
    program.end(committed=True)
    program.move_group_and_back()
    assert program.stage(10, 2) == AGAIN
    program.end(committed=True)
    assert program.committed == 20


@pytest.mark.parametrize("moves", [False, True])
@pytest.mark.parametrize("version", [3, 5])
def test_rule_45_late_offsets_do_not_replace_later_ones_of_their_transaction(
    program: Program, version: int, moves: bool
) -> None:
    assert program.stage(20, 3, version) == ErrorCode.NONE
    if moves:
        program.move_group_and_back()
    assert program.stage(10, 2, version) == AGAIN
    program.end(committed=True)
    assert program.committed == 20


def test_rule_46_late_commits_take_no_offset_back(program: Program) -> None:
    assert program.commit(150, 2) == ErrorCode.NONE
    assert [program.commit(offset, 1) for offset in (20, 20, 30)] == [AGAIN] * 3
    assert program.committed == 150


def test_rule_46_a_late_commit_does_not_replace_one_that_is_being_written(program: Program) -> None:
    answers = [program.send("OffsetCommit", 8, _commit(offset), by) for offset, by in ((150, 2), (20, 1))]
    program.until(lambda: all(answers))
    assert [answer.topics[0].partitions[0].error_code for (answer,) in answers] == [ErrorCode.NONE, AGAIN]
    assert program.committed == 150


def test_rule_46_after_a_move_a_commit_takes_an_offset_back_when_it_comes_again(program: Program) -> None:
    assert program.commit(150, 2) == ErrorCode.NONE
    program.move_group_and_back()
    assert (program.commit(20, 2), program.committed) == (AGAIN, 150)
    assert [program.commit(5, 3), program.commit(5, 3), program.committed] == [AGAIN, ErrorCode.NONE, 5]


def test_a_member_commits_by_any_connection_and_goes_back_by_its_newest(program: Program) -> None:
    assert [program.commit(*one) for one in ((10, 2), (20, 1), (5, 2))] == [ErrorCode.NONE] * 3
    program.move_group_and_back()
    assert [program.commit(*one) for one in ((6, 3), (1, 3))] == [ErrorCode.NONE] * 2
    assert program.committed == 1


def test_rule_20_late_offsets_of_a_member_that_has_dropped_its_id_are_not_staged(program: Program) -> None:
    program.services.groups.coordinators.ensure_topic = AsyncMock()  # this world begins with the topic
    assert program.commit(10, 2) == ErrorCode.NONE
    code = program.stage(100, 2, member_id="")
    program.end(committed=True)
    assert (code, program.committed) == (ErrorCode.UNKNOWN_MEMBER_ID, 10)


@pytest.mark.deliberate_bug
def test_the_mutant_that_stages_them_is_noticed(program: Program, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "generation_at", lambda *_: 0)
    monkeypatch.setattr(transactions, "_owner", lambda *_: (MEMBER, generation_of(GENERATION)))  # this world's only one
    with pytest.raises(AssertionError, match="100"):
        test_rule_20_late_offsets_of_a_member_that_has_dropped_its_id_are_not_staged(program)
