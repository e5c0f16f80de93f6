"""A member that subscribes by a pattern, and may not read all topics that match."""

import time

import pytest

from penstock.node.guard.access.call_rules import GROUP, READ, TOPIC
from tests.kafka.access.users import Users

pytestmark = pytest.mark.long

WAIT_S = 60.0
NO_COORDINATOR_YET = {14, 15, 16}


def test_a_pattern_selects_what_the_user_may_read(users: Users) -> None:
    with users.connect() as root:
        created = root.call("CreateTopics", topics=[(f"seen-{one}", 1, 1, [], []) for one in "ab"], timeout_ms=30_000)
    ids = {topic.topic_id: topic.name for topic in created.topics}
    reader = users.add("selective", (READ, GROUP, "selective"), (READ, TOPIC, "seen-a"))
    group = {"group_id": "selective", "member_id": "m", "rebalance_timeout_ms": 9000}
    with users.connect(reader) as client:

        def wait_for(expected: set[str], epoch: int) -> int:
            """Send heartbeats until the member reads these topics. Return its epoch."""
            reads, deadline = list[tuple[bytes, list[int]]](), time.monotonic() + WAIT_S
            while {ids[topic_id] for topic_id, _ in reads} != expected:
                assert time.monotonic() < deadline
                said = {"subscribed_topic_regex": "seen-.*", "topic_partitions": []} if epoch == 0 else {}
                answer = client.call(
                    "ConsumerGroupHeartbeat", 1, member_epoch=epoch, **group, **({"topic_partitions": reads} | said)
                )
                if answer.error_code in NO_COORDINATOR_YET:
                    continue
                assert answer.error_code == 0, answer
                epoch = answer.member_epoch
                if answer.assignment is not None:
                    reads = [(one.topic_id, list(one.partitions)) for one in answer.assignment.topic_partitions]
            return int(epoch)

        epoch = wait_for({"seen-a"}, 0)
        users.root.allow("User:selective", READ, TOPIC, "seen-b")
        wait_for({"seen-a", "seen-b"}, epoch)
