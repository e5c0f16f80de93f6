"""Offsets inside transactions: how a group's coordinator stages and settles them, and whom it asks."""

import asyncio
from dataclasses import replace

import pytest

from penstock.node.coordinators.group.offsets import staging_rules
from penstock.node.coordinators.group.offsets.records import (
    OffsetCommitRecord,
    StagedOffsetsRecord,
    StagedTransactionOffsets,
)
from penstock.node.coordinators.group.offsets.staging_rules import ASK_AGAIN_MS, ASK_NAMED_MS
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition
from tests.node.coordinators.group.offsets.staging_stand import GROUP, IMAGE, OTHER, TOPIC, Stand, reasons, turn

FIRST, SECOND, THIRD = (TransactionKey(16, epoch) for epoch in (3, 4, 5))
FULL = PenstockError(Reason.NOT_ENOUGH_REPLICAS, "no")
P0, P1 = GroupPartition(TOPIC, 0), GroupPartition(TOPIC, 1)


async def test_rule_33_staged_offsets_are_acknowledged_when_they_are_committed_and_the_group_is_registered() -> None:
    stand = Stand()
    first = stand.stage(FIRST, {0: 5})
    assert (
        stand.registrar.answer(TransactionRegistrationStatus.REGISTERED) == FIRST
    )  # it is asked while the append is under way
    await turn()
    assert not first.done()
    await stand.settle()
    assert reasons(first) == [None]
    other = stand.stage(TransactionKey(32, 0), {1: 5})
    await stand.settle()
    assert not other.done()
    stand.registrar.answer(TransactionRegistrationStatus.REGISTERED)
    assert reasons(other) == [None]
    assert stand.committed() == {}


async def test_a_commit_makes_them_plain_commits_and_an_abort_drops_them() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    await stand.staged(FIRST, {1: 6})
    ended = stand.end(FIRST, committed=True)
    *commits, last = await stand.settle()
    assert [(type(one), one.partition) for one in commits if isinstance(one, OffsetCommitRecord)] == [
        (OffsetCommitRecord, P0),
        (OffsetCommitRecord, P1),
    ]
    assert isinstance(last, StagedOffsetsRecord)  # the fence comes last
    assert last.staged is not None
    assert (last.staged.ended, last.staged.offsets) == (True, ())
    await ended
    assert stand.committed() == {0: 5, 1: 6}
    await stand.staged(SECOND, {0: 7})
    aborted = stand.end(SECOND, committed=False)
    assert len(await stand.settle()) == 1
    await aborted
    assert stand.committed() == {0: 5, 1: 6}


@pytest.mark.parametrize("replaced", [False, True])
async def test_many_offsets_are_committed_in_parts_and_are_in_flight_until_the_last_one(
    monkeypatch: pytest.MonkeyPatch, replaced: bool
) -> None:
    """Also if another coordinator goes on in the middle. The fence is in the last part."""
    monkeypatch.setattr(staging_rules, "END_OFFSETS", 2)
    stand = Stand()
    offsets = dict.fromkeys(range(5), 5)
    await stand.staged(FIRST, offsets)
    ended = stand.end(FIRST, committed=True)
    assert [type(one) for one in await stand.settle()] == [OffsetCommitRecord] * 2
    assert stand.committed() == {0: 5, 1: 5}
    if replaced:
        ended.cancel()
        stand = Stand(stand.table)
        ended = stand.end(FIRST, committed=True)
        assert len(await stand.settle()) == 2
    assert len(await stand.settle()) == 2
    assert all(GroupPartition(TOPIC, partition) in stand.in_flight for partition in offsets)
    assert not ended.done()
    assert [type(one) for one in await stand.settle()] == [OffsetCommitRecord, StagedOffsetsRecord]
    await ended
    assert stand.committed() == offsets
    assert not stand.in_flight


async def test_what_is_staged_again_while_the_end_is_written_is_committed_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(staging_rules, "END_OFFSETS", 1)
    stand = Stand()
    await stand.staged(FIRST, {0: 5, 1: 5}, sequence=1)
    ended = stand.end(FIRST, committed=True)
    await turn()
    again = stand.stage(FIRST, {0: 6, 1: 5}, sequence=2)
    while not ended.done():
        await stand.settle()
    assert again.done()
    assert stand.committed() == {0: 6, 1: 5}
    assert not stand.in_flight


