"""Brings a Kafka consumer to its assigned partitions, in the classic group protocol and in that of KIP-848. Pure.

The coordinator's state machine, ConsumerGroupCore, computes each member's target assignment, and *grants* it the
partitions. This module knows what a member has been told and what it may still read, and decides when a revoked
partition is *released*, so that another member may get it (rule 46). None of it is stored. members.py does the IO. A
*number* is the generation id or member epoch that a Kafka member is told (see below).
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Collection, Container, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from penstock.node.coordinators.group.membership.core import ConsumerGroupCore
from penstock.node.coordinators.group.membership.join_request import MembershipRequest, subscription_of
from penstock.node.coordinators.group.membership.member_session import NO_STREAM, not_a_member
from penstock.node.coordinators.group.membership.outputs import Outputs
from penstock.node.coordinators.group.membership.readable_pattern import AuthorizedPatternResolver
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition

# ---- generations and member epochs
#
# Kafka's members repeat one number in each request: the generation, or the member epoch. Penstock gives them `2 *
# generation + 1` if the member has its whole target, and `2 * generation` if it has not. A partition is granted in the
# generation in which it gets into a target. So an odd number identifies the assignment, and a new coordinator can tell
# from it what the former one has told the member.
#
# A member that may still read a deleted topic keeps a number from before the new topic of that name was granted to it.
# Commits identify topics by name, so only this number shows a coordinator which of the two topics a commit means.


class MemberAssignmentView(NamedTuple):
    """A member's assigned and revoked partitions at one moment."""

    generation: int
    partitions: Mapping[GroupPartition, int]
    """The partitions that the member should read, each with the generation in which it was granted."""
    revoked: frozenset[GroupPartition]
    """The partitions that the member must give up."""
    is_whole: bool
    """Whether the member has exactly its target, both in memory and in the metadata, which a release may not reach."""
    revoked_grants: Mapping[GroupPartition, int] = frozendict()
    """The generation in which each revoked partition was granted."""
    kept_number: int = 0
    """If positive, the member is told this number for now, instead of the current one."""

    @property
    def number(self) -> int:
        """The generation id or member epoch that Kafka's members are told."""
        return self.kept_number if self.kept_number > 0 else 2 * self.generation + self.is_whole


def view_of(core: ConsumerGroupCore, member_id: str, now_ms: int) -> MemberAssignmentView | None:
    """Return a member's current assignment, or None if it is not in the group or is being removed."""
    assigned = core.assignment(member_id, now_ms)
    if assigned is None:
        return None
    member = core.group.members[member_id]
    is_whole = member.owned.keys() == member.target and len(assigned.partitions) == len(member.target)
    grants = {one: member.owned[one] for one in assigned.revoked if one in member.owned}
    return MemberAssignmentView(
        assigned.generation, dict(assigned.partitions), frozenset(assigned.revoked), is_whole, grants
    )


def generation_of(number: int) -> int:
    """Convert a Kafka member's generation id or member epoch to the group's generation. 0 means that it has none."""
    return max(0, number) // 2


def was_told(number: int, view: MemberAssignmentView) -> bool:
    """Return whether a member that sends this generation id or epoch certainly knows its current assignment."""
    told_whole = number > 0 and number % 2 == 1
    latest_generation = max(view.partitions.values(), default=0)
    return told_whole and view.is_whole and latest_generation <= generation_of(number)


# ---- late requests (rule 46)
#
# A client that gets no answer in time closes its connection and asks again on another one. What it wrote to the first
# may still arrive later. Kafka's protocol does not say which of two requests is the later one, but their connections
# do.
#
# Only the requests by which a member joins, leaves or reports its partitions are ordered in this way. Each client sends
# all of these on the same connection, while heartbeats of the classic protocol may come on another one (franz-go).

