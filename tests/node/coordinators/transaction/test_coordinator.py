"""The coordinator of transactions on a partition in memory: what clients, participants and operators see."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any, cast
from unittest import mock

import pytest

from penstock.node.coordinators.internal_log import log
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.internal_log.local_coordinators import CoordinatorHostNode
from penstock.node.coordinators.transaction import coordinator as coordinator_module
from penstock.node.coordinators.transaction.coordinator import (
    TransactionCoordinator,
    TransactionCoordinatorDependencies,
)
from penstock.node.coordinators.transaction.core import EXPIRED_AT_ONCE, LARGEST_KEPT_MS
from penstock.node.coordinators.transaction.local_coordinators import LocalTransactionCoordinators
from penstock.node.partitions import Partition
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.transaction_ports import (
    Participant,
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrationStatus,
)
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TRANSACTIONS_TOPIC, MetadataImage, PartitionInfo, TopicInfo
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.storage import PartitionKey
from penstock.v1 import transaction_service_pb2 as pb
from tests.mutation import Edit
from tests.node.coordinators.transaction.played_partition import PlayedPartition
from tests.waiting import spin_until

TRANSACTIONS, ORDERS = bytes(15) + b"x", bytes(15) + b"o"
KEY = PartitionKey(TRANSACTIONS, 3)
P0, P1, GROUP = PartitionKey(ORDERS, 0), PartitionKey(ORDERS, 1), TransactionGroupParticipant("billing")
COMMIT, ABORT = pb.TRANSACTION_OUTCOME_COMMIT, pb.TRANSACTION_OUTCOME_ABORT


def topic(topic_id: bytes, name: str, partitions: int) -> TopicInfo:
    infos = tuple(PartitionInfo(index, (1,), (1,), (), 1, 7, 0, 1) for index in range(partitions))
    return TopicInfo(topic_id, name, TopicConfig(), infos, internal=name.startswith("__"))


class Node:
    """A coordinator and its surroundings. Participants are told, and show the end when the test says so."""

    def __init__(self) -> None:
        topics = [topic(TRANSACTIONS, TRANSACTIONS_TOPIC, 16), topic(ORDERS, "orders", 4)]
        self.image = MetadataImage(
            topics={one.topic_id: one for one in topics}, topic_ids={one.name: one.topic_id for one in topics}
        )
        self.partition = PlayedPartition(KEY)
        self.told: list[tuple[TransactionKey, Participant, bool]] = []
        self.refuses: dict[Participant, PenstockError] = {}
        self.producer_ids = iter(range(1_003, 10_000, 16))
        self.wall_ms = 1_000_000
        self.is_trusted = True
        self.coordinator = self.lead()

    def lead(self, last_epoch: int = 32_766, **settings: Any) -> TransactionCoordinator:
        dependencies = TransactionCoordinatorDependencies(
            1,
            lambda: self.image,
            self._send_end,
            self._new_producer_id,
            RetentionClock(lambda: self.wall_ms, lambda: self.is_trusted),
            expiry_ms=1_000,
            last_epoch=last_epoch,
            **settings,
        )
        self.coordinator = TransactionCoordinator(
            cast("Partition", self.partition), self.partition.leader_epoch, dependencies
        )
        return self.coordinator

    async def _new_producer_id(self, remainder: int, partitions: int) -> int:
        producer_id = next(self.producer_ids)
        return producer_id - producer_id % partitions + remainder

    def _send_end(
        self,
        transaction: TransactionKey,
        participant: Participant,
        committed: bool,
        done: Callable[[PenstockError | None], None],
    ) -> None:
        self.told.append((transaction, participant, committed))
        asyncio.get_running_loop().call_soon(done, self.refuses.get(participant))

    async def active(self) -> Node:
        await spin_until(lambda: self.coordinator.state is CoordinatorState.ACTIVE)
        return self

    async def init(self, instance_id: str = "a", takeover: int | None = None) -> TransactionKey:
        request = pb.InitTransactionsRequest(transactional_id="billing-1", instance_id=instance_id, takeover=takeover)
        response = await self.coordinator.init(request)
        return TransactionKey(response.producer_id, response.producer_epoch)

    async def end(self, transaction: TransactionKey, outcome: pb.TransactionOutcome = COMMIT) -> TransactionKey:
        response = await self.coordinator.end(
            pb.EndTransactionRequest(
                transactional_id="billing-1",
                producer_id=transaction.producer_id,
                producer_epoch=transaction.producer_epoch,
                outcome=outcome,
            )
        )
        return TransactionKey(response.producer_id, response.producer_epoch)


async def test_a_transaction_is_committed_in_all_its_participants() -> None:
    node = await Node().active()
    first = await node.init()
    assert first.producer_id % 16 == KEY.partition
    standings = await asyncio.gather(*(node.coordinator.ask(first, one) for one in (P0, P1, GROUP)))
    assert standings == [TransactionRegistrationStatus.REGISTERED] * 3
    following = await node.end(first)
    assert following == TransactionKey(first.producer_id, first.producer_epoch + 1)
    assert node.told == [(first, one, True) for one in (P0, P1, GROUP)]


async def test_the_log_names_a_transaction_with_too_many_partitions(caplog: pytest.LogCaptureFixture) -> None:
    """Kafka's clients hear only INVALID_TXN_STATE."""
    node = await Node().active()
    node.image = replace(node.image, topics={**node.image.topics, ORDERS: topic(ORDERS, "orders", 1_001)})
    first = await node.init()
    await asyncio.gather(*(node.coordinator.ask(first, PartitionKey(ORDERS, index)) for index in range(1_000)))
    assert caplog.messages == []
    assert await node.coordinator.ask(first, PartitionKey(ORDERS, 1_000)) is TransactionRegistrationStatus.ABORTED
    await node.end(first, ABORT)
    assert caplog.messages == [
        (
            "a transaction of 'billing-1' is aborted, as it has more than 1000 partitions and groups: "
            "commit more often, or divide the partitions among more producers"
        )
    ]