async def test_rule_39_what_comes_after_the_end_is_refused_by_the_log_also_at_the_next_coordinator() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    ended = stand.end(FIRST, committed=True)
    await stand.settle()
    await ended
    for coordinator in (stand, Stand(stand.table)):
        late = coordinator.stage(FIRST, {0: 5})
        await turn()
        assert reasons(late) == [Reason.TRANSACTION_OVER]
        assert coordinator.appends == []
        assert not coordinator.in_flight


async def test_rule_36_an_end_may_be_repeated_and_is_answered_when_the_log_shows_it() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    first, second = (stand.end(FIRST, committed=True) for _ in range(2))
    await turn()
    assert not first.done()
    assert not second.done()
    await stand.settle()
    await first
    await second
    await stand.end(FIRST, committed=True)
    assert stand.appends == []


async def test_rule_36_where_nothing_is_staged_only_who_can_still_commit_answers() -> None:
    """A replaced coordinator lacks what was staged. If it said that there is nothing to end, it would stay staged."""
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    unknown = TransactionKey(48, 0)
    for transaction in (unknown, unknown._replace(producer_epoch=1)):
        ended = stand.end(transaction, committed=True)
        await turn()
        assert not ended.done()
        await stand.settle()
        await ended
        await stand.end(transaction, committed=True)
    late = stand.stage(unknown, {1: 5})
    await turn()
    assert reasons(late) == [Reason.TRANSACTION_OVER]


async def test_an_end_that_cannot_be_written_is_told_and_the_decision_is_asked_for_again() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    stand.refuse_append = FULL
    with pytest.raises(PenstockError) as caught:
        await stand.end(FIRST, committed=True)
    assert caught.value.reason is Reason.NOT_ENOUGH_REPLICAS
    assert P0 in stand.in_flight
    stand.refuse_append = None
    stand.tick()
    assert stand.registrar.answer(TransactionRegistrationStatus.COMMITTED) == FIRST
    await stand.settle()
    assert stand.committed() == {0: 5}
    assert not stand.in_flight


async def test_rule_33_a_group_that_the_producer_names_is_not_registered_first() -> None:
    stand = Stand()
    answer = stand.stage(FIRST, {0: 5}, is_named=True)
    await stand.settle()
    assert reasons(answer) == [None]
    stand.tick(ASK_NAMED_MS - 1_000)
    assert not stand.registrar.asked
    stand.tick(ASK_NAMED_MS)  # its program may be gone
    assert stand.registrar.answer(TransactionRegistrationStatus.ABORTED) == FIRST
    await stand.settle()
    assert not stand.in_flight


async def test_rule_42_the_transaction_of_a_removed_member_is_aborted_also_if_its_group_will_be_named() -> None:
    stand = Stand()
    stand.stage(FIRST, {0: 5}, is_named=True)
    await stand.settle()
    stand.removed = {"m": "was silent for too long"}
    stand.tick()
    assert [transaction for transaction, _ in stand.registrar.aborts] == [FIRST]


async def test_rule_37_the_next_transaction_waits_for_the_end_of_the_former_one() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    early = stand.stage(SECOND, {0: 6})
    assert stand.registrar.answer(TransactionRegistrationStatus.REGISTERED) == SECOND
    await turn()
    assert reasons(early) == [Reason.TRANSACTION_ENDING]
    stand.tick()
    assert stand.registrar.answer(TransactionRegistrationStatus.ABORTED) == FIRST  # its end was not told yet
    await stand.settle()
    await stand.staged(SECOND, {0: 6})


async def test_the_end_of_a_later_transaction_waits_for_an_earlier_one_that_is_still_open() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    with pytest.raises(PenstockError) as caught:
        await stand.end(THIRD, committed=False)
    assert caught.value.reason is Reason.TRANSACTION_ENDING


async def test_rule_31_staged_offsets_are_in_flight_until_their_end_is_committed() -> None:
    stand = Stand()
    answer = stand.stage(FIRST, {0: 5})
    assert P0 in stand.in_flight
    await stand.settle()
    assert P0 in stand.in_flight
    stand.registrar.answer(TransactionRegistrationStatus.REGISTERED)
    assert answer.done()
    await stand.staged(FIRST, {0: 6, 1: 1}, sequence=2)
    ended = stand.end(FIRST, committed=True)
    await turn()
    assert P0 in stand.in_flight
    await stand.settle()
    await ended
    assert not stand.in_flight


