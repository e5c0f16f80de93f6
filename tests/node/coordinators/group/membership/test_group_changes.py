"""Changes of a group that are refused, late, or of unknown outcome; groups without members."""

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.coordinators.group.membership.core import RETRY_MS, SHOWN_WITHIN_MS
from penstock.node.coordinators.group.membership.join_request import GroupLimits
from penstock.node.coordinators.group.membership.subscription import SubscribableTopics
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.records import decode_image, encode_image
from tests.node.coordinators.group.membership.core_driver import CoreDriver, commit_reasons, reason_of
from tests.node.coordinators.group.membership.metadata import GROUP, LIMITS, alter, membership_request, parts


def test_a_change_of_unknown_fate_is_decided_again_and_the_late_one_does_no_harm() -> None:
    driver = CoreDriver(t=2)
    driver.join("a")
    first = driver.decide()
    assert first is not None
    driver.core.on_answer(None, driver.now_ms)
    assert driver.decide() is None
    driver.now_ms += RETRY_MS
    second = driver.decide()
    assert second is not None
    assert not driver.answer(first).refusal
    driver.core.on_answer(pb.ChangeResult(refusal=pb.REFUSAL_STALE), driver.now_ms)
    assert driver.settle() == []
    assert driver.group.generation == 1


def test_a_stale_answer_waits_for_newer_metadata_but_not_for_ever() -> None:
    driver = CoreDriver(t=2)
    driver.join("a")
    assert driver.decide() is not None
    driver.core.on_answer(pb.ChangeResult(refusal=pb.REFUSAL_STALE), driver.now_ms)
    assert driver.decide() is None
    assert driver.core.due_ms(driver.now_ms) == driver.now_ms + SHOWN_WITHIN_MS
    driver.now_ms += SHOWN_WITHIN_MS
    assert driver.decide() is not None


@pytest.mark.parametrize(
    ("refusal", "reason"), [(pb.REFUSAL_LIMIT, Reason.GROUP_FULL), (pb.REFUSAL_INVALID, Reason.INTERNAL)]
)
def test_who_cannot_join_is_told_why(refusal: pb.Refusal.ValueType, reason: Reason) -> None:
    driver = CoreDriver(t=2)
    stream = driver.join("a")
    assert driver.decide() is not None
    driver.outputs += driver.core.on_answer(pb.ChangeResult(refusal=refusal, detail="no"), driver.now_ms)
    assert reason_of(driver.ended(stream)) is reason
    driver.now_ms += SHOWN_WITHIN_MS
    assert driver.settle() == []


def test_a_full_group_takes_nobody_more() -> None:
    driver = CoreDriver(GroupLimits(max_members=2), t=2)
    driver.joined("a")
    driver.join("b")
    driver.join("b")  # the repeated join does not count twice
    with pytest.raises(PenstockError) as caught:
        driver.join("c")
    assert caught.value.reason is Reason.GROUP_FULL


def test_a_full_group_takes_who_takes_over_an_instance() -> None:
    driver = CoreDriver(LIMITS._replace(max_members=1), t=1)
    driver.join("a", instance_id="i")
    driver.settle()
    driver.core.on_leave("a", "", driver.now_ms, returning=True)
    stream = driver.join("b", instance_id="i")
    driver.settle()
    assert driver.is_joined(stream)
    assert set(driver.group.members) == {"b"}


# ---- groups without members


def test_a_group_is_made_without_members_and_deleted() -> None:
    driver = CoreDriver(t=2)
    with pytest.raises(PenstockError) as caught:
        driver.core.delete(validate_only=True)
    assert caught.value.reason is Reason.UNKNOWN_GROUP
    driver.core.ensure_exists()
    driver.settle()
    assert driver.core.exists
    assert driver.group.emptied_ms > 0
    driver.core.commit_began(parts("t", 0))
    driver.core.delete(validate_only=False)
    assert driver.settle() == []
    assert commit_reasons(driver, "", 0, *parts("t", 0)) == [Reason.UNKNOWN_GROUP]
    driver.core.commit_ended(parts("t", 0))
    driver.settle()
    assert not driver.world.image.groups
    assert driver.core.is_idle