async def test_the_largest_transaction_is_counted_for_a_while_after_its_end(monkeypatch: pytest.MonkeyPatch) -> None:
    node = await Node().active()
    first = await node.init()
    await asyncio.gather(*(node.coordinator.ask(first, one) for one in (P0, P1, GROUP)))
    await node.end(first, ABORT)
    await node.init()
    assert str(node.coordinator.counts()[1]).startswith("a transaction of 'billing-1' has 3 of at most 1000 partitions")
    later_ms = coordinator_module.monotonic_ms() + LARGEST_KEPT_MS
    monkeypatch.setattr(coordinator_module, "monotonic_ms", lambda: later_ms)
    assert node.coordinator.counts()[1].used == 0


async def test_nothing_is_answered_before_the_log_is_read() -> None:
    node = Node()
    with pytest.raises(PenstockError) as refused:
        await node.init()
    assert refused.value.reason is Reason.COORDINATOR_LOADING
    assert await node.coordinator.ask(TransactionKey(3, 0), P0) is TransactionRegistrationStatus.UNKNOWN


async def test_another_coordinator_goes_on_with_the_log() -> None:
    node = await Node().active()
    first = await node.init()
    await node.coordinator.ask(first, P0)
    node.refuses[P0] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "no replica can lead")
    ending = asyncio.ensure_future(node.end(first))
    await spin_until(lambda: bool(node.told))
    node.coordinator.close(PenstockError(Reason.NOT_COORDINATOR, "moved"))
    assert await ending == TransactionKey(first.producer_id, 1)  # the decision is final
    node.refuses.clear()
    node.lead()
    await node.active()
    assert await node.end(first) == TransactionKey(first.producer_id, 1)
    assert node.told == [(first, P0, True)] * 2


async def test_a_record_of_unknown_outcome_ends_the_coordinators_service() -> None:
    node = await Node().active()
    first = await node.init()
    await node.coordinator.ask(first, P0)
    node.partition.commits_at_once = False
    ending = asyncio.ensure_future(node.end(first))
    waiting = node.coordinator.ask(first, P1)
    await spin_until(lambda: bool(node.partition.under_way))
    node.partition.lose()
    with pytest.raises(PenstockError) as unknown:
        await ending
    assert unknown.value.reason is Reason.OUTCOME_UNKNOWN
    assert await waiting is TransactionRegistrationStatus.UNKNOWN
    assert node.coordinator.state is CoordinatorState.CLOSED
    assert not node.told
    with pytest.raises(PenstockError) as closed:
        await node.end(first)
    assert closed.value.reason is Reason.LEADER_NOT_AVAILABLE


