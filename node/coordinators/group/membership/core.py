"""The state machine of one consumer group with server-side assignment, at its coordinator in one leader epoch. No I/O.

Members and assignments are in the cluster's metadata. This module has the rest, such as sessions, and decides each
change that is proposed to the controller. Times are monotonic milliseconds, except `wall_ms`. Invariants:

- Decisions are made one at a time, on the group as the metadata has it.
- Members are told what the metadata says, never what is only proposed.
- No partition is taken from a member that may still believe that it owns it (rule 21 of replication-rules.md).
- No partition changes its owner while a commit for it is in flight (rule 31).
- This is the one place that knows who is in the group. Members with client-side assignment (see
  node/coordinators/group/client_assigned) and other members are never in a group at the same time.

Each member has one Join stream to the coordinator; `stream` is its number. A member's `target` is what it will have
after the rebalance, and `owned` is what it may read now, each partition with the generation in which it was granted.
A static member is "returning" if it has announced a restart. The "catalog" has the topics that can be subscribed to.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Set
from typing import NamedTuple

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.coordinators.group.membership.decision import RebalanceInputs, decide
from penstock.node.coordinators.group.membership.join_request import (
    GroupLimits,
    MembershipRequest,
    invalid,
    subscription_of,
)
from penstock.node.coordinators.group.membership.member_session import (
    NO_STREAM,
    MemberRemovalHistory,
    MemberSession,
    describe_member,
    group_full,
    instance_fenced,
    instance_in_use,
    not_a_member,
    stream_replaced,
)
from penstock.node.coordinators.group.membership.outputs import (
    EndMemberStream,
    MemberAssignment,
    Outputs,
    SendAssignment,
    SendJoinResponse,
)
from penstock.node.coordinators.group.membership.subscription import (
    SubscribableTopics,
    missing_topic,
    too_many_partitions,
)
from penstock.node.coordinators.group.offsets.commit_validation import (
    refusal_of_member,
    refusal_without_member,
    taken_by_client_assigned,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo, GroupPartition
from penstock.v1 import group_service_pb2

SHOWN_WITHIN_MS = 1_000
"""How long to wait for new metadata after an answer. If none arrives, the core decides again on the old one."""
RETRY_MS = 100
"""Wait before a new decision if the outcome of a change is unknown."""
REASON_CHARACTERS = 100
"""Maximum length of the reason that a member gives when it leaves."""
MEMBER_ITEMS = 8
"""In a decision, the group itself and each member cost as much as this many partitions."""


_AWAITED = frozenset({pb.REFUSAL_UNSPECIFIED, pb.REFUSAL_STALE})
"""After these answers, new metadata of the group will arrive."""


class InFlightGroupChange:
    """The one change of a group that has been sent to the controller.

    After a change is answered, the next one waits until the group's metadata changes, or until a time limit.
    """

    def __init__(self) -> None:
        self.hold_ms = 0
        """No decision is made before this time."""
        self.is_under_way = False
        self._is_deposed = False
        """Another node coordinates the group, or is about to."""
        self._metadata_changed = False
        """The group's metadata has changed since the change was sent."""
        self._joins: tuple[str, ...] = ()

    @property
    def admits(self) -> bool:
        """Whether the change in flight adds members, even if they have disconnected since."""
        return self.is_under_way and bool(self._joins) and not self._metadata_changed

    def is_possible(self, now_ms: int) -> bool:
        """Return whether a change may be sent now."""
        return not self._is_deposed and not self.is_under_way and now_ms >= self.hold_ms

    def begin(self, joins: Iterable[str]) -> None:
        """Note that a change is sent. `joins`: the members that join with it."""
        self.is_under_way, self._metadata_changed = True, False
        self._joins = tuple(joins)

    def on_group(self) -> None:
        """Note that the group's metadata has changed."""
        self._metadata_changed = True
        self.hold_ms = 0

    def end(self, result: pb.ChangeResult | None, now_ms: int) -> PenstockError | None:
        """Take the answer, or None if there was none. Return the error if the change is refused for good."""
        self.is_under_way = False
        refusal = None if result is None else result.refusal
        self._is_deposed = self._is_deposed or refusal == pb.REFUSAL_NOT_COORDINATOR
        if not self._metadata_changed:
            self.hold_ms = now_ms + (RETRY_MS if refusal is None else SHOWN_WITHIN_MS)
        if result is None or refusal in _AWAITED or self._is_deposed:
            return None
        if refusal == pb.REFUSAL_LIMIT:
            return PenstockError(Reason.GROUP_FULL, result.detail, {"prefix": result.prefix} if result.prefix else None)
        if refusal == pb.REFUSAL_NAME_TAKEN:
            return PenstockError(Reason.INVALID_GROUP_ID, result.detail)
        return PenstockError(Reason.INTERNAL, f"the controller refused a change of the group: {result.detail}")

    def take_joins(self) -> tuple[str, ...]:
        """Return the members that the last change would add, and forget them."""
        joins, self._joins = self._joins, ()
        return joins


