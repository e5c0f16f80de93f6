"""One classic group with client-side assignment, on its coordinator. A state machine without I/O; times are monotonic.

The members agree on a protocol, and one of them, the leader, assigns the work. Phases:

    EMPTY     no members
    JOINING   waits until all members have joined again; at the deadline the others are removed, unless static
    SYNCING   the generation has begun; waits for the leader's assignment, then until it is stored
    STABLE    the assignment is stored; at the deadline of SYNCING, those that have not asked for it are removed

    EMPTY -> JOINING -> SYNCING -> STABLE, and back to JOINING whenever members come, go or change.

A static member's new process takes over its predecessor's assignment, and a stable group stays so (KIP-345). If that
was the leader, the process is told to skip the assignment (KIP-814). A client that is too old for this is told that its
predecessor leads, and the group has no leader until its next generation.

Invariants:

- No member is told an assignment before it is stored, so that a new coordinator continues with it.
- A process that replaces a static member gets its answer only when the replacement is stored. So the log has the
  holder of each instance_id, and any coordinator can tell a process that was replaced from its successor.
"""

from collections import Counter
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from penstock.protocol.limits import ABSENT_PREDECESSOR_MS

FIRST_JOIN_MS = 1_000
"""How long an empty group waits for more members, since processes are often started together."""
MAX_BYTES = 4 * 1024 * 1024
"""The limit on the total size of a group's member metadata, and of its assignments."""


class AssignmentProtocol(NamedTuple):
    """An assignment protocol that a member supports, with the member's metadata for it."""

    name: str
    metadata: bytes


class ClassicJoinRequest(NamedTuple):
    """A process that wants to join, or to join again. Times in ms."""

    member_id: str
    instance_id: str
    client_id: str
    host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    protocols: tuple[AssignmentProtocol, ...]
    is_member: bool = False
    """Whether the process claims to have joined before, so that `member_id` is not a new one."""
    connection_id: int = 0
    """The connection's number; later ones are higher. 0 if the connection cannot be identified."""
    may_keep_assignment: bool = True
    """Whether the assignment of a static predecessor fits this process, as far as the members' metadata tell."""
    can_skip_assignment: bool = False
    """Whether the client can lead a generation that another process has assigned."""


class SavedClassicMember(NamedTuple):
    """A member in a stored generation."""

    member_id: str
    instance_id: str
    client_id: str
    host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    metadata: bytes
    assignment: bytes


class SavedClassicGroup(NamedTuple):
    """A generation whose assignment is complete, or a group without members. A new coordinator continues with it."""

    generation: int
    protocol_type: str
    protocol: str
    leader: str
    members: tuple[SavedClassicMember, ...]


class ClassicMemberStatus(Enum):
    """The status with which a member's request is answered."""

    OK = "ok"
    REBALANCING = "rebalancing"  # join again
    STALE = "stale"  # it names another generation
    UNKNOWN = "unknown"  # it is not a member
    FENCED = "fenced"  # another process has joined with its instance_id
    IN_USE = "in use"  # the process that has its instance_id may still be running: try again
    INCONSISTENT = "inconsistent"  # it shares no protocol with the other members
    FULL = "full"


@dataclass(frozen=True, slots=True)
class JoinGroupResult:
    """The answer to a join. Only the leader gets the list of members, because it computes the assignment."""

    member_id: str
    generation: int
    protocol_type: str
    protocol: str
    leader: str
    members: tuple[SavedClassicMember, ...] = ()
    skips_assignment: bool = False


@dataclass(frozen=True, slots=True)
class SyncGroupResult:
    """The answer to a sync: what the leader has assigned to the member."""

    member_id: str
    assignment: bytes
    protocol_type: str
    protocol: str


@dataclass(frozen=True, slots=True)
class JoinOrSyncRefusal:
    """The answer to a member whose join or sync has failed."""

    member_id: str
    verdict: ClassicMemberStatus


@dataclass(frozen=True, slots=True)
class SaveGroupAction:
    """The output that stores the group. Afterwards the shell calls `on_saved`."""

    group: SavedClassicGroup