async def test_a_coordinator_that_closes_while_it_writes_does_not_know_the_outcome() -> None:
    node = await Node().active()
    first = await node.init()
    node.partition.commits_at_once = False
    ending = asyncio.ensure_future(node.end(first))
    await spin_until(lambda: bool(node.partition.under_way))
    node.coordinator.close(PenstockError(Reason.NOT_COORDINATOR, "moved"))
    with pytest.raises(PenstockError) as unknown:
        await ending
    assert unknown.value.reason is Reason.OUTCOME_UNKNOWN
    node.partition.commit()  # is ignored by the coordinator, and found by the next one
    node.partition.commits_at_once = True
    node.lead()
    await node.active()
    assert await node.end(first) == TransactionKey(first.producer_id, 1)


async def test_a_call_that_is_cancelled_can_be_repeated() -> None:
    node = await Node().active()
    first = await node.init()
    await node.coordinator.ask(first, P0)
    node.partition.commits_at_once = False
    ending = asyncio.ensure_future(node.end(first))
    await spin_until(lambda: bool(node.partition.under_way))
    ending.cancel()
    with pytest.raises(asyncio.CancelledError):
        await ending
    node.partition.commit()  # it was under way already
    assert await node.end(first) == TransactionKey(first.producer_id, 1)
    assert node.told == [(first, P0, True)]


async def test_a_question_for_another_coordinator_is_not_answered() -> None:
    node = await Node().active()
    assert (
        await node.coordinator.ask(TransactionKey(16 + KEY.partition, 0), P0) is TransactionRegistrationStatus.ABORTED
    )
    assert (
        await node.coordinator.ask(TransactionKey(16 + KEY.partition + 1, 0), P0)
        is TransactionRegistrationStatus.UNKNOWN
    )


async def test_a_node_whose_metadata_may_be_behind_calls_no_id_unknown() -> None:
    """Its producer would take a transaction for lost that may be committed, and repeat it."""

    def check_serving() -> None:
        raise PenstockError(Reason.NOT_SERVING, "no contact with the controller")

    unused: Any = None
    coordinators = LocalTransactionCoordinators(
        CoordinatorHostNode(1, MetadataImage, unused, check_serving, unused), unused
    )
    with pytest.raises(PenstockError) as caught:
        coordinators.find("billing-1")
    assert caught.value.reason is Reason.NOT_SERVING
    with pytest.raises(PenstockError) as caught:
        coordinators.of_transaction(TransactionKey(1_003, 0))
    assert caught.value.reason is Reason.LEADER_NOT_AVAILABLE


async def test_a_transaction_whose_topic_is_deleted_ends() -> None:
    node = await Node().active()
    first = await node.init()
    await node.coordinator.ask(first, P0)
    node.refuses[P0] = PenstockError(Reason.UNKNOWN_TOPIC, "deleted")
    ending = asyncio.ensure_future(node.end(first))
    await spin_until(lambda: bool(node.told))
    old = node.image
    node.image = replace(old, topics={TRANSACTIONS: old.topics[TRANSACTIONS]})
    node.coordinator.on_image(old, node.image)
    assert await ending == TransactionKey(first.producer_id, 1)


async def test_a_commit_waits_until_this_node_knows_the_topics_that_it_names() -> None:
    """Otherwise a new topic would count as deleted, and its part of the transaction be aborted."""
    node = Node()
    node.coordinator.close(PenstockError(Reason.NOT_COORDINATOR, "moved"))
    known, arrives = replace(node.image, version=2), False
    node.image = replace(known, version=1, topics={TRANSACTIONS: known.topics[TRANSACTIONS]})

    async def await_metadata(version: int) -> None:
        assert version == known.version
        if not arrives:
            raise TimeoutError
        node.image = known

    node.lead(await_metadata=await_metadata)
    first = await (await node.active()).init()
    request = pb.EndTransactionRequest(
        transactional_id="billing-1", producer_id=first.producer_id, outcome=COMMIT, metadata_version=known.version
    )
    request.partitions.add(topic_id=ORDERS, partition=0)
    with pytest.raises(PenstockError) as caught:
        await node.coordinator.end(request)
    assert caught.value.reason is Reason.METADATA_BEHIND
    arrives = True
    await node.coordinator.end(request)
    assert node.told == [(first, P0, True)]


