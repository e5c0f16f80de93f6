"""What Kafka's consumers may subscribe to, and how groups keep it."""

import pytest

from penstock.node.coordinators.group.membership.subscription import MemberSubscription, SubscribableTopics
from penstock.node.listeners.kafka.groups.consumer_protocol import kafka_subscription
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason


def catalog(*names: str) -> SubscribableTopics:
    ids = {name: name.encode() for name in names}
    return SubscribableTopics(ids, {topic_id: name for name, topic_id in ids.items()}, dict.fromkeys(ids.values(), 1))


def test_a_topic_that_does_not_exist_yet_is_read_once_it_is_created() -> None:
    wanted = kafka_subscription(["a", "later.on", "__consumer_offsets"], "", catalog("a"), None)
    assert wanted.selected(catalog("a")) == {b"a"}
    assert wanted.selected(catalog("a", "later.on", "laterXon")) == {b"a", b"later.on"}


def test_the_same_subscription_stays_the_same_after_its_topic_is_created() -> None:
    wanted = kafka_subscription(["a", "b"], "", catalog("a"), None)
    assert kafka_subscription(["a", "b"], "", catalog("a", "b"), wanted) is wanted
    assert kafka_subscription(["b"], "", catalog("a", "b"), wanted) == MemberSubscription(("b",))
    assert kafka_subscription(["a", "b"], "x", catalog("a", "b"), wanted) == MemberSubscription(("a", "b"), "x")


def test_names_and_an_expression_select_together() -> None:
    wanted = kafka_subscription(["a", "new"], "b|c", catalog("a", "b"), None)
    assert wanted.selected(catalog("a", "b", "c", "new", "bc")) == {b"a", b"b", b"c", b"new"}


def test_a_subscription_may_select_nothing() -> None:
    assert kafka_subscription([], "", catalog("a"), None).selected(catalog("a")) == frozenset()


@pytest.mark.parametrize(
    "names", [[f"missing-{index}" for index in range(200)], [f"t{index}" for index in range(1_001)]]
)
def test_more_names_than_a_group_keeps_are_refused(names: list[str]) -> None:
    with pytest.raises(PenstockError) as caught:
        kafka_subscription(names, "", catalog(), None)
    assert caught.value.reason is Reason.INVALID_SUBSCRIPTION


def test_an_expression_that_is_not_re2_is_refused() -> None:
    with pytest.raises(PenstockError) as caught:
        kafka_subscription([], "(?=a)", catalog(), None)
    assert caught.value.reason is Reason.INVALID_SUBSCRIPTION
