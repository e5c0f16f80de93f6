"""Requests of producers that keep their epoch, through the handlers, at a real coordinator."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.kafka import late_requests, transactions
from penstock.node.kafka.api import ConnectionState, HandlerState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
)
from penstock.node.kafka.messages.api_versions import ApiVersionsRequest
from penstock.node.kafka.messages.end_txn import EndTxnRequest
from penstock.node.kafka.messages.init_producer_id import InitProducerIdRequest
from penstock.node.kafka.server.versions import api_versions
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.node.process.clock import monotonic_ms
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.coordinators.transaction.test_coordinator import P0, P1, Node
from tests.waiting import spin_until

pytestmark = pytest.mark.long

ID = "billing-1"
NEW = 10
"""Connections from this number on were opened in the coordinator's present term."""
AGAIN = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


class Clients:
    """Programs with one transactional id, and their connections by number."""

    def __init__(self, node: Node, **limits: int) -> None:
        self.node = node
        self.connections: dict[int, ConnectionState] = {}

        async def ensure_topic(*_: object) -> None:
            """It exists."""

        coordinators = SimpleNamespace(find=lambda _: node.coordinator, ensure_topic=ensure_topic)
        parts = SimpleNamespace(coordinators=coordinators)
        config = SimpleNamespace(limits=NodeLimits(**limits))
        self._services: Any = SimpleNamespace(state=HandlerState(), transactions=parts, image=node.image, config=config)

    def _context(self, api: str, version: int, connection: int) -> RequestContext:
        opened_ms = self.node.coordinator.began_ms + (1 if connection >= NEW else -1)
        known = self.connections.setdefault(connection, ConnectionState(connection, "127.0.0.1"))
        known.opened_ms = opened_ms
        return RequestContext(version, "app", known, self._services, open_permissions(api))

    async def introduce(self, connection: int, software: str) -> None:
        await api_versions(ApiVersionsRequest(software, "1"), self._context("ApiVersions", 3, connection))

    async def init(self, connection: int, timeout_ms: int = 60_000) -> tuple[int, TransactionKey]:
        request = InitProducerIdRequest(ID, timeout_ms, -1, -1)
        answer = await transactions.init_transactional_producer(request, self._context("InitProducerId", 4, connection))
        return answer.error_code, TransactionKey(answer.producer_id, answer.producer_epoch)

    async def renew(self, kept: TransactionKey, connection: int) -> tuple[int, TransactionKey]:
        request = InitProducerIdRequest(ID, 60_000, *kept)
        answer = await transactions.init_transactional_producer(request, self._context("InitProducerId", 4, connection))
        return answer.error_code, TransactionKey(answer.producer_id, answer.producer_epoch)

    async def add(self, kept: TransactionKey, connection: int, version: int = 3) -> int:
        """Add a partition."""
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=ID,
            v3_and_below_producer_id=kept.producer_id,
            v3_and_below_producer_epoch=kept.producer_epoch,
            v3_and_below_topics=[AddPartitionsToTxnTopic("orders", [0])],
        )
        answer = await transactions.add_partitions(request, self._context("AddPartitionsToTxn", version, connection))
        return answer.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code

    async def write(self, kept: TransactionKey, connection: int, partition: Any) -> None:
        """Add a partition, and write to it."""
        assert await self.add(kept, connection) == ErrorCode.NONE
        await self.node.coordinator.ask(self.node.coordinator.present(ID, kept), partition)

    async def end(self, kept: TransactionKey, connection: int, *, committed: bool, version: int = 3) -> int:
        request = EndTxnRequest(ID, *kept, committed)
        return (await transactions.end(request, self._context("EndTxn", version, connection))).error_code

    async def move(self) -> None:
        """The coordinator has been on another node, and is back."""
        self.node.partition.leader_epoch += 2
        self.node.lead()
        await self.node.active()
        await spin_until(lambda: not any(one.is_decided for one in self.node.coordinator.unfinished().values()))
        self.node.told.clear()

    @property
    def ends(self) -> list[tuple[Any, bool]]:
        """The participants that were told of an end, and whether it was a commit."""
        return [(participant, committed) for _, participant, committed in self.node.told]


