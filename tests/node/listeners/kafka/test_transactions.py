"""Requests of producers that keep their epoch, through the handlers, at a real coordinator."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.listeners.kafka import transactions
from penstock.node.listeners.kafka.api import Connection, Context
from penstock.node.listeners.kafka.errors import Code
from penstock.node.listeners.kafka.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
)
from penstock.node.listeners.kafka.messages.end_txn import EndTxnRequest
from penstock.node.listeners.kafka.messages.init_producer_id import InitProducerIdRequest
from penstock.node.listeners.kafka.rights import open_rights
from penstock.node.partitions.transaction_ports import Transaction
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.coordinators.transaction.test_coordinator import P0, P1, Node, until

ID = "billing-1"
NEW = 10
"""Connections from this number on were opened in the coordinator's present term."""
AGAIN = Code.COORDINATOR_LOAD_IN_PROGRESS


class Clients:
    """Programs with one transactional id, and their connections by number."""

    def __init__(self, node: Node) -> None:
        self.node = node

        async def ensure_topic(*_: object) -> None:
            """It exists."""

        coordinators = SimpleNamespace(find=lambda _: node.coordinator, ensure_topic=ensure_topic)
        parts = SimpleNamespace(coordinators=coordinators)
        self._services: Any = SimpleNamespace(state={}, transactions=parts, image=node.image)

    def _context(self, api: str, version: int, connection: int) -> Context:
        opened_ms = self.node.coordinator.began_ms + (1 if connection >= NEW else -1)
        return Context(
            version, "app", Connection(connection, "127.0.0.1", opened_ms=opened_ms), self._services, open_rights(api)
        )

    async def init(self, connection: int) -> tuple[int, Transaction]:
        request = InitProducerIdRequest(ID, 60_000, -1, -1)
        answer = await transactions.init_producer_id(request, self._context("InitProducerId", 4, connection))
        return answer.error_code, Transaction(answer.producer_id, answer.producer_epoch)

    async def renew(self, kept: Transaction, connection: int) -> tuple[int, Transaction]:
        request = InitProducerIdRequest(ID, 60_000, *kept)
        answer = await transactions.init_producer_id(request, self._context("InitProducerId", 4, connection))
        return answer.error_code, Transaction(answer.producer_id, answer.producer_epoch)

    async def add(self, kept: Transaction, connection: int, version: int = 3) -> int:
        """Add a partition."""
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=ID,
            v3_and_below_producer_id=kept.producer_id,
            v3_and_below_producer_epoch=kept.producer_epoch,
            v3_and_below_topics=[AddPartitionsToTxnTopic("orders", [0])],
        )
        answer = await transactions.add_partitions(request, self._context("AddPartitionsToTxn", version, connection))
        return answer.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code

    async def write(self, kept: Transaction, connection: int, partition: Any) -> None:
        """Add a partition, and write to it."""
        assert await self.add(kept, connection) == Code.NONE
        await self.node.coordinator.ask(self.node.coordinator.present(ID, kept), partition)

    async def end(self, kept: Transaction, connection: int, *, committed: bool) -> int:
        request = EndTxnRequest(ID, *kept, committed)
        return (await transactions.end(request, self._context("EndTxn", 3, connection))).error_code


async def test_rule_45_a_late_end_does_not_end_the_next_transaction_halfway() -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(1)
    await clients.write(kept, 1, P0)
    assert await clients.end(kept, 2, committed=True) == Code.NONE
    clients.node.told.clear()
    await clients.write(kept, 2, P0)
    assert await clients.end(kept, 1, committed=True) == Code.COORDINATOR_LOAD_IN_PROGRESS
    await clients.write(kept, 2, P1)
    assert await clients.end(kept, 2, committed=False) == Code.NONE
    assert [(participant, committed) for _, participant, committed in clients.node.told] == [(P0, False), (P1, False)]


async def test_rule_45_a_late_start_does_not_fence_the_producer_that_has_begun_since() -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(2)
    assert (await clients.init(1))[0] == Code.COORDINATOR_LOAD_IN_PROGRESS
    assert await clients.end(kept, 2, committed=True) == Code.NONE
    code, successor = await clients.init(1)
    assert (code, successor > kept) == (Code.NONE, True), "who repeats it is another program"
    assert await clients.end(kept, 2, committed=True) == Code.INVALID_PRODUCER_EPOCH


