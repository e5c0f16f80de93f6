"""Kafka's producers at the coordinator: they say what they were told last, and may ask twice (KIP-360)."""

import asyncio
import secrets

import pytest

from penstock.node.coordinators.transaction.states import InitProducerEvent
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import transaction_service_pb2 as pb
from tests.node.coordinators.transaction.test_coordinator import P0, Node
from tests.waiting import spin_until

ID = "billing-1"


async def begin(node: Node, present: TransactionKey | None = None) -> TransactionKey:
    """As InitProducerId does."""
    return await node.coordinator.take_over(
        ID, InitProducerEvent(secrets.token_hex(8), 60_000, keeps_epoch=True), present
    )


async def reason(node: Node, present: TransactionKey) -> Reason:
    with pytest.raises(PenstockError) as refused:
        await begin(node, present)
    return refused.value.reason


@pytest.mark.parametrize("coordinator_moves", [False, True])
async def test_rule_40_a_repeated_renewal_gets_the_epoch_of_the_first(coordinator_moves: bool) -> None:
    node = await Node().active()
    kept = await begin(node)
    assert await node.coordinator.ask(node.coordinator.present(ID, kept), P0)
    await node.coordinator.finish(ID, kept, committed=False, is_kept=True)
    renewed = await begin(node, kept)
    assert renewed > kept
    if coordinator_moves:
        node.lead()
        await node.active()
    assert [await begin(node, kept), await begin(node, kept)] == [renewed, renewed]
    assert node.coordinator.present(ID, renewed) == renewed
    assert await begin(node, renewed) > renewed, "the next renewal is another one"


async def test_rule_40_a_renewal_that_waits_for_a_participant_may_be_repeated() -> None:
    node = await Node().active()
    kept = await begin(node)
    await node.coordinator.ask(kept, P0)
    await node.coordinator.finish(ID, kept, committed=True, is_kept=True)
    node.told.clear()
    await node.coordinator.ask(node.coordinator.present(ID, kept), P0)
    node.refuses[P0] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "there is no leader")
    asking = asyncio.create_task(reason(node, kept))
    await spin_until(lambda: bool(node.told))
    node.coordinator.tick(monotonic_ms() + 6_000)
    assert await asking is Reason.TRANSACTION_ENDING
    node.refuses.clear()
    node.coordinator.tick(monotonic_ms() + 20_000)
    assert await begin(node, kept) > kept


async def test_rule_40_a_producer_that_was_replaced_cannot_renew_its_epoch() -> None:
    node = await Node().active()
    kept = await begin(node)
    renewed = await begin(node, kept)
    successor = await begin(node)
    assert [await reason(node, one) for one in (kept, renewed)] == [Reason.PRODUCER_FENCED] * 2
    assert node.coordinator.present(ID, successor) == successor


async def time_out(node: Node, transaction: TransactionKey) -> None:
    """The transaction is open for too long."""
    assert await node.coordinator.ask(transaction, P0) is TransactionRegistrationStatus.REGISTERED
    node.coordinator.tick(monotonic_ms() + 60_000)
    await spin_until(lambda: node.coordinator.summaries()[0].state == pb.TRANSACTION_STATE_EMPTY)


@pytest.mark.parametrize("coordinator_moves", [False, True])
async def test_rule_40_a_producer_may_renew_its_epoch_after_an_abort_that_it_did_not_ask_for(
    coordinator_moves: bool,
) -> None:
    node = await Node().active()
    kept = await begin(node)
    for _ in range(2):
        await node.coordinator.ask(node.coordinator.present(ID, kept), P0)
        await node.coordinator.finish(ID, kept, committed=True, is_kept=True)
    await time_out(node, node.coordinator.present(ID, kept))
    if coordinator_moves:
        node.lead()
        await node.active()
    renewed = await begin(node, kept)
    assert await begin(node, kept) == renewed, "the request comes twice"
    await time_out(node, node.coordinator.present(ID, renewed))
    again = await begin(node, renewed)
    assert node.coordinator.present(ID, again) == again
    assert await reason(node, kept) is Reason.PRODUCER_FENCED, "a late copy of the first renewal"
    assert node.coordinator.present(ID, again) == again


@pytest.mark.parametrize("last_epoch", [32_766, 1])
async def test_rule_40_so_may_one_whose_epoch_rises(last_epoch: int) -> None:
    """It names the aborted transaction, which may have had the last epoch of its producer id."""
    node = Node()
    node.lead(last_epoch)
    await node.active()
    first = await begin(node)
    await node.coordinator.ask(first, P0)
    second = (await node.coordinator.finish(ID, first, committed=True, is_kept=False)).following
    await time_out(node, second)
    renewed = await begin(node, second)
    assert await begin(node, second) == renewed
    await node.coordinator.ask(renewed, P0)
    following = (await node.coordinator.finish(ID, renewed, committed=True, is_kept=False)).following
    assert await begin(node, second) == following, "a late copy changes nothing"
    assert await begin(node, following) > following
    assert await reason(node, second) is Reason.PRODUCER_FENCED


