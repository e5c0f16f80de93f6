"""Static members: what they keep after a restart, and which member owns an instance_id."""

import pytest

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.coordinators.group.membership.core_driver import SESSION_MS, CoreDriver, commit_reasons
from tests.node.coordinators.group.membership.metadata import create, parts


def test_a_static_member_that_comes_back_gets_what_it_had_and_nobody_moves() -> None:
    driver = CoreDriver(t=4)
    driver.join("a", instance_id="i")
    driver.settle()
    driver.joined("b")
    had, of_b = driver.owned("a"), driver.member("b").owned
    stream = driver.core.sessions["a"].stream
    driver.outputs += driver.core.on_leave("a", "", driver.now_ms, returning=True)
    assert driver.ended(stream) is None
    assert driver.settle() == []
    assert driver.owned("a") == had
    driver.pass_time(5_000, "b")
    newcomer = driver.join("a2", instance_id="i")
    (change,) = driver.settle()
    assert driver.is_joined(newcomer)
    assert driver.owned("a2") == had
    assert set(driver.member("a2").owned.values()) == {3} == {change.generation}
    assert driver.member("b").owned == of_b
    assert change.cause == "member a2 took over from member a"


def test_a_static_member_that_does_not_come_back_is_removed() -> None:
    driver = CoreDriver(t=4)
    driver.join("a", instance_id="i")
    driver.settle()
    driver.outputs += driver.core.on_leave("a", "", driver.now_ms, returning=True)
    driver.pass_time(SESSION_MS)
    assert driver.group.cause == "member a did not come back within 10 s"


def test_an_instance_that_is_connected_is_in_use() -> None:
    driver = CoreDriver(t=4)
    driver.join("a", instance_id="i")
    with pytest.raises(PenstockError) as caught:
        driver.join("b", instance_id="i")
    assert caught.value.reason is Reason.INSTANCE_IN_USE
    driver.settle()
    with pytest.raises(PenstockError, match="in use by member a") as caught:
        driver.join("b", instance_id="i")
    assert caught.value.reason is Reason.INSTANCE_IN_USE


def test_rule_46_a_process_that_was_replaced_does_not_end_its_successor_when_the_coordinator_moves() -> None:
    driver = CoreDriver(t=4)
    old = driver.join("old", instance_id="i")
    driver.settle()
    driver.core.on_stream_end("old", old)
    driver.join("new", instance_id="i")
    driver.pass_time(SESSION_MS)
    driver.take_over(2)
    with pytest.raises(PenstockError) as caught:  # it knows its generation
        driver.join("old", instance_id="i", generation=1)
    assert caught.value.reason is Reason.INSTANCE_FENCED
    again = driver.join("old again", instance_id="i")  # it has forgotten it
    driver.settle()
    driver.beat("new")
    driver.join("new", instance_id="i", generation=driver.group.generation)
    assert driver.ended(again).reason is Reason.INSTANCE_IN_USE
    assert driver.owned("new") == parts("t", 0, 1, 2, 3)


def test_a_successor_gets_the_place_of_a_member_that_does_not_come_to_the_next_coordinator() -> None:
    driver = CoreDriver(t=4)
    driver.join("old", instance_id="i")
    driver.settle()
    driver.joined("other")
    had, of_other = driver.owned("old"), driver.member("other").owned
    driver.take_over(2)
    driver.join("other", generation=driver.group.generation)
    newcomer = driver.join("new", instance_id="i")
    driver.pass_time(SESSION_MS + driver.limits.takeover_grace_ms, "other")
    assert driver.is_joined(newcomer)
    assert (driver.owned("new"), driver.member("other").owned) == (had, of_other)


def test_who_vanished_is_fenced_and_its_heir_waits_for_the_end_of_its_session() -> None:
    driver = CoreDriver(t=4)
    driver.join("a", instance_id="i")
    driver.settle()
    driver.core.on_stream_end("a", driver.core.sessions["a"].stream)
    newcomer = driver.join("b", instance_id="i")
    for again in (lambda: driver.beat("a"), lambda: driver.join("a", instance_id="i", generation=1)):
        with pytest.raises(PenstockError) as caught:
            again()
        assert caught.value.reason is Reason.INSTANCE_FENCED
    assert commit_reasons(driver, "a", 1, *parts("t", 0)) == [Reason.INSTANCE_FENCED]
    driver.pass_time(SESSION_MS - 1_000)
    assert not driver.is_joined(newcomer)
    driver.pass_time(1_000)
    assert driver.is_joined(newcomer)
    assert driver.owned("b") == parts("t", 0, 1, 2, 3)
    assert driver.group.generation == 2


def test_who_is_fenced_and_then_leaves_lets_its_heir_begin_at_once() -> None:
    driver = CoreDriver(t=4)
    stream = driver.join("a", instance_id="i")
    driver.settle()
    driver.core.on_stream_end("a", stream)
    newcomer = driver.join("b", instance_id="i")
    driver.settle()
    assert not driver.is_joined(newcomer)
    driver.core.on_leave("a", "", driver.now_ms, returning=False)
    driver.settle()
    assert driver.owned("b") == parts("t", 0, 1, 2, 3)


@pytest.mark.parametrize("topic_of_other", ["t", "u"])
def test_a_successor_gets_partitions_although_a_rebalance_has_left_its_predecessor_out(topic_of_other: str) -> None:
    driver = CoreDriver(t=4, u=1)
    driver.join("a", instance_id="i", max_poll_interval_ms=2_000)
    driver.settle()
    driver.pass_time(3_000, "a")  # it hangs, and is removed at the end of its session
    driver.join("other", topic_of_other)
    driver.settle()
    driver.join("b", instance_id="i")
    driver.pass_time(SESSION_MS, "other")
    assert len(driver.owned("b")) == (2 if topic_of_other == "t" else 4)


def test_a_successor_gets_a_topic_that_was_created_while_its_predecessor_was_being_removed() -> None:
    driver = CoreDriver(t=4)
    driver.join("a", instance_id="i", pattern="t.*", max_poll_interval_ms=2_000)
    driver.joined("other")
    driver.pass_time(3_000, "a", "other")  # it hangs, and is removed at the end of its session
    create(driver.world, "t2", 2)
    driver.show()
    driver.settle()
    driver.join("b", instance_id="i", pattern="t.*")
    driver.pass_time(SESSION_MS, "other")
    assert parts("t2", 0, 1) <= driver.owned("b")
