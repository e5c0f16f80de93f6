"""The phases of a client-assigned group, in virtual time."""

import pytest

from penstock.node.coordinators.group.client_assigned.core import (
    FIRST_JOIN_MS,
    MAX_BYTES,
    AssignmentProtocol,
    ClassicGroupPhase,
    ClassicJoinRequest,
    ClassicMemberStatus,
    ClientAssignedGroupCore,
    JoinGroupResult,
    JoinOrSyncRefusal,
    Outputs,
    SavedClassicGroup,
    SaveGroupAction,
    SyncGroupResult,
)
from penstock.protocol.limits import ABSENT_PREDECESSOR_MS

SESSION_MS = 10_000
REBALANCE_MS = 60_000


def request(member_id: str, *protocols: str, instance_id: str = "", says: bytes = b"") -> ClassicJoinRequest:
    known = tuple(AssignmentProtocol(name, says or member_id.encode()) for name in protocols or ("p",))
    return ClassicJoinRequest(member_id, instance_id, "app", "127.0.0.1", SESSION_MS, REBALANCE_MS, "connect", known)


class Driver:
    """Stores what the core saves, at once unless `is_slow`."""

    def __init__(self, saved: SavedClassicGroup | None = None, max_members: int = 10) -> None:
        self.now_ms = 1_000
        self.core = ClientAssignedGroupCore(saved, self.now_ms, max_members)
        self.saved: list[SavedClassicGroup] = []
        self.is_slow = False
        self.answers: dict[str, object] = {}

    def take(self, outputs: Outputs) -> None:
        for output in outputs:
            if isinstance(output, SaveGroupAction):
                self.saved.append(output.group)
                if not self.is_slow:
                    self.store()
            else:
                self.answers[output.member_id] = output

    def store(self, *, stored: bool = True) -> None:
        self.take(self.core.on_saved(self.saved[-1], self.now_ms, stored=stored))

    def join(self, *requests: ClassicJoinRequest) -> None:
        for one in requests:
            self.answers.pop(one.member_id, None)
            self.take(self.core.on_join(one, self.now_ms))

    def sync(self, *member_ids: str) -> None:
        """The members sync; the leader assigns to each its own id."""
        assignments = {member.member_id: member.member_id.encode() for member in self.core.members}
        for member_id in member_ids:
            self.answers.pop(member_id, None)
            given = assignments if member_id == self.core.leader else {}
            self.take(self.core.on_sync(member_id, self.core.generation, given, self.now_ms))

    def wait(self, time_ms: int, *alive: str) -> None:
        self.now_ms += time_ms
        for member_id in alive:
            self.core.on_heartbeat(member_id, self.core.generation, self.now_ms)
        self.take(self.core.tick(self.now_ms))

    def stable(self, *member_ids: str) -> None:
        self.join(*map(request, member_ids))
        self.wait(FIRST_JOIN_MS)
        self.sync(*member_ids)
        assert self.core.phase is ClassicGroupPhase.STABLE

    def verdict(self, member_id: str) -> ClassicMemberStatus:
        return self.core.on_heartbeat(member_id, self.core.generation, self.now_ms)


def test_members_that_start_together_get_one_generation_and_the_leader_sees_them_all() -> None:
    driver = Driver()
    driver.join(request("a"), request("b"))
    assert not driver.answers
    driver.wait(FIRST_JOIN_MS)
    leader, other = driver.answers["a"], driver.answers["b"]
    assert isinstance(leader, JoinGroupResult)
    assert isinstance(other, JoinGroupResult)
    assert leader.generation == other.generation == 1
    assert leader.leader == other.leader == "a"
    assert {member.member_id: member.metadata for member in leader.members} == {"a": b"a", "b": b"b"}
    assert not other.members
    driver.sync("b")
    assert "b" not in driver.answers  # the leader has not assigned yet
    driver.sync("a")
    assert driver.answers["b"] == SyncGroupResult("b", b"b", "connect", "p")