class InFlightOffsetCommits:
    """The partitions of a group with commits in flight, and those that a decision waits for (rule 31).

    Counts the commits of each partition, from their check until their outcome is known.
    """

    def __init__(self) -> None:
        self._counts: Counter[GroupPartition] = Counter()
        self._awaited: set[GroupPartition] = set()

    def __bool__(self) -> bool:
        """Return whether any commit is in flight."""
        return bool(self._counts)

    def __contains__(self, partition: object) -> bool:
        """Return whether a commit for the partition is in flight."""
        return partition in self._counts

    def began(self, partitions: Iterable[GroupPartition]) -> None:
        """Count commits that passed their check."""
        self._counts.update(partitions)

    def ended(self, partitions: Iterable[GroupPartition]) -> bool:
        """Count finished commits. Return whether a decision was waiting for one of these partitions."""
        was_awaited = False
        for partition in partitions:
            self._counts[partition] -= 1
            if self._counts[partition] <= 0:
                del self._counts[partition]
                was_awaited = was_awaited or partition in self._awaited
        return was_awaited

    def wait_for(self, partitions: Iterable[GroupPartition]) -> None:
        """Note the partitions that the latest decision left unchanged because of commits."""
        self._awaited = set(partitions)

    def wait_for_all(self) -> None:
        """Note that the latest decision waits until no commit is in flight."""
        self._awaited = set(self._counts)


class CoordinatorEpoch(NamedTuple):
    """The coordinator and its leadership, as each change names them (rule 31)."""

    node_id: int
    leader_epoch: int


class _PendingJoin(NamedTuple):
    """A request to join that waits for a decision, and the number of its stream."""

    request: MembershipRequest
    stream: int