async def _in_second_transaction(connection: int) -> tuple[Clients, TransactionKey]:
    """A producer has committed once and written again, and then its coordinator has moved."""
    clients = Clients(await Node().active())
    _, kept = await clients.init(connection)
    assert await clients.end(kept, connection, committed=True) == ErrorCode.NONE
    await clients.write(kept, connection, P0)
    await clients.move()
    return clients, kept


async def test_rule_45_a_late_end_does_not_end_the_next_transaction_halfway() -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(1)
    await clients.write(kept, 1, P0)
    assert await clients.end(kept, 2, committed=True) == ErrorCode.NONE
    clients.node.told.clear()
    await clients.write(kept, 2, P0)
    assert await clients.end(kept, 1, committed=True) == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    await clients.write(kept, 2, P1)
    assert await clients.end(kept, 2, committed=False) == ErrorCode.NONE
    assert [(participant, committed) for _, participant, committed in clients.node.told] == [(P0, False), (P1, False)]


async def test_rule_45_a_late_start_does_not_fence_the_producer_that_has_begun_since() -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(2)
    assert (await clients.init(1))[0] == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert await clients.end(kept, 2, committed=True) == ErrorCode.NONE
    code, successor = await clients.init(1)
    assert (code, successor > kept) == (ErrorCode.NONE, True), "who repeats it is another program"
    assert await clients.end(kept, 2, committed=True) == ErrorCode.INVALID_PRODUCER_EPOCH


async def test_rule_45_a_late_start_takes_over_from_nobody_after_the_coordinator_has_moved() -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(2)
    clients.node.partition.leader_epoch += 1
    clients.node.lead()
    await clients.node.active()
    assert (await clients.init(1))[0] == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    await clients.write(kept, 2, P0)
    assert await clients.end(kept, 2, committed=True) == ErrorCode.NONE
    assert (await clients.init(1))[0] == ErrorCode.NONE, "who repeats it is another program"


@pytest.mark.parametrize("version", [0, 3])
async def test_rule_45_a_late_addition_does_not_vouch_for_a_late_end(version: int) -> None:
    clients, kept = await _in_second_transaction(3)
    assert await clients.add(kept, 1, version) == ErrorCode.NONE
    assert await clients.end(kept, 2, committed=True) == AGAIN
    assert await clients.end(kept, 1, committed=False) == AGAIN, "an abort need not wait for the addition's answer"
    assert clients.ends == []


@pytest.mark.parametrize("committed", [False, True])
async def test_rule_45_the_first_transaction_of_an_epoch_ends_at_once_after_a_move(committed: bool) -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(1)
    await clients.write(kept, 1, P0)
    await clients.move()
    assert await clients.end(kept, 2, committed=committed) == ErrorCode.NONE
    assert clients.ends == [(P0, committed)]


@pytest.mark.parametrize("committed", [False, True])
async def test_rule_45_the_connection_that_has_ended_a_transaction_ends_the_next_one_at_once(committed: bool) -> None:
    clients, kept = await _in_second_transaction(1)
    assert await clients.end(kept, 1, committed=committed) == ErrorCode.NONE
    assert clients.ends == [(P0, committed)]


async def test_rule_45_a_commit_is_taken_at_once_by_the_connection_that_has_added_to_its_transaction() -> None:
    clients, kept = await _in_second_transaction(1)
    assert await clients.add(kept, 2) == ErrorCode.NONE
    assert await clients.end(kept, 2, committed=True) == ErrorCode.NONE


async def test_rule_45_what_a_connection_has_carried_vouches_for_one_transaction_only() -> None:
    clients, kept = await _in_second_transaction(1)
    assert await clients.add(kept, 2) == ErrorCode.NONE
    assert await clients.end(kept, 2, committed=True) == ErrorCode.NONE, "on connection 1, the request was stuck"
    await clients.write(kept, 2, P0)
    await clients.move()
    assert await clients.end(kept, 1, committed=True) == AGAIN
    assert clients.ends == []