# ---- the classic protocol: JoinGroup, SyncGroup, Heartbeat
#
# The server assigns, so there is no leader and no barrier. Each member joins again only when its own partitions
# change. Invariants:
#
# - A member is told to join again until it has been told what it has now, and has given up what was revoked. That may
#   be a partition of which it never heard: granted and revoked between two heartbeats.
# - A revoked partition is released only by a JoinGroup that does not name it any more.
# - What SyncGroup tells is what JoinGroup has promised, if that was the member's whole target.
# - A member that reads a partition of a deleted topic gets the new topic's partition of the same name only after it has
#   given up the old one. It cannot tell them apart, and would go on at its old offset. A coordinator that has told it
#   nothing yet relies on the first number that the member sent: the member cannot be reading a partition that was
#   granted later. While it reads the old partition, the member gets a number from before the new one's grant (see
#   above), and nothing else that was granted since.
#
# States: JoinGroup is answered (promised) -> SyncGroup is answered (told) -> Heartbeat until the partitions differ.

HOLD_MS = 5_000
"""How long a JoinGroup waits in a generation for partitions that other members have yet to give up. Their next
heartbeat tells them, which Kafka's clients send every 3 s. Without the wait, each partition costs another JoinGroup."""


def released_by_join(view: MemberAssignmentView, owned: Container[GroupPartition]) -> list[GroupPartition]:
    """Return what a JoinGroup gives up. `owned`: the partitions that the member still reads.

    An eager member claims no partitions, but keeps its target. Otherwise every rebalance would cause the next one.
    """
    return sorted(partition for partition in view.revoked if partition not in owned)


class ClassicMember:
    """The coordinator's record of what it has told a member of the classic protocol. It is not stored."""

    def __init__(self) -> None:
        self._number = 0
        """The number in the latest answer to a JoinGroup."""
        self._promised: MemberAssignmentView | None = None  # the assignment at the time of that answer
        self._told: Mapping[GroupPartition, int] | None = None  # what SyncGroup has sent since, with the grants
        self._ever_told: frozenset[GroupPartition] | None = None
        """The member's partitions that this coordinator has ever sent to it, or None before its first SyncGroup."""
        self._former_number = 0
        """The number that the member got from a former coordinator. Not positive if unknown."""
        self.held_back: frozenset[GroupPartition] = frozenset()
        """The member's partitions that it mistakes for those of a deleted topic, and all that were granted later."""
        self._held_generation = 0  # the generation in which JoinGroup waits (see HOLD_MS), and until when
        self._held_until_ms = 0
        self.assignors: Sequence[str] | None = None
        """The assignors that it has named in its latest JoinGroup, or None if that went to a former coordinator."""
        self.must_join = False
        """Whether it is asked to join again although its partitions stay, for the choice of the assignor."""

    def hold_ms(self, view: MemberAssignmentView, now_ms: int) -> int:
        """Return how long the answer to a JoinGroup should wait at most; 0: answer now."""
        if view.is_whole or view.revoked:  # what is revoked is given up only after the answer
            return 0
        if view.generation != self._held_generation:
            self._held_generation, self._held_until_ms = view.generation, now_ms + HOLD_MS
        return max(0, self._held_until_ms - now_ms)

    def on_joined(self, view: MemberAssignmentView, reads: Container[GroupPartition] = (), named: int = 0) -> int:
        """Note that a JoinGroup is answered. Return the number to tell the member.

        `reads` are the partitions that it claimed, resolved by the current topic names. `named` is the number with
        which it got them, if it sent one.
        """
        self._note(named)
        untold = self._untold(view)
        first_untold_grant = min((granted for one, granted in untold.items() if one in reads), default=None)
        self.held_back = frozenset(
            one for one, granted in untold.items() if first_untold_grant is not None and granted >= first_untold_grant
        )
        if first_untold_grant is not None:
            # This is the even number (see above) of the generation before that grant.
            view = view._replace(kept_number=2 * (first_untold_grant - 1))
        self._number, self._promised, self._told = view.number, view, None
        return self._number

    def _note(self, number: int) -> None:
        """Keep the first number that the member sends before it joins here: a former coordinator gave it."""
        if self._promised is None and self._former_number <= 0:
            self._former_number = number

    def _untold(self, view: MemberAssignmentView) -> dict[GroupPartition, int]:
        """Return the partitions that the member was never told about, revoked ones too, with their grant generation."""
        if self._ever_told is None and self._former_number <= 0:
            return {}
        ever_told, latest_generation = self._ever_told or frozenset(), generation_of(self._former_number)
        owned = {**view.partitions, **view.revoked_grants}
        return {one: granted for one, granted in owned.items() if granted > latest_generation and one not in ever_told}

    def on_sync(self, number: int, view: MemberAssignmentView) -> Mapping[GroupPartition, int] | None:
        """Return the partitions to send to the member, or None if it must join again."""
        promised = self._promised
        if promised is None or number != self._number:
            return None
        if promised.is_whole and view.partitions != promised.partitions:
            return None
        told = {one: granted for one, granted in view.partitions.items() if one not in self.held_back}
        self._told = told
        self._ever_told = frozenset(told) | ((self._ever_told or frozenset()) & (view.revoked | view.partitions.keys()))
        return told

    def is_settled(self, number: int, view: MemberAssignmentView) -> bool:
        """Return whether the member can go on. Otherwise it must join again."""
        self._note(number)
        if self.must_join:
            return False
        if number != self._number or self._promised is None:
            return self._promised is None and was_told(number, view)  # it has joined at a former coordinator
        # Without a SyncGroup here, that is on its way, or a former coordinator has answered it.
        told = self._promised.partitions if self._told is None else self._told
        return told == view.partitions and not view.revoked and not self.held_back


