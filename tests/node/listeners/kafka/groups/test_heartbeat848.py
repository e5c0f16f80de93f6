"""Members of KIP-848, heartbeat by heartbeat."""

import pytest

from penstock.node.listeners.kafka.heartbeat848 import (
    BUSY_INTERVAL_MS,
    CALM_INTERVAL_MS,
    DOUBTS,
    ConsumerMember,
    interval_ms,
)
from penstock.node.listeners.kafka.member_view import MemberView, generation_of
from tests.node.coordinators.group.membership.metadata import parts

ZERO, ONE = sorted(parts("t", 0, 1))


def view(generation: int, *partitions: object, revoked: tuple = (), whole: bool = True) -> MemberView:
    return MemberView(generation, dict.fromkeys(partitions, 1), frozenset(revoked), whole)


def test_a_member_is_told_its_partitions_once_and_again_when_it_says_that_it_has_others() -> None:
    member, first = ConsumerMember(), view(1, ZERO, ONE)
    assert member.on_heartbeat(first, frozenset()) == []
    assert member.to_tell(first, is_full=True) == first.partitions
    member.on_heartbeat(first, frozenset({ZERO, ONE}))
    assert member.to_tell(first, is_full=True) is None
    member.on_heartbeat(first, None)
    assert member.to_tell(first, is_full=False) is None
    member.on_heartbeat(first, frozenset())  # the answer was lost
    assert member.to_tell(first, is_full=True) == first.partitions


def test_a_revoked_partition_is_released_when_the_member_was_told_so_and_no_longer_names_it() -> None:
    member, first = ConsumerMember(), view(1, ZERO, ONE)
    member.on_heartbeat(first, frozenset())
    member.to_tell(first, is_full=True)
    second = view(2, ZERO, revoked=(ONE,), whole=False)
    assert member.on_heartbeat(second, None) == []  # it may be about to read what it was told
    assert member.to_tell(second, is_full=False) == second.partitions
    assert member.on_heartbeat(second, frozenset({ZERO, ONE})) == []
    assert member.on_heartbeat(second, frozenset({ZERO})) == [ONE]


def test_rule_46_what_a_member_reads_is_open_while_its_application_gets_what_it_was_told() -> None:
    member, first = ConsumerMember(), view(1, ZERO, ONE)
    member.on_heartbeat(first, frozenset())
    member.to_tell(first, is_full=True)
    second = view(2, ZERO, revoked=(ONE,), whole=False)
    for _ in range(3):  # its callback takes longer than some heartbeats
        assert member.on_heartbeat(second, None) == []
        member.to_tell(second, is_full=False)
    assert member.on_heartbeat(second, frozenset({ZERO, ONE})) == []
    assert member.on_heartbeat(second, frozenset({ZERO})) == [ONE]


def test_rule_46_who_repeats_everything_is_told_again_to_read_what_it_may_have() -> None:
    """A member names nothing new in a repeat. If it had finished before, it would stay silent from then on."""
    member, first = ConsumerMember(), view(1, ZERO, ONE)
    member.on_heartbeat(first, frozenset(), is_repeat=True)
    member.to_tell(first, is_full=True)
    second = view(2, ZERO, revoked=(ONE,), whole=False)
    member.on_heartbeat(second, None)
    assert member.to_tell(second, is_full=False) == second.partitions
    assert member.on_heartbeat(second, frozenset({ZERO}), is_repeat=True) == []
    told = member.to_tell(second, is_full=True)
    assert told is not None
    assert told.keys() == {ZERO, ONE}
    assert member.on_heartbeat(second, frozenset({ZERO, ONE})) == []
    assert member.to_tell(second, is_full=True) == second.partitions
    assert member.on_heartbeat(second, frozenset({ZERO})) == [ONE]


def test_a_new_coordinator_does_not_take_a_members_first_word_for_its_last() -> None:
    member, present = ConsumerMember(), view(3, ZERO, revoked=(ONE,), whole=False)
    assert member.on_heartbeat(present, frozenset({ZERO})) == []
    told = member.to_tell(present, is_full=True)
    assert told is not None
    assert told.keys() == {ZERO, ONE}


