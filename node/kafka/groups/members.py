"""Tracks the members of consumer groups that use Kafka's protocols, between their requests.

The group coordinator knows each member by a stream, which a gRPC member keeps open. Kafka's members send separate
requests instead, so a `KafkaGroupMember` stands in for that stream. A member's *target* is the partitions that the
assignor wants it to have. Its *removal* takes time: it stays in the group's metadata until that change is committed.

Loop thread only. A static member is replaced by its successor at once if its connection is closed, or if the successor
uses the same one: then it is the same client, which has subscribed anew. Otherwise it stays a member until it leaves or
was silent for half its session.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Sequence
from itertools import chain

from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.membership.core import ConsumerGroupCore
from penstock.node.coordinators.group.membership.join_request import MembershipRequest
from penstock.node.coordinators.group.membership.member_session import NO_STREAM, not_a_member
from penstock.node.coordinators.group.membership.outputs import Outputs, SendJoinResponse
from penstock.node.coordinators.group.membership.shell import GroupMembershipManager
from penstock.node.coordinators.group.membership.subscription import SubscribableTopics
from penstock.node.coordinators.group.offsets.commit_validation import unknown_group
from penstock.node.guard.access.call_rules import GROUP
from penstock.node.kafka.api import ConnectionState, DisconnectError, RequestContext, StateKey
from penstock.node.kafka.connection_order import StaleConnectionFence
from penstock.node.kafka.groups.assignor_choice import SERVER_ONLY, Assigner, assigner_for, names_own_assignor
from penstock.node.kafka.groups.consumer_protocol import is_given
from penstock.node.kafka.groups.reconciliation import (
    ClassicMember,
    ConsumerMember,
    ConsumerSubscription,
    MemberAssignmentView,
    MemberJoinRequest,
    attach,
    begin_join,
    generation_of,
    has_joined,
    view_of,
)
from penstock.node.process.clock import loop_s, wait_with_timeout
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import ABSENT_PREDECESSOR_MS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo, GroupPartition

JOIN_WAIT_S = 10.0
"""How long a join or a change of subscription waits until it appears in the group's metadata."""
INSTANCE_WAIT_S = 20.0
"""How long a static member waits for its connected predecessor, before its client has to ask again. Clients wait 30 s
for an answer."""
RETRY_S = 0.5  # the longest pause between two attempts of that static member
GONE_S = 1.0
"""How long the answer to a member that leaves may wait for the group's next generation."""


class KafkaGroupMember:
    """A member that speaks one of Kafka's protocols. To its group it looks like the stream of a gRPC member."""

    def __init__(self, number: int, group_id: str, member_id: str, ended: Callable[[KafkaGroupMember], object]) -> None:
        self.number = number
        """The number of the stream that this member stands in for."""
        self.group_id = group_id
        self.member_id = member_id
        self.classic = ClassicMember()  # what it was told in the classic protocol
        self.consumer = ConsumerMember()  # what it was told in the protocol of KIP-848
        self.subscription = ConsumerSubscription()
        self.speaks_classic = True
        self.order = StaleConnectionFence()
        """Rejects requests that arrive on the member's older connections."""
        self.connection_id = 0
        """The id of the connection of its latest request, or 0 if that is closed."""
        self.is_ended = False
        self.error: PenstockError | None = None
        self._connection_members: set[KafkaGroupMember] = set()
        """The members whose latest request came by the same connection."""
        self._ended = ended  # called with this member when its membership ends
        self._changed = asyncio.Event()

    def send_joined(self, joined: SendJoinResponse) -> None:
        """Note that the member has joined the group."""
        del joined
        self._changed.set()

    def send_assignment(self) -> None:
        """Wake the member's waiting request, because its assignment may have changed."""
        self._changed.set()

    def end(self, error: PenstockError | None) -> None:
        """End the membership: the member was removed, or this node no longer coordinates the group."""
        if not self.is_ended:
            self.is_ended, self.error = True, error
            self._changed.set()
        self._ended(self)

    def forget_connection(self) -> None:
        """Stop tracking the member's connection."""
        self._connection_members.discard(self)

    def note_connection(self, connection: ConnectionState) -> None:
        """Note that the member's latest request came on this connection."""
        if self.connection_id != connection.id:
            self._connection_members.discard(self)
            self._connection_members = _members_of(connection)
            self._connection_members.add(self)
            self.connection_id = connection.id

    async def changed(self, timeout_s: float) -> None:
        """Wait until the member joins, its assignment changes or its membership ends, or until the timeout."""
        self._changed.clear()
        await wait_with_timeout(self._changed, timeout_s)

    def check_open(self) -> None:
        """Raise the error with which the membership ended."""
        if self.is_ended:
            raise self.error or not_a_member(self.group_id, self.member_id, None, returning=False)


