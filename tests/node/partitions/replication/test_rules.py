"""The rules of replication on the pure cores, one test each, named after them."""

from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.cluster.relapses import Relapses
from penstock.node.partitions.replication.epochs import LeaderEpochCache, LeaderEpochEnd, LogBounds
from penstock.node.partitions.replication.events import (
    NO_EPOCH,
    NO_LEADER,
    AppendRefusal,
    BecomeFollower,
    BecomeLeader,
    CloseReplicaSession,
    FollowerPosition,
    InvariantViolationError,
    IsrProposal,
    LeaderAndIsr,
    OpenReplicaSession,
    Output,
    Outputs,
    ProposeIsrChange,
    RefuseReplicaSession,
    ReplicaRoleEnded,
    ReplicaSessionKey,
    ReplicaSessionRefusal,
    ResendLogStart,
    ResignLeadership,
    SendDivergingEpoch,
    SendFetch,
    SendLogStartState,
    StartReplicating,
    WatermarkAdvanced,
    WriteFetchedBatches,
    WriteLeaderEpoch,
    WriteLogReset,
    WriteLogStart,
    WriteLogTruncation,
)
from penstock.node.partitions.replication.follower import FollowerCore
from penstock.node.partitions.replication.leader import FollowerProgress, LeaderCore
from penstock.node.partitions.replication.replica import ReplicaCore, ReplicaRole

A, B, C = 1, 2, 3
LAG_MS = 3_000
EPOCH = 5
SESSION = ReplicaSessionKey(10, 1, 1)


def bounds(end: int = 0, mark: int = 0, starts: tuple[tuple[int, int], ...] = (), log_start: int = 0) -> LogBounds:
    return LogBounds(LeaderEpochCache(starts or (((1, 0),) if end else ()), end), log_start, end, mark)


def view_of(isr: tuple[int, ...] = (A, B, C), partition_epoch: int = 1, **changes: Any) -> LeaderAndIsr:
    view = LeaderAndIsr(A, EPOCH, partition_epoch, (A, B, C), frozenset(isr), 10, 2)
    return view._replace(**changes)


def leader_of(log: LogBounds, isr: tuple[int, ...] = (A, B, C)) -> LeaderCore:
    return LeaderCore(A, view_of(isr), log, LAG_MS, 0)


def session(follower: int, slot: int = 1, node_epoch: int = 10) -> ReplicaSessionKey:
    return ReplicaSessionKey(node_epoch + follower, 1, slot)


def at(offset: int, last_epoch: int = 1, leader_epoch: int = EPOCH) -> FollowerPosition:
    return FollowerPosition(leader_epoch, offset, last_epoch if offset else NO_EPOCH, 0)


def join(leader: LeaderCore, follower: int, offset: int, last_epoch: int = 1) -> Outputs:
    return leader.on_open(follower, session(follower), at(offset, last_epoch))


def append(leader: LeaderCore, log: LogBounds, count: int = 1) -> None:
    """Append and make durable here."""
    leader.append_records(count)
    log.durable_end = log.log_end_offset
    leader.advance_watermark()


def proposal_in(outputs: Outputs) -> IsrProposal:
    found = [out.proposal for out in outputs if isinstance(out, ProposeIsrChange)]
    assert len(found) == 1, outputs
    return found[0]


def following(log: LogBounds) -> tuple[FollowerCore, Output]:
    follower = FollowerCore(A, EPOCH, log)
    (opened,) = follower.connect(SESSION)
    return follower, opened


def over(follower: int, slot: int = 1) -> RefuseReplicaSession:
    """The end of a session, which follows each order (rule 43)."""
    return RefuseReplicaSession(follower, session(follower, slot), ReplicaSessionRefusal.SESSION_OVER)


AGAIN = CloseReplicaSession(SESSION, retry=True, at_once=True)
"""What a follower does with each order: it opens a new session."""
NEXT = SESSION._replace(slot=2)


# ---- rules 1 to 3


def test_rule_1_truncates_to_the_divergence_point_and_not_to_hw() -> None:
    follower, _ = following(bounds(10, mark=2, starts=((1, 0), (2, 6))))
    assert follower.on_divergence(SESSION, 1, 8) == [WriteLogTruncation(EPOCH, 6), AGAIN]


@pytest.mark.parametrize(
    ("asked", "answer"),
    [
        (0, None),
        (1, LeaderEpochEnd(1, 4)),
        (2, LeaderEpochEnd(1, 4)),
        (3, LeaderEpochEnd(3, 9)),
        (9, LeaderEpochEnd(3, 9)),
    ],
)
def test_rule_2_the_lookup_answers_with_the_largest_epoch_not_above(asked: int, answer: LeaderEpochEnd | None) -> None:
    assert LeaderEpochCache(((1, 0), (3, 4)), 9).end_of(asked) == answer


@pytest.mark.parametrize(
    ("starts", "asked", "answer"),
    [([(2, 4)], 1, (1, 4)), ([], 1, (1, 9)), ([(2, 4)], 3, (2, 9)), ([(2, 4)], -1, None)],
)
def test_rule_3_an_epoch_before_all_ends_where_the_first_begins(starts, asked, answer):
    assert LeaderEpochCache(starts, 9).end_for_consumer(asked) == answer


@pytest.mark.parametrize(
    ("offset", "high_watermark", "epoch"), [(0, 9, 1), (3, 9, 1), (4, 9, 3), (9, 9, 3), (4, 4, 1), (0, 0, 1)]
)
def test_rule_3_a_position_gets_no_epoch_that_a_clean_election_can_take_away(offset, high_watermark, epoch):
    assert LeaderEpochCache(((1, 0), (3, 4)), 9).epoch_for_position(offset, high_watermark) == epoch
    assert LeaderEpochCache((), offset).epoch_for_position(offset, offset) == -1