class ConsumerGroupCore:
    """The state machine of one consumer group on its coordinator.

    Takes events and returns outputs. `decide` returns the next change of the group, if there is one.
    """

    def __init__(
        self,
        group: ConsumerGroupMetadata,
        coordinator: CoordinatorEpoch,
        limits: GroupLimits,
        catalog: SubscribableTopics,
        now_ms: int,
        client_assigned_members: Callable[[], int] = lambda: 0,
    ) -> None:
        """`group` is from the metadata when this coordinator takes over. A group_epoch of 0 means that it is new.

        `client_assigned_members` returns how many members the group has that assign the work themselves.
        """
        self.group = group
        self.is_dirty = True
        """Whether `decide` may have a change to return."""
        self.sessions: dict[str, MemberSession] = {}
        self._coordinator = coordinator
        self._limits = limits
        self._catalog = catalog
        self._client_assigned_members = client_assigned_members
        self._former_names = catalog.names  # topic names before the last change, to name deleted topics
        self._topics_changed = True
        self._joins: dict[str, _PendingJoin] = {}
        self._left_early: dict[str, str] = {}
        """Members that left while the change with which they join was in flight, and the cause."""
        self._updates: dict[str, MembershipRequest] = {}  # by member: its latest subscription and settings
        self._owners: dict[GroupPartition, tuple[str, int]] | None = None  # an index of `group`, made on demand
        self._removed = MemberRemovalHistory()
        self._committing = InFlightOffsetCommits()
        self._change = InFlightGroupChange()
        self._must_exist = False  # whether to create the group even without members
        self._is_copy = False  # whether a restore or a mirror has asked for that
        self._is_deleting = False
        self._sent_deletions = 0
        """How many deletions were sent and may still take effect. While there is one, deleting is not called off."""
        self.failure: PenstockError | None = None
        """Why the group could not be created or deleted."""
        heard_ms = now_ms + limits.takeover_grace_ms  # rule 31: all sessions start again
        for member in group.members.values():
            self._update_session(member, MemberSession(heard_ms, heard_ms, now_ms, is_awaited=True), now_ms)

    # ---- questions

    @property
    def group_id(self) -> str:
        """The group's id."""
        return self.group.group_id

    @property
    def exists(self) -> bool:
        """Whether the metadata has the group."""
        return self.group.group_epoch > 0

    @property
    def is_committing(self) -> bool:
        """Whether a commit is in flight."""
        return bool(self._committing)

    def is_in_flight(self, partitions: Iterable[GroupPartition] | None) -> bool:
        """Return whether a commit for one of these partitions is in flight. None means any partition."""
        return self.is_committing if partitions is None else any(one in self._committing for one in partitions)

    def removals(self) -> dict[str, str]:
        """Return the members that are being removed, each with a cause such as "was silent for 10 s"."""
        removed = ((member_id, session.removal) for member_id, session in self.sessions.items())
        return {member_id: removal.cause for member_id, removal in removed if removal is not None}

    @property
    def is_idle(self) -> bool:
        """Whether this object can be dropped without losing information."""
        return not (self.exists or self._joins or self._must_exist or self._committing or self._change.is_under_way)

    @property
    def decision_items(self) -> int:
        """Estimate the work of `decide`, in the units of LoopWorkBudget."""
        members = self.group.members.values()
        patterns = len({member.pattern for member in members if member.pattern})
        shares = sum(MEMBER_ITEMS + len(member.target) for member in members)
        return MEMBER_ITEMS * (1 + len(self._joins)) + shares + patterns * len(self._catalog.ids)

    def due_ms(self, now_ms: int) -> int | None:
        """Return when `tick` or `decide` must be called next, unless an event comes first."""
        times = [self._change.hold_ms] if self.is_dirty else []
        times += [session.due_ms(self.group.members[member_id]) for member_id, session in self.sessions.items()]
        return min((due_ms for due_ms in times if due_ms > now_ms), default=None)

    def stream_of(self, member_id: str) -> int:
        """Return the stream of a member, or NO_STREAM."""
        session = self.sessions.get(member_id)
        return NO_STREAM if session is None else session.stream

    def joining_stream_of(self, member_id: str) -> int:
        """Return the stream of a process that the group does not show yet, or NO_STREAM."""
        join = self._joins.get(member_id)
        return NO_STREAM if join is None else join.stream

    def owner_of(self, partition: GroupPartition) -> tuple[str, int]:
        """Return the member that owns a partition, and the generation of the grant. ("", 0) if there is none."""
        if self._owners is None:
            members = self.group.members.values()
            self._owners = {one: (m.member_id, granted) for m in members for one, granted in m.owned.items()}
        return self._owners.get(partition, ("", 0))

    def assignment(self, member_id: str, now_ms: int) -> MemberAssignment | None:
        """Return what a member owns now, or None if it is not a member or is being removed."""
        member, session = self.group.members.get(member_id), self.sessions.get(member_id)
        if member is None or session is None or session.removal is not None:
            return None
        readable = [
            (p, granted) for p, granted in member.owned.items() if p in member.target and p not in session.released
        ]
        left_ms = member.rebalance_timeout_ms
        if session.revoked:
            left_ms = max(0, min(session.revoked.values()) + left_ms - now_ms)
        return MemberAssignment(self.group.generation, sorted(readable), sorted(session.revoked), left_ms)

    def check_commit(
        self, member_id: str, generation: int, partitions: Iterable[GroupPartition]
    ) -> list[PenstockError | None]:
        """Return for each partition why a commit is refused, or None (rule 20)."""
        if not member_id:
            refusal = self._refusal_without_member(is_deleting=self._is_deleting)
            return [refusal for _ in partitions]
        session = self.sessions.get(member_id)
        if session is None or session.removal is not None or session.returning:
            return [self._not_a_member(member_id) for _ in partitions]
        return [
            refusal_of_member(self.group, member_id, generation, partition, session.released)
            for partition in partitions
        ]

    def _refusal_without_member(self, *, is_deleting: bool = False) -> PenstockError | None:
        return refusal_without_member(
            self.group,
            is_joining=bool(self._joins) or self._change.admits,
            is_deleting=is_deleting,
            client_assigned_members=self._client_assigned_members(),
        )

    def check_unused(self) -> None:
        """Raise GROUP_NOT_EMPTY if anybody is in the group, or is about to join it."""
        refusal = self._refusal_without_member()
        if refusal is not None:
            raise refusal

    # ---- members

    def on_join(self, request: MembershipRequest, stream: int, now_ms: int) -> Outputs:
        """A member opened a Join stream. Raises the error that ends it."""
        member = self.group.members.get(request.member.member_id)
        if member is not None:
            return self._on_rejoin(member, request, stream, now_ms)
        member_id = request.member.member_id
        if request.generation > 0:  # it claims to be a member, but the metadata no longer has it
            self.check_instance(member_id, request.member.instance_id)
            raise self._not_a_member(member_id)
        if client_assigned_members := self._client_assigned_members():
            raise taken_by_client_assigned(self.group_id, client_assigned_members)
        self._check_topics(request, None)
        earlier_join = self._joins.get(member_id)
        if earlier_join is None and not self._has_capacity(request.member):
            raise group_full(self.group_id, self._limits.max_members)
        self._claim_instance(request.member)
        self._joins[member_id] = _PendingJoin(request, stream)
        self._left_early.pop(member_id, None)
        self.is_dirty = True
        return [] if earlier_join is None else [EndMemberStream(earlier_join.stream, stream_replaced(request.member))]

    def on_client_assigned_join(self) -> Outputs:
        """A member with client-side assignment joins. Raises GROUP_NOT_EMPTY if the group has members of another kind.

        This ends a deletion of the group. Raises COORDINATOR_LOADING once that was sent to the controller: the
        metadata does not show such a member, so the controller would delete the group under it.
        """
        if not self._client_assigned_members():
            self.check_unused()
        if self._sent_deletions:
            raise PenstockError(Reason.COORDINATOR_LOADING, f"group {self.group_id!r} is being deleted; try again")
        if self._is_deleting:
            self._is_deleting = False
            self.failure = PenstockError(Reason.GROUP_NOT_EMPTY, f"a member has joined group {self.group_id!r}")
        return []

    def check_instance(self, member_id: str, instance_id: str) -> None:
        """Raise INSTANCE_FENCED if a static member has been replaced: the metadata say who holds its instance_id."""
        holder = next((one for one in self.group.members.values() if one.instance_id == instance_id), None)
        if instance_id and holder is not None and holder.member_id != member_id:
            raise instance_fenced(self.group_id, member_id, holder)

    def on_heartbeat(self, member_id: str, polls: int, now_ms: int) -> None:
        """Take a heartbeat with the member's count of its polls.

        If this raises UNKNOWN_MEMBER or INSTANCE_FENCED, the heartbeat must not be acknowledged.
        """
        session = self.sessions.get(member_id)
        if session is None or session.removal is not None or session.returning:
            raise self._not_a_member(member_id)
        session.heartbeat(polls, now_ms)

    def on_subscribe(self, request: MembershipRequest) -> None:
        """A member changes its subscription. Raises UNKNOWN_TOPIC."""
        member_id = request.member.member_id
        member, join = self.group.members.get(member_id), self._joins.get(member_id)
        self._check_topics(request, member or (join.request.member if join is not None else None))
        if member is not None:
            self._updates[member_id] = request
        elif join is not None:
            self._joins[member_id] = join._replace(request=request)
        self.is_dirty = True

    def on_release(self, member_id: str, generation: int, partitions: Iterable[GroupPartition]) -> None:
        """A member released partitions that were granted before `generation`.

        Partitions granted later stay: the release is then a late repeat. Raises INVALID_ARGUMENT if the group has not
        reached `generation` yet.
        """
        member, session = self.group.members.get(member_id), self.sessions.get(member_id)
        if member is None or session is None:
            return
        if generation > self.group.generation:
            raise invalid(
                f"the release names generation {generation}, but the group is in generation {self.group.generation}"
            )
        for partition in partitions:
            granted = member.owned.get(partition)
            if granted is not None and granted < generation:
                session.released[partition] = granted
                session.revoked.pop(partition, None)
                self.is_dirty = True

    def on_revocation_told(self, member_id: str, partitions: Iterable[GroupPartition], now_ms: int) -> None:
        """Restart the timeout of a member that gets one assignment at a time, and only now learns of a revocation."""
        revoked = self.sessions[member_id].revoked
        revoked.update((partition, now_ms) for partition in partitions if partition in revoked)

    def on_leave(self, member_id: str, reason: str, now_ms: int, *, returning: bool) -> Outputs:
        """A member leaves. A static member that is `returning` keeps its partitions until its session ends."""
        cause = f"left: {reason[:REASON_CHARACTERS]}" if reason else "left"
        join = self._joins.pop(member_id, None)
        if join is not None:
            if self._change.is_under_way and not returning:
                self._left_early[member_id] = cause
            return [EndMemberStream(join.stream)]
        member, session = self.group.members.get(member_id), self.sessions.get(member_id)
        if member is None or session is None:
            return []
        self.is_dirty = True
        session.heartbeat(session.polls, now_ms)
        if returning and member.instance_id and session.removal is None:
            session.returning, session.is_awaited = True, False
            session.revoked.clear()
            stream, session.stream = session.stream, NO_STREAM
            return [EndMemberStream(stream)]
        session.leave(cause, now_ms)
        return []  # the stream ends when the member is removed from the group

    def on_predecessor_gone(self, member_id: str) -> Outputs:
        """A static member that has not reached this coordinator counts as ended. Its waiting successor replaces it."""
        session = self.sessions[member_id]
        session.returning, session.is_awaited, self.is_dirty = True, False, True
        self._fence(self.group.members[member_id])
        return []

    def on_stream_end(self, member_id: str, stream: int) -> None:
        """A stream broke or ended. This does not remove a member; only the session timeout does."""
        join = self._joins.get(member_id)
        if join is not None and join.stream == stream:
            del self._joins[member_id]
        session = self.sessions.get(member_id)
        if session is not None and session.stream == stream:
            session.stream = NO_STREAM

    # ---- commits and group

    def commit_began(self, partitions: Iterable[GroupPartition]) -> None:
        """Commits for these partitions passed their check and are in flight."""
        self._committing.began(partitions)

    def commit_ended(self, partitions: Iterable[GroupPartition]) -> None:
        """The outcome of these commits is known."""
        if self._committing.ended(partitions):
            self.is_dirty = True

    def ensure_exists(self, *, is_copy: bool = False) -> None:
        """Create the group if it does not exist, with or without members. No quota refuses a copy."""
        self._is_copy = is_copy or (self._must_exist and self._is_copy)
        self._must_exist = self.is_dirty = True
        self.failure = None

    def delete(self, *, validate_only: bool) -> None:
        """Begin to delete the group. Raises UNKNOWN_GROUP, GROUP_NOT_EMPTY."""
        if not self.exists:
            raise PenstockError(Reason.UNKNOWN_GROUP, f"group {self.group_id!r} does not exist")
        self.check_unused()
        if not validate_only:
            self._is_deleting = self.is_dirty = True
            self.failure = None

    @property
    def is_deleting(self) -> bool:
        """Whether a deletion is pending. It ends when the group is deleted, or a member joins before it is sent."""
        return self._is_deleting

    # ---- time and metadata

    def tick(self, now_ms: int) -> Outputs:
        """Time passed: begin to remove the members that have timed out."""
        outputs: Outputs = []
        for member_id, session in self.sessions.items():
            member = self.group.members[member_id]
            cause = None if session.removal is not None else session.removal_cause(member, now_ms)
            if cause is not None:
                session.begin_removal(member, cause)
                if session.stream != NO_STREAM:
                    outputs.append(EndMemberStream(session.stream, self._not_a_member(member_id)))
            if session.removal is not None and session.removal.removable_ms <= now_ms:
                self.is_dirty = True
        return outputs

    def on_pause(self, pause_ms: int) -> None:
        """This process was suspended for `pause_ms`: extend all sessions, since members are not to blame."""
        for session in self.sessions.values():
            session.extend(pause_ms)

    def on_catalog(self, catalog: SubscribableTopics, changed: Set[str] | None = None) -> None:
        """Topics were created or deleted, or got more partitions. `changed`: their names, if the caller has them.

        That alone is a reason to decide only if a member may be affected by one of them.
        """
        if changed is None:
            changed = catalog.changed_since(self._catalog)
        self._former_names, self._catalog = self._catalog.names, catalog
        self._topics_changed = True
        for member in self.group.members.values():
            # The last test finds a member that still owns partitions outside its target, perhaps of such a topic.
            if member.pattern or not changed.isdisjoint(member.topics) or not member.target.issuperset(member.owned):
                self.is_dirty = True
                return

    def on_group(self, group: ConsumerGroupMetadata | None, now_ms: int) -> Outputs:
        """The group's metadata changed. `group` is None if it was deleted."""
        old_group, self.group = self.group, group or ConsumerGroupMetadata(self.group_id, group_epoch=0)
        self._owners = None
        self._change.on_group()
        if self.group.group_epoch != old_group.group_epoch:  # a snapshot brings unchanged groups too
            self._sent_deletions = 0  # they name the former group_epoch
        self.is_dirty = True
        if self.exists:
            self._must_exist = False
        if not self.exists or self.group.members:
            self._is_deleting = False
        outputs: Outputs = []
        for member_id, member in old_group.members.items():
            if member_id not in self.group.members:
                outputs += self._on_removed(member)
        for member_id, member in self.group.members.items():
            if old_group.members.get(member_id) is not member or old_group.generation != self.group.generation:
                outputs += self._on_changed(member, now_ms)
        self._left_early.clear()
        return outputs

    # ---- changes

    def decide(self, now_ms: int, wall_ms: int) -> pb.GroupChange | None:
        """Return the next change to send, or None if there is none or one is in flight."""
        if not self.is_dirty or not self._change.is_possible(now_ms):
            return None
        if not self._sent_deletions and (self._joins or self.group.members or self._client_assigned_members()):
            self._is_deleting = False
        change = self._deletion(wall_ms) if self._is_deleting else self._alteration(now_ms, wall_ms)
        if change is None:
            self.is_dirty = False
            return None
        self._sent_deletions += change.delete
        self._change.begin(() if change.delete else self._joins)
        return change

    def on_answer(self, result: pb.ChangeResult | None, now_ms: int) -> Outputs:
        """Take the answer to the change in flight. `result` is None if its outcome is unknown."""
        error = self._change.end(result, now_ms)
        if error is None:
            return []
        return self.on_refused(error)

    def on_refused(self, error: PenstockError) -> Outputs:
        """The change in flight was refused: end the streams of the members that would have joined with it."""
        outputs: Outputs = []
        self._sent_deletions = max(0, self._sent_deletions - 1)
        if self._must_exist or (self._is_deleting and not self._sent_deletions):
            self._must_exist = self._is_deleting = False
            self.failure = error
        for member_id in self._change.take_joins():
            join = self._joins.pop(member_id, None)
            if join is not None:
                outputs.append(EndMemberStream(join.stream, error))
        return outputs

    # ---- inside

    def _alteration(self, now_ms: int, wall_ms: int) -> pb.GroupChange | None:
        facts = RebalanceInputs(
            self.group,
            self.sessions,
            {member_id: join.request for member_id, join in self._joins.items()},
            self._updates,
            self._committing,
            self._catalog,
            self._former_names,
            self._topics_changed,
            now_ms,
            wall_ms,
        )
        decision = decide(facts)
        self._committing.wait_for(decision.blocked)
        change = decision.change(*self._coordinator)
        if not decision.causes:
            self._topics_changed = False
        if self._must_exist and not self.exists:
            change = change or self._bare_change(wall_ms)
            change.is_exempt_from_quota = self._is_copy
        return change

    def _deletion(self, wall_ms: int) -> pb.GroupChange | None:
        if self._committing:
            self._committing.wait_for_all()
            return None
        change = self._bare_change(wall_ms)
        change.delete = True
        return change

    def _bare_change(self, wall_ms: int) -> pb.GroupChange:
        return pb.GroupChange(
            group_id=self.group_id,
            coordinator=self._coordinator.node_id,
            leader_epoch=self._coordinator.leader_epoch,
            group_epoch=self.group.group_epoch,
            generation=self.group.generation,
            time_ms=wall_ms,
        )

    def _on_rejoin(self, member: GroupMemberInfo, request: MembershipRequest, stream: int, now_ms: int) -> Outputs:
        session = self.sessions[member.member_id]
        if session.removal is not None:
            raise self._not_a_member(member.member_id)
        # A change that this core had given up on may have added the member after client-assigned ones took the group.
        if client_assigned_members := self._client_assigned_members():
            raise taken_by_client_assigned(self.group_id, client_assigned_members)
        if request.member.instance_id != member.instance_id:
            raise invalid(
                f"{describe_member(member)} joined with instance_id {member.instance_id!r} and cannot change it"
            )
        self._check_topics(request, member)
        outputs: Outputs = (
            [] if session.stream == NO_STREAM else [EndMemberStream(session.stream, stream_replaced(member))]
        )
        outputs += self._refuse_successors(member)
        session.stream, session.returning, session.is_awaited = stream, False, False
        session.polled_ms = max(session.polled_ms, now_ms)  # polls could not be reported without a stream
        session.heartbeat(session.polls, now_ms)
        self._updates[member.member_id] = request
        self._update_session(member, session, now_ms)
        self.is_dirty = True
        return [*outputs, SendJoinResponse(stream, member, self.group.generation), SendAssignment(stream)]

    def _has_capacity(self, newcomer: GroupMemberInfo) -> bool:
        """Return whether another member may join. A member that replaces its static predecessor always may."""
        if len(self.group.members) + len(self._joins) < self._limits.max_members:
            return True
        instances = {member.instance_id for member in self.group.members.values()}
        return bool(newcomer.instance_id) and newcomer.instance_id in instances

    def _refuse_successors(self, member: GroupMemberInfo) -> Outputs:
        """Refuse the processes that wait to replace a static member, now that it has reached this coordinator."""
        successors = [
            member_id
            for member_id, join in self._joins.items()
            if member.instance_id and join.request.member.instance_id == member.instance_id
        ]
        return [EndMemberStream(self._joins.pop(member_id).stream, instance_in_use(member)) for member_id in successors]

    def _claim_instance(self, newcomer: GroupMemberInfo) -> None:
        """Fence the current member of this instance. Raises INSTANCE_IN_USE if it is connected.

        If that member has not connected to this coordinator yet, the newcomer waits until it does, until its session
        ends, or until `on_predecessor_gone`.
        """
        instance_id = newcomer.instance_id
        if not instance_id:
            return
        for member_id, join in self._joins.items():
            if join.request.member.instance_id == instance_id and member_id != newcomer.member_id:
                raise instance_in_use(join.request.member)
        for member_id, member in self.group.members.items():
            if member.instance_id != instance_id:
                continue
            session = self.sessions[member_id]
            if session.stream != NO_STREAM and session.removal is None:
                raise instance_in_use(member)
            if session.is_awaited and session.removal is None:
                return
            self._fence(member)

    def _fence(self, member: GroupMemberInfo) -> None:
        cause = f"was replaced by another member of instance {member.instance_id[:REASON_CHARACTERS]}"
        self.sessions[member.member_id].begin_removal(member, cause, Reason.INSTANCE_FENCED)

    def _on_removed(self, member: GroupMemberInfo) -> Outputs:
        self._updates.pop(member.member_id, None)
        session = self.sessions.pop(member.member_id)
        removal = session.removal
        if removal is not None:
            self._removed.note(member.member_id, removal)
        if session.stream == NO_STREAM:
            return []
        left = removal is not None and removal.has_left
        return [EndMemberStream(session.stream, None if left else self._not_a_member(member.member_id))]

    def _on_changed(self, member: GroupMemberInfo, now_ms: int) -> Outputs:
        session = self.sessions.get(member.member_id)
        if session is None:
            session = MemberSession(now_ms, now_ms, now_ms, joined_epoch=self.group.group_epoch)
        self._update_session(member, session, now_ms)
        outputs: Outputs = []
        join = self._joins.pop(member.member_id, None)
        if join is not None:
            session.stream = join.stream
            outputs.append(SendJoinResponse(join.stream, member, self.group.generation))
            self._updates[member.member_id] = join.request
        elif member.member_id in self._left_early:
            session.leave(self._left_early[member.member_id], now_ms)
        if session.stream != NO_STREAM and session.removal is None:
            outputs.append(SendAssignment(session.stream))
        return outputs

    def _update_session(self, member: GroupMemberInfo, session: MemberSession, now_ms: int) -> None:
        self.sessions[member.member_id] = session
        session.on_metadata(member, now_ms)
        session.former_partitions = {one for one in session.former_partitions if one.topic_id in self._catalog.names}

    def _check_topics(self, request: MembershipRequest, present: GroupMemberInfo | None) -> None:
        subscription = request.subscription
        known = () if present is None else present.topics
        error = None if request.awaits_topics else missing_topic(subscription, known, self._catalog)
        if error is None and (present is None or subscription_of(present) != subscription):
            members = [*self.group.members.values(), *(join.request.member for join in self._joins.values())]
            other_subscriptions = {subscription_of(one) for one in members if one.member_id != request.member.member_id}
            error = too_many_partitions(subscription, other_subscriptions, self._catalog)
        if error is not None:
            raise error

    def _not_a_member(self, member_id: str) -> PenstockError:
        """Return the error for a process that is not a member, or is being removed."""
        session = self.sessions.get(member_id)
        removal = self._removed.of(member_id) if session is None else session.removal
        returning = session is not None and session.returning
        return not_a_member(self.group_id, member_id, removal, returning=returning)


def group_state(group: ConsumerGroupMetadata) -> group_service_pb2.GroupState.ValueType:
    """Return the state of a group, from the metadata of any node."""
    if not group.members:
        return group_service_pb2.GROUP_STATE_EMPTY
    settled = all(member.owned.keys() == member.target for member in group.members.values())
    return group_service_pb2.GROUP_STATE_STABLE if settled else group_service_pb2.GROUP_STATE_REBALANCING