_MEMBERS = StateKey[set[KafkaGroupMember]]()


def _members_of(connection: ConnectionState) -> set[KafkaGroupMember]:
    """Return the members that use a connection. Their `connection_id` becomes 0 when it closes."""
    members = connection.state.get(_MEMBERS)
    if members is None:
        members = connection.state[_MEMBERS] = set()
        connection.on_close.append(lambda: _disconnect(members))
    return members


def _disconnect(members: set[KafkaGroupMember]) -> None:
    for member in members:
        member.connection_id = 0


class KafkaGroupMembers:
    """The members of one group that speak Kafka's protocols.

    `shell` is the coordinator's membership manager, which does the IO for the group's state machine (`core`).
    """

    def __init__(self, shell: GroupMembershipManager, group_id: str) -> None:
        self._shell = shell
        self._group_id = group_id

    @property
    def core(self) -> ConsumerGroupCore:
        """The group. Raises NOT_SERVING."""
        return self._shell.serving_core(self._group_id)

    @property
    def catalog(self) -> SubscribableTopics:
        """The topics that groups may read."""
        return self._shell.catalog

    def now_ms(self) -> int:
        """Return the monotonic time."""
        return self._shell.now_ms()

    async def join(self, joining: MemberJoinRequest, connection: ConnectionState) -> KafkaGroupMember:
        """Let a member join, or join again. Returns once the group's metadata has the member and its subscription.

        Raises UNKNOWN_MEMBER, INSTANCE_FENCED, INSTANCE_IN_USE, GROUP_FULL, and the errors that end a stream.
        """
        member = await self._begin(joining, connection)
        try:
            await self._until_joined(member, joining.member)
        except BaseException:  # such as a closed connection: nobody would get the answer
            if not self._is_in_group(member):  # else a successor needs to know its connection
                self._shell.close_stream(member)
            raise
        return member

    def _is_in_group(self, member: KafkaGroupMember) -> bool:
        try:
            return self._known(member.member_id) is member
        except PenstockError:  # this node does not serve the group
            return False

    async def end_removal(self, member_id: str) -> None:
        """Finish the removal of a member that rejoins with its id: it reads nothing, so its session need not expire."""
        if self._is_being_removed(member_id):
            self._leave(member_id, "", returning=False)
            await self.until_gone({member_id})

    def _is_being_removed(self, member_id: str) -> bool:
        session = self.core.sessions.get(member_id)
        return session is not None and session.removal is not None

    def unconfirmed(self, member_id: str) -> frozenset[GroupPartition]:
        """Return all partitions of a member that has not reached this coordinator yet, or else none.

        It may still read them: its first request here may be an old one that was stuck in a connection (rule 46).
        """
        session = self.core.sessions.get(member_id)
        if session is None or not session.is_awaited:
            return frozenset()
        return frozenset(self.core.group.members[member_id].owned)

    async def subscribe(self, member: KafkaGroupMember, wanted: GroupMemberInfo) -> None:
        """Change a member's subscription. Returns once the group's metadata has it."""
        request = MembershipRequest(wanted, 0, awaits_topics=True)

        def change(core: ConsumerGroupCore, now_ms: int) -> Outputs:
            del now_ms
            core.on_subscribe(request)
            return []

        self._shell.act(self._group_id, change)
        await self._until_joined(member, wanted)

    async def _until_joined(self, member: KafkaGroupMember, wanted: GroupMemberInfo) -> None:
        deadline = loop_s() + JOIN_WAIT_S
        while not has_joined(self.core, wanted):
            member.check_open()
            if loop_s() >= deadline:
                text = f"group {self._group_id!r} could not be changed in time; try again"
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
            self._replace_absent_predecessor(wanted)
            await member.changed(min(deadline - loop_s(), RETRY_S if wanted.instance_id else JOIN_WAIT_S))

    def _replace_absent_predecessor(self, successor: GroupMemberInfo) -> None:
        """End the wait for a static member that has not reached this coordinator in time.

        It may have stopped before the coordinator moved. A member with a poll interval is one of gRPC, and keeps its
        partitions for its whole session (rule 21).
        """
        holder = self.core.group.members.get(self.holder(successor.instance_id))
        if holder is None or holder.member_id == successor.member_id or holder.max_poll_interval_ms:
            return
        session = self.core.sessions[holder.member_id]
        if (
            session.is_awaited
            and session.removal is None
            and self._silent_ms(holder.member_id) >= ABSENT_PREDECESSOR_MS
        ):
            self._shell.act(self._group_id, lambda core, _: core.on_predecessor_gone(holder.member_id))

    def _silent_ms(self, member_id: str) -> int:
        return self.now_ms() - self.core.sessions[member_id].silent_since_ms

    async def _begin(self, joining: MemberJoinRequest, connection: ConnectionState) -> KafkaGroupMember:
        deadline = loop_s() + INSTANCE_WAIT_S
        self._finish_pending_removals(joining, connection)
        while True:
            try:
                return self._try_to_join(joining, connection)
            except PenstockError as error:
                if error.reason is not Reason.INSTANCE_IN_USE or loop_s() >= deadline:
                    raise
                if self._evict_holder(error.metadata["member_id"], connection):
                    continue
            await self._shell.wait_for_change(RETRY_S)

    def _finish_pending_removals(self, joining: MemberJoinRequest, connection: ConnectionState) -> None:
        """Finish the removal of a process's former members when it joins anew, without waiting for their sessions."""
        wanted = joining.member
        holder = self.holder(wanted.instance_id) if wanted.instance_id else ""
        if holder != wanted.member_id and self._is_being_removed(holder):
            self._evict_holder(holder, connection)
        # A client that joins without partitions has stopped reading for its former members on this connection too.
        for member in () if joining.reads else list(_members_of(connection)):
            if self._known(member.member_id) is member and self._is_being_removed(member.member_id):
                self._leave(member.member_id, "", returning=False)

    def _try_to_join(self, joining: MemberJoinRequest, connection: ConnectionState) -> KafkaGroupMember:
        member_id = joining.member.member_id
        self.check_present(member_id, connection)
        member = self._act(
            member_id, connection, lambda core, stream, now_ms: begin_join(core, stream, joining, now_ms)
        )
        member.order.accepts(connection.id)  # records the connection as the member's newest
        return member

    def _evict_holder(self, member_id: str, connection: ConnectionState) -> bool:
        """Make the holder of an instance_id leave, unless it may run on another connection. Return whether it did."""
        holder = self._known(member_id)
        if holder is None:
            return False
        is_silent = self._silent_ms(member_id) >= self.core.group.members[member_id].session_timeout_ms // 2
        if holder.connection_id not in {0, connection.id} and not is_silent:
            return False
        self._leave(member_id, "", returning=True)
        return True

    def check_present(self, member_id: str, connection: ConnectionState) -> None:
        """Check a request by which a member joins, leaves or reports its partitions.

        Raises DisconnectError if it is late: the member has a newer connection, so the client awaits no answer.
        """
        core = self.core
        for stream in (core.stream_of(member_id), core.joining_stream_of(member_id)):
            member = self._shell.streams.find(stream)
            if isinstance(member, KafkaGroupMember) and not member.order.accepts(connection.id):
                raise DisconnectError(f"member {member_id!r} of group {self._group_id!r} has a newer connection")

    # ---- members that have joined

    def heard(self, member_id: str, connection: ConnectionState) -> KafkaGroupMember:
        """Note that a member is alive. Raises UNKNOWN_MEMBER, INSTANCE_FENCED."""
        member = self._known(member_id)
        if member is None:  # it joined at a former coordinator, or not at all
            return self._act(
                member_id, connection, lambda core, stream, now_ms: attach(core, stream, member_id, now_ms)
            )
        self.core.on_heartbeat(member_id, 0, self._shell.now_ms())
        member.note_connection(connection)
        return member

    def keep_session(self, member_id: str) -> None:
        """Count a request as a heartbeat, on whichever connection it has come. Raises UNKNOWN_MEMBER."""
        self.core.on_heartbeat(member_id, 0, self._shell.now_ms())

    def view(self, member: KafkaGroupMember) -> MemberAssignmentView:
        """Return the member's current assignment. Raises the error with which its membership ended."""
        member.check_open()
        view = view_of(self.core, member.member_id, self._shell.now_ms())
        if view is None:
            raise not_a_member(self._group_id, member.member_id, None, returning=False)
        return view

    def release(self, member: KafkaGroupMember, partitions: Sequence[GroupPartition]) -> None:
        """Release the revoked partitions that a member has given up."""

        def give_up(core: ConsumerGroupCore, now_ms: int) -> Outputs:
            del now_ms
            core.on_release(member.member_id, core.group.generation, partitions)
            return []

        if partitions:
            self._shell.act(self._group_id, give_up)

    def leave(self, member_id: str, reason: str, *, returning: bool = False) -> None:
        """Remove a member that leaves. Raises UNKNOWN_MEMBER."""
        self.check(member_id)
        self._leave(member_id, reason, returning=returning)

    async def until_gone(self, member_ids: Collection[str]) -> None:
        """Wait until these members, which have left, are removed from the group's metadata, but at most GONE_S.

        So a client that is told that they have left can delete the group, or change its offsets.
        """
        deadline = loop_s() + GONE_S
        with contextlib.suppress(PenstockError):  # another node coordinates the group now
            while self.core.group.members.keys() & member_ids and loop_s() < deadline:
                await self._shell.wait_for_change(deadline - loop_s())

    def _leave(self, member_id: str, reason: str, *, returning: bool) -> None:
        self._shell.act(
            self._group_id, lambda core, now_ms: core.on_leave(member_id, reason, now_ms, returning=returning)
        )

    def check(self, member_id: str) -> None:
        """Raise UNKNOWN_MEMBER if the group does not have this member."""
        if member_id not in self.core.group.members:
            raise not_a_member(self._group_id, member_id, None, returning=False)

    def is_present(self, member_id: str) -> bool:
        """Return whether the group has this member, and is not removing it."""
        return member_id in self.core.group.members and not self._is_being_removed(member_id)

    async def changed(self, timeout_s: float) -> None:
        """Wait until some group changes, or until the timeout."""
        await self._shell.wait_for_change(timeout_s)

    def is_classic(self, member_id: str) -> bool:
        """Return whether a member speaks the classic protocol, as far as this coordinator knows."""
        member = self._known(member_id)
        return member is None or member.speaks_classic

    def is_settled(self, member_id: str, number: int) -> bool:
        """Return whether a member is known to read exactly its partitions. `number`: its generation id or epoch."""
        member, view = self._known(member_id), view_of(self.core, member_id, self._shell.now_ms())
        if member is None or view is None:
            return False
        if member.consumer.may_read is not None:
            return member.consumer.may_read == view.partitions.keys()
        return member.classic.is_settled(number, view)

    def assigner(self, member_id: str, assignors: Sequence[str]) -> Assigner:
        """Return who should assign, if this member names these assignors. Asks the members to join whom that needs."""
        others = [one for one in self.core.group.members if one != member_id] if names_own_assignor(assignors) else []
        assigner = assigner_for(chain([assignors], map(self._assignors_of, others)))
        for member in filter(None, map(self._known, others if assigner is not Assigner.SERVER else ())):
            if assigner is Assigner.MEMBERS or member.classic.assignors is None:
                member.classic.must_join = True
        return assigner

    def _assignors_of(self, member_id: str) -> Sequence[str] | None:
        member = self._known(member_id)
        if member is not None and member.classic.assignors is not None:
            return member.classic.assignors
        is_of_grpc = member is None and self.core.stream_of(member_id) != NO_STREAM
        return SERVER_ONLY if is_of_grpc or not is_given(member_id) else None

    @property
    def is_vacated(self) -> bool:
        """Whether no member subscribes to anything, or still owns a partition."""
        return not any(one.topics or one.pattern or one.owned for one in self.core.group.members.values())

    async def dissolve(self) -> None:
        """Remove all members, so that they can assign by themselves. Only for a group that `is_vacated`."""
        member_ids = set(self.core.group.members)
        for member_id in sorted(member_ids):
            if not self._is_being_removed(member_id):
                self._leave(member_id, "the members assign by themselves", returning=False)
        await self.until_gone(member_ids)

    def held_back(self, member_id: str) -> frozenset[GroupPartition]:
        """Return the partitions for which this member's commits would really refer to a deleted topic of that name.

        The partitions of other members count too: Java's consumer repeats a commit that is refused as stale until its
        rebalance timeout, and gives nothing up meanwhile.
        """
        member = self._known(member_id)
        if member is None:
            return frozenset()
        held_back = member.consumer.held_back | member.classic.held_back
        # `consumer.named` has the partitions that the member last said it owns. This tests that their topics exist.
        if all(one.topic_id in self.catalog.counts for one in member.consumer.named):
            return held_back
        targets = frozenset().union(*(one.target for one in self.core.group.members.values()))
        return held_back | (targets - member.consumer.named)

    def holder(self, instance_id: str) -> str:
        """Return the id of the member with this instance_id, or ""."""
        members = self.core.group.members.values()
        return next((one.member_id for one in members if instance_id and one.instance_id == instance_id), "")

    # ---- streams

    def _known(self, member_id: str) -> KafkaGroupMember | None:
        """Return the stand-in for a member's stream, or None if it has none here or is a gRPC member."""
        stream = self._shell.streams.find(self.core.stream_of(member_id))
        return stream if isinstance(stream, KafkaGroupMember) else None

    def _act(
        self, member_id: str, connection: ConnectionState, action: Callable[[ConsumerGroupCore, int, int], Outputs]
    ) -> KafkaGroupMember:
        """Run `action` on the group with the member's stream number. A stream is opened if the member has none."""
        existing = self._known(member_id)
        member = existing or self._shell.streams.open(
            lambda number: KafkaGroupMember(number, self._group_id, member_id, self._close)
        )
        try:
            self._shell.act(self._group_id, lambda core, now_ms: action(core, member.number, now_ms))
        except PenstockError:
            if existing is None:
                self._shell.close_stream(member)
            raise
        member.note_connection(connection)
        return member

    def _close(self, member: KafkaGroupMember) -> None:
        asyncio.get_running_loop().call_soon(self._forget, member)  # not while the core's outputs are performed

    def _forget(self, member: KafkaGroupMember) -> None:
        """Drop a member whose stream has ended, unless its removal from the group is still in progress.

        Until then, a successor needs to know the member's connection. The finished removal ends the stream again.
        """
        if self._is_in_group(member) and self._is_being_removed(member.member_id):
            return
        member.forget_connection()
        self._shell.close_stream(member)


