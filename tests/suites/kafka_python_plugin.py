"""A plugin for kafka-python's integration tests, which makes their wait for a settled group hold with Penstock.

They wait until all members have one generation. With us, a member whose partitions stay keeps its own, so that is left
to chance. This waits for what they mean: the members are stable, and each partition has one owner.
"""

import time
from collections import Counter
from typing import Any

import pytest
from kafka.structs import MemberState


def _is_settled(consumers: list[Any]) -> bool:
    owners, subscribed = Counter[tuple[str, str, int]](), set[tuple[str, str, int]]()
    for consumer in consumers:
        member, assigned = consumer.group_metadata(), consumer.assignment()
        if member.state != MemberState.STABLE or not assigned:
            return False
        owners.update((member.group_id, *partition) for partition in assigned)
        for topic in consumer.subscription():
            subscribed |= {(member.group_id, topic, number) for number in consumer.partitions_for_topic(topic)}
    return owners == Counter(subscribed)


@pytest.fixture(autouse=True)
def _wait_for_owners(request: pytest.FixtureRequest) -> None:
    if "consumer_group" not in request.fixturenames:
        return
    runner = request.getfixturevalue("consumer_group")

    def wait_for_stable(timeout: float = 30, poll_interval: float = 1) -> None:
        deadline = time.monotonic() + timeout
        while not _is_settled(runner.consumers):
            assert time.monotonic() < deadline, "the group has not settled"
            time.sleep(poll_interval)

    runner.wait_for_stable = wait_for_stable
