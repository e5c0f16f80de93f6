"""Drives one group's core step by step in virtual time, with real metadata."""

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.coordinators.group.membership.core import ConsumerGroupCore, CoordinatorEpoch
from penstock.node.coordinators.group.membership.join_request import GroupLimits
from penstock.node.coordinators.group.membership.outputs import (
    EndMemberStream,
    Output,
    SendAssignment,
    SendJoinResponse,
)
from penstock.node.coordinators.group.membership.subscription import SubscribableTopics
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo, GroupPartition
from tests.node.coordinators.group.membership.metadata import (
    GROUP,
    LIMITS,
    alter,
    group_of,
    leadership,
    membership_request,
    metadata,
    move_leadership,
)
from tests.raft.metadata.metadata_world import World

WALL_MS = 1_700_000_000_000
SESSION_MS = 10_000


class CoreDriver:
    """`settle` applies all proposed changes at once, until there are none."""

    def __init__(self, limits: GroupLimits = LIMITS, **topics: int) -> None:
        self.world: World = metadata(**(topics or {"t": 4}))
        self.now_ms = 1_000
        self.limits = limits
        self.outputs: list[Output] = []
        self.refusals: list[int] = []
        self.core = self.new_core()
        self._stream = 0

    def new_core(self) -> ConsumerGroupCore:
        """Return the core of a coordinator that takes over now."""
        self._topics = self.world.image.topics
        catalog = SubscribableTopics.of(self._topics.values())
        return ConsumerGroupCore(
            group_of(self.world), CoordinatorEpoch(*leadership(self.world)), self.limits, catalog, self.now_ms
        )

    def take_over(self, node_id: int) -> ConsumerGroupCore:
        """Let another node coordinate. Return the former core, which does not know that yet."""
        former = self.core
        move_leadership(self.world, node_id)
        self.core = self.new_core()
        return former

    # ---- members

    def join(self, member_id: str, *topics: str, generation: int = 0, **fields: object) -> int:
        """Open a stream and return its number."""
        self._stream += 1
        wanted = membership_request(member_id, *topics, generation=generation, **fields)
        self.outputs += self.core.on_join(wanted, self._stream, self.now_ms)
        return self._stream

    def joined(self, *member_ids: str) -> None:
        """Let members join one after another, and settle each time."""
        for member_id in member_ids:
            self.join(member_id)
            self.settle()
            self.release_all()

    def beat(self, *member_ids: str, polls: int = 0) -> None:
        """Send heartbeats."""
        for member_id in member_ids:
            self.core.on_heartbeat(member_id, polls, self.now_ms)

    def release_all(self) -> None:
        """Let all members release their revoked partitions, then settle."""
        for member_id in list(self.group.members):
            assigned = self.core.assignment(member_id, self.now_ms)
            if assigned is not None and assigned.revoked:
                self.core.on_release(member_id, assigned.generation, assigned.revoked)
        self.settle()

    def pass_time(self, time_ms: int, *alive: str, polls: int = 0) -> None:
        """Advance the time in steps of at most a second. The named members send heartbeats in each step."""
        end_ms = self.now_ms + time_ms
        while self.now_ms < end_ms:
            self.now_ms = min(end_ms, self.now_ms + 1_000)
            self.beat(*alive, polls=polls)
            self.outputs += self.core.tick(self.now_ms)
            self.settle()

    # ---- metadata

    @property
    def group(self) -> ConsumerGroupMetadata:
        """The group's metadata."""
        return group_of(self.world)

    def member(self, member_id: str) -> GroupMemberInfo:
        """Return a member's metadata."""
        return self.group.members[member_id]

    def owned(self, member_id: str) -> frozenset[GroupPartition]:
        """Return the partitions that a member owns."""
        return frozenset(self.member(member_id).owned)

    def to_read(self, member_id: str) -> frozenset[GroupPartition]:
        """Return the partitions that a member is told to read."""
        assigned = self.core.assignment(member_id, self.now_ms)
        assert assigned is not None
        return frozenset(partition for partition, _ in assigned.partitions)

    def decide(self) -> pb.GroupChange | None:
        """Return the change that the core wants to make now."""
        return self.core.decide(self.now_ms, WALL_MS + self.now_ms)

    def answer(self, change: pb.GroupChange) -> pb.ChangeResult:
        """Apply a change, and show the core the new metadata and the result."""
        (result,) = alter(self.world, [change])
        self.refusals.append(result.refusal)
        self.show()
        self.outputs += self.core.on_answer(result, self.now_ms)
        return result

    def show(self) -> None:
        """Show the core the current metadata."""
        if self._topics is not self.world.image.topics:
            self._topics = self.world.image.topics
            self.core.on_catalog(SubscribableTopics.of(self._topics.values()))
        group = self.world.image.groups.get(GROUP)
        if group is not self.core.group and (group is not None or self.core.exists):
            self.outputs += self.core.on_group(group, self.now_ms)

    def settle(self) -> list[pb.GroupChange]:
        """Apply changes until there are none. Return them."""
        changes = []
        while (change := self.decide()) is not None:
            assert not self.answer(change).refusal, self.world
            changes.append(change)
            assert len(changes) < 20
        return changes

    # ---- outputs to streams

    def ended(self, stream: int) -> PenstockError | None:
        """Return the error with which a stream ended. It must have ended."""
        (end,) = [output for output in self.outputs if isinstance(output, EndMemberStream) and output.stream == stream]
        return end.error

    def is_ended(self, stream: int) -> bool:
        """Whether a stream has ended."""
        return any(isinstance(output, EndMemberStream) and output.stream == stream for output in self.outputs)

    def is_joined(self, stream: int) -> bool:
        """Whether the stream's JoinStart was answered."""
        return any(isinstance(output, SendJoinResponse) and output.stream == stream for output in self.outputs)

    def take_assigned(self) -> list[int]:
        """Return the streams that got an assignment since the last call."""
        streams = [output.stream for output in self.outputs if isinstance(output, SendAssignment)]
        self.outputs = [output for output in self.outputs if not isinstance(output, SendAssignment)]
        return streams


def reason_of(error: PenstockError | None) -> Reason | None:
    return None if error is None else error.reason


def commit_reasons(
    driver: CoreDriver, member_id: str, generation: int, *partitions: GroupPartition
) -> list[Reason | None]:
    return [reason_of(error) for error in driver.core.check_commit(member_id, generation, partitions)]