def test_an_assignment_is_told_only_when_it_is_stored() -> None:
    driver = Driver()
    driver.is_slow = True
    driver.join(request("a"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("a")
    assert "a" not in driver.answers
    driver.store()
    assert driver.answers["a"] == SyncGroupResult("a", b"a", "connect", "p")


def test_members_join_again_when_the_assignment_could_not_be_stored() -> None:
    driver = Driver()
    driver.is_slow = True
    driver.join(request("a"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("a")
    driver.store(stored=False)
    assert driver.answers["a"] == JoinOrSyncRefusal("a", ClassicMemberStatus.REBALANCING)


def test_a_new_coordinator_continues_with_the_stored_generation() -> None:
    driver = Driver()
    driver.stable("a", "b")
    successor = Driver(driver.saved[-1])
    assert successor.core.phase is ClassicGroupPhase.STABLE
    assert successor.verdict("a") is ClassicMemberStatus.OK
    successor.sync("b")
    assert successor.answers["b"] == SyncGroupResult("b", b"b", "connect", "p")
    assert successor.core.generation == 1


def test_a_newcomer_makes_all_join_again_and_who_does_not_is_removed() -> None:
    driver = Driver()
    driver.stable("a", "b")
    driver.join(request("c"))
    assert driver.verdict("a") is ClassicMemberStatus.REBALANCING
    driver.join(request("a"))
    assert "a" not in driver.answers
    for _ in range(REBALANCE_MS // 5_000):
        driver.wait(5_000, "b")
    answer = driver.answers["a"]
    assert isinstance(answer, JoinGroupResult)
    assert [member.member_id for member in answer.members] == ["a", "c"]
    assert driver.verdict("b") is ClassicMemberStatus.UNKNOWN


def test_a_silent_member_is_removed_and_an_empty_group_is_stored_as_such() -> None:
    driver = Driver()
    driver.stable("a", "b")
    driver.wait(SESSION_MS - 1, "a")
    assert driver.verdict("a") is ClassicMemberStatus.OK
    driver.wait(1)
    assert driver.verdict("a") is ClassicMemberStatus.REBALANCING
    driver.take(driver.core.on_leave("a", driver.now_ms))
    assert driver.core.phase is ClassicGroupPhase.EMPTY
    assert not driver.saved[-1].members
    assert driver.saved[-1].generation == 1


def test_who_joins_again_with_the_same_words_disturbs_nobody_but_the_leader_may() -> None:
    driver = Driver()
    driver.stable("a", "b")
    driver.join(request("b"))
    assert isinstance(driver.answers["b"], JoinGroupResult)
    assert driver.core.phase is ClassicGroupPhase.STABLE
    driver.join(request("a"))
    assert driver.verdict("b") is ClassicMemberStatus.REBALANCING


def test_a_static_member_replaces_its_predecessor() -> None:
    driver = Driver()
    driver.join(request("old", instance_id="i"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("old")
    driver.join(request("new", instance_id="i"))
    assert driver.core.is_replaced("old", "i")
    driver.join(request("old", instance_id="i")._replace(is_member=True))
    assert driver.answers["old"] == JoinOrSyncRefusal("old", ClassicMemberStatus.FENCED)
    assert isinstance(driver.answers["new"], JoinGroupResult)


def test_who_was_replaced_and_comes_as_a_new_member_takes_no_place_of_a_connected_one() -> None:
    """As Java's client does after max.poll.interval.ms: it forgets its member id, and the successor would be fenced."""
    driver = Driver()
    driver.join(request("old", instance_id="i")._replace(connection_id=1))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("old")
    driver.core.on_close(1)
    driver.join(request("new", instance_id="i")._replace(connection_id=2))
    driver.sync("new")
    driver.join(request("old again", instance_id="i")._replace(connection_id=3))
    assert driver.answers["old again"] == JoinOrSyncRefusal("old again", ClassicMemberStatus.IN_USE)
    assert driver.verdict("new") is ClassicMemberStatus.OK
    driver.join(request("new again", instance_id="i")._replace(connection_id=2))
    assert isinstance(driver.answers["new again"], JoinGroupResult), "the same client, which has subscribed anew"


def test_a_new_coordinator_waits_for_a_static_member_that_may_live() -> None:
    driver = Driver()
    driver.join(request("old", instance_id="i"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("old")
    later, successor = Driver(driver.saved[-1]), request("new", instance_id="i")
    later.join(successor)
    assert later.answers["new"] == JoinOrSyncRefusal("new", ClassicMemberStatus.IN_USE)
    later.wait(ABSENT_PREDECESSOR_MS)
    later.join(successor)
    assert later.answers["new"].generation == 1


def test_a_connected_predecessor_is_replaced_once_it_is_silent_for_half_its_session() -> None:
    """Its machine may have lost power, which closes no connection."""
    driver, successor = Driver(), request("b2", instance_id="b")._replace(connection_id=2)
    driver.join(request("b", instance_id="b")._replace(connection_id=1, session_timeout_ms=120_000))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("b")
    driver.wait(60_000 - 1)
    driver.join(successor)
    assert driver.answers["b2"] == JoinOrSyncRefusal("b2", ClassicMemberStatus.IN_USE)
    driver.wait(1)
    driver.join(successor)
    assert driver.answers["b2"].generation == 1


def static_group() -> Driver:
    driver = Driver()
    driver.join(*(request(name, instance_id=name) for name in "abc"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("a", "b", "c")
    return driver


@pytest.mark.parametrize(
    ("instance", "can_skip", "leader", "members"),
    [("b", True, "a", []), ("a", True, "new", ["b", "c", "new"]), ("a", False, "a", [])],
)
def test_a_static_members_restart_disturbs_nobody(instance, can_skip, leader, members) -> None:
    driver = static_group()
    driver.join(request("new", instance_id=instance)._replace(can_skip_assignment=can_skip))
    answer = driver.answers["new"]
    assert (answer.generation, answer.leader, answer.skips_assignment) == (1, leader, bool(members))
    assert [member.member_id for member in answer.members] == members
    for one in (driver, Driver(driver.saved[-1])):
        one.sync("new")
        assert one.answers["new"].assignment == instance.encode()
        assert one.verdict("c") is ClassicMemberStatus.OK
        assert one.core.is_replaced(instance, instance)
        assert one.core.is_leaderless == (not can_skip)


@pytest.mark.parametrize("change", ["topics", "assignor"])
def test_a_static_member_that_comes_back_with_other_wishes_begins_a_generation(change) -> None:
    driver = Driver()
    driver.join(request("old", instance_id="i"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("old")
    wishes = request("new", "other" if change == "assignor" else "p", instance_id="i")
    driver.join(wishes._replace(may_keep_assignment=change != "topics"))
    assert (driver.answers["new"].generation, driver.answers["new"].skips_assignment) == (2, False)


def test_a_takeover_that_a_rebalance_overtakes_joins_the_next_generation() -> None:
    driver = static_group()
    driver.is_slow = True
    driver.join(request("b2", instance_id="b"), request("d"))
    driver.join(request("a", instance_id="a"), request("c", instance_id="c"))
    assert "b2" not in driver.answers
    driver.store()
    assert driver.answers["b2"].generation == 2


def with_absent_member() -> Driver:
    """Return a stable group that has just given a share to a static member which is away."""
    driver = Driver()
    driver.join(request("away", instance_id="i")._replace(session_timeout_ms=10 * REBALANCE_MS), request("b"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("away", "b")
    driver.join(request("c"), request("b"))
    driver.wait(REBALANCE_MS)
    assert [member.member_id for member in driver.answers["b"].members] == ["away", "b", "c"]
    driver.sync("b", "c")
    return driver


def test_an_absent_static_member_keeps_its_share_for_one_more_rebalance_timeout() -> None:
    driver = with_absent_member()
    driver.wait(REBALANCE_MS - 1, "b", "c")
    assert driver.verdict("b") is ClassicMemberStatus.OK
    driver.wait(1, "b", "c")
    assert (driver.verdict("b"), driver.core.member_count) == (ClassicMemberStatus.REBALANCING, 2)


@pytest.mark.parametrize("comes", ["itself", "its successor", "a new coordinator"])
def test_that_share_stays_if_somebody_comes_in_time(comes) -> None:
    driver, holder = with_absent_member(), "away"
    if comes == "itself":
        driver.sync(holder)
    elif comes == "its successor":
        holder = "successor"
        driver.join(request(holder, instance_id="i"))
    else:  # it cannot know who has synced
        driver = Driver(driver.saved[-1])
    driver.wait(REBALANCE_MS, "b", "c", holder)
    assert (driver.verdict(holder), driver.core.member_count) == (ClassicMemberStatus.OK, 3)


def test_that_share_stays_while_its_member_waits_for_the_coordinator() -> None:
    driver = with_absent_member()
    driver.join(request("static", instance_id="j"), request("b"), request("c"))
    driver.wait(REBALANCE_MS)
    driver.sync("b", "c", "static")
    driver.is_slow = True
    driver.join(request("successor", instance_id="j"), request("away", instance_id="i"))
    driver.wait(REBALANCE_MS, "b", "c")
    driver.store()
    driver.wait(1)
    assert (driver.verdict("away"), driver.core.member_count) == (ClassicMemberStatus.OK, 4)


def test_rule_46_who_was_replaced_learns_it_after_several_successors_and_from_the_next_coordinator() -> None:
    driver = Driver()
    for name in ("old", "new", "newest"):
        driver.join(request(name, instance_id="i"))
        driver.wait(FIRST_JOIN_MS)
        driver.sync(name)
    later = Driver(driver.saved[-1])
    for core in (driver.core, later.core):
        assert [core.is_replaced(name, "i") for name in ("old", "new", "newest")] == [True, True, False]


def test_who_takes_a_place_is_told_so_when_the_log_knows_it() -> None:
    """Else the next coordinator could take the successor for the one that was replaced."""
    driver = Driver()
    driver.join(request("old", instance_id="i"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("old")
    driver.is_slow = True
    driver.join(request("new", instance_id="i"))
    assert "new" not in driver.answers
    driver.store(stored=False)
    assert "new" not in driver.answers
    driver.wait(500)
    driver.store()
    assert isinstance(driver.answers["new"], JoinGroupResult)
    later = Driver(driver.saved[-1])
    assert (later.core.is_replaced("old", "i"), later.core.is_replaced("new", "i")) == (True, False)
    assert later.verdict("new") is ClassicMemberStatus.OK


def test_members_agree_on_a_protocol_that_all_know() -> None:
    driver = Driver()
    driver.join(request("a", "new", "old"), request("b", "old"))
    driver.wait(FIRST_JOIN_MS)
    assert driver.core.protocol == "old"
    driver.join(request("c", "other"))
    assert driver.answers["c"] == JoinOrSyncRefusal("c", ClassicMemberStatus.INCONSISTENT)


def test_members_and_their_words_are_limited() -> None:
    driver = Driver(max_members=1)
    driver.join(request("a"), request("b"))
    assert driver.answers["b"] == JoinOrSyncRefusal("b", ClassicMemberStatus.FULL)
    driver.join(request("a", says=bytes(MAX_BYTES + 1)))
    assert driver.answers["a"] == JoinOrSyncRefusal("a", ClassicMemberStatus.FULL)


@pytest.mark.parametrize(("time_ms", "alive"), [(SESSION_MS, ()), (REBALANCE_MS, ("a",))])
def test_a_leader_whose_assignment_is_too_large_does_not_keep_the_others_waiting(time_ms, alive) -> None:
    driver = Driver()
    driver.join(request("a"), request("b"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("b")
    driver.take(driver.core.on_sync("a", driver.core.generation, {"b": bytes(MAX_BYTES + 1)}, driver.now_ms))
    assert driver.answers["a"] == JoinOrSyncRefusal("a", ClassicMemberStatus.FULL)
    driver.wait(time_ms, *alive)
    assert [member.member_id for member in driver.core.members] == ["b"]
    assert driver.answers["b"] == JoinOrSyncRefusal("b", ClassicMemberStatus.REBALANCING)


@pytest.mark.parametrize(
    ("generation", "verdict"),
    [(1, ClassicMemberStatus.OK), (0, ClassicMemberStatus.STALE), (2, ClassicMemberStatus.STALE)],
)
def test_commits_count_in_the_present_generation_only(generation: int, verdict: ClassicMemberStatus) -> None:
    driver = Driver()
    driver.stable("a")
    assert driver.core.may_commit("a", generation) is verdict
    assert driver.core.may_commit("b", generation) is ClassicMemberStatus.UNKNOWN


def test_who_takes_the_place_of_a_silent_process_holds_it_for_the_next_coordinator_too() -> None:
    """The silent one is no member any more, but the log still has it until the next generation is stored."""
    driver = Driver()
    driver.join(request("old", instance_id="i"), request("other"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("old", "other")
    driver.wait(SESSION_MS - 1, "other")
    driver.wait(1)
    driver.join(request("new", instance_id="i"), request("other"))
    assert isinstance(driver.answers["new"], JoinGroupResult)
    later = Driver(driver.saved[-1])
    assert (later.core.is_replaced("old", "i"), later.core.is_replaced("new", "i")) == (True, False)


def test_joins_that_come_later_or_again_do_not_prolong_a_rebalance() -> None:
    """Clients repeat a join soon after the rebalance timeout, so two of them could move its end for ever."""
    driver = Driver()
    driver.join(request("away", instance_id="i")._replace(session_timeout_ms=10 * REBALANCE_MS))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("away")
    driver.join(request("b"))
    driver.wait(REBALANCE_MS - 1)
    driver.join(request("c"), request("b"))
    driver.wait(1)
    assert driver.answers["b"].generation == 2


def test_restarts_of_the_member_with_the_longest_timeout_do_not_prolong_a_rebalance() -> None:
    def slow(member_id):
        return request(member_id, instance_id="slow")._replace(rebalance_timeout_ms=2 * REBALANCE_MS)

    driver = Driver()
    driver.join(request("away", instance_id="i")._replace(session_timeout_ms=10 * REBALANCE_MS), slow("first"))
    driver.wait(FIRST_JOIN_MS)
    driver.sync("away", "first")
    driver.join(request("b"))
    for successor in ("second", "third"):
        driver.join(slow(successor))
        driver.wait(REBALANCE_MS)
    assert driver.answers["b"].generation == 2