async def test_operators_see_who_does_not_show_a_decision() -> None:
    node = await Node().active()
    first = await node.init()
    for participant in (GROUP, P1, P0):
        await node.coordinator.ask(first, participant)
    node.wall_ms += 2_000
    node.refuses[P1] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "no replica can lead")
    aborting = asyncio.ensure_future(node.coordinator.abort("billing-1"))
    await spin_until(lambda: len(node.told) == 3)
    await asyncio.sleep(0)
    [summary] = node.coordinator.summaries()
    assert (summary.transactional_id, summary.state) == ("billing-1", pb.TRANSACTION_STATE_ABORTING)
    assert (summary.duration.seconds, summary.timeout.seconds) == (2, 60)
    assert (summary.coordinator, summary.participants) == (1, 3)
    described = node.coordinator.describe("billing-1")
    assert described.transaction == summary
    assert described.cause == "an operator aborted it"
    participants = [(one.topic, one.partition, one.group_id, one.ended) for one in described.participants]
    assert participants == [("orders", 0, "", True), ("orders", 1, "", False), ("", 0, "billing", True)]
    assert described.participants[1].error.message == "no replica can lead"
    node.coordinator.tick(monotonic_ms() + 1_000)
    assert not (await aborting).visible


async def test_an_abort_without_a_transaction_does_nothing() -> None:
    node = await Node().active()
    with pytest.raises(PenstockError) as unknown:
        await node.coordinator.abort("billing-1")
    assert unknown.value.reason is Reason.UNKNOWN_TRANSACTIONAL_ID
    first = await node.init()
    assert (await node.coordinator.abort("billing-1")).visible
    assert await node.init() == first


async def test_ids_that_are_not_used_are_forgotten_by_a_trusted_clock() -> None:
    node = await Node().active()
    await node.init()
    node.wall_ms += 1_000
    node.is_trusted = False
    node.coordinator.tick(monotonic_ms())
    await asyncio.sleep(0)
    assert node.coordinator.summaries()
    node.is_trusted = True
    node.coordinator.tick(monotonic_ms())
    await spin_until(lambda: not node.coordinator.summaries())


async def test_many_ids_are_forgotten_in_portions_tick_after_tick() -> None:
    node = await Node().active()
    for number in range(2 * EXPIRED_AT_ONCE + 1):
        await node.coordinator.init(pb.InitTransactionsRequest(transactional_id=f"t{number}", instance_id="a"))
    node.wall_ms += 1_000
    for left in (EXPIRED_AT_ONCE + 1, 1, 0):
        node.coordinator.tick(monotonic_ms())
        await spin_until(lambda left=left: len(node.coordinator.summaries()) == left)


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"transactional_id": ""}, Reason.INVALID_TRANSACTIONAL_ID),
        ({"transactional_id": "x" * 250}, Reason.INVALID_TRANSACTIONAL_ID),
        ({"instance_id": ""}, Reason.INVALID_ARGUMENT),
        ({"instance_id": "x" * 250}, Reason.INVALID_ARGUMENT),
        ({"timeout": timedelta(minutes=15, milliseconds=1)}, Reason.INVALID_ARGUMENT),
        ({"timeout": timedelta()}, Reason.INVALID_ARGUMENT),
        ({"timeout": timedelta(seconds=-1)}, Reason.INVALID_ARGUMENT),
    ],
)
async def test_a_program_that_starts_wrongly_is_refused(fields: dict, reason: Reason) -> None:
    node = await Node().active()
    with pytest.raises(PenstockError) as refused:
        await node.coordinator.init(
            pb.InitTransactionsRequest(**{"transactional_id": "billing-1", "instance_id": "a"} | fields)
        )
    assert refused.value.reason is reason


async def test_an_end_must_say_how() -> None:
    node = await Node().active()
    first = await node.init()
    with pytest.raises(PenstockError) as refused:
        await node.end(first, pb.TRANSACTION_OUTCOME_UNSPECIFIED)
    assert refused.value.reason is Reason.INVALID_ARGUMENT


async def test_a_transaction_stays_open_for_as_long_as_the_node_allows() -> None:
    node = await Node().active()
    request = pb.InitTransactionsRequest(transactional_id="billing-1", instance_id="a", timeout={"seconds": 7_200})
    with pytest.raises(PenstockError, match=r"above the 900000 ms .* raise limits\.transaction_max_timeout_ms"):
        await node.coordinator.init(request)
    node.lead(max_timeout_ms=7_200_000)
    await node.active()
    begun = await node.coordinator.init(request)
    transaction = TransactionKey(begun.producer_id, begun.producer_epoch)
    await node.coordinator.ask(transaction, P0)
    node.wall_ms += 7_000_000  # far beyond the expiry of ids
    node.coordinator.tick(node.coordinator.began_ms + 7_000_000)
    await node.end(transaction)
    assert node.told == [(transaction, P0, True)]