def test_rule_2_cuts_to_the_lesser_end_and_asks_again() -> None:
    log = bounds(8, starts=((2, 0), (4, 5)))
    follower, _ = following(log)
    assert follower.on_divergence(SESSION, 3, 7) == [WriteLogTruncation(EPOCH, 5), AGAIN]
    assert follower.connect(NEXT) == []
    assert follower.on_cut(succeeded=True) == [OpenReplicaSession(NEXT, FollowerPosition(EPOCH, 5, 2, 0))]
    assert follower.on_divergence(NEXT, 1, 3) == [
        WriteLogTruncation(EPOCH, 0),
        CloseReplicaSession(NEXT, retry=True, at_once=True),
    ]


def test_rule_3_a_stale_leader_epoch_is_fenced_and_an_unknown_newer_one_waits() -> None:
    core = ReplicaCore(A, bounds(), NO_EPOCH, LAG_MS)
    core.on_view(view_of(), 10, 0)
    core.on_acted(EPOCH, bounds(), 0)
    assert core.on_open(B, session(B), at(0, leader_epoch=EPOCH - 1)) == [
        RefuseReplicaSession(B, session(B), ReplicaSessionRefusal.NOT_LEADER)
    ]
    newer = session(B, slot=2)
    assert core.on_open(B, newer, at(0, leader_epoch=EPOCH + 1)) == []
    core.on_view(view_of(partition_epoch=2, leader_epoch=EPOCH + 1), 10, 0)
    outputs = core.on_acted(EPOCH + 1, bounds(), 0)
    assert StartReplicating(B, newer, 0) in outputs


def test_rule_3_a_last_epoch_that_ends_elsewhere_is_no_acknowledgement() -> None:
    log = bounds(4, starts=((1, 0), (3, 2)))
    leader = leader_of(log)
    assert leader.on_open(B, session(B), at(4, last_epoch=2)) == [SendDivergingEpoch(B, session(B), 1, 2), over(B)]
    assert leader.next_push(B, session(B)) is None


# ---- rules 4, 5, 8, 10


def test_rule_4_hw_needs_fetches_of_this_epoch() -> None:
    leader = leader_of(bounds(3, mark=1))
    assert leader.advance_watermark() == []
    join(leader, B, 3)
    assert WatermarkAdvanced(3) in join(leader, C, 3)


def test_rule_5_a_pending_member_counts_and_a_shrink_only_when_applied() -> None:
    log = bounds(2, mark=2)
    leader = leader_of(log, isr=(A, B))
    join(leader, B, 2)
    assert proposal_in(join(leader, C, 2)).isr == (A, B, C)
    append(leader, log)
    assert leader.on_fetch(B, session(B), at(3, EPOCH)) == []
    assert WatermarkAdvanced(3) in leader.on_fetch(C, session(C), at(3, EPOCH))
    shrunk = leader_of(bounds(2, mark=1))
    join(shrunk, B, 2)
    assert proposal_in(shrunk.tick(LAG_MS)).isr == (A, B)
    assert shrunk.advance_watermark() == []
    assert WatermarkAdvanced(2) in shrunk.on_view(view_of((A, B), 2), 0)


def test_rule_5_pending_ends_by_a_higher_partition_epoch_or_a_final_refusal_which_is_not_sent_again() -> None:
    log = bounds(2, mark=2)
    leader = leader_of(log, isr=(A, B))
    join(leader, B, 2)
    refused = proposal_in(join(leader, C, 2))
    assert leader.on_view(view_of((A, B), 1), 0) == []
    assert leader.pending == refused
    leader.on_proposal_refused(refused)
    assert leader.tick(1) == []
    again = leader.on_open(C, session(C, node_epoch=20), at(2))
    assert proposal_in(again).node_epochs == ((C, 20 + C),)
    assert proposal_in(leader.on_view(view_of((A, B), 2), 0)).partition_epoch == 2


def test_rule_8_below_min_insync_nothing_is_appended_and_hw_stands_still() -> None:
    log = bounds(2, mark=1)
    leader = leader_of(log, isr=(A,))
    assert leader.append_refusal() is AppendRefusal.NOT_ENOUGH_REPLICAS
    outputs = join(leader, B, 2)
    assert proposal_in(outputs).isr == (A, B)
    assert log.high_watermark == 1
    assert WatermarkAdvanced(2) in leader.on_view(view_of((A, B), 2), 0)


def test_rule_10_neither_side_counts_what_is_not_durable() -> None:
    log = bounds()
    leader = leader_of(log)
    leader.append_records(1)
    for node in (B, C):
        join(leader, node, 0)
        assert leader.on_fetch(node, session(node), at(1, EPOCH)) == []
    log.durable_end = 1
    assert leader.advance_watermark() == [WatermarkAdvanced(1)]
    follower, _ = following(own := bounds())
    assert follower.on_batches(SESSION, [(0, 1, EPOCH)]) == [WriteFetchedBatches(EPOCH)]
    own.durable_end = 1
    assert follower.on_appended(1) == [SendFetch(SESSION, FollowerPosition(EPOCH, 1, EPOCH, 0))]


# ---- rules 6, 7, 11


def test_rule_6_joins_only_at_or_past_the_epochs_start_and_hw() -> None:
    leader = leader_of(bounds(5, mark=3), isr=(A, B))
    join(leader, B, 5)
    assert [out for out in join(leader, C, 4) if isinstance(out, ProposeIsrChange)] == []
    assert proposal_in(leader.on_fetch(C, session(C), at(5))).isr == (A, B, C)


def test_rule_7_an_isr_change_carries_the_node_epoch_of_the_fetch() -> None:
    leader = leader_of(bounds(1, mark=1), isr=(A, B))
    assert proposal_in(leader.on_open(C, ReplicaSessionKey(77, 4, 2), at(1))).node_epochs == ((C, 77),)