@pytest.mark.parametrize("committed", [False, True])
async def test_an_end_of_kafkajs_is_not_refused_after_a_move(committed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(late_requests, "CLOSE_ARRIVES_S", 0)
    clients, kept = await _in_second_transaction(1)
    assert await clients.end(kept, 2, committed=committed, version=1) == ErrorCode.NONE
    assert clients.ends == [(P0, committed)]


async def test_rule_45_an_end_that_is_held_has_no_effect_if_its_connection_closes() -> None:
    clients, kept = await _in_second_transaction(1)
    ending = asyncio.create_task(clients.end(kept, 2, committed=True, version=1))
    for _ in range(50):
        await asyncio.sleep(0)
    assert ending.cancel(), "a connection that ends cancels its requests"
    assert await clients.end(kept, 1, committed=False) == ErrorCode.NONE
    assert clients.ends == [(P0, False)]


async def test_rule_45_an_end_that_is_held_is_refused_if_its_producer_goes_on_by_a_newer_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(late_requests, "CLOSE_ARRIVES_S", 0)
    clients, kept = await _in_second_transaction(1)
    codes = await asyncio.gather(clients.end(kept, 2, committed=True, version=1), clients.add(kept, NEW))
    assert (codes, clients.ends) == ([AGAIN, ErrorCode.NONE], [])


@pytest.mark.parametrize(
    ("software", "version", "connection"), [("librdkafka", 1, 3), ("", 0, 3), ("", 2, 3), ("", 1, 1)]
)
async def test_rule_45_an_end_is_refused_and_not_held_if_it_cannot_be_from_kafkajs(
    software: str, version: int, connection: int
) -> None:
    clients, kept = await _in_second_transaction(2)
    if software:
        await clients.introduce(connection, software)
    codes = [await clients.end(kept, connection, committed=True, version=version) for _ in range(2)]
    assert codes == [AGAIN, ErrorCode.NONE]


async def _moved() -> tuple[Clients, TransactionKey]:
    clients = Clients(await Node().active())
    _, kept = await clients.init(1)
    clients.node.partition.leader_epoch += 1
    clients.node.lead()
    await clients.node.active()
    return clients, kept


async def test_rule_45_a_producer_starts_at_once_by_a_connection_that_was_opened_in_this_term() -> None:
    """sarama opens another connection after each refusal, so its request never comes again on the same one."""
    clients, kept = await _moved()
    assert await clients.init(NEW + 1) == (ErrorCode.NONE, TransactionKey(kept.producer_id, kept.producer_epoch + 1))
    assert (await clients.init(NEW))[0] == AGAIN


async def test_an_end_is_taken_at_once_by_a_connection_that_was_opened_in_this_term() -> None:
    clients, kept = await _in_second_transaction(1)
    assert await clients.end(kept, NEW, committed=False) == ErrorCode.NONE


@pytest.mark.parametrize("committed_before", [0, 1])
async def test_rule_40_a_replaced_producer_cannot_renew_its_epoch_during_the_takeover(committed_before: int) -> None:
    node = await Node().active()
    clients = Clients(node)
    _, old = await clients.init(1)
    for _ in range(committed_before):
        assert await clients.end(old, 1, committed=True) == ErrorCode.NONE
    await clients.write(old, 1, P0)
    node.refuses[P0] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "it is getting a new leader")
    starting = asyncio.create_task(clients.init(2))
    await spin_until(lambda: bool(node.told))
    renewing = asyncio.create_task(clients.renew(old, 1))
    for _ in range(50):
        await asyncio.sleep(0)
    node.refuses.clear()
    node.coordinator.tick(monotonic_ms() + 3_000)
    (code, successor), (refusal, _) = await asyncio.gather(starting, renewing)
    assert (code, refusal, await clients.add(successor, 2)) == (
        ErrorCode.NONE,
        ErrorCode.PRODUCER_FENCED,
        ErrorCode.NONE,
    )


async def test_rule_40_the_successor_may_renew_its_epoch_where_the_takeover_seems_unfinished() -> None:
    """The end of the former transaction is written later, so the next coordinator may not know of it."""
    node = await Node().active()
    clients = Clients(node)
    _, old = await clients.init(1)
    await clients.write(old, 1, P0)
    _, successor = await clients.init(2)
    node.refuses[P0] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "it is getting a new leader")
    node.partition.leader_epoch += 1
    node.lead()
    await node.active()
    renewing = asyncio.create_task(clients.renew(successor, 2))
    for _ in range(50):
        await asyncio.sleep(0)
    node.refuses.clear()
    node.coordinator.tick(monotonic_ms() + 3_000)
    assert await renewing == (ErrorCode.NONE, TransactionKey(successor.producer_id, successor.producer_epoch + 1))


