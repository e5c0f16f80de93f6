"""Decides the next change of a consumer group: its members, their target partitions, and the ones they own now. Pure.

One change contains everything that can be done now. A decision must stay valid while its outcome is unknown. That
holds, because the removal of a member is final, a released partition stays released, and both refuse commits. So a
repeated decision, or an old one that arrives late, does no harm.

As in KIP-848, a member's "target" is the partitions that it should have. It "owns" a partition from the grant until
it has released it; only then can another member get it. A change takes effect when the controller has committed it.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass, field, replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.coordinators.group.membership.assignor import compute_targets, topic_change_causes
from penstock.node.coordinators.group.membership.join_request import MembershipRequest, subscription_of
from penstock.node.coordinators.group.membership.member_session import MemberSession, combine_causes, describe_member
from penstock.node.coordinators.group.membership.subscription import SubscribableTopics
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo, GroupPartition
from penstock.raft.metadata.records import member_record


@dataclass(frozen=True, slots=True)
class RebalanceInputs:
    """The facts from which the next change of a group is derived."""

    group: ConsumerGroupMetadata
    """The group as the metadata has it. A group_epoch of 0 means that it does not exist."""
    sessions: Mapping[str, MemberSession]
    """The session of each member."""
    joins: Mapping[str, MembershipRequest]
    """Requests of processes that want to join."""
    updates: Mapping[str, MembershipRequest]
    """New subscriptions of members."""
    committing: Container[GroupPartition]
    """The partitions with commits in flight (rule 31 of docs/internals/replication-rules.md)."""
    catalog: SubscribableTopics  # the topics that groups may read
    former_names: Mapping[bytes, str]
    """The topic names of the previous catalog, used for topics that were deleted."""
    topics_changed: bool
    """Topics may have changed since the targets were computed."""
    now_ms: int
    wall_ms: int


@dataclass(slots=True)
class RebalanceDecision:
    """The group as it will be; `members` starts as the current members."""

    facts: RebalanceInputs
    members: dict[str, GroupMemberInfo]
    generation: int
    assignor: int  # v1.Assignor
    removed: list[str] = field(default_factory=list)
    causes: list[str] = field(default_factory=list)
    """Why there is a new generation. Without a cause there is none."""
    must_reassign: bool = False
    """Members or subscriptions have changed, so new targets are needed."""
    blocked: set[GroupPartition] = field(default_factory=set)
    """Partitions that could not be taken or granted because of commits in flight."""

    def change(self, coordinator: int, leader_epoch: int) -> pb.GroupChange | None:
        """Return the decision as part of a command, or None if nothing changes."""
        group = self.facts.group
        changed_members = [
            member for member_id, member in self.members.items() if group.members.get(member_id) != member
        ]
        if not changed_members and not self.removed and self.generation == group.generation:
            return None
        change = pb.GroupChange(
            group_id=group.group_id,
            coordinator=coordinator,
            leader_epoch=leader_epoch,
            group_epoch=group.group_epoch,
            generation=self.generation,
            put=[member_record(member) for member in changed_members],
            removed=self.removed,
            time_ms=self.facts.wall_ms,
        )
        if self.generation > group.generation:
            change.assignor = self.assignor
            change.cause = combine_causes(self.causes)
        return change


def decide(facts: RebalanceInputs) -> RebalanceDecision:
    """Return the group's next state."""
    group = facts.group
    decision = RebalanceDecision(facts, dict(group.members), group.generation, group.assignor)
    removed_members = _remove_members(decision)
    _add_members(decision, removed_members)
    _update_subscriptions(decision)
    _take_released(decision)
    _assign_targets(decision)
    _grant_partitions(decision)
    return decision


def _remove_members(decision: RebalanceDecision) -> dict[str, GroupMemberInfo]:
    """Remove members whose session has certainly ended, unless one of their commits is in flight (rule 31)."""
    facts = decision.facts
    removed_members = {}
    for member_id, session in facts.sessions.items():
        member = decision.members.get(member_id)
        if member is None or session.removal is None or facts.now_ms < session.removal.removable_ms:
            continue
        committing = {partition for partition in member.owned if partition in facts.committing}
        if committing:
            decision.blocked |= committing
            continue
        removed_members[member_id] = decision.members.pop(member_id)
        decision.removed.append(member_id)
    joining_instances = {request.member.instance_id for request in facts.joins.values()}
    for member_id, member in removed_members.items():
        # A static member that is replaced at once causes no reassignment: see `_add_members`.
        if not member.instance_id or member.instance_id not in joining_instances:
            removal = facts.sessions[member_id].removal
            decision.causes.append(f"{describe_member(member)} {removal.cause if removal else 'is gone'}")
            decision.must_reassign = True
    return removed_members