Output = JoinGroupResult | SyncGroupResult | JoinOrSyncRefusal | SaveGroupAction


type Outputs = list[Output]


class ClassicGroupPhase(Enum):
    """The phase of a group in the rebalance protocol of JoinGroup and SyncGroup."""

    EMPTY = "Empty"
    JOINING = "PreparingRebalance"
    SYNCING = "CompletingRebalance"
    STABLE = "Stable"


@dataclass(slots=True)
class _ClientAssignedMember:
    """A member's latest join, its session and its assignment."""

    request: ClassicJoinRequest
    heard_ms: int
    waits: bool = False
    """Whether the member waits for the answer to a join or sync, and so cannot send heartbeats."""
    has_synced: bool = False
    """Whether it has asked for its assignment in this generation, or has taken one over."""
    assignment: bytes = b""
    connection_id: int | None = None
    """The member's newest connection: 0 if that is closed, None if this coordinator has not heard from it."""


class ClientAssignedGroupCore:
    """The state machine of one classic group with client-side assignment. Takes events and returns outputs."""

    def __init__(self, saved: SavedClassicGroup | None, now_ms: int, max_members: int) -> None:
        """`saved` is the group's state in the log when this coordinator takes over. All sessions start again."""
        self.phase = ClassicGroupPhase.STABLE if saved is not None and saved.members else ClassicGroupPhase.EMPTY
        self.generation, self.protocol_type, self.protocol, self.leader = (
            (0, "", "", "") if saved is None else saved[:4]
        )
        self._max_members = max_members
        self._members = {} if saved is None else {one.member_id: _restored(one, saved, now_ms) for one in saved.members}
        self._stored = saved
        """What the log has, or will have after the latest SaveGroupAction."""
        self._takeover: SavedClassicGroup | None = None
        """The group that is being stored for a "takeover": a new process replaces a static member."""
        self._must_store_takeover = False  # storing it has failed, so `tick` tries again
        self._open_ms = 0
        """The group waits for more members until then."""
        self._began_ms = 0
        """When the wait for joins or syncs began."""
        self._timeout_ms = 0
        """How long that wait lasts: the longest rebalance timeout that a member has had in it."""
        self._is_saving = False  # whether the leader's assignment is being stored

    # ---- questions

    @property
    def members(self) -> list[SavedClassicMember]:
        """The members, with their metadata for the chosen protocol."""
        return [_saved(member, self.protocol) for member in self._members.values()]

    @property
    def member_ids(self) -> Container[str]:
        """The ids of the members."""
        return self._members.keys()

    @property
    def stored(self) -> SavedClassicGroup | None:
        """The last generation whose assignment is complete. Its members keep that until the next one begins."""
        return self._stored

    @property
    def member_count(self) -> int:
        """How many members there are, with those that wait for the answer to their join."""
        return len(self._members)

    @property
    def is_leaderless(self) -> bool:
        """Whether the group is stable, and no member watches for new partitions."""
        return self.phase is ClassicGroupPhase.STABLE and self.leader not in self._members

    @property
    def _deadline_ms(self) -> int:
        return self._began_ms + self._timeout_ms

    @property
    def _is_storing_takeover(self) -> bool:
        return self._takeover is not None or self._must_store_takeover

    def verdict(self, member_id: str, generation: int) -> ClassicMemberStatus:
        """Return whether a member may act in a generation."""
        if member_id not in self._members:
            return ClassicMemberStatus.UNKNOWN
        return ClassicMemberStatus.OK if generation == self.generation else ClassicMemberStatus.STALE

    def is_replaced(self, member_id: str, instance_id: str) -> bool:
        """Return whether another process holds the place of a static member."""
        return bool(instance_id) and self._holder(instance_id) not in {"", member_id}

    def _holder(self, instance_id: str) -> str:
        """Return the member_id of the static member with this instance_id, or ""."""
        requests = (member.request for member in self._members.values())
        return next((one.member_id for one in requests if one.instance_id == instance_id), "")

    def is_late(self, member_id: str, connection_id: int) -> bool:
        """Return whether a member has joined on a newer connection, which voids requests on this one."""
        member = self._members.get(member_id)
        return member is not None and connection_id < member.request.connection_id

    def may_commit(self, member_id: str, generation: int) -> ClassicMemberStatus:
        """Return whether a member may commit offsets. It may until the next generation begins."""
        verdict = self.verdict(member_id, generation)
        return (
            ClassicMemberStatus.REBALANCING
            if verdict is ClassicMemberStatus.OK and self.phase is ClassicGroupPhase.SYNCING
            else verdict
        )

    # ---- members

    def on_join(self, request: ClassicJoinRequest, now_ms: int) -> Outputs:
        """A member joins, or joins again. The answer may come later."""
        refusal = self._refusal(request, now_ms)
        if refusal is not None:
            return [JoinOrSyncRefusal(request.member_id, refusal)]
        if self._keeps_assignment(request):
            return self._take_over(request, now_ms)
        member = self._members.get(request.member_id)
        # The leader of a stable group rejoins to ask for a rebalance. Any other unchanged member just gets its answer.
        must_assign = self.phase is ClassicGroupPhase.STABLE and request.member_id == self.leader
        is_same = member is not None and member.request.protocols == request.protocols
        if (
            member is not None
            and is_same
            and self.phase in {ClassicGroupPhase.SYNCING, ClassicGroupPhase.STABLE}
            and not must_assign
        ):
            member.request, member.heard_ms, member.connection_id = request, now_ms, request.connection_id
            if self.phase is ClassicGroupPhase.STABLE and self._is_storing_takeover:  # it may be this one's
                member.waits = member.has_synced = True  # it cannot sync in time while its answer is held
                return []
            return [self._joined(request.member_id)]
        if member is not None:
            member.waits = False  # this request replaces the one that waits
        outputs = self._replace_instance(request)
        outputs += self._begin_joining(now_ms)
        self._timeout_ms = max(self._timeout_ms, request.rebalance_timeout_ms)
        self._members[request.member_id] = _ClientAssignedMember(
            request, now_ms, waits=True, connection_id=request.connection_id
        )
        return outputs + self._complete_join(now_ms)

    def _requests_beside(self, request: ClassicJoinRequest) -> list[ClassicJoinRequest]:
        """Return the joins of the other members, without a static predecessor's."""
        own = {request.member_id, self._holder(request.instance_id) if request.instance_id else ""}
        return [member.request for member_id, member in self._members.items() if member_id not in own]

    def _refusal(self, request: ClassicJoinRequest, now_ms: int) -> ClassicMemberStatus | None:
        other_requests = self._requests_beside(request)
        if request.is_member and self.is_replaced(request.member_id, request.instance_id):
            return ClassicMemberStatus.FENCED
        if self._is_in_use(request, now_ms):
            return ClassicMemberStatus.IN_USE
        if any(other.protocol_type != request.protocol_type for other in other_requests):
            return ClassicMemberStatus.INCONSISTENT
        if _chosen([*other_requests, request]) is None:
            return ClassicMemberStatus.INCONSISTENT
        if len(other_requests) >= self._max_members or sum(map(_size, [*other_requests, request])) > MAX_BYTES:
            return ClassicMemberStatus.FULL
        return None

    def _is_in_use(self, request: ClassicJoinRequest, now_ms: int) -> bool:
        """Return whether the process that has the instance_id may be running, on another connection than this."""
        if not self.is_replaced(request.member_id, request.instance_id):
            return False
        holder = self._members[self._holder(request.instance_id)]
        patience_ms = ABSENT_PREDECESSOR_MS if holder.connection_id is None else holder.request.session_timeout_ms // 2
        is_silent = not holder.waits and now_ms >= holder.heard_ms + patience_ms
        return holder.connection_id not in {0, request.connection_id} and not is_silent

    def _keeps_assignment(self, request: ClassicJoinRequest) -> bool:
        """Return whether a static member's new process can go on in the present generation."""
        return (
            self.phase is ClassicGroupPhase.STABLE
            and self.is_replaced(request.member_id, request.instance_id)
            and request.may_keep_assignment
            and request.protocol_type == self.protocol_type
            and _chosen([*self._requests_beside(request), request]) == self.protocol
        )

    def _take_over(self, request: ClassicJoinRequest, now_ms: int) -> Outputs:
        """Give a process the place and the assignment of its predecessor. It is answered when that is stored."""
        holder = self._holder(request.instance_id)
        self._members[request.member_id] = _ClientAssignedMember(
            request,
            now_ms,
            waits=True,
            has_synced=True,
            assignment=self._members[holder].assignment,
            connection_id=request.connection_id,
        )
        outputs = self._remove(holder, ClassicMemberStatus.FENCED)
        if holder == self.leader and request.can_skip_assignment:
            self.leader = request.member_id
        self._stored = self._snapshot()
        return outputs + self._store_takeover()

    def _replace_instance(self, request: ClassicJoinRequest) -> Outputs:
        """Let a new process with a known instance_id replace the old one, which may exist only in the log."""
        if not request.instance_id:
            return []
        holder = self._holder(request.instance_id)
        outputs = [] if holder in {"", request.member_id} else self._remove(holder, ClassicMemberStatus.FENCED)
        stored = () if self._stored is None else self._stored.members
        stored_holder = next(
            (one.member_id for one in stored if one.instance_id == request.instance_id), request.member_id
        )
        if self._stored is not None and stored_holder != request.member_id:
            self._stored = _taken_over(self._stored, stored_holder, request.member_id)
            outputs += self._store_takeover()
        return outputs

    def _store_takeover(self) -> Outputs:
        """Store the new holder in the previous generation. The next generation is stored as usual."""
        self._must_store_takeover, self._takeover = False, self._stored
        return [] if self._stored is None else [SaveGroupAction(self._stored)]

    def on_sync(self, member_id: str, generation: int, assignments: Mapping[str, bytes], now_ms: int) -> Outputs:
        """A member asks for its assignment. The leader brings those of all members."""
        member = self._members.get(member_id)
        verdict = self.verdict(member_id, generation)
        if member is None or verdict is not ClassicMemberStatus.OK:
            return [JoinOrSyncRefusal(member_id, verdict)]
        member.heard_ms = now_ms
        if self.phase is ClassicGroupPhase.JOINING:
            return [JoinOrSyncRefusal(member_id, ClassicMemberStatus.REBALANCING)]
        if self.phase is ClassicGroupPhase.STABLE:
            member.has_synced = True
            return [self._synced(member_id)]
        assigns = member_id == self.leader and not self._is_saving
        if assigns and sum(map(len, assignments.values())) > MAX_BYTES:
            return [JoinOrSyncRefusal(member_id, ClassicMemberStatus.FULL)]
        member.has_synced = member.waits = True
        if not assigns:
            return []
        for other_id, other in self._members.items():
            other.assignment = assignments.get(other_id, b"")
        self._is_saving = True
        return [self._save()]

    def on_saved(self, group: SavedClassicGroup, now_ms: int, *, stored: bool) -> Outputs:
        """A save has ended. If the group has changed meanwhile, its next generation will be stored too."""
        if group is self._takeover:
            self._takeover, self._must_store_takeover = None, not stored
            if stored and self.phase is ClassicGroupPhase.STABLE:
                return [self._joined(member_id) for member_id in self._end_waits(now_ms)]
            return self._complete_join(now_ms)
        if group.generation != self.generation or self.phase is not ClassicGroupPhase.SYNCING or not self._is_saving:
            return []
        self._is_saving = False
        if not stored:
            return self._begin_joining(now_ms)
        self.phase = ClassicGroupPhase.STABLE
        return [self._synced(member_id) for member_id in self._end_waits(now_ms)]

    def _end_waits(self, now_ms: int) -> list[str]:
        """Return the members that wait, which are answered now."""
        waiting = [member_id for member_id, member in self._members.items() if member.waits]
        for member_id in waiting:
            self._members[member_id].waits, self._members[member_id].heard_ms = False, now_ms
        return waiting

    def on_heartbeat(self, member_id: str, generation: int, now_ms: int) -> ClassicMemberStatus:
        """A member is alive."""
        verdict = self.verdict(member_id, generation)
        if verdict is ClassicMemberStatus.OK:
            self._members[member_id].heard_ms = now_ms
        return (
            ClassicMemberStatus.REBALANCING
            if verdict is ClassicMemberStatus.OK and self.phase is ClassicGroupPhase.JOINING
            else verdict
        )

    def on_connection(self, member_id: str, connection_id: int) -> None:
        """Note that a member has sent a request on this connection. It may use several."""
        member = self._members.get(member_id)
        if member is not None:
            member.connection_id = max(member.connection_id or 0, connection_id)

    def on_close(self, connection_id: int) -> None:
        """A connection is closed."""
        for member in self._members.values():
            if member.connection_id == connection_id:
                member.connection_id = 0

    def on_leave(self, member_id: str, now_ms: int) -> Outputs:
        """A member leaves."""
        if member_id not in self._members:
            return []
        return self._remove(member_id, ClassicMemberStatus.UNKNOWN) + self._go_on(now_ms)

    def on_new_partitions(self, now_ms: int) -> Outputs:
        """There are partitions to assign of which no leader knows."""
        return self._begin_joining(now_ms)

    def on_disconnect(self, member_id: str, now_ms: int) -> None:
        """A member no longer waits for the answer to its join or sync."""
        member = self._members.get(member_id)
        if member is not None and member.waits:
            member.waits, member.heard_ms = False, now_ms

    def on_pause(self, pause_ms: int, now_ms: int) -> None:
        """The coordinator was paused for `pause_ms`. That time does not count against the members."""
        self._began_ms += pause_ms
        for member in self._members.values():
            member.heard_ms = min(now_ms, member.heard_ms + pause_ms)

    def tick(self, now_ms: int) -> Outputs:
        """Time passed."""
        timed_out = [
            member_id
            for member_id, member in self._members.items()
            if not member.waits and now_ms >= member.heard_ms + member.request.session_timeout_ms
        ]
        if now_ms >= self._deadline_ms:
            timed_out += [member_id for member_id in self._late() if member_id not in timed_out]
        outputs = [output for member_id in timed_out for output in self._remove(member_id, ClassicMemberStatus.UNKNOWN)]
        if self._must_store_takeover:
            outputs += self._store_takeover()
        return outputs + (self._go_on(now_ms) if timed_out else self._complete_join(now_ms))

    def _late(self) -> list[str]:
        """Return the members that have not joined, which a static one need not, or not synced in this generation."""
        if self.phase is ClassicGroupPhase.JOINING:
            return [one for one, member in self._members.items() if not (member.waits or member.request.instance_id)]
        return [] if self._is_saving else [one for one, member in self._members.items() if not member.has_synced]

    # ---- phases

    def _remove(self, member_id: str, verdict: ClassicMemberStatus) -> Outputs:
        return [JoinOrSyncRefusal(member_id, verdict)] if self._members.pop(member_id).waits else []

    def _go_on(self, now_ms: int) -> Outputs:
        """Start a rebalance among the remaining members, after some have gone."""
        if self._members:
            return self._begin_joining(now_ms) + self._complete_join(now_ms)
        self.phase, self.leader, self._is_saving = ClassicGroupPhase.EMPTY, "", False
        return [self._save()]

    def _begin_joining(self, now_ms: int) -> Outputs:
        if self.phase is ClassicGroupPhase.JOINING:
            return []
        self._open_ms = now_ms + (FIRST_JOIN_MS if self.phase is ClassicGroupPhase.EMPTY else 0)
        # Those that wait in a stable group have just joined, and go on waiting.
        waiting = self._end_waits(now_ms) if self.phase is ClassicGroupPhase.SYNCING else []
        self.phase, self._is_saving = ClassicGroupPhase.JOINING, False
        self._begin_wait(now_ms)
        return [JoinOrSyncRefusal(member_id, ClassicMemberStatus.REBALANCING) for member_id in waiting]

    def _begin_wait(self, now_ms: int) -> None:
        self._began_ms = now_ms
        self._timeout_ms = max((member.request.rebalance_timeout_ms for member in self._members.values()), default=0)

    def _complete_join(self, now_ms: int) -> Outputs:
        """Begin a generation if everybody has joined. After the deadline, absent static members get a share too."""
        members = self._members.values()
        if self.phase is not ClassicGroupPhase.JOINING or now_ms < self._open_ms or self._is_storing_takeover:
            return []
        is_overdue = now_ms >= self._deadline_ms and not self._late() and any(member.waits for member in members)
        if not (is_overdue or all(member.waits for member in members)):
            return []
        requests, joined = [member.request for member in members], self._end_waits(now_ms)
        self.phase, self.generation = ClassicGroupPhase.SYNCING, self.generation + 1
        self.protocol_type, self.protocol = requests[0].protocol_type, _chosen(requests) or ""
        self.leader = self.leader if self.leader in joined else joined[0]
        self._begin_wait(now_ms)
        for member in members:
            member.has_synced, member.assignment = False, b""
        return [self._joined(member_id) for member_id in joined]

    # ---- answers

    def _joined(self, member_id: str) -> JoinGroupResult:
        members = tuple(self.members) if member_id == self.leader else ()
        skips = member_id == self.leader and self.phase is ClassicGroupPhase.STABLE
        return JoinGroupResult(
            member_id, self.generation, self.protocol_type, self.protocol, self.leader, members, skips
        )

    def _synced(self, member_id: str) -> SyncGroupResult:
        return SyncGroupResult(member_id, self._members[member_id].assignment, self.protocol_type, self.protocol)

    def _snapshot(self) -> SavedClassicGroup:
        return SavedClassicGroup(self.generation, self.protocol_type, self.protocol, self.leader, tuple(self.members))

    def _save(self) -> SaveGroupAction:
        group = self._snapshot()
        self._stored, self._takeover, self._must_store_takeover = group, None, False
        return SaveGroupAction(group)


