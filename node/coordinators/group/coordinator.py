"""The group coordinator for one partition of __offsets (Kafka's __consumer_offsets), during one leader epoch.

Owns the table of committed offsets, the log writer and the managers of the groups' members. A transaction's offsets are
"staged" until it ends. Loop thread only.

Groups are of two kinds. `membership` manages those with server-side assignment, whose members are in the cluster's
metadata and talk on a Join stream. `client_assigned` manages Kafka's classic groups, whose members are in this log.

Invariant, besides those of `internal_log.coordinator`: when a group is deleted, its committed offsets are deleted
before a new group of that name can see them. A group that has client-assigned members by then is created again, and
keeps its offsets. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Set
from dataclasses import dataclass, field
from functools import partial

from penstock.node.cluster.vitals.conditions import highest
from penstock.node.coordinators.group.client_assigned.core import SavedClassicGroup
from penstock.node.coordinators.group.client_assigned.shell import ClientAssignedGroupManager
from penstock.node.coordinators.group.membership.core import MEMBER_ITEMS
from penstock.node.coordinators.group.membership.dependencies import GroupMetadataDeltaCache
from penstock.node.coordinators.group.membership.shell import GroupMembershipManager
from penstock.node.coordinators.group.mirrors.copied_offsets import PendingOffsetCopy
from penstock.node.coordinators.group.mirrors.states import MirrorStateManager
from penstock.node.coordinators.group.offsets.commit_validation import (
    OffsetsRequest,
    check_transaction,
    has_valid_offset,
    in_transaction,
    is_restore,
    unknown_group,
)
from penstock.node.coordinators.group.offsets.committer import (
    LogEndOffsetSource,
    OffsetCommitHandler,
    committed_message,
)
from penstock.node.coordinators.group.offsets.housekeeping import OffsetHousekeeper
from penstock.node.coordinators.group.offsets.offsets_log import LeadershipProofWrite, OffsetsLogWriter, load
from penstock.node.coordinators.group.offsets.records import ClientAssignedGroupRecord, OffsetCommitValue
from penstock.node.coordinators.group.offsets.staging import TransactionalOffsetManager
from penstock.node.coordinators.group.offsets.table import CommittedOffsetTable, StagedOffsetTable
from penstock.node.coordinators.group.offsets.usage import IDLE_MS, GroupUsage, Runs
from penstock.node.coordinators.internal_log.coordinator import BaseCoordinator, CoordinatorState
from penstock.node.partitions import Partition
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrar
from penstock.node.process.clock import loop_s, monotonic_ms
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.count_limits import Count, CountLimit
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_MEMBERS, MAX_GROUP_PRODUCERS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition, MetadataImage
from penstock.v1 import group_service_pb2 as pb
from penstock.v1.mirror_service_pb2 import CopyOffsetsRequest, CopyOffsetsResponse

LOG = logging.getLogger("penstock.node.coordinators.group.coordinator")
EXPIRY_MAX_MS = 30_000
EXPIRY_MIN_MS = 500
"""The bounds of the time between two checks for expired offsets, which is a tenth of the retention time."""
EXPIRING_GROUPS = 32
"""The number of expired groups that are deleted at a time."""
NAMED_GROUPS = 20
"""The maximum number of groups named in the log line about a check's expired offsets."""


@dataclass(frozen=True, slots=True)
class GroupCoordinatorDependencies:
    """What a group coordinator needs from its node."""

    image: Callable[[], MetadataImage]
    ends: LogEndOffsetSource
    """The source of the high watermarks that committed offsets must not exceed."""
    wall: RetentionClock
    new_membership: Callable[[GroupCoordinator], GroupMembershipManager]
    """Creates the manager of the members of the coordinator's groups."""
    commit_timeout_ms: int
    retention_ms: int
    """How long the offsets of a group without members are kept. 0: as long as their topics."""
    registrar: TransactionRegistrar
    """Registers groups with transaction coordinators, and asks those how transactions have ended."""
    producer_expiry_ms: int
    """How long a group remembers that a producer's transaction has ended."""
    pace: LoopWorkBudget = field(default_factory=LoopWorkBudget)
    """The budget of event loop time. Like the following field, it is shared by all coordinators of the node."""
    differences: GroupMetadataDeltaCache = field(default_factory=GroupMetadataDeltaCache)
    """Finds the groups that differ between two metadata images, once for all coordinators."""