def _add_members(decision: RebalanceDecision, removed_members: Mapping[str, GroupMemberInfo]) -> None:
    """Add the members that want to join.

    A static member that replaces a former member of its instance gets that member's target, so no partition moves.
    If that is empty, a rebalance may have left the former member out while it was being removed, so all get new ones.
    """
    removed_by_instance = {member.instance_id: member for member in removed_members.values() if member.instance_id}
    holders = {member.instance_id for member in decision.members.values() if member.instance_id}
    for member_id, request in decision.facts.joins.items():
        member = replace(request.member, joined_ms=decision.facts.wall_ms)
        if member_id in decision.members or member.instance_id in holders:
            continue  # the instance's former member is still in the group
        predecessor = removed_by_instance.get(member.instance_id) if member.instance_id else None
        if predecessor is None:
            decision.causes.append(f"{describe_member(member)} joined")
            decision.must_reassign = True
        else:
            member = replace(member, target=predecessor.target)
            decision.causes.append(f"{describe_member(member)} took over from {describe_member(predecessor)}")
            decision.must_reassign |= not predecessor.target or _subscription_differs(predecessor, member)
        decision.members[member_id] = member


def _update_subscriptions(decision: RebalanceDecision) -> None:
    for member_id, request in decision.facts.updates.items():
        member = decision.members.get(member_id)
        if member is None or not _subscription_differs(member, request.member):
            continue
        requested = request.member
        decision.members[member_id] = replace(
            member, topics=requested.topics, pattern=requested.pattern, assignor=requested.assignor
        )
        decision.causes.append(f"{describe_member(member)} changed its subscription")
        decision.must_reassign = True


def _subscription_differs(former: GroupMemberInfo, member: GroupMemberInfo) -> bool:
    return subscription_of(former) != subscription_of(member) or former.assignor != member.assignor


def _take_released(decision: RebalanceDecision) -> None:
    """Take partitions from members that released them (rule 21), unless a commit is in flight (rule 31).

    Also takes partitions of deleted topics, and revoked partitions of static members that are restarting, since such
    a member reads nothing.
    """
    facts = decision.facts
    for member_id, member in list(decision.members.items()):
        session = facts.sessions.get(member_id)
        released = session.released if session is not None else {}
        is_restarting = session is not None and session.returning
        given_up = {
            partition
            for partition, grant_generation in member.owned.items()
            if released.get(partition) == grant_generation
            or partition.topic_id not in facts.catalog.counts
            or (is_restarting and partition not in member.target)
        }
        blocked = {partition for partition in given_up if partition in facts.committing}
        decision.blocked |= blocked
        if len(blocked) < len(given_up):
            kept = {
                p: grant_generation for p, grant_generation in member.owned.items() if p not in given_up or p in blocked
            }
            decision.members[member_id] = replace(member, owned=kept)


def _assign_targets(decision: RebalanceDecision) -> None:
    """Compute new targets if subscriptions or topics have changed, and start a new generation."""
    facts = decision.facts
    staying = {
        member_id: member for member_id, member in decision.members.items() if _gets_partitions(decision, member)
    }
    # A successor may subscribe to topics that were passed over while its predecessor was being removed.
    if (facts.topics_changed or decision.removed) and not decision.must_reassign:
        causes = topic_change_causes(decision.members, staying, facts.catalog, facts.former_names)
        decision.causes += causes
        decision.must_reassign = bool(causes)
    if decision.must_reassign:
        targets = compute_targets(staying, facts.catalog)
        decision.assignor = targets.assignor
        for member_id, member in decision.members.items():
            target = targets.by_member.get(member_id, frozenset())
            if target != member.target:
                decision.members[member_id] = replace(member, target=target)
    if decision.causes:
        decision.generation += 1


def _gets_partitions(decision: RebalanceDecision, member: GroupMemberInfo) -> bool:
    """Return whether a member gets partitions. One that is being removed does not, unless it is being replaced."""
    session = decision.facts.sessions.get(member.member_id)
    if session is None or session.removal is None:
        return True
    joins = decision.facts.joins.values()
    return bool(member.instance_id) and any(request.member.instance_id == member.instance_id for request in joins)


def _grant_partitions(decision: RebalanceDecision) -> None:
    """Grant members the free partitions of their targets, unless a commit is in flight (rules 21, 31)."""
    facts = decision.facts
    owned: set[GroupPartition] = set().union(*(member.owned for member in decision.members.values()))
    for member_id, member in decision.members.items():
        session = facts.sessions.get(member_id)
        if session is not None and session.removal is not None:
            continue
        free = {p for p in member.target if p not in owned}
        blocked = {p for p in free if p in facts.committing}
        decision.blocked |= blocked
        if len(blocked) < len(free):
            granted = dict(member.owned) | dict.fromkeys(sorted(free - blocked), decision.generation)
            decision.members[member_id] = replace(member, owned=granted)
