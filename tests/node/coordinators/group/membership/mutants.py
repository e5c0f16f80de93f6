"""Deliberate bugs of group membership. Each breaks one rule, and names the invariant that must detect it."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.coordinators.group.membership import assignor
from penstock.node.coordinators.group.membership import core as membership
from penstock.node.coordinators.group.membership import decision as deciding
from penstock.node.coordinators.group.membership.assignor import Shares, assign
from penstock.node.coordinators.group.membership.core import ConsumerGroupCore
from penstock.node.coordinators.group.membership.decision import RebalanceDecision, RebalanceInputs
from penstock.node.coordinators.group.membership.decision import decide as real_decide
from penstock.node.coordinators.group.membership.member_session import MemberSession
from penstock.node.coordinators.group.offsets.commit_validation import refusal_of_member
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata import apply_groups
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo, GroupPartition
from tests.mutation import Edit, Mutant, raised
from tests.node.coordinators.group.membership import short_lived
from tests.node.coordinators.group.membership.client import Client
from tests.node.coordinators.group.membership.schedule import run
from tests.node.coordinators.group.membership.world import GroupWorld


def _mutant(name, rule, shows, patches=(), *, world=GroupWorld, first_seed=0):
    worlds = raised(lambda seed: run(world(), seed))
    return Mutant(name, rule, name, patches, worlds=worlds, budget=150, first_seed=first_seed, shows=shows)


def _short_lived(name, shows, *edits, first_seed):
    worlds, changes = raised(short_lived.run), tuple(Edit(*edit) for edit in edits)
    return Mutant(name, "-", name, changes, worlds=worlds, budget=150, first_seed=first_seed, shows=(shows,))


# ---- the bugs


def _grant_what_others_own(decision: RebalanceDecision) -> None:
    for member_id, member in decision.members.items():
        missing = {p for p in member.target if p not in member.owned}
        granted = dict(member.owned) | dict.fromkeys(missing, decision.generation)
        decision.members[member_id] = replace(member, owned=granted)


def _take_at_once(decision: RebalanceDecision) -> None:
    for member_id, member in decision.members.items():
        kept = {p: granted for p, granted in member.owned.items() if p in member.target}
        decision.members[member_id] = replace(member, owned=kept)


def _any_coordinator(draft: MetadataImageBuilder, change: pb.GroupChange) -> None:
    del draft, change


def _whatever_is_in_flight(facts: RebalanceInputs) -> RebalanceDecision:
    return real_decide(replace(facts, committing=()))


class SessionsGoOn(ConsumerGroupCore):
    """A new coordinator assumes that all sessions are about to time out."""

    def __init__(self, group: ConsumerGroupMetadata, *args: Any) -> None:
        super().__init__(group, *args)
        for member_id, session in self.sessions.items():
            session.heard_ms -= group.members[member_id].session_timeout_ms


class AcknowledgesTheCondemned(ConsumerGroupCore):
    """A member that is being removed still gets acknowledgements."""

    def on_heartbeat(self, member_id: str, polls: int, now_ms: int) -> None:
        session = self.sessions.get(member_id)
        if session is None:
            super().on_heartbeat(member_id, polls, now_ms)


class CommitsOfTheCondemned(ConsumerGroupCore):
    """A member that is being removed can still commit."""

    def check_commit(
        self, member_id: str, generation: int, partitions: Iterable[GroupPartition]
    ) -> list[PenstockError | None]:
        if member_id in self.sessions:
            released = self.sessions[member_id].released
            return [refusal_of_member(self.group, member_id, generation, p, released) for p in partitions]
        return super().check_commit(member_id, generation, partitions)


def _free_at_once(
    self: MemberSession, member: GroupMemberInfo, cause: str, reason: Reason = Reason.UNKNOWN_MEMBER
) -> None:
    del member
    self.leave(cause, 0)
    assert self.removal is not None
    self.removal = replace(self.removal, reason=reason)


def _released_or_not(
    group: ConsumerGroupMetadata,
    member_id: str,
    generation: int,
    partition: GroupPartition,
    released: Iterable[GroupPartition],
) -> PenstockError | None:
    del released
    return refusal_of_member(group, member_id, generation, partition, ())


def _no_refusal(group: ConsumerGroupMetadata, **facts: object) -> None:
    del group, facts


def _not_sticky(
    assignor: int,
    subscriptions: Mapping[str, frozenset[bytes]],
    partitions: Mapping[bytes, int],
    previous: Mapping[str, frozenset[GroupPartition]],
    leaving: frozenset[GroupPartition],
) -> Shares:
    del previous, leaving
    return assign(assignor, subscriptions, partitions, {})


def _blind_to_topics(*args: object) -> list[str]:
    del args
    return []


class Unfenced(Client):
    """A member that reads until it is told to stop."""

    def in_session(self, now_ms: int) -> bool:
        return True


def _with(core: type[ConsumerGroupCore]) -> type[GroupWorld]:
    return type("MutantWorld", (GroupWorld,), {"core_type": core})


def _of(client: type[Client]) -> type[GroupWorld]:
    return type("MutantWorld", (GroupWorld,), {"client_type": client})


MUTANTS = (
    _mutant("21 grants what another owns", "21", ("I2",), ((deciding, "_grant_partitions", _grant_what_others_own),)),
    _mutant(
        "21 takes before it is released",
        "21",
        ("I1", "I4"),
        ((deciding, "_take_released", _take_at_once),),
        first_seed=11,
    ),
    _mutant(
        "21 condemned, and free at once",
        "21",
        ("I1",),
        ((MemberSession, "begin_removal", _free_at_once),),
        first_seed=50,
    ),
    _mutant("21 acknowledges the condemned", "21", ("I1",), world=_with(AcknowledgesTheCondemned), first_seed=60),
    _mutant(
        "31 any coordinator",
        "31",
        ("I1", "I6"),
        ((apply_groups, "_check_coordinator", _any_coordinator),),
        first_seed=203,
    ),
    _mutant("31 sessions go on", "31", ("I1",), world=_with(SessionsGoOn), first_seed=10),
    _mutant(
        "31 moves with commits in flight",
        "31",
        ("I6",),
        ((membership, "decide", _whatever_is_in_flight),),
        first_seed=13,
    ),
    _mutant("20 commits of the condemned", "20", ("I6",), world=_with(CommitsOfTheCondemned), first_seed=13),
    _mutant(
        "20 commits of what is released",
        "20",
        ("I6",),
        ((membership, "refusal_of_member", _released_or_not),),
        first_seed=63,
    ),
    _mutant(
        "31 by nobody beside members",
        "31",
        ("I6",),
        ((membership, "refusal_without_member", _no_refusal),),
        first_seed=5,
    ),
    _mutant("not sticky", "-", ("I5",), ((assignor, "assign", _not_sticky),)),
    _mutant("blind to topics", "-", ("I7",), ((deciding, "topic_change_causes", _blind_to_topics),), first_seed=6),
    _mutant("client: no fence", "-", ("I1",), world=_of(Unfenced)),
    _short_lived(
        "deleted with commits in flight",
        "I8",
        (ConsumerGroupCore, "_deletion", "self._committing:", "False:"),
        first_seed=0,
    ),
    _short_lived(
        "a sent deletion is called off",
        "I8",
        (ConsumerGroupCore, "decide", "not self._sent_deletions", "True"),
        first_seed=465,
    ),
    _short_lived(
        "an empty target is taken over",
        "I7",
        (deciding, "_add_members", "not predecessor.target", "False"),
        (deciding, "_assign_targets", "decision.removed", "False"),  # this also finds the topics that nobody reads
        first_seed=828,
    ),
)
