"""Which topics a subscription selects, and which subscriptions are invalid."""

import pytest

from penstock.node.coordinators.group.membership.subscription import (
    MemberSubscription,
    SubscribableTopics,
    SubscribableTopicsCache,
    check_subscription,
    compiled,
    missing_topic,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_PATTERN, MAX_SUBSCRIBED_TOPICS
from penstock.protocol.reasons import Reason
from tests.node.coordinators.group.membership.metadata import grow, metadata, move_leadership
from tests.raft.metadata.metadata_world import id16


@pytest.fixture(scope="module")
def catalog() -> SubscribableTopics:
    return SubscribableTopics.of(metadata(orders=2, orders_eu=1, clicks=3).image.topics.values())


def ids(*names: str) -> frozenset[bytes]:
    return frozenset(id16(f"topic-{name}") for name in names)


def test_internal_topics_are_not_there(catalog: SubscribableTopics) -> None:
    assert set(catalog.ids) == {"orders", "orders_eu", "clicks"}
    assert MemberSubscription(pattern=".*").selected(catalog) == ids("orders", "orders_eu", "clicks")


def test_the_catalog_stays_the_same_object_while_it_says_the_same() -> None:
    world, catalog_cache = metadata(orders=2), SubscribableTopicsCache()
    first = catalog_cache.of(world.image.topics)
    assert dict(first.counts) == {id16("topic-orders"): 2}
    move_leadership(world, 2)
    assert catalog_cache.of(world.image.topics) is first
    grow(world, "orders", 3)
    assert dict(catalog_cache.of(world.image.topics).counts) == {id16("topic-orders"): 3}


def test_a_pattern_matches_the_whole_name(catalog: SubscribableTopics) -> None:
    assert MemberSubscription(pattern="orders").selected(catalog) == ids("orders")
    assert MemberSubscription(pattern="orders.+|c").selected(catalog) == ids("orders_eu")


def test_names_and_pattern_add_up_and_a_deleted_topic_is_none(catalog: SubscribableTopics) -> None:
    assert MemberSubscription(("clicks", "gone"), "orders").selected(catalog) == ids("clicks", "orders")


def test_names_are_kept_in_order_and_once() -> None:
    assert check_subscription(["b", "a", "b"], "") == MemberSubscription(("a", "b"))


@pytest.mark.parametrize(
    ("topics", "pattern", "text"),
    [
        ([], "", "is empty: name topics or give a pattern"),
        (["__offsets"], "", "reserved for internal topics"),
        (["a b"], "", "must have 1 to 249 characters"),
        ([f"t{number}" for number in range(MAX_SUBSCRIBED_TOPICS + 1)], "", "use a pattern"),
        ([], "a" * (MAX_PATTERN + 1), "1001 characters"),
        ([], "(", r"not a valid RE2 expression: missing \)"),
        # RE2 does not support this, to stay linear
        ([], r"(a)\1", "not a valid RE2 expression: invalid escape sequence"),
        ([], "(((a{100}){100}){100})", "not a valid RE2 expression"),
        ([], "a{0,1000}" * 40, "too large: .* 128 KiB"),  # it would take seconds to compile
        ([], r"\pL" + "a{0,1000}" * 12, "too large: .* 128 KiB"),
        ([], r"\pL{1,40}", "too large: .* 512 KiB"),
        ([], "(?:" + r"\pL\PL" * 9 + "){0}", "18 Unicode classes"),
    ],
)
def test_what_cannot_be_a_subscription(topics: list[str], pattern: str, text: str) -> None:
    with pytest.raises(PenstockError, match=text) as caught:
        check_subscription(topics, pattern)
    assert caught.value.reason is Reason.INVALID_SUBSCRIPTION


@pytest.mark.parametrize("pattern", [r"[\w.-]{1,249}", ".{1,249}", r"\pL+(\.[\pL\pN]+)*", "clicks|" * 142 + "orders"])
def test_the_limits_allow_for_all_names(pattern: str, catalog: SubscribableTopics) -> None:
    assert check_subscription([], pattern).selected(catalog) >= ids("orders", "clicks")


@pytest.mark.parametrize("pattern", [r"\pL{1,40}", r"\pL?" * 20])
def test_a_stored_pattern_beyond_the_limits_still_selects(pattern: str, catalog: SubscribableTopics) -> None:
    with pytest.raises(PenstockError):
        check_subscription([], pattern)
    assert MemberSubscription(pattern=pattern).selected(catalog) == ids("orders", "clicks")


@pytest.mark.parametrize("pattern", [r"\p{L}{2,8}-.*", r"[\p{L}\p{N}._-]{1,20}"])
def test_unicode_classes_may_be_repeated(pattern: str) -> None:
    assert compiled(pattern).fullmatch("orders-1")


def test_a_pattern_outside_a_subscription_has_the_same_limit() -> None:
    with pytest.raises(PenstockError, match="1001 characters"):
        compiled("a" * (MAX_PATTERN + 1))


def test_only_what_is_newly_named_must_exist(catalog: SubscribableTopics) -> None:
    wanted = check_subscription(["clicks", "gone"], "")
    error = missing_topic(wanted, (), catalog)
    assert error is not None
    assert (error.reason, error.metadata) == (Reason.UNKNOWN_TOPIC, {"topic": "gone"})
    assert missing_topic(wanted, ("gone",), catalog) is None