def test_a_new_coordinator_tells_each_member_its_partitions_once() -> None:
    member, present = ConsumerMember(), view(3, ZERO)
    assert [member.to_tell(present, is_full=False) for _ in range(2)] == [present.partitions, None]


def test_heartbeats_are_frequent_while_partitions_move() -> None:
    assert interval_ms(view(1, ZERO)) == CALM_INTERVAL_MS
    assert interval_ms(view(1, ZERO, whole=False)) == BUSY_INTERVAL_MS


def test_heartbeats_name_only_what_has_changed_of_the_subscription() -> None:
    member = ConsumerMember()
    assert member.on_subscription(["a"], None)
    assert not member.on_subscription(None, None)
    assert member.on_subscription(None, "b.*")
    assert (member.names, member.regex) == (("a",), "b.*")


def test_a_topic_that_is_made_again_is_told_when_the_member_has_given_up_the_deleted_one() -> None:
    """Its client knows topics by name: it would go on at the offset that it had in the deleted one."""
    member, first = ConsumerMember(), view(1, ZERO)
    member.on_heartbeat(first, frozenset())
    member.to_tell(member.known_part(first, {ZERO.topic_id}), is_full=True)
    member.on_heartbeat(first, frozenset({ZERO}))
    (new,) = parts("again", 0)
    second = view(2, new)
    for _ in range(2):
        known = member.known_part(second, {new.topic_id})
        assert (known.partitions, known.is_whole, member.held_back) == ({}, False, {new})
        member.to_tell(known, is_full=False)
        assert member.on_heartbeat(second, None) == []
    member.on_heartbeat(second, frozenset())
    known = member.known_part(second, {new.topic_id})
    assert (known, member.held_back) == (second, frozenset())
    assert member.to_tell(known, is_full=True) == second.partitions


def test_a_new_coordinator_that_does_not_know_what_the_member_reads_holds_back_what_is_new() -> None:
    member, (new,) = ConsumerMember(), parts("again", 0)
    number = view(1, ZERO).number  # from the former coordinator
    second = MemberView(2, {new: 2}, frozenset(), is_whole=True)
    answers = []
    for _ in range(DOUBTS + 1):
        member.on_heartbeat(second, None)
        known = member.known_part(second, {new.topic_id}, number)
        answers.append(member.to_tell(known, is_full=False))
        number = known.number
        assert member.held_back == {new}, "a commit would be one for the deleted topic"
    assert answers == [{}, *[None] * (DOUBTS - 1), second.partitions]
    member.on_heartbeat(second, frozenset({new}))
    assert (member.known_part(second, {new.topic_id}, number), member.held_back) == (second, frozenset())


@pytest.mark.parametrize("has_named", [True, False])
@pytest.mark.parametrize("is_owned", [True, False])
def test_while_it_may_read_a_deleted_topic_its_number_commits_nothing_of_the_new_one(has_named, is_owned) -> None:
    """At whichever coordinator the commit arrives, and also if the member owns the partition only a moment later."""
    member, first, (new,) = ConsumerMember(), view(1, ZERO), parts("again", 0)
    number = first.number
    if has_named:
        member.on_heartbeat(first, frozenset({ZERO}))
        member.to_tell(member.known_part(first, {ZERO.topic_id}, number), is_full=True)
    second = MemberView(2, {new: 2} if is_owned else {}, frozenset(), is_whole=is_owned)
    for _ in range(DOUBTS + 2):
        member.on_heartbeat(second, None)
        known = member.known_part(second, {new.topic_id}, number)
        member.to_tell(known, is_full=False)
        assert known.number >= number
        number = known.number
        assert generation_of(number) < 2
    member.on_heartbeat(second, frozenset())
    assert member.known_part(second, {new.topic_id}, number).number == second.number


def test_a_new_coordinator_tells_the_member_that_the_partitions_of_a_deleted_topic_are_gone() -> None:
    """Else it keeps them, and takes those of the next topic of that name for the same."""
    member, number = ConsumerMember(), view(1, ZERO).number  # from the former coordinator
    nothing = view(2)
    member.on_heartbeat(nothing, None)
    assert member.to_tell(member.known_part(nothing, (), number), is_full=False) == {}