def test_rule_11_messages_of_an_earlier_session_change_nothing() -> None:
    leader = leader_of(bounds(3))
    join(leader, B, 3)
    later = session(B, slot=2)
    leader.on_open(B, later, at(3))
    assert leader.on_open(B, session(B), at(0)) == []
    assert leader.on_fetch(B, session(B), at(1)) == []
    assert leader.next_push(B, later) == 3
    follower, _ = following(bounds(3))
    follower.connect(SESSION._replace(slot=2))
    assert follower.on_divergence(SESSION, 1, 0) == []
    assert follower.on_batches(SESSION, [(3, 4, EPOCH)]) == []


def test_rule_11_who_leaves_the_replicas_is_refused_and_comes_back_with_a_new_session() -> None:
    leader = leader_of(bounds(4, 4))
    leader.on_open(B, SESSION, FollowerPosition(EPOCH, 4, 1, 0))
    outputs = leader.on_view(view_of((A, C), 2, replicas=(A, C)), 0)
    assert outputs == [RefuseReplicaSession(B, SESSION, ReplicaSessionRefusal.NOT_REPLICA)]
    leader.on_view(view_of((A, C), 3), 0)
    assert leader.on_fetch(B, SESSION, FollowerPosition(EPOCH, 4, 1, 0)) == []
    later = SESSION._replace(slot=2)
    assert StartReplicating(B, later, 4) in leader.on_open(B, later, FollowerPosition(EPOCH, 4, 1, 0))


def test_rule_11_a_session_opens_only_when_earlier_writes_are_done() -> None:
    follower, _ = following(log := bounds())
    follower.on_batches(SESSION, [(0, 1, EPOCH)])
    follower.disconnect()
    later = SESSION._replace(stream_number=2)
    assert follower.connect(later) == []
    log.durable_end = 1
    assert follower.on_appended(1) == [OpenReplicaSession(later, FollowerPosition(EPOCH, 1, EPOCH, 0))]


# ---- rules 12, 14, 22, 28


def test_rule_12_the_end_is_known_at_the_epochs_start() -> None:
    leader = leader_of(bounds(2, mark=1))
    assert not leader.end_is_known
    join(leader, B, 2)
    join(leader, C, 2)
    assert leader.end_is_known


def test_rule_14_a_duplicate_is_answered_below_hw_only() -> None:
    leader = leader_of(bounds(2, mark=1))
    assert leader.may_answer_duplicate(0)
    assert not leader.may_answer_duplicate(1)


def test_rule_14_a_replica_below_the_log_start_gets_a_seed_and_starts_there() -> None:
    leader = leader_of(bounds(9, mark=5, starts=((1, 0), (3, 4)), log_start=5), isr=(A, B))
    assert leader.on_open(C, session(C), at(0)) == [SendLogStartState(C, session(C)), over(C)]
    follower, _ = following(log := bounds(2))
    assert follower.on_seed(SESSION, 5, ((1, 0), (3, 4))) == [WriteLogReset(EPOCH, 5), AGAIN]
    assert follower.connect(NEXT) == []
    assert follower.on_cut(succeeded=True) == [OpenReplicaSession(NEXT, FollowerPosition(EPOCH, 5, 3, 5))]
    assert (log.log_start_offset, log.log_end_offset, log.high_watermark) == (5, 5, 5)


def test_rule_22_the_log_start_travels_and_never_passes_hw() -> None:
    follower, _ = following(bounds(9))
    assert follower.on_progress(SESSION, 4, 6) == [WriteLogStart(EPOCH, 4)]
    assert follower.on_progress(SESSION, 9, 6) == [WriteLogStart(EPOCH, 6)]
    assert follower.on_progress(SESSION, 9, 5) == []


def test_rule_22_a_follower_whose_next_batch_is_dropped_starts_anew() -> None:
    log = bounds(9, mark=9)
    leader = leader_of(log, isr=(A, B))
    join(leader, C, 2)
    log.log_start_offset, log.first_offset = 5, 4
    assert leader.on_start_moved() == [WatermarkAdvanced(9), over(C)]
    later = session(C, slot=2)
    assert leader.on_open(C, later, at(2)) == [SendLogStartState(C, later), over(C, slot=2)]


def test_rule_28_without_a_comparable_epoch_the_follower_resets() -> None:
    leader = leader_of(bounds(4, mark=0, starts=((3, 0),)), isr=(A, B))
    assert leader.on_open(C, session(C), at(2, last_epoch=1)) == [SendLogStartState(C, session(C)), over(C)]


# ---- rules 26, 27, 29


def test_rule_26_acts_only_when_the_epoch_is_durable_and_granted() -> None:
    core = ReplicaCore(A, bounds(), NO_EPOCH, LAG_MS)
    assert core.on_view(view_of(), 9, 0) == []  # granted to node_epoch 10
    assert core.role is ReplicaRole.IDLE
    assert core.on_view(view_of(), 10, 0) == [WriteLeaderEpoch(EPOCH)]
    assert core.append_refusal() is AppendRefusal.NOT_LEADER
    assert BecomeLeader(EPOCH) in core.on_acted(EPOCH, bounds(), 0)
    assert core.append_refusal() is None


def test_rule_26_a_lower_epoch_than_the_last_acted_in_is_never_acted_on() -> None:
    core = ReplicaCore(C, bounds(), EPOCH + 1, LAG_MS)
    assert core.on_view(view_of(), 10, 0) == []
    assert core.on_view(view_of(partition_epoch=2, leader_epoch=EPOCH + 1), 10, 0) == [WriteLeaderEpoch(EPOCH + 1)]
    assert core.on_acted(EPOCH + 1, bounds(), 0) == [BecomeFollower(A, EPOCH + 1)]


