"""Computes the members' target partitions, and checks whether the current targets still fit the topics. Pure."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from penstock.node.coordinators.group.membership.assignor import assign, chosen_assignor
from penstock.node.coordinators.group.membership.join_request import subscription_of
from penstock.node.coordinators.group.membership.subscription import Subscription, TopicCatalog
from penstock.raft.metadata.image import GroupPartition, MemberInfo

Members = Mapping[str, MemberInfo]


class Targets(NamedTuple):
    """The assignor that was used, and the target of each member."""

    assignor: int
    by_member: Mapping[str, frozenset[GroupPartition]]


def compute_targets(members: Members, catalog: TopicCatalog) -> Targets:
    """Return the target of each member.

    The sticky assignor keeps the previous targets. A partition without a target stays with its owner. Static members
    are ordered by instance, so a restart moves nothing.
    """
    selects = _selections(catalog)
    assignor = chosen_assignor(member.assignor for member in members.values())
    keys = {member_id: _key(member) for member_id, member in members.items()}
    claimed = frozenset().union(*(member.target for member in members.values()))
    shares = assign(
        assignor,
        {keys[member_id]: selects(subscription_of(member)) for member_id, member in members.items()},
        catalog.counts,
        {keys[member_id]: member.target | (member.owned.keys() - claimed) for member_id, member in members.items()},
        frozenset().union(*(member.owned for member in members.values())) - claimed,
    )
    return Targets(assignor, {member_id: shares[key] for member_id, key in keys.items()})


def topic_change_causes(
    members: Members, staying: Members, catalog: TopicCatalog, former_names: Mapping[bytes, str]
) -> list[str]:
    """Return texts for the topic changes since the targets were computed; empty if the targets still fit.

    `staying`: the members whose subscriptions count. `former_names`: for topics that were deleted.
    """
    selects = _selections(catalog)
    selected: set[bytes] = set().union(*(selects(subscription_of(member)) for member in staying.values()))
    targeted: dict[bytes, int] = {}
    for member in members.values():
        for topic_id, _ in member.target:
            targeted[topic_id] = targeted.get(topic_id, 0) + 1
    changed = (
        topic_id
        for topic_id in selected | targeted.keys()
        if topic_id not in selected or targeted.get(topic_id, 0) != catalog.counts[topic_id]
    )
    return sorted(_topic_cause(topic_id, targeted.get(topic_id, 0), catalog, former_names) for topic_id in changed)


def _topic_cause(topic_id: bytes, targeted: int, catalog: TopicCatalog, former_names: Mapping[bytes, str]) -> str:
    known = catalog.names.get(topic_id) or former_names.get(topic_id)
    name = f"topic {known}" if known else "a topic"
    present = catalog.counts.get(topic_id, 0)
    if not present:
        return f"{name} was deleted"
    if not targeted:
        return f"{name} was created"
    return f"partitions were added to {name}" if targeted < present else f"no member subscribes to {name}"


def _selections(catalog: TopicCatalog) -> Callable[[Subscription], frozenset[bytes]]:
    """Return a function that evaluates each distinct subscription once: most members have the same one."""
    found: dict[Subscription, frozenset[bytes]] = {}

    def selects(subscription: Subscription) -> frozenset[bytes]:
        if subscription not in found:
            found[subscription] = subscription.selected(catalog)
        return found[subscription]

    return selects


def _key(member: MemberInfo) -> str:
    return f"instance {member.instance_id}" if member.instance_id else f"member {member.member_id}"