def test_a_group_with_members_is_not_deleted_nor_one_that_somebody_joins_meanwhile() -> None:
    driver = CoreDriver(t=2)
    driver.core.ensure_exists()
    driver.settle()
    driver.core.delete(validate_only=False)
    driver.join("a")
    driver.settle()
    assert set(driver.group.members) == {"a"}
    assert not driver.core.is_deleting
    with pytest.raises(PenstockError) as caught:
        driver.core.delete(validate_only=False)
    assert caught.value.reason is Reason.GROUP_NOT_EMPTY


@pytest.mark.parametrize("event", ["join", "client-assigned join", "refusal"])
@pytest.mark.parametrize("gets_snapshot", [False, True], ids=["at once", "after a snapshot"])
def test_a_deletion_of_unknown_outcome_is_not_called_off(event: str, gets_snapshot: bool) -> None:
    """Its caller would be told that the group stays, and commits would be taken for a group that then goes."""
    driver = CoreDriver(t=2)
    driver.core.ensure_exists()
    driver.settle()
    driver.core.delete(validate_only=False)
    late = driver.decide()
    driver.core.on_answer(None, driver.now_ms)
    driver.now_ms += 1_000
    if gets_snapshot:  # it has the same group as a new object
        driver.core.on_group(decode_image(encode_image(driver.world.image)).groups[GROUP], driver.now_ms)
    if event == "join":
        driver.join("a")
    elif event == "client-assigned join":
        with pytest.raises(PenstockError) as caught:
            driver.core.on_client_assigned_join()
        assert caught.value.reason is Reason.COORDINATOR_LOADING
    assert driver.decide().delete
    driver.core.on_answer(None, driver.now_ms)
    if event == "refusal":
        driver.core.on_refused(PenstockError(Reason.UNSUPPORTED, "no"))
    assert driver.core.is_deleting
    alter(driver.world, [late])
    driver.show()
    assert not driver.core.is_deleting
    assert driver.core.failure is None
    driver.settle()
    assert set(driver.group.members) == ({"a"} if event == "join" else set())


def test_members_that_the_server_assigns_to_stay_out_beside_those_that_assign_themselves() -> None:
    """The change that adds the first one has landed after its process, and the coordinator, had given up on it."""
    driver, others = CoreDriver(t=2), []
    driver.core._client_assigned_members = lambda: len(others)
    stream = driver.join("a")
    late = driver.decide()
    driver.core.on_answer(None, driver.now_ms)
    driver.core.on_stream_end("a", stream)
    driver.core.on_client_assigned_join()
    others.append("m")
    alter(driver.world, [late])
    driver.show()
    for member_id in ("a", "b"):
        with pytest.raises(PenstockError) as caught:
            driver.join(member_id)
        assert caught.value.reason is Reason.GROUP_NOT_EMPTY
    driver.core.on_client_assigned_join()


def test_a_subscription_that_changes_while_its_member_joins_is_not_lost() -> None:
    driver = CoreDriver(t=2, u=1)
    driver.join("a")
    joining = driver.decide()
    driver.core.on_subscribe(membership_request("a", "t", "u"))
    driver.answer(joining)
    driver.settle()
    assert driver.owned("a") == parts("t", 0, 1) | parts("u", 0)


def test_a_deletion_that_is_refused_at_once_is_over() -> None:
    driver = CoreDriver(t=2)
    driver.core.ensure_exists()
    driver.settle()
    driver.core.delete(validate_only=False)
    driver.decide()
    driver.core.on_answer(None, driver.now_ms)
    driver.core.on_refused(PenstockError(Reason.UNSUPPORTED, "no"))
    assert driver.core.failure.reason is Reason.UNSUPPORTED
    assert commit_reasons(driver, "", 0, *parts("t", 0)) == [None]
    driver.core.on_client_assigned_join()


def test_a_deleted_topic_that_a_condemned_member_alone_subscribes_to_makes_no_endless_generations() -> None:
    driver = CoreDriver(t=2, u=2)
    driver.join("a", "u", rebalance_timeout_ms=1_000)
    driver.settle()
    driver.core.on_subscribe(membership_request("a", "t"))
    driver.join("b", "t")
    driver.settle()
    driver.pass_time(1_000, "a", "b")  # it releases nothing, since it is being removed
    driver.core.on_catalog(SubscribableTopics.of(driver.world.image.topics.values()))
    generation = driver.group.generation
    driver.settle()
    driver.settle()
    assert driver.group.generation <= generation + 1