def test_rule_26_resigns_after_a_failed_commit_of_what_was_pushed() -> None:
    core = ReplicaCore(A, bounds(), NO_EPOCH, LAG_MS)
    core.on_view(view_of(), 10, 0)
    core.on_acted(EPOCH, bounds(), 0)
    core.on_open(B, session(B), at(0))
    assert core.append_records(1) == 0
    assert core.on_commits(0, 1, 0) == []  # pushed to nobody: the offset is free again
    assert core.append_records(1) == 0
    assert core.append_records(1) == 1
    assert core.leader is not None
    core.leader.on_pushed(B, session(B), 1)
    assert core.on_commits(0, 1, 0) == [ResignLeadership(EPOCH)]
    assert core.append_refusal() is AppendRefusal.RECOVERING
    core.on_commits(0, 1, 0)
    assert core.append_refusal() is AppendRefusal.RESIGNED
    assert core.tick(0) == [ResignLeadership(EPOCH)]


def test_rule_26_a_role_change_ends_the_old_role_first_and_waits_for_its_writes() -> None:
    core = ReplicaCore(A, bounds(), NO_EPOCH, LAG_MS)
    core.on_view(view_of(), 10, 0)
    core.on_acted(EPOCH, bounds(), 0)
    core.append_records(1)
    deposed = view_of(partition_epoch=2, leader=B, leader_epoch=EPOCH + 1)
    assert core.on_view(deposed, 10, 0) == [ReplicaRoleEnded(), WriteLeaderEpoch(EPOCH + 1)]
    assert core.on_commits(1, 0, 1) == []
    assert core.on_acted(EPOCH + 1, bounds(1), 0) == [BecomeFollower(B, EPOCH + 1)]
    gone = view_of(partition_epoch=3, leader=NO_LEADER, leader_epoch=EPOCH + 2)
    core.connect(SESSION)
    assert core.on_view(gone, 10, 0) == [ReplicaRoleEnded(), CloseReplicaSession(SESSION, retry=False)]
    assert core.role is ReplicaRole.IDLE


def test_rule_27_an_isr_member_below_hw_leaves_as_a_new_store() -> None:
    leader = leader_of(bounds(3, mark=3))
    proposal = proposal_in(leader.on_open(C, session(C), at(0)))
    assert (proposal.isr, proposal.lost) == ((A, B), (C,))


def test_rule_29_leaves_who_never_reached_the_end_that_stood_at_the_windows_start() -> None:
    log = bounds()
    leader = leader_of(log)
    for follower in (B, C):
        join(leader, follower, 0)
    append(leader, log, 10)
    assert leader.tick(100) == []
    leader.on_fetch(B, session(B), at(10, EPOCH))
    append(leader, log, 10)
    assert leader.tick(3_099) == []  # B reached 10, the end that stood at 100
    assert proposal_in(leader.tick(3_100)).isr == (A, B)


def test_rule_29_nobody_is_to_reach_offsets_that_a_failed_commit_has_freed() -> None:
    core = ReplicaCore(A, bounds(), NO_EPOCH, LAG_MS)
    core.on_view(view_of(), 10, 0)
    core.on_acted(EPOCH, bounds(), 0)
    for follower in (B, C):
        core.on_open(follower, session(follower), at(0))
    core.append_records(3)
    assert core.tick(100) == []  # the windows end at 3
    assert core.on_commits(0, 1, 0) == []  # pushed to nobody: the log ends at 0 again
    assert core.tick(100 + LAG_MS) == []
    assert core.is_quiescent


def test_rule_29_an_idle_follower_that_has_everything_stays() -> None:
    leader = leader_of(bounds(2, mark=2))
    for follower in (B, C):
        join(leader, follower, 2)
    assert leader.tick(1_000_000) == []


def test_rule_29_a_refused_connection_is_answered_at_once() -> None:
    leader = leader_of(bounds(2, mark=2))
    for follower in (B, C):
        join(leader, follower, 2)
    assert proposal_in(leader.on_unreachable(C)).isr == (A, B)


def test_rule_29_who_refuses_connections_does_not_join_before_it_opens_again() -> None:
    leader = leader_of(bounds(2, mark=2))
    for follower in (B, C):
        join(leader, follower, 2)
    leader.on_unreachable(C)
    assert leader.on_view(view_of((A, B), 2), 0) == []
    assert leader.tick(1) == []
    assert proposal_in(leader.on_open(C, session(C, slot=2), at(2))).isr == (A, B, C)


# ---- what must not be


def test_batches_that_do_not_tile_end_the_session() -> None:
    for span in ((1, 2, EPOCH), (0, 0, EPOCH), (0, 1, EPOCH + 1)):
        follower, _ = following(bounds())
        assert follower.on_batches(SESSION, [span]) == [CloseReplicaSession(SESSION, retry=True)]


def test_a_leadership_does_not_begin_on_undrained_writes() -> None:
    log = bounds(3)
    log.durable_end = 2
    with pytest.raises(InvariantViolationError):
        leader_of(log)


def test_a_failed_append_at_a_follower_reopens_when_the_queue_is_empty() -> None:
    core = ReplicaCore(B, bounds(), NO_EPOCH, LAG_MS)
    core.on_view(view_of(), 10, 0)
    core.on_acted(EPOCH, bounds(), 0)
    core.connect(SESSION)
    core.follower.on_batches(SESSION, [(0, 1, EPOCH)])
    core.follower.on_batches(SESSION, [(1, 2, EPOCH)])
    assert core.on_commits(0, 1, 0) == [CloseReplicaSession(SESSION, retry=True)]
    later = SESSION._replace(slot=2)
    assert core.connect(later) == []
    assert core.on_commits(0, 1, 0) == [OpenReplicaSession(later, FollowerPosition(EPOCH, 0, NO_EPOCH, 0))]