async def test_rule_45_a_late_start_takes_over_from_nobody_after_the_coordinator_has_moved() -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(2)
    clients.node.partition.leader_epoch += 1
    clients.node.lead()
    await clients.node.active()
    assert (await clients.init(1))[0] == Code.COORDINATOR_LOAD_IN_PROGRESS
    await clients.write(kept, 2, P0)
    assert [await clients.end(kept, 2, committed=True) for _ in range(2)] == [AGAIN, Code.NONE]
    assert (await clients.init(1))[0] == Code.NONE, "who repeats it is another program"


async def test_rule_45_a_late_addition_does_not_vouch_for_a_late_end() -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(3)
    await clients.write(kept, 3, P0)
    clients.node.partition.leader_epoch += 2
    clients.node.lead()
    await clients.node.active()
    assert await clients.add(kept, 1) == Code.NONE
    assert await clients.end(kept, 2, committed=True) == AGAIN
    assert clients.node.told == []


async def _moved() -> tuple[Clients, Transaction]:
    clients = Clients(await Node().active())
    _, kept = await clients.init(1)
    clients.node.partition.leader_epoch += 1
    clients.node.lead()
    await clients.node.active()
    return clients, kept


async def test_rule_45_a_producer_starts_at_once_by_a_connection_that_was_opened_in_this_term() -> None:
    """sarama opens another connection after each refusal, so its request never comes again on the same one."""
    clients, kept = await _moved()
    assert await clients.init(NEW + 1) == (Code.NONE, Transaction(kept.producer_id, kept.producer_epoch + 1))
    assert (await clients.init(NEW))[0] == AGAIN


@pytest.mark.parametrize(("connection", "version"), [(NEW, 3), (2, 1)])
async def test_an_end_is_taken_at_once_after_an_addition_of_this_term_or_of_kafkajs(
    connection: int, version: int
) -> None:
    clients, kept = await _moved()
    assert await clients.add(kept, connection, version) == Code.NONE
    assert await clients.end(kept, connection, committed=True) == Code.NONE


@pytest.mark.parametrize("committed_before", [0, 1])
async def test_rule_40_a_replaced_producer_cannot_renew_its_epoch_during_the_takeover(committed_before: int) -> None:
    node = await Node().active()
    clients = Clients(node)
    _, old = await clients.init(1)
    for _ in range(committed_before):
        assert await clients.end(old, 1, committed=True) == Code.NONE
    await clients.write(old, 1, P0)
    node.refuses[P0] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "it is getting a new leader")
    starting = asyncio.create_task(clients.init(2))
    await until(lambda: bool(node.told))
    renewing = asyncio.create_task(clients.renew(old, 1))
    for _ in range(50):
        await asyncio.sleep(0)
    node.refuses.clear()
    node.coordinator.tick(monotonic_ms() + 3_000)
    (code, successor), (refusal, _) = await asyncio.gather(starting, renewing)
    assert (code, refusal, await clients.add(successor, 2)) == (Code.NONE, Code.PRODUCER_FENCED, Code.NONE)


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
    assert await renewing == (Code.NONE, Transaction(successor.producer_id, successor.producer_epoch + 1))


@pytest.mark.parametrize("renews", [False, True])
async def test_a_producer_whose_transaction_was_aborted_by_others_aborts_it_and_goes_on(renews: bool) -> None:
    clients = Clients(await Node().active())
    _, kept = await clients.init(1)
    await clients.write(kept, 1, P0)
    await clients.node.coordinator.abort(ID)
    assert await clients.add(kept, 1) == Code.UNKNOWN_PRODUCER_ID
    assert await clients.end(kept, 1, committed=True) == Code.UNKNOWN_PRODUCER_ID
    if renews:
        code, kept = await clients.renew(kept, 1)
        assert code == Code.NONE
    else:
        assert await clients.end(kept, 1, committed=False) == Code.NONE
    await clients.write(kept, 1, P1)
    assert await clients.end(kept, 1, committed=True) == Code.NONE
    assert [(participant, committed) for _, participant, committed in clients.node.told] == [(P0, False), (P1, True)]


async def test_rule_45_a_late_abort_does_not_count_as_noticing_one() -> None:
    """Else the rest of the aborted transaction would get into the next one."""
    clients = Clients(await Node().active())
    _, kept = await clients.init(1)
    await clients.write(kept, 1, P0)
    assert await clients.end(kept, 2, committed=False) == Code.NONE, "on connection 1, the request was stuck"
    await clients.write(kept, 2, P0)
    await clients.node.coordinator.abort(ID)
    assert await clients.end(kept, 1, committed=False) == Code.COORDINATOR_LOAD_IN_PROGRESS
    assert await clients.add(kept, 2) == Code.UNKNOWN_PRODUCER_ID