def preferred_protocol(protocols_of_members: Sequence[Sequence[str]]) -> str | None:
    """Return the protocol that most members prefer among those that all name. A tie goes to the first member."""
    shared = set.intersection(*map(set, protocols_of_members))
    if not shared:
        return None
    votes = Counter(next(name for name in names if name in shared) for names in protocols_of_members)
    return votes.most_common(1)[0][0]


def _chosen(requests: Sequence[ClassicJoinRequest]) -> str | None:
    return preferred_protocol([[protocol.name for protocol in request.protocols] for request in requests])


def _size(request: ClassicJoinRequest) -> int:
    return sum(len(protocol.metadata) for protocol in request.protocols)


def _taken_over(group: SavedClassicGroup, former: str, successor: str) -> SavedClassicGroup:
    """Return a stored group in which another process has the place of a static member."""
    members = tuple(
        member._replace(member_id=successor) if member.member_id == former else member for member in group.members
    )
    return group._replace(members=members, leader=successor if group.leader == former else group.leader)


def _saved(member: _ClientAssignedMember, protocol: str) -> SavedClassicMember:
    request = member.request
    metadata = next((metadata for name, metadata in request.protocols if name == protocol), b"")
    # Both tuples begin with the same six fields, from `member_id` to `rebalance_timeout_ms`.
    return SavedClassicMember(*request[:6], metadata, member.assignment)


def _restored(member: SavedClassicMember, group: SavedClassicGroup, now_ms: int) -> _ClientAssignedMember:
    protocols = (AssignmentProtocol(group.protocol, member.metadata),)
    request = ClassicJoinRequest(*member[:6], group.protocol_type, protocols)
    return _ClientAssignedMember(request, now_ms, has_synced=True, assignment=member.assignment)