def test_hw_is_followed_while_catching_up() -> None:
    follower, _ = following(log := bounds())
    follower.on_progress(SESSION, 2, 0)
    follower.on_batches(SESSION, [(0, 1, EPOCH)])
    assert log.high_watermark == 1
    follower.on_batches(SESSION, [(1, 3, EPOCH)])
    assert log.high_watermark == 2


# ---- rule 22


def begins(offset: int, log_start: int, last_epoch: int = EPOCH) -> FollowerPosition:
    return at(offset, last_epoch)._replace(log_start_offset=log_start)


def accepts(offset: int, accepted: int, log_start: int = 0) -> FollowerPosition:
    return begins(offset, log_start, 1)._replace(accepted_start=accepted)


def announcing(isr: tuple[int, ...]) -> tuple[LeaderCore, LogBounds]:
    """Ten records are committed, and the log is to begin at 4."""
    log = bounds(10, mark=10)
    leader = leader_of(log, isr)
    for follower in isr[1:]:
        leader.on_open(follower, session(follower), begins(10, 0, 1))
    alone = [WatermarkAdvanced(10), WriteLogStart(EPOCH, 4)]
    assert leader.move_start(4) == [WatermarkAdvanced(10), *(alone if len(isr) == 1 else [])]
    return leader, log


def test_rule_22_records_go_when_everybody_who_may_lead_next_has_heard_of_it() -> None:
    """A leader that was replaced hears nothing from its successor."""
    leader, log = announcing((A, B, C))
    assert leader.on_fetch(B, session(B), accepts(10, 4)) == []
    assert (leader._start.announced, leader._start.agreed) == (4, 0)
    leader.move_start(6)
    assert leader.on_fetch(C, session(C), accepts(10, 4)) == [
        WatermarkAdvanced(10),
        WriteLogStart(EPOCH, 4),
    ]  # as far as it goes
    assert (leader._start.announced, leader._start.agreed) == (6, 4)
    log.log_start_offset = log.first_offset = 4
    assert leader.on_start_moved() == [WatermarkAdvanced(10)]
    leader.on_fetch(B, session(B), accepts(10, 6))
    assert leader.on_fetch(C, session(C), accepts(10, 6)) == [WatermarkAdvanced(10), WriteLogStart(EPOCH, 6)]


def test_rule_22_a_member_that_leaves_the_isr_is_not_waited_for() -> None:
    leader, _ = announcing((A, B, C))
    leader.on_fetch(B, session(B), accepts(10, 4))
    assert WriteLogStart(EPOCH, 4) in leader.on_view(view_of((A, B), 2), 0)


def test_rule_22_a_leader_that_is_alone_in_the_isr_waits_for_the_elr() -> None:
    """A member of the ELR may lead by now, and then it does not answer."""
    leader = LeaderCore(A, view_of((A,), elr=frozenset({C})), bounds(10, mark=10), LAG_MS, 0)
    assert leader.move_start(4) == [WatermarkAdvanced(10)]
    assert leader.tick(1) == []
    leader.on_open(B, session(B), begins(10, 0, 1)._replace(accepted_start=4))  # it may not lead next
    leader.on_open(C, session(C), begins(10, 0, 1))
    assert (leader._start.announced, leader._start.agreed) == (4, 0)
    assert leader.on_fetch(C, session(C), accepts(10, 4)) == [WatermarkAdvanced(10), WriteLogStart(EPOCH, 4)]


def test_rule_22_a_follower_answers_an_announcement_and_deletes_when_all_have_agreed() -> None:
    follower, _ = following(bounds(10, mark=10))
    assert follower.on_progress(SESSION, 10, 0, 0, 4) == [SendFetch(SESSION, accepts(10, 4))]
    assert follower.on_progress(SESSION, 10, 4, 0, 4) == [WriteLogStart(EPOCH, 4)]


def test_rule_22_a_start_whose_write_failed_is_asked_for_again() -> None:
    leader, log = announcing((A, B))
    assert leader.on_fetch(B, session(B), accepts(10, 4)) == [WatermarkAdvanced(10), WriteLogStart(EPOCH, 4)]
    leader.on_start_moved()  # it failed: the log starts at 0 as before
    assert not leader.is_quiescent
    assert leader.tick(1) == [ResendLogStart(B, session(B)), WriteLogStart(EPOCH, 4)]
    log.log_start_offset = 4
    leader.on_start_moved()
    assert leader.tick(2) == [ResendLogStart(B, session(B))]
    leader.on_fetch(B, session(B), accepts(10, 4, 4))
    assert leader.tick(3) == []
    follower, _ = following(bounds(10, mark=10))
    for _ in range(2):
        assert follower.on_progress(SESSION, 10, 4) == [WriteLogStart(EPOCH, 4)]
        follower.on_start_moved()


def test_rule_22_a_trim_is_confirmed_once_each_isr_member_has_it() -> None:
    leader, log = announcing((A, B))
    leader.on_fetch(B, session(B), accepts(10, 4))
    log.log_start_offset = 4
    leader.on_start_moved()
    assert not leader.has_trimmed(4)
    leader.on_fetch(B, session(B), accepts(10, 4, 4))
    assert leader.has_trimmed(4)


def test_rule_22_below_min_insync_replicas_a_trim_is_not_confirmed_since_an_elr_member_may_lead_without_it() -> None:
    leader, log = announcing((A,))
    log.log_start_offset = 4
    assert not leader.has_trimmed(4)


def test_rule_22_who_joins_the_isr_has_what_was_trimmed() -> None:
    leader, log = announcing((A, B))
    leader.on_fetch(B, session(B), begins(10, 4, 1))
    log.log_start_offset = 4
    assert leader.has_trimmed(4)
    assert not any(isinstance(out, ProposeIsrChange) for out in leader.on_open(C, session(C), begins(10, 0, 1)))
    joined = leader.on_fetch(C, session(C), begins(10, 4, 1))
    assert proposal_in(joined).isr == (A, B, C)