async def test_rule_31_a_coordinator_that_loads_staged_offsets_keeps_them_in_flight_and_asks() -> None:
    former = Stand()
    await former.staged(FIRST, {0: 5})
    stand = Stand(former.table)
    assert P0 in stand.in_flight
    assert stand.registrar.answer(TransactionRegistrationStatus.UNKNOWN) == FIRST
    stand.tick()
    assert stand.registrar.answer(TransactionRegistrationStatus.REGISTERED) == FIRST
    stand.tick()
    assert stand.registrar.asked == []
    stand.tick(ASK_AGAIN_MS)  # its end was never told
    assert stand.registrar.answer(TransactionRegistrationStatus.COMMITTED) == FIRST
    await stand.settle()
    assert stand.committed() == {0: 5}
    assert not stand.in_flight


async def test_a_transaction_that_is_over_is_ended_by_the_answer_to_the_first_question() -> None:
    stand = Stand()
    late = stand.stage(FIRST, {0: 5})
    stand.registrar.answer(TransactionRegistrationStatus.ABORTED)
    assert len(await stand.settle()) == 2
    assert reasons(late) == [Reason.TRANSACTION_OVER]
    assert not stand.in_flight


async def test_a_later_commit_of_the_member_stands_and_a_late_request_takes_nothing_back() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5, 1: 5}, sequence=1)
    await stand.staged(FIRST, {1: 8}, sequence=2)
    late = stand.stage(FIRST, {0: 5, 1: 5}, sequence=1)
    await stand.settle()
    assert reasons(late) == [None, Reason.STALE_COMMIT]
    stand.commit({0: 9}, sequence=3)
    await stand.settle()
    ended = stand.end(FIRST, committed=True)
    await stand.settle()
    await ended
    assert stand.committed() == {0: 9, 1: 8}


async def test_offsets_that_are_all_above_the_end_open_no_transaction(monkeypatch: pytest.MonkeyPatch) -> None:
    async def ask(partitions: list[GroupPartition]) -> dict[GroupPartition, int]:
        return dict.fromkeys(partitions, 1_000)

    monkeypatch.setattr(Stand, "_spawn", staticmethod(asyncio.ensure_future))
    stand = Stand()
    monkeypatch.setattr(stand, "ask", ask)
    answer = stand.stage(FIRST, {0: 1_001})
    await turn()
    assert reasons(answer) == [Reason.OFFSET_ABOVE_END]
    assert (stand.appends, stand.registrar.asked) == ([], [])
    assert not stand.in_flight


async def test_a_request_that_is_late_as_a_whole_opens_no_transaction() -> None:
    stand = Stand()
    stand.commit({0: 9}, sequence=2)
    await stand.settle()
    late = stand.stage(FIRST, {0: 5}, sequence=1)
    await turn()
    assert reasons(late) == [Reason.STALE_COMMIT]
    assert stand.appends == []
    assert not stand.in_flight


async def test_what_was_staged_in_a_deleted_group_holds_no_partition_of_the_next_group_of_its_name() -> None:
    """The former coordinator has failed before it could write the group's deletion."""
    former = Stand()
    await former.staged(FIRST, {0: 5})
    stand = Stand(former.table, image=replace(IMAGE, groups={}))
    stand.housekeeping.delete_orphans(stand.image)
    await stand.settle()
    stand.image = IMAGE
    await stand.end(FIRST, committed=True)
    assert stand.committed() == {}
    assert not stand.in_flight


async def test_rule_20_what_the_member_does_not_own_is_not_staged() -> None:
    stand = Stand()
    stand.refusals[P1] = PenstockError(Reason.PARTITION_NOT_OWNED, "no")
    answer = stand.stage(FIRST, {0: 5, 1: 5})
    (record,) = await stand.settle()
    stand.registrar.answer(TransactionRegistrationStatus.REGISTERED)
    assert reasons(answer) == [None, Reason.PARTITION_NOT_OWNED]
    assert isinstance(record, StagedOffsetsRecord)
    assert record.staged is not None
    assert record.staged.partitions == {P0}


async def test_rule_42_a_member_that_is_removed_loses_its_transaction() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    stand.tick()
    assert stand.registrar.aborts == []
    stand.removed = {"m": "was silent for 10 s"}
    stand.tick()
    stand.tick()
    assert stand.registrar.aborts == [(FIRST, "member 'm' of group 'g' was silent for 10 s")]
    stand.tick(ASK_AGAIN_MS)  # perhaps it was lost with its coordinator
    assert len(stand.registrar.aborts) == 2
    assert P0 in stand.in_flight  # until it has ended: the commit may have been decided before
    stand.registrar.answer(TransactionRegistrationStatus.COMMITTED)
    await stand.settle()
    assert stand.committed() == {0: 5}