# ---- the consumer protocol (KIP-848): ConsumerGroupHeartbeat
#
# A member works on one assignment at a time, for as long as its application's callbacks take, and then *names* its
# partitions in one heartbeat. Its other heartbeats name no partitions. After an error it sends a *full* request, which
# names what it finished last. It does not acknowledge an assignment that equals its current one.
#
# The coordinator keeps three sets: what the member has `named`, what it was `told`, and all that it `may_read` now or
# soon. `pending` is `may_read - named`; `wanted` is what the group has for it. The first row that applies counts.
# In the table, `-`, `&` and `|` are set operations, and a set in the column "when" means that it is not empty:
#
#     state        when                     the answer tells          the wait ends, if the member says nothing
#     UNKNOWN      a new connection, and    nothing                   every second answer is an error, to which clients
#                  an answer may be lost                              reply with a full request
#     REVOKING     named - told             the same again            by the rebalance timeout: it must acknowledge
#     OUTDATED     named - wanted           told & wanted             at once: it is REVOKING
#     WITHDRAWING  pending - wanted         pending, with and         one of the two is new to it, so it acknowledges;
#                                           without these by turns    else by the rebalance timeout
#     ASSIGNING    pending                  named | pending           after PATIENCE it is told the rest too
#     STABLE       otherwise                wanted                    there is no wait
#
# Invariants:
#
# - A revoked partition is released when it is not in `may_read`, which only an acknowledgement narrows (rule 46).
# - Clients keep their positions by the topic's name. So a member that has named a deleted topic is told nothing new,
#   and one that may read such a topic keeps its epoch (see above).
#
# Nothing of this is stored: a new coordinator takes all that the member owns for `may_read` (ADR 43).

type Partitions = frozenset[GroupPartition]

IDLE_INTERVAL_MS = 3_000
BUSY_INTERVAL_MS = 250
"""The heartbeat interval while partitions move. It is short, since members learn of moves only by heartbeats."""
PATIENCE = 40
"""For how many heartbeats new partitions wait until the member acknowledges the pending ones. There is a limit because
a client never acknowledges a topic that it cannot find."""
TURN = 4
"""For how many heartbeats WITHDRAWING sends each of its two assignments."""


class MemberHeartbeat(NamedTuple):
    """The part of a ConsumerGroupHeartbeat that is about the member's partitions."""

    connection: int
    """The connection's id. A client that misses a response disconnects, so it has all earlier responses on this one."""
    epoch: int
    named: Partitions | None = None  # the partitions that the member says it owns; None if the heartbeat has no list
    is_full: bool = False  # whether it is a full request, with all fields set
    resubscribes: bool = False
    """Whether the heartbeat changes the member's subscription."""


class HeartbeatResult(NamedTuple):
    """The result of a heartbeat: the partitions to release, and what to tell the member."""

    released: list[GroupPartition]
    epoch: int
    interval_ms: int
    assignment: Partitions | None = None
    """The assignment to send, or None if it is unchanged."""
    revokes: Partitions = frozenset()
    """The partitions that the member is newly told to give up. Its rebalance timeout for them starts now."""
    asks_for_all: bool = False
    """Whether to answer with a retriable error instead, which makes the client send a full request."""