@pytest.mark.parametrize("elr", [(), (C,)])
def test_rule_22_only_who_may_lead_next_tells_a_start_that_the_leader_does_not_know(elr: tuple[int, ...]) -> None:
    """Another replica was perhaps a leader that went on with old settings. It gets back what it has deleted."""
    leader = LeaderCore(A, view_of((A, B), elr=frozenset(elr)), bounds(10, mark=10), LAG_MS, 0)
    leader.on_open(B, session(B), begins(10, 0, 1))
    outputs = leader.on_open(C, session(C), begins(10, 4, 1))
    if elr:
        assert (StartReplicating(C, session(C), 10) in outputs, leader._start.announced) == (True, 4)
    else:
        assert (outputs, leader._start.announced) == ([SendLogStartState(C, session(C)), over(C)], 0)


def test_rule_22_a_new_leader_takes_what_its_log_lacks_as_trimmed() -> None:
    leader = leader_of(bounds(10, mark=10, log_start=4), (A, B))
    assert not any(isinstance(out, ProposeIsrChange) for out in leader.on_open(C, session(C), begins(10, 0, 1)))


def test_rule_22_a_leader_begins_where_a_follower_does_that_heard_of_it_from_a_former_leader() -> None:
    leader = leader_of(bounds(10, mark=10), (A, B))
    assert WriteLogStart(EPOCH, 4) in leader.on_open(B, session(B), begins(10, 4, 1))


def test_rule_22_a_start_above_the_high_watermark_is_taken_over_when_that_has_risen() -> None:
    leader = leader_of(log := bounds(10, mark=2), (A, B, C))
    assert leader.on_open(B, session(B), begins(10, 4, 1)) == [
        StartReplicating(B, session(B), 10),
        WatermarkAdvanced(2),
    ]
    assert (leader._start.announced, leader.is_quiescent) == (2, False)
    assert WatermarkAdvanced(10) in leader.on_open(C, session(C), begins(10, 0, 1))
    assert log.high_watermark == 10
    leader.tick(1)
    assert leader._start.announced == 4


def test_rule_22_a_follower_that_catches_up_begins_where_the_leader_does_without_being_told_again() -> None:
    log = bounds(2, mark=2)
    follower, _ = following(log)
    assert follower.on_progress(SESSION, 10, 6) == [WriteLogStart(EPOCH, 2)]
    log.log_start_offset = 2
    follower.on_start_moved()
    spans = [(2, 8, EPOCH)]
    assert follower.on_batches(SESSION, spans) == [WriteFetchedBatches(EPOCH), WriteLogStart(EPOCH, 6)]


def test_rule_22_a_follower_that_starts_anew_within_a_batch_begins_where_the_leader_does() -> None:
    follower, _ = following(bounds())
    follower.on_seed(SESSION, 10, ())
    follower.connect(NEXT)
    follower.on_cut(succeeded=True)
    assert follower.on_progress(NEXT, 20, 12) == []
    assert WriteLogStart(EPOCH, 12) in follower.on_batches(NEXT, [(10, 20, EPOCH)])


# ---- rule 19


def lacking(offset: int, tombstones_below: int) -> FollowerPosition:
    """The position of a replica whose log is as one where tombstones below an offset may be gone."""
    return at(offset)._replace(tombstones_below=tombstones_below)


@pytest.mark.parametrize(
    ("offset", "below", "starts_anew"),
    [(5, 0, True), (5, 7, True), (5, 8, False), (5, 9, True), (8, 0, False), (8, 9, True)],
)
def test_rule_19_who_will_not_see_tombstones_that_are_gone_starts_anew(
    offset: int, below: int, *, starts_anew: bool
) -> None:
    log = bounds(10, mark=10)
    log.tombstones_below = 8
    outputs = leader_of(log, isr=(A, B)).on_open(C, session(C), lacking(offset, below))
    assert (SendLogStartState(C, session(C)) in outputs) is starts_anew


def test_rule_19_tombstones_go_only_if_every_replica_has_passed_them_now() -> None:
    log = bounds(10, mark=10)
    leader = leader_of(log, isr=(A, B))
    join(leader, B, 10)
    join(leader, C, 6)
    assert not leader.begin_removal(7)
    assert leader.begin_removal(6)
    later = session(C, slot=2)
    assert leader.on_open(C, later, at(5)) == [over(C, slot=2)], "it would get a part from before, and one from after"
    log.tombstones_below = 6
    leader.end_removal()
    latest = session(C, slot=3)
    assert leader.on_open(C, latest, at(5)) == [SendLogStartState(C, latest), over(C, slot=3)]


def test_rule_19_every_replica_has_passed_what_the_one_that_is_furthest_back_has() -> None:
    leader = leader_of(bounds(10, mark=10), isr=(A, B))
    join(leader, B, 10)
    assert leader.passed_offset == 0  # nothing is known of C, which is in no ISR
    join(leader, C, 4)
    assert leader.passed_offset == 4
    leader.on_open(C, session(C, slot=2), at(3, last_epoch=9, leader_epoch=EPOCH))
    assert leader.passed_offset == 0  # its log does not agree


def test_rule_19_what_a_replica_is_filled_with_tells_which_tombstones_it_need_not_see() -> None:
    follower, _ = following(log := bounds(2))
    follower.on_seed(SESSION, 0, (), 8)
    follower.connect(NEXT)
    (opened,) = follower.on_cut(succeeded=True)
    assert isinstance(opened, OpenReplicaSession)
    assert opened.position.tombstones_below == log.tombstones_below == 8