class GroupCoordinator(BaseCoordinator):
    """The coordinator of the groups of one __offsets partition. Starts to load when it is created."""

    membership: GroupMembershipManager
    client_assigned: ClientAssignedGroupManager
    mirrors: MirrorStateManager
    _housekeeping: OffsetHousekeeper
    _committer: OffsetCommitHandler
    _staging: TransactionalOffsetManager
    _staged: StagedOffsetTable

    def __init__(self, partition: Partition, leader_epoch: int, dependencies: GroupCoordinatorDependencies) -> None:
        super().__init__(partition, leader_epoch)
        self._dependencies = dependencies
        self._log: OffsetsLogWriter | None = None
        self._deleting: set[str] = set()  # groups whose offsets go once the metadata shows their deletion
        self._expire_ms = 0  # when to check for expired offsets next
        self._expiring: asyncio.Task[None] | None = None
        self._spawn(self._load_and_serve())

    @property
    def index(self) -> int:
        """The number of the __offsets partition."""
        return self.partition.key.partition

    # ---- loading and closing

    async def _load_and_serve(self) -> None:
        table = await self._load_table(load, LOG)
        if table is None:
            return
        await in_thread(Work.LOAD, self._groups)  # fills the cache of which partition each group belongs to
        # Wait for a turn of the event loop that has time left for this many groups.
        await self._dependencies.pace.admit(len(self._dependencies.image().groups))
        self._start_serving(table)

    def _start_serving(self, table: CommittedOffsetTable) -> None:
        log = self._log = OffsetsLogWriter(table, self._append, self._on_log_lost)
        self._housekeeping = OffsetHousekeeper(table, log)
        self._staged = table.staged
        dependencies = self._dependencies
        self._committer = OffsetCommitHandler(
            log, dependencies.ends, dependencies.image, self._spawn, timeout_ms=dependencies.commit_timeout_ms
        )
        self.membership = self._committer.membership = dependencies.new_membership(self)
        self.membership.on_fault = self.fail
        self._staging = TransactionalOffsetManager(
            log, table.staged, self._committer, self.membership, dependencies.registrar, dependencies.image
        )
        self.client_assigned = ClientAssignedGroupManager(
            self._client_assigned_groups(table), self._save_client_assigned, monotonic_ms
        )
        self.membership.client_assigned_members = self.client_assigned.count
        self._committer.client_assigned_ids = self.client_assigned.member_ids
        self.state = CoordinatorState.ACTIVE
        self._housekeeping.delete_orphans(dependencies.image())
        self._housekeeping.record_missing_rebalances(self._groups())
        self.mirrors = MirrorStateManager(table.mirrors, log, dependencies.image, dependencies.wall.now_ms)
        LOG.debug("coordinating the groups of partition %s in epoch %d", self.partition.name, self.leader_epoch)

    def _client_assigned_groups(self, table: CommittedOffsetTable) -> dict[str, SavedClassicGroup]:
        groups, existing_groups = table.client_assigned.items(), self._dependencies.image().groups
        return {group_id: record.group for group_id, record in groups if record.group and group_id in existing_groups}

    def _save_client_assigned(self, group_id: str, group: SavedClassicGroup, done: Callable[[bool], None]) -> None:
        self._housekeeping.save_client_assigned(
            ClientAssignedGroupRecord(group_id, group, self._dependencies.wall.now_ms()), done
        )

    def _stop_serving(self, error: PenstockError) -> None:
        if self._log is not None:
            self._log.close(error)
            self._staging.close()
            self._committer.close(error)
            self.client_assigned.close(error)
            self.membership.close(error)
            self._expiring = None

    def _groups(self) -> list[ConsumerGroupMetadata]:
        """Return the groups that this coordinator is responsible for."""
        return self._dependencies.image().groups_of(self.index)

    # ---- called by GroupMembershipManager

    def committed(self, group_id: str, partition: GroupPartition) -> pb.CommittedOffset | None:
        """Return a durable committed offset, or None."""
        commit = self._housekeeping.committed(group_id, partition)
        return None if commit is None else committed_message(commit)

    def commit(
        self,
        request: pb.CommitOffsetsRequest,
        client_id: str,
        *,
        beside_members: bool = False,
        beside_owner: bool = False,
        may_be_beyond_end: bool = False,
        may_delete: bool = False,
    ) -> asyncio.Future[list[pb.OffsetCommitResult]]:
        """See OffsetCommitHandler.commit.

        Raises for a commit without a member: UNKNOWN_GROUP if the group was deleted meanwhile, GROUP_IN_TRANSACTION if
        a transaction has staged offsets for one of the partitions. A member's commits need no such check: they are
        ordered by their sequence numbers. `beside_members` accepts a commit without a member while the group has some.
        """
        if self._is_outside_metadata(request):
            self._check_group(request.group_id)
            partitions = {GroupPartition(item.topic_id, item.partition) for item in request.offsets}
            if self._staging.has_staged(request.group_id, partitions):
                raise in_transaction(request.group_id)
        return self._committer.commit(
            request,
            client_id,
            beside_members=beside_members,
            beside_owner=beside_owner,
            may_be_beyond_end=may_be_beyond_end,
            may_delete=may_delete,
        )

    def _stage(
        self, request: pb.StageOffsetsRequest, client_id: str, *, beside_members: bool
    ) -> asyncio.Future[list[pb.OffsetCommitResult]]:
        if self._is_outside_metadata(request):
            self._check_group(request.group_id)
        return self._staging.stage(request, client_id, beside_members=beside_members)

    def _check_group(self, group_id: str) -> None:
        if group_id not in self._dependencies.image().groups:
            raise unknown_group(group_id)

    def on_rebalance(self, group: ConsumerGroupMetadata) -> None:
        """Add the group's new generation to the history."""
        self._housekeeping.record_rebalance(group)

    # ---- for the service

    async def commit_outside_stream(
        self, request: pb.CommitOffsetsRequest, *, may_be_beyond_end: bool = False, may_delete: bool = False
    ) -> pb.CommitOffsetsResponse:
        """Commit a request that was sent outside a Join stream. For the options, see OffsetCommitHandler.commit.

        Without a member_id, this creates the group if it does not exist.
        """
        is_client_assigned = self._check_client_assigned(request)
        begin = partial(
            self.commit, beside_members=is_client_assigned, may_be_beyond_end=may_be_beyond_end, may_delete=may_delete
        )
        return pb.CommitOffsetsResponse(results=await self._outside_stream(request, begin, may_delete=may_delete))

    async def stage(self, request: pb.StageOffsetsRequest, *, beside_members: bool = False) -> pb.StageOffsetsResponse:
        """Make offsets a part of a transaction. Creates the group as a commit does.

        With `beside_members`, a request without a member_id is accepted even while the group has members.
        """
        check_transaction(request)
        is_client_assigned = self._check_client_assigned(request)
        begin = partial(self._stage, beside_members=beside_members or is_client_assigned)
        return pb.StageOffsetsResponse(results=await self._outside_stream(request, begin))

    async def copy_offsets(self, request: CopyOffsetsRequest) -> CopyOffsetsResponse:
        """Commit offsets that a mirror has copied (rules 65, 66). Creates the group if the mirror's token is valid."""
        call = PendingOffsetCopy(request, self._dependencies.image, self.membership.commit_ended)
        if call.answer.done():
            return call.response(call.answer.result())
        if self._group(request.group_id) is None and has_valid_offset(call.request, self._dependencies.image().topics):
            await self.membership.ensure_group(request.group_id, is_copy=True)
            self._check_group(request.group_id)
        return call.response(await self._committer.begin(call.request, lambda: call, beside_members=True))

    async def _outside_stream[Request: OffsetsRequest](
        self,
        request: Request,
        begin: Callable[[Request, str], Awaitable[list[pb.OffsetCommitResult]]],
        *,
        may_delete: bool = False,
    ) -> list[pb.OffsetCommitResult]:
        image = self._dependencies.image()
        group = image.groups.get(request.group_id)
        if group is None and self._is_outside_metadata(request):
            if not has_valid_offset(request, image.topics, may_delete=may_delete):
                return await self._committer.commit(request, "", may_delete=may_delete)  # without creating the group
            await self.membership.ensure_group(request.group_id, is_copy=is_restore(request, image.topics))
        member = None if group is None else group.members.get(request.member_id)
        return await begin(request, "" if member is None else member.client_id)

    def _is_outside_metadata[Request: OffsetsRequest](self, request: Request) -> bool:
        """Whether a request names no member, or a client-assigned one, which the metadata lacks."""
        return not request.member_id or self.client_assigned.has_members(request.group_id)

    def _check_client_assigned[Request: OffsetsRequest](self, request: Request) -> bool:
        """Return whether a request is of a client-assigned member. Raises an error if such a member may not commit."""
        if not request.member_id or not self.client_assigned.has_members(request.group_id):
            return False
        self.client_assigned.check_commit(request.group_id, request.member_id, request.generation)
        return True

    async def end_transaction(self, group_id: str, transaction: TransactionKey, *, committed: bool) -> None:
        """Commit what a transaction has staged in a group, or drop it. See TransactionalOffsetManager.end."""
        await self._staging.end(group_id, transaction, committed=committed)

    async def settled(self, group_id: str, partitions: Set[GroupPartition] | None, timeout_s: float) -> None:
        """Wait until no offset of these partitions is staged or in flight (rule 31). None means all partitions.

        Returns only if this coordinator still leads: a successor may have committed more. Raises GROUP_IN_TRANSACTION
        after the timeout, LEADER_NOT_AVAILABLE and NOT_SERVING.
        """
        deadline = loop_s() + timeout_s
        is_proven = False
        while not is_proven:
            while self.membership.serving_core(group_id).is_in_flight(partitions):
                if loop_s() >= deadline:
                    raise in_transaction(group_id)
                await self.membership.wait_for_change(deadline - loop_s())
            await self._prove_leadership(group_id, deadline)
            is_proven = not self.membership.serving_core(group_id).is_in_flight(partitions)

    async def _prove_leadership(self, group_id: str, deadline: float) -> None:
        text = "the group's coordinator could not show that it still leads; try again"
        proof = LeadershipProofWrite(group_id)
        if self._log is None:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
        self._log.submit(proof)
        try:
            async with asyncio.timeout_at(deadline):
                error = await proof.outcome
        except TimeoutError:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text) from None
        if error is not None:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"{text}: {error.message}")

    def offsets(
        self, group_id: str, asked: Set[GroupPartition] | None = None
    ) -> dict[GroupPartition, pb.CommittedOffset]:
        """Return the group's committed offsets, in order. `asked`: only these partitions."""
        commits = self._housekeeping.of_group(group_id)
        partitions = commits.keys() if asked is None else commits.keys() & asked
        return {partition: committed_message(commits[partition]) for partition in sorted(partitions)}

    def stored_commit(self, group_id: str, partition: GroupPartition) -> OffsetCommitValue | None:
        """Return a durable committed offset as the log has it, or None."""
        return self._housekeeping.committed(group_id, partition)

    def stored_commits(self, group_id: str) -> Mapping[GroupPartition, OffsetCommitValue]:
        """Return a group's durable committed offsets as the log has them."""
        return self._housekeeping.of_group(group_id)

    def transactional_offsets(self) -> dict[str, Mapping[GroupPartition, OffsetCommitValue]]:
        """Return the committed offsets of each group in which a transaction is open, or has left its fence."""
        return {name: self._housekeeping.of_group(name) for _, name in sorted(self._staged.producer_counts())}

    def groups_in(self, topic_id: bytes) -> list[str]:
        """Return the groups that have committed offsets in a topic."""
        return self._housekeeping.groups_in(topic_id)

    async def delete_offsets(self, group_id: str, partitions: Set[GroupPartition], timeout_s: float) -> None:
        """Delete the committed offsets of partitions that no member reads.

        Raises OUTCOME_UNKNOWN after the timeout, or if the leadership ends meanwhile.
        """
        deleted: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def done() -> None:
            if not deleted.done():
                deleted.set_result(None)

        self._housekeeping.delete_offsets(group_id, partitions, done)
        try:
            async with asyncio.timeout(timeout_s):
                await deleted
        except TimeoutError:
            text = f"the offsets of group {group_id!r} may or may not have been deleted"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, text) from None

    async def delete(self, group_id: str, *, validate_only: bool) -> int:
        """Delete a group without members, and its offsets. Return the metadata version that no longer has it.

        Raises GROUP_IN_TRANSACTION while a transaction has staged offsets.
        """
        self.check_unused(group_id)
        if validate_only:
            return await self.membership.delete_group(group_id, validate_only=True)
        self._deleting.add(group_id)
        try:
            return await self.membership.delete_group(group_id, validate_only=False)
        except PenstockError as error:
            if error.reason in {Reason.GROUP_NOT_EMPTY, Reason.UNKNOWN_GROUP}:
                self._deleting.discard(group_id)
            raise

    async def delete_if(self, group_id: str, may_go: Callable[[GroupUsage], bool]) -> bool:
        """Delete a group if nobody uses it, and its usage allows that. Return whether it is, or may be, deleted."""
        if (usage := self.usage(group_id)) is None or not may_go(usage):
            return False
        try:
            await self.delete(group_id, validate_only=False)
        except PenstockError as error:
            LOG.info("the deletion of the idle group %r has failed: %s", group_id, error)
            return error.reason is Reason.OUTCOME_UNKNOWN
        return True

    def usage(self, group_id: str) -> GroupUsage | None:
        """Return how a group was used. None if it is in use, something is being committed, or that cannot be told."""
        if self.state is not CoordinatorState.ACTIVE or self.membership.is_committing(group_id):
            return None
        group = self._unused_group(group_id)
        return None if group is None else self._housekeeping.usage(group)

    def single_run(self, group_id: str) -> pb.SingleRun | None:
        """Return the only run of a group, for backups and mirrors. None unless it is known to have been used once."""
        if (usage := self.usage(group_id)) is None or usage.runs is not Runs.ONE:
            return None
        return pb.SingleRun(first_ms=usage.first_ms, last_ms=usage.last_ms)

    def is_being_copied(self, group_id: str) -> bool:
        """Return whether a group has offsets in a topic that is mirrored or being restored."""
        topics = self._dependencies.image().topics
        found = (topics.get(partition.topic_id) for partition in self._housekeeping.of_group(group_id))
        return any(topic is not None and (topic.config.mirror or topic.config.restoring) for topic in found)

    def offset_count(self, group_id: str) -> int:
        """Return how many committed offsets a group has."""
        return len(self._housekeeping.of_group(group_id))

    def check_unused(self, group_id: str) -> None:
        """Raise GROUP_NOT_EMPTY if the group has members, GROUP_IN_TRANSACTION if it has staged offsets."""
        self.membership.check_unused(group_id)
        if self._staging.has_staged(group_id):
            raise in_transaction(group_id)

    def counts(self) -> list[Count]:
        """Return the highest counts of client-assigned members and of producers in a group. [] unless active."""
        if self.state is not CoordinatorState.ACTIVE:
            return []
        return [
            highest(CountLimit.GROUP_MEMBERS, MAX_GROUP_MEMBERS, "group", self.client_assigned.member_counts()),
            highest(CountLimit.GROUP_PRODUCERS, MAX_GROUP_PRODUCERS, "group", self._staged.producer_counts()),
        ]

    # ---- metadata and time

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """The metadata changed, but this leadership continues."""
        if self.state is not CoordinatorState.ACTIVE:
            return
        removed = set() if new.topics is old.topics else old.topics.keys() - new.topics.keys()
        if removed:
            self._housekeeping.delete_topics(removed)
        deleted = {group_id for group_id in self._deleting if group_id not in new.groups}
        self._deleting -= deleted
        self._housekeeping.delete_groups({one for one in deleted if not self.client_assigned.has_members(one)})
        self.mirrors.on_image(old, new)
        self.membership.on_image(old, new)
        for group_id in self._dependencies.differences.of(old.groups, new.groups).deleted:
            if self.client_assigned.has_members(group_id):  # they joined before this node saw the deletion
                self.membership.create_group(group_id)
            else:
                self.client_assigned.forget(group_id)

    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. `now_ms`: monotonic time."""
        if self.state is not CoordinatorState.ACTIVE or self._log is None:
            return
        self._committer.expire(now_ms)
        self._log.retry()
        self._log.restate_after_gap(self.partition)  # rewrites the table if the log has lost records
        self._staging.tick(now_ms)
        self.client_assigned.tick(now_ms, is_serving=self.membership.is_serving())
        if now_ms >= self._expire_ms and (self._expiring is None or self._expiring.done()):
            self._expire_ms = now_ms + min(EXPIRY_MAX_MS, max(EXPIRY_MIN_MS, self._empty_group_ms // 10))
            self._expiring = self._spawn(self._expire())

    @property
    def _empty_group_ms(self) -> int:
        """How long a group is kept that has neither members nor offsets."""
        return self._dependencies.retention_ms or IDLE_MS

    async def _expire(self) -> None:
        """Delete expired offsets and groups that have none, unless the clock is not trusted (rule 30)."""
        wall, pace = self._dependencies.wall, self._dependencies.pace
        await pace.admit(len(self._dependencies.image().groups))
        now_ms, retention_ms = wall.trusted_ms(), self._dependencies.retention_ms
        if now_ms is None:
            return
        # A "fence" is a record that keeps late offsets of an ended transaction out of a group (rule 39).
        self._housekeeping.expire_fences(now_ms, self._dependencies.producer_expiry_ms)

        def is_empty_and_old(usage: GroupUsage) -> bool:
            return not usage.has_offsets and usage.last_ms + self._empty_group_ms <= now_ms

        deletable = []
        expired: Counter[str] = Counter()
        for group_id in [group.group_id for group in self._groups() if not group.members]:
            await pace.admit(MEMBER_ITEMS + (self.offset_count(group_id) if retention_ms else 0))
            if not self.offset_count(group_id):
                if (usage := self.usage(group_id)) is not None and is_empty_and_old(usage):
                    deletable.append(group_id)
            elif retention_ms:
                expired[group_id] = self._housekeeping.expire(
                    partial(self._unused_group, group_id), now_ms, retention_ms
                )
        # The unary plus drops the groups with a count of 0.
        if expired := +expired:
            text = "%d offset(s) of %d group(s) expire, without members or commits for offsets_retention_ms (%d): %s"
            group_list = ", ".join(f"{count} of {name!r}" for name, count in expired.most_common(NAMED_GROUPS))
            LOG.info(text, expired.total(), len(expired), retention_ms, group_list)
        for first in range(0, len(deletable), EXPIRING_GROUPS):
            group_ids = deletable[first : first + EXPIRING_GROUPS]
            await asyncio.gather(*(self.delete_if(group_id, is_empty_and_old) for group_id in group_ids))

    def _group(self, group_id: str) -> ConsumerGroupMetadata | None:
        return self._dependencies.image().groups.get(group_id)

    def _unused_group(self, group_id: str) -> ConsumerGroupMetadata | None:
        """Return a group if it has no members."""
        try:
            self.membership.check_unused(group_id)
        except PenstockError:
            return None
        return self._group(group_id)
