"""Questions and ends between nodes, over real gRPC: many in a call, and none holds up the others."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from penstock.internal.v1.transactions_pb2_grpc import add_TransactionPeerServiceServicer_to_server
from penstock.node.coordinators.transaction import peer_exchange
from penstock.node.coordinators.transaction.peer_exchange import (
    TransactionMarkerRequest,
    TransactionPeerClient,
    TransactionPeerService,
    TransactionRequestRouter,
    TransactionStatusQuery,
)
from penstock.node.partitions.transaction_ports import (
    Participant,
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrationStatus,
)
from penstock.node.services.rpc.server import new_server
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import NO_LEADER
from penstock.storage import PartitionKey
from tests.node.cluster.forwarders import forwarder_over
from tests.waiting import until

PLACE = PartitionKey(b"t" * 16, 3)
GROUP = TransactionGroupParticipant("g")


class Counting(TransactionPeerService):
    """Counts the streams, and the items of each message."""

    def __init__(self, ask: Any, end: Any) -> None:
        super().__init__(ask, end, lambda transactional_id, kept: kept, str)
        self.streams = 0
        self.messages: list[int] = []

    async def ExchangeTransactions(self, request_iterator: Any, context: Any) -> None:  # noqa: N802
        self.streams += 1
        read = context.read

        async def counted() -> Any:
            request = await read()
            if request is not grpc.aio.EOF:
                self.messages.append(len(request.questions) + len(request.ends))
            return request

        await super().ExchangeTransactions(request_iterator, SimpleNamespace(read=counted, write=context.write))


class Pair:
    """Node 1, and node 2 that it calls."""

    def __init__(self) -> None:
        self.slow: dict[int, asyncio.Event] = {}
        self.begun: Counter[int] = Counter()
        self.ended: list[TransactionMarkerRequest] = []
        self.refusal: Exception | None = None
        self.service = Counting(self._ask, self._end)
        self.server = new_server()
        add_TransactionPeerServiceServicer_to_server(self.service, self.server)
        self.port = self.server.add_insecure_port("127.0.0.1:0")
        self.channel = grpc.aio.insecure_channel(f"127.0.0.1:{self.port}")
        self.coordinator = 2
        self.node_id = 1
        self.registrar = TransactionRequestRouter(
            self, TransactionPeerClient(forwarder_over(self._channel_to)), self._ask, self._end
        )

    def _channel_to(self, node_id: int) -> grpc.aio.Channel:
        assert node_id == 2
        return self.channel

    def coordinating(self, transaction: TransactionKey) -> int:
        del transaction
        return self.coordinator

    def leading(self, participant: Participant) -> int:
        del participant
        return self.coordinator

    async def _ask(self, question: TransactionStatusQuery) -> TransactionRegistrationStatus:
        producer_id = question.transaction.producer_id
        self.begun[producer_id] += 1
        if producer_id in self.slow:
            await self.slow[producer_id].wait()
        if self.refusal is not None:
            raise self.refusal
        return (
            TransactionRegistrationStatus.ABORTED if question.abort_cause else TransactionRegistrationStatus.REGISTERED
        )

    async def _end(self, end: TransactionMarkerRequest) -> bool:
        self.ended.append(end)
        if self.refusal is not None:
            raise self.refusal
        return True

    async def ask(self, producer_id: int) -> TransactionRegistrationStatus:
        """Ask for a partition."""
        answer: asyncio.Future[TransactionRegistrationStatus] = asyncio.get_running_loop().create_future()
        self.registrar.ask(TransactionKey(producer_id, 0), PLACE, answer.set_result)
        return await answer

    async def end(self, participant: Participant, *, committed: bool) -> PenstockError | None:
        """End a transaction."""
        answer: asyncio.Future[PenstockError | None] = asyncio.get_running_loop().create_future()
        self.registrar.send_end(TransactionKey(7, 5), participant, committed, answer.set_result)
        return await answer


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    pair = Pair()
    await pair.server.start()
    yield pair
    pair.registrar.close()
    pair.service.close()
    await pair.channel.close()
    await pair.server.stop(None)


async def test_what_gathers_during_a_message_goes_into_the_next(pair: Pair) -> None:
    first = asyncio.create_task(pair.ask(0))
    await asyncio.sleep(0)  # it is being sent
    rest = [asyncio.create_task(pair.ask(number)) for number in range(1, 50)]
    assert set(await asyncio.gather(first, *rest)) == {TransactionRegistrationStatus.REGISTERED}
    assert sum(pair.service.messages) == 50
    assert len(pair.service.messages) <= 2
    assert pair.service.streams == 1


async def test_a_slow_question_holds_up_nobody(pair: Pair) -> None:
    pair.slow[1] = asyncio.Event()
    slow = asyncio.create_task(pair.ask(1))
    await until(lambda: pair.begun[1] == 1)
    for number in range(2, 6):
        assert await pair.ask(number) is TransactionRegistrationStatus.REGISTERED
    assert not slow.done()
    pair.slow[1].set()
    assert await slow is TransactionRegistrationStatus.REGISTERED
    assert pair.service.messages == [1] * 5


async def test_what_is_sent_again_after_a_broken_stream_is_worked_on_once(pair: Pair) -> None:
    pair.slow[1] = asyncio.Event()
    slow = asyncio.create_task(pair.ask(1))
    await until(lambda: pair.begun[1] == 1)
    await pair.channel.close()
    assert await slow is TransactionRegistrationStatus.UNKNOWN
    pair.channel = grpc.aio.insecure_channel(f"127.0.0.1:{pair.port}")
    again = asyncio.create_task(pair.ask(1))
    await until(lambda: pair.service.messages == [1, 1])
    pair.slow[1].set()
    assert await again is TransactionRegistrationStatus.REGISTERED
    assert pair.begun[1] == 1


async def test_without_an_answer_an_item_fails(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_exchange, "PATIENCE_S", 0.0)
    monkeypatch.setattr(peer_exchange, "CHECK_S", 0.001)
    pair.slow[1] = asyncio.Event()
    assert await pair.ask(1) is TransactionRegistrationStatus.UNKNOWN


async def test_an_answer_that_comes_too_late_is_not_passed_on(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_exchange, "CHECK_S", 0.001)
    pair.slow[1], answers = asyncio.Event(), []
    pair.registrar.ask(TransactionKey(1, 0), PLACE, answers.append)
    await until(lambda: pair.begun[1] == 1)
    pair.coordinator = 3
    await until(lambda: answers)
    pair.coordinator = 2
    pair.slow[1].set()
    assert await pair.ask(2) is TransactionRegistrationStatus.REGISTERED
    assert answers == [TransactionRegistrationStatus.UNKNOWN]
    assert pair.service.streams == 1


@pytest.mark.parametrize("participant", [PLACE, GROUP])
@pytest.mark.parametrize("committed", [True, False])
@pytest.mark.parametrize("node_id", [1, 2])
async def test_ends_arrive_as_they_were_decided(
    pair: Pair, node_id: int, participant: Participant, *, committed: bool
) -> None:
    pair.coordinator = node_id
    assert await pair.end(participant, committed=committed) is None
    assert pair.ended == [TransactionMarkerRequest(TransactionKey(7, 5), participant, committed)]


@pytest.mark.parametrize("node_id", [1, 2])
async def test_errors_reach_whoever_must_repeat(pair: Pair, node_id: int) -> None:
    pair.coordinator = node_id
    pair.refusal = PenstockError(Reason.NOT_LEADER, "not here")
    assert await pair.ask(1) is TransactionRegistrationStatus.UNKNOWN
    error = await pair.end(PLACE, committed=True)
    assert error is not None
    assert error.reason is Reason.NOT_LEADER
    pair.refusal = KeyError("a bug")
    assert await pair.ask(1) is TransactionRegistrationStatus.UNKNOWN
    error = await pair.end(PLACE, committed=True)
    assert error is not None
    assert error.reason is Reason.INTERNAL


async def test_a_node_that_cannot_be_reached_is_asked_again(pair: Pair) -> None:
    await pair.server.stop(None)
    assert await pair.ask(1) is TransactionRegistrationStatus.UNKNOWN
    assert await pair.end(PLACE, committed=True) is not None
    await pair.channel.close()  # the node has a new address
    assert await pair.ask(1) is TransactionRegistrationStatus.UNKNOWN
    assert await pair.end(PLACE, committed=True) is not None


async def test_without_a_leader_there_is_nobody_to_ask(pair: Pair) -> None:
    pair.coordinator = NO_LEADER
    assert await pair.ask(1) is TransactionRegistrationStatus.UNKNOWN
    error = await pair.end(PLACE, committed=True)
    assert error is not None
    assert error.reason is Reason.LEADER_NOT_AVAILABLE
    assert not pair.ended


async def test_rule_42_an_abort_is_asked_for_until_a_coordinator_has_it(pair: Pair) -> None:
    pair.refusal = PenstockError(Reason.COORDINATOR_LOADING, "later")
    pair.registrar.abort(TransactionKey(9, 1), GROUP, "its member is gone")
    await until(lambda: pair.begun[9] == 1)
    while pair.begun[9] < 3:
        pair.registrar.tick()
        await asyncio.sleep(0.001)
    pair.refusal = None
    count = pair.begun[9]
    while pair.begun[9] == count:
        pair.registrar.tick()
        await asyncio.sleep(0.001)
    count = pair.begun[9]
    await pair.ask(1)  # on the same way, behind it
    pair.registrar.tick()
    await pair.ask(2)
    assert pair.begun[9] == count


async def test_a_stream_has_a_limit(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_exchange, "MAX_UNFINISHED_ITEMS", 1)
    pair.slow[1] = asyncio.Event()
    slow = asyncio.create_task(pair.ask(1))
    await until(lambda: pair.begun[1] == 1)
    error = await pair.end(PLACE, committed=True)
    assert error is not None
    assert error.reason is Reason.OVERLOADED
    assert await pair.ask(2) is TransactionRegistrationStatus.UNKNOWN
    pair.slow[1].set()
    assert await slow is TransactionRegistrationStatus.REGISTERED
    assert await pair.end(PLACE, committed=True) is None


async def test_a_question_does_not_wait_for_a_former_coordinator(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_exchange, "CHECK_S", 0.01)
    monkeypatch.setattr(peer_exchange, "PATIENCE_S", 3_600.0)
    pair.slow[1] = asyncio.Event()
    asking = asyncio.create_task(pair.ask(1))
    await until(lambda: pair.begun[1] == 1 or asking.done())
    pair.coordinator = 3
    assert await asyncio.wait_for(asking, 60) is TransactionRegistrationStatus.UNKNOWN