@pytest.mark.parametrize("renews", [False, True])
async def test_a_producer_whose_transaction_was_aborted_by_others_aborts_it_and_goes_on(renews: bool) -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(1)
    await clients.write(kept, 1, P0)
    await clients.node.coordinator.abort(ID)
    assert await clients.add(kept, 1) == ErrorCode.UNKNOWN_PRODUCER_ID
    assert await clients.end(kept, 1, committed=True) == ErrorCode.UNKNOWN_PRODUCER_ID
    if renews:
        code, kept = await clients.renew(kept, 1)
        assert code == ErrorCode.NONE
    else:
        assert await clients.end(kept, 1, committed=False) == ErrorCode.NONE
    await clients.write(kept, 1, P1)
    assert await clients.end(kept, 1, committed=True) == ErrorCode.NONE
    assert [(participant, committed) for _, participant, committed in clients.node.told] == [(P0, False), (P1, True)]


async def test_rule_45_a_late_abort_does_not_count_as_noticing_one() -> None:
    """Else the rest of the aborted transaction would get into the next one."""
    clients = Clients(await Node().active())
    _, kept = await clients.init(1)
    await clients.write(kept, 1, P0)
    assert await clients.end(kept, 2, committed=False) == ErrorCode.NONE, "on connection 1, the request was stuck"
    await clients.write(kept, 2, P0)
    await clients.node.coordinator.abort(ID)
    assert await clients.end(kept, 1, committed=False) == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert await clients.add(kept, 2) == ErrorCode.UNKNOWN_PRODUCER_ID


async def test_the_longest_timeout_is_a_setting_which_the_log_names(caplog: pytest.LogCaptureFixture) -> None:
    node = await Node().active()
    assert (await Clients(node).init(1, 900_001))[0] == ErrorCode.INVALID_TRANSACTION_TIMEOUT
    assert "'billing-1': the transaction timeout of 900001 ms is above the 900000 ms" in caplog.text
    assert "raise limits.transaction_max_timeout_ms" in caplog.text
    raised = Clients(node, transaction_max_timeout_ms=3_600_000)
    assert (await raised.init(1, 3_600_001))[0] == ErrorCode.INVALID_TRANSACTION_TIMEOUT
    assert (await raised.init(1, 3_600_000))[0] == ErrorCode.NONE
    assert node.coordinator.describe(ID).transaction.timeout.seconds == 3_600


@pytest.mark.parametrize(
    ("software", "connection", "version", "code"),
    [
        ("apache-kafka-java", NEW + 1, 3, ErrorCode.INVALID_PRODUCER_EPOCH),  # a restore by Flink
        ("apache-kafka-java", NEW + 1, 5, ErrorCode.PRODUCER_FENCED),  # its second commit, with Kafka 4's client
        ("apache-kafka-java", NEW, 3, ErrorCode.UNKNOWN_PRODUCER_ID),  # the producer itself
        ("apache-kafka-java", NEW, 5, ErrorCode.TRANSACTION_ABORTABLE),
        ("librdkafka", NEW + 1, 1, ErrorCode.UNKNOWN_PRODUCER_ID),  # it has connected again
        ("kgo", NEW + 1, 5, ErrorCode.TRANSACTION_ABORTABLE),
    ],
)
async def test_only_a_commit_for_a_former_process_is_fenced_after_the_timeout(
    software: str, connection: int, version: int, code: ErrorCode, caplog: pytest.LogCaptureFixture
) -> None:
    clients = Clients(await Node().active())
    await clients.introduce(connection, software)
    _, kept = await clients.init(NEW)
    await clients.write(kept, NEW, P0)
    clients.node.coordinator.tick(monotonic_ms() + 60_000)
    await spin_until(lambda: not clients.node.coordinator.unfinished())
    assert await clients.end(kept, connection, committed=True, version=version) == code
    assert "commit of 'billing-1': the transaction was aborted: it was open for longer than its timeout" in caplog.text
