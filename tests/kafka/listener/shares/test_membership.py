"""The members of share groups: epochs, adoption, expiry and limits."""

import pytest

from penstock.node.kafka.shares import membership as module
from penstock.node.kafka.shares.membership import SESSION_TIMEOUT_MS, ShareGroups, ShareHeartbeat
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long


def beat(member_id="m", epoch=0, topics=("t",), connection=1):
    return ShareHeartbeat(member_id, epoch, topics, connection)


def refusal(groups, heartbeat, name="q", term=1):
    with pytest.raises(PenstockError) as caught:
        groups.hear(name, term, heartbeat, 0)
    return caught.value.reason


def test_the_epoch_rises_with_the_assignment_only():
    groups, epochs = ShareGroups(), []
    group, member = groups.hear("q", 1, beat(), 0)
    for assignment in ((), (), ((b"t", 1),), ((b"t", 2),)):
        group.assign(member, assignment)
        epochs.append(member.epoch)
    assert epochs == [1, 1, 2, 3]
    assert refusal(groups, beat(epoch=4)) is Reason.STALE_GENERATION


def test_a_new_coordinator_adopts_a_member_that_names_its_topics():
    groups = ShareGroups()
    groups.hear("q", 1, beat(), 0)
    assert refusal(groups, beat(epoch=9, topics=None), term=2) is Reason.UNKNOWN_MEMBER
    group, member = groups.hear("q", 2, beat(epoch=9), 0)
    group.assign(member, ())
    assert (member.epoch, group.epoch) == (10, 10)


def test_a_late_heartbeat_neither_subscribes_nor_leaves():
    groups = ShareGroups()
    _, member = groups.hear("q", 1, beat(connection=2), 0)
    assert refusal(groups, beat(topics=["old"])) is Reason.COORDINATOR_LOADING
    groups.leave("q", 1, beat(), 0)
    assert (groups.find("q", 1, 0).members, member.topics) == ({"m": member}, ("t",))
    groups.leave("q", 1, beat(connection=2), 0)
    assert groups.find("q", 1, 0) is None


def test_limits_refuse_members_until_others_have_expired(monkeypatch):
    for name, limit in (("MAX_GROUP_MEMBERS", 2), ("MAX_MEMBERS", 3), ("MAX_SUBSCRIPTIONS", 4)):
        monkeypatch.setattr(module, name, limit)
    groups = ShareGroups()
    groups.hear("q", 1, beat("a"), 0)
    groups.hear("q", 1, beat("b"), 0)
    assert refusal(groups, beat("c")) is refusal(groups, beat("c", topics="xyz"), "r") is Reason.GROUP_FULL
    groups.hear("r", 1, beat("c", topics="xy"), 1)
    assert refusal(groups, beat("d", topics=()), "s") is Reason.GROUP_FULL
    groups.hear("s", 1, beat("d", topics="xy"), SESSION_TIMEOUT_MS)
    assert [groups.find(name, 1, SESSION_TIMEOUT_MS) is not None for name in "qrs"] == [False, True, True]
