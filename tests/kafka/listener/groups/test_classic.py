"""Members of Kafka's classic protocol, step by step on the group's real core."""

import pytest

from penstock.node.kafka.groups.reconciliation import (
    HOLD_MS,
    ClassicMember,
    MemberAssignmentView,
    MemberJoinRequest,
    begin_join,
    generation_of,
    view_of,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.coordinators.group.membership.core_driver import CoreDriver
from tests.node.coordinators.group.membership.metadata import membership_request, parts

pytestmark = pytest.mark.long

EVERYTHING = parts("t", 0, 1, 2, 3)


class Driver(CoreDriver):
    """Members join as the listener lets them. `reads`: what a cooperative member still reads."""

    def __init__(self) -> None:
        super().__init__()
        self.sides: dict[str, ClassicMember] = {}

    def view(self, member_id: str) -> MemberAssignmentView:
        view = view_of(self.core, member_id, self.now_ms)
        assert view is not None
        return view

    def ask(self, member_id: str, reads: frozenset = frozenset(), **fields: object) -> ClassicMember:
        side = self.sides.setdefault(member_id, ClassicMember())
        stream = list(self.sides).index(member_id) + 1
        joining = MemberJoinRequest(membership_request(member_id, **fields).member, reads)
        self.outputs += begin_join(self.core, stream, joining, self.now_ms)
        self.settle()
        return side

    def member_joins(self, member_id: str, reads: frozenset = frozenset(), **fields: object) -> int:
        """JoinGroup and SyncGroup, without waiting for others. Return the number that the member gets."""
        side = self.ask(member_id, reads, **fields)
        number = side.on_joined(self.view(member_id))
        assert side.on_sync(number, self.view(member_id)) is not None
        return number

    def is_settled(self, member_id: str, number: int) -> bool:
        return self.sides[member_id].is_settled(number, self.view(member_id))


def test_a_rebalance_stops_only_the_members_whose_partitions_move() -> None:
    driver = Driver()
    first = driver.member_joins("a")
    driver.member_joins("b")
    assert not driver.is_settled("a", first)  # it has two partitions too many
    numbers = {name: driver.member_joins(name) for name in "ab"}
    driver.member_joins("c")
    stopped = [name for name, number in numbers.items() if not driver.is_settled(name, number)]
    assert len(stopped) == 1  # it gives one partition to the third member


def test_an_eager_member_gives_up_what_is_revoked_and_keeps_the_rest() -> None:
    driver = Driver()
    driver.member_joins("a")
    driver.member_joins("b")
    generation = driver.group.generation
    number = driver.member_joins("a")
    assert driver.group.generation == generation  # joining again causes no rebalance
    assert driver.view("a").partitions.keys() | driver.view("b").partitions.keys() == EVERYTHING
    assert driver.is_settled("a", number)


def test_a_member_gives_up_partitions_of_which_it_never_heard() -> None:
    """Granted and revoked between two of its heartbeats. Otherwise nobody reads them until the member is removed."""
    driver = Driver()
    driver.member_joins("a")
    driver.member_joins("b")
    number = driver.member_joins("a")
    told = driver.view("a").partitions
    driver.outputs += driver.core.on_leave("b", "", driver.now_ms, returning=False)
    driver.settle()
    assert driver.view("a").partitions.keys() == EVERYTHING
    driver.member_joins("c")
    assert driver.view("a").partitions == told
    assert driver.view("a").revoked
    assert not driver.is_settled("a", number)
    driver.member_joins("a")
    assert driver.view("a").partitions.keys() | driver.view("c").partitions.keys() == EVERYTHING


def test_a_cooperative_member_keeps_a_revoked_partition_until_it_no_longer_names_it() -> None:
    driver = Driver()
    driver.member_joins("a")
    driver.member_joins("b")
    kept, revoked = frozenset(driver.view("a").partitions), driver.view("a").revoked
    driver.member_joins("a", reads=EVERYTHING)
    assert driver.owned("a") == EVERYTHING
    assert not driver.view("b").partitions
    driver.member_joins("a", reads=kept)
    assert driver.owned("b") == revoked


def test_a_join_waits_for_partitions_that_others_still_have_but_only_once_a_generation() -> None:
    driver = Driver()
    driver.member_joins("a")
    side = driver.ask("b")
    assert side.hold_ms(driver.view("b"), driver.now_ms) == HOLD_MS
    driver.now_ms += HOLD_MS
    assert side.hold_ms(driver.view("b"), driver.now_ms) == 0
    number = side.on_joined(driver.view("b"))
    assert side.on_sync(number, driver.view("b")) == {}
    assert driver.is_settled("b", number)
    driver.member_joins("a")
    assert not driver.is_settled("b", number)
    assert side.hold_ms(driver.view("b"), driver.now_ms) == 0  # it is whole


def test_a_member_that_was_promised_something_else_joins_again() -> None:
    driver = Driver()
    side = driver.ask("a")
    number = side.on_joined(driver.view("a"))
    driver.member_joins("b")
    assert side.on_sync(number, driver.view("a")) is None


def test_a_new_coordinator_disturbs_only_members_that_may_not_know_what_they_have() -> None:
    driver = Driver()
    driver.member_joins("a")
    side = driver.ask("b")
    partial = side.on_joined(driver.view("b"))
    side.on_sync(partial, driver.view("b"))
    whole = driver.member_joins("a")
    driver.take_over(2)
    assert ClassicMember().is_settled(whole, driver.view("a"))
    assert not ClassicMember().is_settled(partial, driver.view("b"))  # it has got its partitions since
    assert generation_of(whole) == generation_of(partial) == driver.group.generation


def test_a_member_that_was_removed_while_it_read_learns_that_it_lost_everything() -> None:
    driver = Driver()
    driver.member_joins("a")
    driver.pass_time(30_000)
    with pytest.raises(PenstockError) as caught:
        driver.ask("a", reads=EVERYTHING)
    assert caught.value.reason is Reason.UNKNOWN_MEMBER
    driver.member_joins("a")  # an eager one has stopped reading
    assert driver.owned("a") == EVERYTHING


def test_a_static_member_does_not_come_back_after_its_successor() -> None:
    driver = Driver()
    driver.member_joins("old", instance_id="i")
    with pytest.raises(PenstockError) as caught:
        driver.ask("new", instance_id="i")
    assert caught.value.reason is Reason.INSTANCE_IN_USE
    driver.outputs += driver.core.on_leave("old", "", driver.now_ms, returning=True)
    del driver.sides["new"]
    driver.member_joins("new", instance_id="i")
    assert driver.owned("new") == EVERYTHING
    with pytest.raises(PenstockError) as caught:
        driver.ask("old", instance_id="i")
    assert caught.value.reason is Reason.INSTANCE_FENCED


def test_a_topic_that_is_made_again_is_told_when_the_member_has_given_up_the_deleted_one() -> None:
    """A cooperative member names partitions by the topic's name, and keeps its offsets for what it has again."""
    member, (old,), (new,) = ClassicMember(), parts("t", 0), parts("again", 0)
    first = MemberAssignmentView(1, {old: 1}, frozenset(), is_whole=True)
    assert member.on_sync(member.on_joined(first), first) == {old: 1}
    second = MemberAssignmentView(2, {new: 2}, frozenset(), is_whole=True)
    number = member.on_joined(second, {new})  # it names the deleted one
    assert member.held_back == {new}
    assert member.on_sync(number, second) == {}
    assert not member.is_settled(number, second)
    number = member.on_joined(second, frozenset())
    assert member.on_sync(number, second) == {new: 2}
    assert member.is_settled(number, second)


def test_what_is_held_back_stays_so_at_the_next_coordinator() -> None:
    """The member commits its offset in the deleted topic with this number, and comes with it to JoinGroup."""
    member, (old,), (new,), (other,) = ClassicMember(), parts("t", 0), parts("again", 0), parts("other", 0)
    first = MemberAssignmentView(1, {old: 1}, frozenset(), is_whole=True)
    member.on_sync(member.on_joined(first), first)
    second = MemberAssignmentView(3, {new: 2, other: 3}, frozenset(), is_whole=True)
    number = member.on_joined(second, {new})
    assert generation_of(number) == 1
    assert member.on_sync(number, second) == {}, "nothing that it could not commit with that number"
    at_next = ClassicMember()
    assert not at_next.is_settled(number, second)
    assert at_next.on_sync(at_next.on_joined(second, {new}, number), second) == {}
    number = at_next.on_joined(second, frozenset(), number)
    assert (number, at_next.on_sync(number, second)) == (second.number, second.partitions)


@pytest.mark.parametrize("named_in", ["a heartbeat before", "a heartbeat after", "JoinGroup"])
def test_a_new_coordinator_knows_by_the_number_that_the_member_reads_a_deleted_topic(named_in: str) -> None:
    member, (old,), (new,), (other,) = ClassicMember(), parts("t", 0), parts("again", 0), parts("other", 0)
    first = MemberAssignmentView(
        1, {old: 1, other: 1}, frozenset(), is_whole=True
    )  # as the former coordinator has told it
    second = MemberAssignmentView(2, {new: 2, other: 1}, frozenset(), is_whole=True)
    if named_in == "a heartbeat before":
        assert member.is_settled(first.number, first)
    elif named_in == "a heartbeat after":
        assert not member.is_settled(first.number, second)
    number = member.on_joined(second, {new, other}, first.number if named_in == "JoinGroup" else -1)
    assert member.held_back == {new}
    number = member.on_joined(second, {new, other}, number)  # its SyncGroup was lost
    assert member.on_sync(number, second) == {other: 1}
    number = member.on_joined(second, {other}, number)
    assert member.on_sync(number, second) == {new: 2, other: 1}


@pytest.mark.parametrize("named", [-1, 5])
def test_a_new_coordinator_takes_nothing_from_a_member_that_may_know_its_partitions(named: int) -> None:
    member, (one,) = ClassicMember(), parts("t", 0)
    view = MemberAssignmentView(3, {one: 2}, frozenset(), is_whole=True)
    assert member.on_sync(member.on_joined(view, {one}, named), view) == {one: 2}