# ---- records of the log are lost (rule 77)


async def committing_with_a_gap() -> tuple[Node, TransactionKey]:
    """A commit that P1 does not show yet, two more ids before it, and a log that has lost all of them."""
    node = await Node().active()
    for name in ("one", "other"):
        await node.coordinator.init(pb.InitTransactionsRequest(transactional_id=name, instance_id="a"))
    first = await node.init()
    await node.coordinator.ask(first, P1)
    node.refuses[P1] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "its node is down")
    ending = asyncio.ensure_future(node.end(first))
    await spin_until(lambda: bool(node.told))
    ending.cancel()
    partition = node.partition
    partition.batches = [one._replace(header=one.header._replace(record_count=0)) for one in partition.batches]
    partition.has_new_gap = True
    return node, first


async def tick(node: Node, now_ms: int) -> None:
    """Tick, and let the loop do all that follows from it."""
    node.coordinator.tick(now_ms)
    for _ in range(20):
        await asyncio.sleep(0)


async def test_a_decision_whose_record_is_lost_reaches_the_next_coordinator() -> None:
    node, first = await committing_with_a_gap()
    node.partition.refuses = PenstockError(Reason.NOT_ENOUGH_REPLICAS, "for a moment")
    await tick(node, 0)
    node.partition.refuses = None
    with mock.patch.object(log, "BATCH_RECORDS", 2):
        await tick(node, 0)
    assert [one.header.record_count for one in node.partition.batches if one.header.record_count] == [2, 1]
    node.coordinator.close(PenstockError(Reason.NOT_COORDINATOR, "moved"))
    node.told.clear()
    node.lead()
    await node.active()
    assert node.told == [(first, P1, True)]
    assert len(node.coordinator.summaries()) == 3


async def test_a_transaction_that_ends_while_it_is_written_again_stays_ended() -> None:
    node, _ = await committing_with_a_gap()
    node.partition.commits_at_once = False
    await tick(node, 0)
    node.refuses.clear()
    await tick(node, monotonic_ms() + 60_000)
    node.partition.commit()
    assert not node.coordinator.unfinished()


NOTICED = {
    # Rule 77: a table is not written again once a batch of it was refused.
    "not written again after a refusal": (
        Edit(log._Restatement, "on_result", "has_new_gap = True", "has_new_gap = False"),
        test_a_decision_whose_record_is_lost_reaches_the_next_coordinator,
    ),
    # Rule 77: the table applies what was written again.
    "applied again": (
        Edit(
            log._Restatement, "build", "view.add_to_log(record)", "view.add_to_log(record); view.records.append(record)"
        ),
        test_a_transaction_that_ends_while_it_is_written_again_stays_ended,
    ),
}


@pytest.mark.parametrize("name", NOTICED)
async def test_a_mutant_is_noticed(name: str) -> None:
    edit, test = NOTICED[name]
    with edit.apply(), pytest.raises(AssertionError):
        await test()


async def test_rule_130_a_reader_hears_of_a_commit_from_its_decision_until_its_end_and_registers_nothing() -> None:
    node = await Node().active()
    transaction = await node.init()
    has_committed = node.coordinator.has_committed
    assert await node.coordinator.ask(transaction, P0) is TransactionRegistrationStatus.REGISTERED
    assert [has_committed(transaction, one) for one in (P0, P1)] == [False, False]
    node.refuses[P0] = PenstockError(Reason.LEADER_NOT_AVAILABLE, "no leader")
    ending = asyncio.create_task(node.end(transaction))
    await spin_until(lambda: node.told)
    assert [has_committed(transaction, one) for one in (P0, P1)] == [True, False]
    node.refuses.clear()
    await spin_until(lambda: node.coordinator.tick(monotonic_ms() + 60_000) or not node.coordinator.unfinished())
    assert [has_committed(one, P0) for one in (transaction, TransactionKey(19, 0))] == [None, None]
    aborted = await ending
    await node.coordinator.ask(aborted, P0)
    node.refuses[P0], node.told = PenstockError(Reason.LEADER_NOT_AVAILABLE, "no leader"), []
    await node.coordinator.ask(aborted, P0, "a cause")
    assert has_committed(aborted, P0) is False