async def test_the_offsets_of_a_deleted_topic_are_left_out_and_the_others_committed() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    stand.table.apply(
        StagedOffsetsRecord(GROUP, 16, stage_more(stand.table.staged.of_producer(GROUP, 16), GroupPartition(OTHER, 0)))
    )
    stand.image = replace(IMAGE, topics={TOPIC: IMAGE.topics[TOPIC]})
    stand.in_flight.began([GroupPartition(OTHER, 0)])
    ended = stand.end(FIRST, committed=True)
    await stand.settle()
    await ended
    assert {partition.topic_id for partition in stand.table.of_group(GROUP)} == {TOPIC}
    assert not stand.in_flight


def stage_more(staged: StagedTransactionOffsets | None, partition: GroupPartition) -> StagedTransactionOffsets:
    assert staged is not None
    return staged._replace(offsets=(*staged.offsets, (partition, staged.offsets[0][1])))


async def test_a_deleted_group_leaves_a_fence_for_what_was_staged() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    stand.housekeeping.delete_groups([GROUP])
    await stand.settle()
    late = stand.stage(FIRST, {0: 5})
    await turn()
    assert reasons(late) == [Reason.TRANSACTION_OVER]


async def test_a_transaction_stages_no_more_than_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(staging_rules, "STAGED_BYTES", 250)
    stand = Stand()
    await stand.staged(FIRST, {0: 5, 1: 5})
    answer = stand.stage(FIRST, {2: 5})
    await turn()
    assert reasons(answer) == [Reason.TRANSACTION_TOO_LARGE]
    await stand.staged(FIRST, {0: 6})  # what it has may change


async def test_a_leadership_that_ends_answers_who_waits_and_the_next_one_goes_on() -> None:
    stand = Stand()
    answer = stand.stage(FIRST, {0: 5})
    await stand.settle()
    gone = PenstockError(Reason.NOT_COORDINATOR, "another")
    stand.log.close(gone)
    stand.staging.close()
    stand.committer.close(gone)
    assert reasons(answer) == [Reason.OUTCOME_UNKNOWN]
    stand.registrar.answer(TransactionRegistrationStatus.ABORTED)  # too late for this one
    with pytest.raises(PenstockError) as caught:
        await stand.end(FIRST, committed=False)
    assert caught.value.reason is Reason.NOT_COORDINATOR


async def test_fences_expire() -> None:
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    ended = stand.end(FIRST, committed=False)
    (fence,) = await stand.settle()
    await ended
    assert isinstance(fence, StagedOffsetsRecord)
    assert fence.staged is not None
    stand.housekeeping.expire_fences(fence.staged.updated_ms + 999, 1_000)
    await turn()
    assert stand.appends == []
    stand.housekeeping.expire_fences(fence.staged.updated_ms + 1_000, 1_000)
    assert await stand.settle() == [StagedOffsetsRecord(GROUP, 16, None)]
    assert stand.table.staged.of_producer(GROUP, 16) is None


async def test_a_group_remembers_so_many_producers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also those whose ids were made up. The known ones go on."""
    monkeypatch.setattr(staging_rules, "MAX_GROUP_PRODUCERS", 2)
    stand = Stand()
    await stand.staged(FIRST, {0: 5})
    made_up = TransactionKey(99, 0)
    late = stand.stage(made_up, {1: 5})
    stand.registrar.answer(TransactionRegistrationStatus.ABORTED)
    await stand.settle()
    assert reasons(late) == [Reason.TRANSACTION_OVER]
    with pytest.raises(PenstockError) as refused:
        stand.stage(made_up._replace(producer_id=100), {2: 5})
    assert refused.value.reason is Reason.GROUP_FULL
    assert (stand.registrar.asked, len(stand.in_flight._counts)) == ([], 1)
    await stand.staged(FIRST, {0: 6}, sequence=2)


async def test_a_producer_that_names_no_member_may_stage_beside_members_if_the_call_allows_it() -> None:
    stand = Stand()
    stand.refusals = {P0: PenstockError(Reason.GROUP_NOT_EMPTY, "no"), P1: PenstockError(Reason.UNKNOWN_GROUP, "no")}
    strict = stand.stage(FIRST, {0: 5}, member_id="", generation=0)
    assert reasons(strict) == [Reason.GROUP_NOT_EMPTY]
    answer = stand.stage(FIRST, {0: 5, 1: 5}, member_id="", generation=0, beside_members=True)
    await stand.settle()
    stand.registrar.answer(TransactionRegistrationStatus.REGISTERED)
    assert reasons(answer) == [None, Reason.UNKNOWN_GROUP]
    assert P0 in stand.in_flight