def test_rule_19_a_failed_append_changes_nothing_about_the_tombstones_that_are_missing() -> None:
    log = LogBounds(LeaderEpochCache((), 0), 0, 0, 0, tombstones_below=8)
    core = ReplicaCore(C, log, NO_EPOCH, LAG_MS)
    core.on_view(view_of(), 10, 0)
    core.on_acted(EPOCH, log, 0)
    core.connect(SESSION)
    core.follower.on_batches(SESSION, [(0, 5, EPOCH)])
    core.on_commits(0, 1, 0)
    (opened,) = core.connect(NEXT)
    assert isinstance(opened, OpenReplicaSession)
    assert opened.position.tombstones_below == 8


def test_rule_19_what_was_passed_holds_in_its_session_only() -> None:
    follower, _ = following(bounds(9))
    follower.on_progress(SESSION, 9, 0, 7)
    assert follower.passed_offset == 7
    follower.disconnect()
    assert follower.passed_offset == 0


# ---- rule 43


def test_rule_43_nothing_counts_that_was_said_before_an_order_was_carried_out() -> None:
    """The follower is behind, and its fetches are on their way. They do not bring it into the ISR."""
    log = bounds(30, mark=30)
    leader = leader_of(log, isr=(A, B))
    join(leader, B, 30)
    join(leader, C, 10)
    leader.on_pushed(C, session(C), 20)
    log.log_start_offset = log.first_offset = 25
    assert over(C) in leader.on_start_moved()
    for offset in (20, 30):
        assert leader.on_fetch(C, session(C), at(offset)) == []
    later = session(C, slot=2)
    assert leader.on_open(C, later, at(20)) == [SendLogStartState(C, later), over(C, slot=2)]
    assert leader.on_fetch(C, later, at(30)) == []
    assert leader.pending is None


def test_rule_43_who_was_sent_everything_from_the_log_start_on_gets_no_order() -> None:
    log = bounds(30, mark=30)
    leader = leader_of(log, isr=(A, B))
    join(leader, B, 30)
    join(leader, C, 20)
    leader.on_pushed(C, session(C), 30)
    log.log_start_offset = log.first_offset = 25
    assert leader.on_start_moved() == [WatermarkAdvanced(30)]
    assert leader.on_fetch(C, session(C), at(21)) == []
    joined = leader.on_fetch(C, session(C), begins(30, 25, 1))
    assert proposal_in(joined).isr == (A, B, C)


def test_rule_43_a_log_that_no_longer_agrees_ends_the_session() -> None:
    leader = leader_of(bounds(4, starts=((1, 0), (3, 2))), isr=(A, B))
    join(leader, C, 2)
    assert leader.on_fetch(C, session(C), at(4, last_epoch=2)) == [over(C)]


def test_rule_43_an_order_that_is_not_about_the_present_log_is_not_obeyed() -> None:
    """A leader of version 0.1 may answer a fetch from before, while others rely on what was said since."""
    for order in ("seed", "divergence"):
        for said in (True, False):
            follower, _ = following(log := bounds())
            follower.on_batches(SESSION, [(0, 4, EPOCH)])
            if said:
                log.durable_end = 4
                assert follower.on_appended(1) == [SendFetch(SESSION, FollowerPosition(EPOCH, 4, EPOCH, 0))]
            outputs = follower.on_seed(SESSION, 2, ()) if order == "seed" else follower.on_divergence(SESSION, 1, 0)
            assert outputs == [CloseReplicaSession(SESSION, retry=True)]
            assert log.log_end_offset == 4


def test_rule_43_an_order_whose_write_failed_is_asked_for_again_after_a_pause() -> None:
    follower, _ = following(bounds(9))
    follower.on_seed(SESSION, 5, ())
    follower.connect(NEXT)
    assert follower.on_cut(succeeded=False) == [CloseReplicaSession(NEXT, retry=True)]


def test_rule_43_who_is_counted_on_leaves_the_isr_before_it_starts_anew() -> None:
    leader = leader_of(bounds(9, mark=9, log_start=5))
    join(leader, B, 9)
    outputs = leader.on_open(C, session(C), at(0))
    assert (proposal_in(outputs).lost, outputs[-1]) == ((C,), over(C))
    assert not any(isinstance(out, SendLogStartState) for out in outputs)
    leader.on_view(view_of((A, B), 2), 0)
    later = session(C, slot=2)
    assert leader.on_open(C, later, at(0)) == [SendLogStartState(C, later), over(C, slot=2)]


def proposals(outputs: Outputs) -> list[tuple[int, ...]]:
    return [out.proposal.isr for out in outputs if isinstance(out, ProposeIsrChange)]


def test_rule_72_who_was_removed_for_lag_joins_only_when_it_has_what_it_lacked() -> None:
    log = bounds()
    leader = leader_of(log)
    for follower in (B, C):
        join(leader, follower, 0)
    append(leader, log, 10)
    leader.tick(100)
    assert proposals(leader.tick(100 + LAG_MS)) == [(A,)]
    assert proposals(leader.on_view(view_of((A,), 2), 3_200) + leader.tick(3_300)) == []
    assert proposals(leader.on_open(B, session(B, 2), at(0))) == []
    assert proposals(leader.on_fetch(B, session(B, 2), at(10, EPOCH))) == [(A, B)]


