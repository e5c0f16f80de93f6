"""What Kafka's consumers may subscribe to, and how groups keep it."""

import pytest

from penstock.node.coordinators.group.membership.subscription import MemberSubscription, SubscribableTopics
from penstock.node.kafka.groups.consumer_protocol import kafka_subscription
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long


def catalog(*names: str) -> SubscribableTopics:
    ids = {name: name.encode() for name in names}
    return SubscribableTopics(ids, {topic_id: name for name, topic_id in ids.items()}, dict.fromkeys(ids.values(), 1))


def test_topics_that_do_not_exist_yet_are_read_once_they_are_created() -> None:
    later = [f"company.department.events.kind{number}" for number in range(900)]
    wanted = kafka_subscription(["a", *later, "__consumer_offsets", "no name"], "")
    assert wanted.selected(catalog("a")) == {b"a"}
    assert wanted.selected(catalog("a", later[7], "other")) == {b"a", later[7].encode()}


def test_names_and_an_expression_select_together() -> None:
    wanted = kafka_subscription(["a", "new"], "b|c")
    assert wanted.selected(catalog("a", "b", "c", "new", "bc")) == {b"a", b"b", b"c", b"new"}


def test_a_subscription_may_select_nothing() -> None:
    assert kafka_subscription([], "") == MemberSubscription()


@pytest.mark.parametrize(("names", "regex"), [([f"t{index}" for index in range(1_001)], ""), ([], "(?=a)")])
def test_more_names_than_a_group_keeps_are_refused_and_so_is_what_is_not_re2(names: list[str], regex: str) -> None:
    with pytest.raises(PenstockError) as caught:
        kafka_subscription(names, regex)
    assert caught.value.reason is Reason.INVALID_SUBSCRIPTION