# ---- lookups for requests that only the group's coordinator may answer

FIND_TIMEOUT_S = 10.0
"""How long a call waits for the creation of __offsets."""


def coordinator_at(context: RequestContext, group_id: str) -> GroupCoordinator:
    """Return the group's coordinator if it is on this node, and the client may use the group.

    Raises ACCESS_DENIED, INVALID_GROUP_ID, NOT_COORDINATOR, COORDINATOR_LOADING, LEADER_NOT_AVAILABLE, NOT_SERVING,
    and UNKNOWN_GROUP if no group has ever been created.
    """
    context.permissions.check(GROUP, group_id)
    return context.services.groups.coordinators.find(group_id)


def group_at(context: RequestContext, group_id: str) -> ConsumerGroupMetadata:
    """Return a group that is coordinated here. Raises UNKNOWN_GROUP, and the errors of `coordinator_at`."""
    coordinator_at(context, group_id)
    group = context.services.image.groups.get(group_id)
    if group is None:
        raise unknown_group(group_id)
    return group


def members_at(context: RequestContext, group_id: str) -> KafkaGroupMembers:
    """Return the group's members if it is coordinated here. Raises the errors of `coordinator_at`."""
    return KafkaGroupMembers(coordinator_at(context, group_id).membership, group_id)