@pytest.mark.parametrize(("lag_ms", "joins"), [(LAG_MS // 3, True), (2 * LAG_MS // 3, False)])
def test_rule_72_a_follower_that_is_near_the_limit_stays_on_trial(lag_ms: int, joins: bool) -> None:
    progress = FollowerProgress(0, 0, relapses=Relapses(LAG_MS))
    progress.relapses.count = 2
    progress.begin_trial()
    progress.align(0)
    for now_ms in range(0, 10 * LAG_MS, 100):
        if now_ms % lag_ms == 0:
            progress.acked = now_ms
        assert not progress.lags(now_ms, now_ms + 1, LAG_MS)
        progress.judge(now_ms, LAG_MS)
    assert progress.is_on_trial != joins


def test_rule_29_a_follower_may_be_as_slow_as_its_leader() -> None:
    leader = leader_of(bounds())
    join(leader, B, 0)
    leader.own_wait_ms = LAG_MS
    assert proposals(leader.tick(3 * LAG_MS - 1)) == []
    assert proposals(leader.tick(3 * LAG_MS)) == [(A, B)]


def test_rule_72_an_unfit_follower_is_in_sync_only_while_it_is_needed() -> None:
    leader = leader_of(bounds())
    join(leader, B, 0)
    join(leader, C, 0)
    leader.unfit = frozenset({B, C})
    assert proposals(leader.tick(1)) == []
    leader.unfit = frozenset({C})
    assert proposals(leader.tick(2)) == [(A, B)]
    assert proposals(leader.on_view(view_of((A, B), 2), 3) + leader.tick(4)) == []
    leader.on_unreachable(B)
    assert proposals(leader.on_view(view_of((A,), 3), 5)) == [(A, C)]


@pytest.mark.parametrize("is_on_trial", [False, True])
def test_rule_124_a_full_member_keeps_no_follower_with_room_out(is_on_trial):
    leader = leader_of(bounds(), (A, C))
    leader.unfit = frozenset(() if is_on_trial else {B})
    join(leader, C, 0)
    leader._progress[B].relapses = SimpleNamespace(count=2 * is_on_trial)
    assert proposals(join(leader, B, 0)) == []
    assert proposals(leader.on_view(view_of((A, C), full=frozenset({C})), 1)) == [(A, B, C)]


@pytest.mark.parametrize(("full", "expected"), [({C}, []), ({B, C}, [(A, C)]), ({B}, [(A, C)])])
def test_rule_124_an_unfit_follower_with_room_does_not_give_way_to_a_full_one(full, expected):
    leader = LeaderCore(A, view_of(full=frozenset(full)), bounds(), LAG_MS, 0)
    join(leader, B, 0)
    join(leader, C, 0)
    leader.unfit = frozenset({B})
    assert proposals(leader.tick(1)) == expected


@pytest.mark.parametrize(("staying", "expected"), [({B, C, 4}, []), ((), [(A, 4)])])
def test_rule_124_a_full_member_that_a_move_would_get_back_stays_although_it_is_unfit(staying, expected):
    view = view_of((A, B, 4), replicas=(A, B, C, 4), full=frozenset({A, B}), staying=frozenset(staying))
    leader = LeaderCore(A, view, bounds(), LAG_MS, 0)
    leader.unfit = frozenset({B})
    assert proposals(leader.tick(1)) == expected


@pytest.mark.parametrize(
    ("full", "staying", "expected"),
    [({A, B, C}, {B, C, 4}, [(A, B, 4)]), ({A, B, C}, {A, B, 4}, []), ({A, B, C}, (), []), ({B, C}, {B, C, 4}, [])],
)
def test_rule_124_a_move_gets_a_full_follower_only_if_it_must_and_writes_fail_anyway(full, staying, expected):
    view = view_of((A, 4), replicas=(A, B, C, 4), full=frozenset(full), staying=frozenset(staying))
    assert proposals(join(LeaderCore(A, view, bounds(), LAG_MS, 0), B, 0)) == expected


def test_rule_72_a_follower_keeps_up_for_twice_as_long_after_each_relapse_unless_it_is_needed() -> None:
    leader, now_ms, epoch, waits = leader_of(bounds()), 0, 1, []
    join(leader, B, 0)
    for slot, stayed_ms in enumerate((0, 0, 0, 0, 0, 0, 0, 10 * LAG_MS, 0, 0), 1):
        now_ms += stayed_ms
        leader.on_unreachable(C)
        leader.on_view(view_of((A, B), epoch := epoch + 1), now_ms)
        began_ms, outputs = now_ms, leader.on_open(C, session(C, slot), at(0))
        while not proposals(outputs):
            outputs = leader.tick(now_ms := now_ms + 100)
        leader.on_view(view_of((A, B, C), epoch := epoch + 1), now_ms)
        waits.append((now_ms - began_ms) // LAG_MS)
    assert waits == [0, 0, 1, 2, 4, 8, 8, 0, 0, 1]
    leader.on_unreachable(B)
    leader.on_unreachable(C)
    leader.on_view(view_of((A,), epoch + 1), now_ms)
    assert proposals(leader.on_open(C, session(C, 99), at(0))) == [(A, C)]


# ---- the cores' checks of their callers


def test_a_leader_stops_at_what_would_take_committed_records_back() -> None:
    log = bounds(10, mark=6)
    leader = leader_of(log, isr=(A,))
    with pytest.raises(InvariantViolationError, match="while appends are refused"):
        leader.append_records(1)
    with pytest.raises(InvariantViolationError, match="another leader epoch"):
        leader.on_view(view_of(leader_epoch=EPOCH + 1), 0)
    log.durable_end = 5
    with pytest.raises(InvariantViolationError, match="below the high watermark"):
        leader.on_append_failed()


def test_a_leader_keeps_its_isr_if_it_is_shown_an_older_one() -> None:
    leader = leader_of(bounds(10, mark=6))
    assert (leader.on_view(view_of((A, B), 0), 0), leader.isr) == ([], {A, B, C})


@pytest.mark.parametrize(("leader_epoch", "base_offset"), [(2, 9), (2, 11), (1, 10)])
def test_no_batch_is_noted_that_does_not_continue_the_log(leader_epoch: int, base_offset: int) -> None:
    epochs = LeaderEpochCache([(2, 0)], 10)
    with pytest.raises(InvariantViolationError):
        epochs.append_epoch(leader_epoch, base_offset, 12)
    assert (epochs.starts(), epochs.log_end_offset) == ([(2, 0)], 10)
