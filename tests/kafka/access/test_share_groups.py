"""The rights on topics that the requests of share groups need, each time."""

import pytest

from penstock.node.guard.access.call_rules import ALTER_CONFIGS, DELETE, DESCRIBE, GROUP, READ, TOPIC
from tests.kafka.access.test_every_api import codes
from tests.kafka.shares.members import ACCEPT, PASSING, Member, only
from tests.waiting import wait_until

pytestmark = pytest.mark.long

TOPIC_DENIED, GROUP_DENIED = 29, 30


def test_a_member_that_loses_a_right_is_refused_at_its_next_request(users):
    def beat(epoch, topics=None):
        asked = {"group_id": "q", "member_id": "m", "member_epoch": epoch, "subscribed_topic_names": topics}
        return client.call("ShareGroupHeartbeat", **asked).error_code

    def deny(kind, name):
        assert set(codes(root.call("CreateAcls", creations=[(kind, name, 3, "User:worker", "*", READ, 2)]))) == {0}

    acls = [(READ, GROUP, "q"), (DELETE, GROUP, "q"), (ALTER_CONFIGS, GROUP, "q"), (READ, TOPIC, "jobs")]
    with users.connect() as root, users.connect(users.add("worker", *acls)) as client:
        created = root.call(
            "CreateTopics", topics=[(name, 1, 1, [], []) for name in ("jobs", "dead")], timeout_ms=30_000
        )
        assert wait_until(lambda: beat(0, ["jobs"]), lambda code: code not in PASSING) == 0
        member = Member(client, "q", created.topics[0].topic_id)
        assert only(member.fetch()).error_code == 0
        letters = [(32, "q", [("errors.deadletterqueue.topic.name", 0, "dead")])]
        assert list(codes(client.call("IncrementalAlterConfigs", resources=letters))) == [TOPIC_DENIED]
        with users.connect(users.add("viewer", (DESCRIBE, GROUP, "q"), (DELETE, GROUP, "q"))) as viewer:
            assert list(codes(viewer.call("ShareGroupDescribe", group_ids=["q"]))) == [TOPIC_DENIED]
            assert viewer.call("DescribeShareGroupOffsets", groups=[("q", None)]).groups[0].topics == []
            assert TOPIC_DENIED in codes(viewer.call("DeleteShareGroupOffsets", group_id="q", topics=[("jobs",)]))
        with users.connect(users.add("stranger")) as stranger:
            assert stranger.call("ListGroups").groups == []
        deny(TOPIC, "jobs")
        refused = only(member.fetch((0, 0, [ACCEPT])))
        assert {refused.error_code, refused.acknowledge_error_code, beat(1)} == {TOPIC_DENIED}
        assert member.acknowledge((0, 0, [ACCEPT])) == TOPIC_DENIED
        deny(GROUP, "q")
        assert {member.fetch().error_code, member.acknowledge(), beat(1)} == {GROUP_DENIED}