def check_instance(
    context: RequestContext, group_id: str, member_id: str, instance_id: str | None, generation: int
) -> None:
    """Raise INSTANCE_FENCED if another process has replaced a static member, and the errors of `coordinator_at`.

    `generation` is the one that the member sent. A member without a generation is not checked: it may have just joined
    while the coordinator moved, so that the group does not know it yet. Nor is one without a member id, which has given
    up its membership and is about to join again: librdkafka does so when it has not reached the coordinator for its
    session timeout, and heartbeats meanwhile.
    """
    if not instance_id or not member_id or generation <= 0:
        return
    coordinator = coordinator_at(context, group_id)
    coordinator.client_assigned.check_instance(group_id, member_id, instance_id)
    coordinator.membership.serving_core(group_id).check_instance(member_id, instance_id)


def generation_at(context: RequestContext, group_id: str, member_id: str, number: int) -> int:
    """Convert the generation id or member epoch of a commit, `number`, to the coordinator's generation.

    Raises UNKNOWN_MEMBER for a generation without a member id: librdkafka commits so after it was refused (rule 20).
    """
    if number > 0 and not member_id:
        raise PenstockError(Reason.UNKNOWN_MEMBER, f"the commit is from a former member of group {group_id!r}")
    is_client_assigned = coordinator_at(context, group_id).client_assigned.has_members(group_id)
    return max(0, number) if is_client_assigned else generation_of(number)