class ConsumerSubscription:
    """A member's subscription. Heartbeats carry only the fields that have changed."""

    def __init__(self) -> None:
        self.names: tuple[str, ...] = ()
        self.regex = ""
        self.readable = AuthorizedPatternResolver()  # limits the regex to the topics that the client may read

    def update(self, names: Sequence[str] | None, regex: str | None) -> bool:
        """Apply a heartbeat's subscription fields. Return whether it has any."""
        if names is not None:
            self.names = tuple(names)
        if regex is not None:
            self.regex = regex
        return names is not None or regex is not None


@dataclass(slots=True)
class ConsumerMember:
    """A coordinator's knowledge of what one member reads. It is lost with the coordinator."""

    may_read: Partitions | None = None
    """Includes `named` and `told`. None before the first heartbeat, unless the member has joined here."""
    named: Partitions = frozenset()
    told: Partitions = frozenset()
    connection: int | None = None
    """The connection of the latest heartbeat that was not in the state UNKNOWN."""
    waited: int = 0
    """How many heartbeats were spent waiting since the member last named other partitions or was given more."""
    held_back: Partitions = frozenset()
    """Partitions granted after the epoch that the member keeps. A commit may mean a deleted topic of that name."""

    def is_unknown(self, beat: MemberHeartbeat) -> bool:
        """Return whether requests or answers may have been lost since the member's last full request.

        A member that has acknowledged all that it was told has missed nothing. So it is not asked for a full request,
        at which franz-go 1.20 would start over.
        """
        is_settled = self.connection is not None and self.named == self.told == self.may_read
        return not beat.is_full and not is_settled and beat.connection != self.connection

    def on_heartbeat(
        self, beat: MemberHeartbeat, view: MemberAssignmentView, topics: Container[bytes]
    ) -> HeartbeatResult:
        """Process a heartbeat. `topics` are the ids of the topics that exist."""
        owned = frozenset(one for one in (*view.partitions, *view.revoked) if one.topic_id in topics)
        wanted = owned - view.revoked
        may_read = owned if self.may_read is None else self.may_read
        if self.is_unknown(beat):
            self.may_read, self.waited = may_read, self.waited + 1
            released = sorted(view.revoked - may_read)
            return HeartbeatResult(released, beat.epoch, BUSY_INTERVAL_MS, asks_for_all=self.waited % 2 == 0)
        formerly_named = self.named
        if beat.named is not None:
            may_read = self._narrowed(may_read, beat, beat.named, owned)
        self.connection = beat.connection
        told = self._assignment(may_read - self.named, wanted, owned)
        if self.named - owned:  # it names partitions of a deleted topic
            told &= self.named
        has_changed = told != self.told or beat.is_full
        is_busy = told != wanted or not view.is_whole
        self.waited = self.waited + 1 if is_busy and told <= may_read else 0
        # What the member owns and is now told to give up, leaving out what an earlier answer has revoked.
        revokes = ((self.told & self.named) | (self.named - formerly_named)) - told
        self.told, self.may_read = told, may_read | told
        keeps_epoch = beat.epoch > 0 and any(one.topic_id not in topics for one in may_read)
        epoch = beat.epoch if keeps_epoch else view.number
        self.held_back = frozenset(one for one in wanted if view.partitions[one] > generation_of(epoch))
        return HeartbeatResult(
            sorted(view.revoked - self.may_read),
            epoch,
            BUSY_INTERVAL_MS if is_busy else IDLE_INTERVAL_MS,
            told if has_changed else None,
            revokes,
        )

    def _narrowed(
        self, may_read: Partitions, beat: MemberHeartbeat, named: Partitions, owned: Partitions
    ) -> Partitions:
        """Process a heartbeat that names partitions, and return what the member may read after it.

        It is an acknowledgement if the member has finished an assignment since the last answer, and has got that
        answer. Then it can have begun no other assignment than the one that it was told last.
        """
        former, self.named = self.named, named
        has_got_answer = beat.connection == self.connection
        if self.connection is None:
            self.told = named
        elif beat.resubscribes and beat.is_full and has_got_answer:
            self.told -= former - named  # franz-go drops a topic by itself, and says no more about it
        if named != former:
            self.waited = 0
        if has_got_answer and (named != former or not beat.is_full):
            return named | self.told
        # The partitions of deleted topics that it no longer reads: all of them once it names a held-back partition.
        deleted = may_read - owned if named & self.held_back else former - owned
        return named | self.told | (may_read - deleted)

    def _assignment(self, pending: Partitions, wanted: Partitions, owned: Partitions) -> Partitions:
        """Return the assignment to send, according to the table above."""
        named, told = self.named, self.told
        if named - told:  # REVOKING
            return told
        if named - wanted:  # OUTDATED
            return told & wanted
        overdue_partitions = wanted if self.waited >= PATIENCE else frozenset()
        if pending - wanted:  # WITHDRAWING
            return named | (pending & (wanted if self.waited // TURN % 2 else owned)) | overdue_partitions
        if pending:  # ASSIGNING
            return named | pending | overdue_partitions
        return wanted  # STABLE


# ---- joining, and joining again
#
# `begin_join` passes a request to the group's core. The join has taken effect once `has_joined` is true.


class MemberJoinRequest(NamedTuple):
    """A member's request to join, in either protocol."""

    member: GroupMemberInfo
    reads: Collection[GroupPartition] = ()
    """The partitions that the member still reads."""
    number: int = 0
    """The number with which the member got them. Not positive if it did not send one."""


def begin_join(core: ConsumerGroupCore, stream: int, joining: MemberJoinRequest, now_ms: int) -> Outputs:
    """Let a member join, or join again with what may be another subscription. Releases what it no longer reads.

    A static member that has announced a restart may come back with its own id.
    Raises UNKNOWN_MEMBER if the member was removed and does not know it, and the errors of ConsumerGroupCore.on_join.
    """
    wanted = joining.member
    if wanted.member_id not in core.group.members:
        _check_not_removed(core, joining, now_ms)
        return core.on_join(MembershipRequest(wanted, 0, awaits_topics=True), stream, now_ms)
    if core.sessions[wanted.member_id].returning and not joining.reads:
        outputs = core.on_join(MembershipRequest(wanted, core.group.generation, awaits_topics=True), stream, now_ms)
    else:
        outputs = attach(core, stream, wanted.member_id, now_ms)
    core.on_heartbeat(wanted.member_id, 0, now_ms)
    if not has_joined(core, wanted):
        core.on_subscribe(MembershipRequest(wanted, 0, awaits_topics=True))
    view = view_of(core, wanted.member_id, now_ms)
    if view is not None:
        release(core, wanted.member_id, view, released_by_join(view, joining.reads))
    return outputs


def _check_not_removed(core: ConsumerGroupCore, joining: MemberJoinRequest, now_ms: int) -> None:
    """Raise if a removed member still reads partitions, so that it learns of their loss, or if it was replaced."""
    try:
        core.on_heartbeat(joining.member.member_id, 0, now_ms)
    except PenstockError as error:
        if joining.reads or error.reason is Reason.INSTANCE_FENCED:
            raise


def attach(core: ConsumerGroupCore, stream: int, member_id: str, now_ms: int) -> Outputs:
    """Register `stream` for an existing member. A new coordinator does not know the members' streams yet.

    Raises UNKNOWN_MEMBER or INSTANCE_FENCED if there is no such member, or if it is connected in another way.
    """
    core.on_heartbeat(member_id, 0, now_ms)
    member, session = core.group.members[member_id], core.sessions[member_id]
    if session.stream == stream:
        return []
    if session.stream != NO_STREAM:
        raise not_a_member(core.group_id, member_id, None, returning=False)
    return core.on_join(MembershipRequest(member, core.group.generation), stream, now_ms)


def release(
    core: ConsumerGroupCore, member_id: str, view: MemberAssignmentView, partitions: Sequence[GroupPartition]
) -> None:
    """Release partitions that `view` has revoked and the member has given up."""
    if partitions:
        core.on_release(member_id, view.generation, partitions)


def has_joined(core: ConsumerGroupCore, wanted: GroupMemberInfo) -> bool:
    """Return whether the group has the member with the subscription that it asked for."""
    member = core.group.members.get(wanted.member_id)
    if member is None:
        return False
    return subscription_of(member) == subscription_of(wanted) and member.assignor == wanted.assignor