@pytest.mark.parametrize("epoch_rises", [False, True])
async def test_rule_40_after_a_successor_has_begun_its_predecessor_stays_fenced(epoch_rises: bool) -> None:
    node = await Node().active()
    named = await begin(node)
    if epoch_rises:
        named = (await node.coordinator.finish(ID, named, committed=True, is_kept=False)).following
    await time_out(node, named)
    successor = await begin(node)
    assert await reason(node, named) is Reason.PRODUCER_FENCED
    await time_out(node, successor)
    assert await reason(node, named) is Reason.PRODUCER_FENCED
    assert await begin(node, successor) > successor


async def test_a_producer_that_keeps_its_epoch_goes_on_when_it_has_noticed_the_abort() -> None:
    """Until then, nothing of it gets into the next transaction."""
    node = await Node().active()
    kept = await begin(node)
    await time_out(node, kept)
    for _ in range(2):
        with pytest.raises(PenstockError) as refused:
            await node.coordinator.find_present(ID, kept)
        assert refused.value.reason is Reason.TRANSACTION_ABORTED
        with pytest.raises(PenstockError) as refused:
            await node.coordinator.finish(ID, kept, committed=True, is_kept=True)
        assert refused.value.reason is Reason.TRANSACTION_ABORTED
        assert "timeout" in refused.value.message
    await node.coordinator.finish(ID, kept, committed=False, is_kept=True)
    present = node.coordinator.present(ID, kept)
    assert present > kept
    assert (await node.coordinator.find_present(ID, kept)).committed_since == present.producer_epoch
    await node.coordinator.ask(present, P0)
    await node.coordinator.finish(ID, kept, committed=True, is_kept=True)
    assert node.told[-1] == (present, P0, True)


async def test_a_producer_that_aborts_while_others_abort_its_transaction_goes_on() -> None:
    node = await Node().active()
    kept = await begin(node)
    await node.coordinator.ask(kept, P0)
    node.refuses[P0] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "there is no leader")
    node.coordinator.tick(monotonic_ms() + 60_000)
    await spin_until(lambda: bool(node.told))
    ending = asyncio.create_task(node.coordinator.finish(ID, kept, committed=False, is_kept=True))
    await asyncio.sleep(0)
    node.refuses.clear()
    node.coordinator.tick(monotonic_ms() + 4_000)
    await ending
    assert node.coordinator.present(ID, kept) > kept


async def test_a_producer_whose_id_has_expired_gets_a_new_producer_id() -> None:
    node = await Node().active()
    kept = await begin(node)
    node.wall_ms += 10_000
    node.coordinator.tick(monotonic_ms() + 60_000)
    await spin_until(lambda: not node.coordinator.summaries())
    renewed = await begin(node, kept)
    assert renewed.producer_id != kept.producer_id
    assert await begin(node, kept) == renewed
    await begin(node)
    assert await reason(node, kept) is Reason.PRODUCER_FENCED


async def test_the_end_of_the_next_transaction_does_not_change_a_decision() -> None:
    """The end of a transaction is written with the next record. If the coordinator moves before, all are told again."""
    node = await Node().active()
    kept = await begin(node)
    await node.coordinator.ask(kept, P0)
    await node.coordinator.finish(ID, kept, committed=True, is_kept=True)
    node.refuses[P0] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "there is no leader")
    node.lead()
    await node.active()
    with pytest.raises(PenstockError) as refused:
        await node.coordinator.finish(ID, kept, committed=False, is_kept=True)
    assert refused.value.reason is Reason.TRANSACTION_ENDING


async def test_the_end_of_a_producers_transaction_is_not_taken_for_that_of_its_predecessor() -> None:
    """A new coordinator does not know that the predecessor's transaction has ended everywhere."""
    node = await Node().active()
    await node.coordinator.ask(await begin(node), P0)
    kept = await begin(node)
    node.refuses[P0] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "there is no leader")
    node.lead()
    await node.active()
    # As a task, so that the participant's refusal arrives first: wait_for makes none.
    finishing = asyncio.create_task(node.coordinator.finish(ID, kept, committed=False, is_kept=True))
    with pytest.raises(PenstockError) as refused:
        await asyncio.wait_for(finishing, 10)
    assert refused.value.reason is Reason.TRANSACTION_ENDING
    node.refuses.clear()
    node.told.clear()
    node.coordinator.tick(monotonic_ms() + 20_000)
    await spin_until(lambda: bool(node.told))
    await asyncio.sleep(0)  # the participant's answer
    ended = await node.coordinator.finish(ID, kept, committed=False, is_kept=True)
    assert ended.following > kept


async def test_rule_34_a_replaced_coordinator_refuses_nobody_for_good() -> None:
    """It does not know the producer that has begun at its successor."""
    node = await Node().active()
    replaced = node.coordinator
    kept = await begin(node)
    assert (await replaced.find_present(ID, kept)).transaction == kept
    node.partition.commits_at_once = False
    asking = asyncio.create_task(replaced.find_present(ID, TransactionKey(kept.producer_id, 9)))
    await spin_until(lambda: bool(node.partition.under_way))
    node.partition.lose()
    with pytest.raises(PenstockError) as refused:
        await asking
    assert refused.value.reason is Reason.LEADER_NOT_AVAILABLE


async def test_rule_34_the_present_coordinator_refuses_who_was_replaced() -> None:
    node = await Node().active()
    kept = await begin(node)
    with pytest.raises(PenstockError) as refused:
        await node.coordinator.find_present(ID, TransactionKey(kept.producer_id, 9))
    assert refused.value.reason is Reason.PRODUCER_FENCED
