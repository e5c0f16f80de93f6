"""The coordinator of the groups of one __offsets partition, for one leadership of this node.

Owns the table of committed offsets, the log writer and the members' shell. Invariants:

- Nothing is answered before the partition has been read up to the end found at election (rules 12, 17).
- When a group is deleted, its committed offsets are deleted before a new group of that name can see them.
- An instance lives for one leader epoch and is closed when that ends.

Loop thread only. States:

    LOADING   reads the log
    ACTIVE    serves
    CLOSED    the leadership ended, or nothing more can be appended in it
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Set
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar

from penstock.node.coordinators.group.membership.core import MEMBER_ITEMS
from penstock.node.coordinators.group.membership.group_difference import DifferenceCache
from penstock.node.coordinators.group.membership.shell import MembershipShell
from penstock.node.coordinators.group.offsets.commit_fencing import in_transaction
from penstock.node.coordinators.group.offsets.committer import Committer, LogEnds, committed_message
from penstock.node.coordinators.group.offsets.housekeeping import Housekeeping
from penstock.node.coordinators.group.offsets.leadership_proof import LeadershipProof
from penstock.node.coordinators.group.offsets.loading import load
from penstock.node.coordinators.group.offsets.offsets_log import OffsetsLog
from penstock.node.coordinators.group.offsets.opaque_records import OpaqueRecord
from penstock.node.coordinators.group.offsets.request_validation import (
    OffsetsRequest,
    check_transaction,
    has_valid_offset,
    unknown_group,
)
from penstock.node.coordinators.group.offsets.staging import Staging
from penstock.node.coordinators.group.offsets.table import OffsetTable
from penstock.node.coordinators.group.opaque.shell import OpaqueGroups
from penstock.node.coordinators.group.opaque.state import SavedGroup
from penstock.node.coordinators.internal_log.faults import give_up
from penstock.node.coordinators.internal_log.local_coordinators import State
from penstock.node.partitions import AppendRequest, Done, Partition
from penstock.node.partitions.cleanup.cleaner import WallClock
from penstock.node.partitions.transaction_ports import Registrar, Transaction
from penstock.node.process.clock import loop_s, monotonic_ms
from penstock.node.process.pace import Pace
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupInfo, GroupPartition, MetadataImage
from penstock.storage import StorageError
from penstock.v1 import group_service_pb2 as pb

Request = TypeVar("Request", bound=OffsetsRequest)
LOG = logging.getLogger(__name__)
LOAD_RETRY_S = 1.0
"""Wait after a failed read, if the leadership continues."""
EXPIRY_MAX_MS = 30_000
EXPIRY_MIN_MS = 500
"""Limits of the time between two checks for expired offsets, which is a tenth of the retention time."""
EXPIRING_GROUPS = 32
"""So many expired groups are deleted at a time."""


@dataclass(frozen=True, slots=True)
class CoordinatorDependencies:
    """What a coordinator needs from its node."""

    image: Callable[[], MetadataImage]
    ends: LogEnds
    wall: WallClock
    new_membership: "Callable[[Coordinator], MembershipShell]"
    """Creates the shell of its members."""
    commit_timeout_ms: int
    retention_ms: int
    registrar: Registrar
    """Asks the coordinators of transactions."""
    producer_expiry_ms: int
    """How long a group remembers that a producer's transaction has ended."""
    pace: Pace = field(default_factory=Pace)
    """Shared by all coordinators of the node, like the following."""
    differences: DifferenceCache = field(default_factory=DifferenceCache)


class Coordinator:
    """Starts to load when it is created."""

    membership: MembershipShell
    opaque: OpaqueGroups
    _housekeeping: Housekeeping
    _committer: Committer
    _staging: Staging

    def __init__(self, partition: Partition, leader_epoch: int, dependencies: CoordinatorDependencies) -> None:
        self.partition = partition
        self.leader_epoch = leader_epoch
        self.began_ms = monotonic_ms()
        self.state = State.LOADING
        self._dependencies = dependencies
        self._log: OffsetsLog | None = None
        self._deleting: set[str] = set()
        self._expire_ms = 0
        self._expiring: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._spawn(self._load_and_serve())

    @property
    def index(self) -> int:
        """The number of the __offsets partition."""
        return self.partition.key.partition

    # ---- loading and closing

    def _spawn(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: "asyncio.Task[None]") -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (fault := task.exception()) is not None:
            self.fail(fault)

    def fail(self, fault: BaseException) -> None:
        """Something failed unexpectedly: let the next leader take over."""
        if self.state is not State.CLOSED:
            give_up(self, fault)

    async def _load_and_serve(self) -> None:
        while True:
            try:
                table = await load(self.partition, self.leader_epoch)
                break
            except PenstockError as error:
                if error.reason in {Reason.NOT_LEADER, Reason.STALE_LEADER_EPOCH}:
                    return  # the owner closes it as soon as it sees the new leadership
                LOG.warning("reading partition %s failed, trying again: %s", self.partition.name, error)
            except StorageError as error:
                LOG.warning("reading partition %s failed, trying again: %s", self.partition.name, error)
            await asyncio.sleep(LOAD_RETRY_S)
        await asyncio.to_thread(self._groups)  # slow the first time only: the groups' partitions are cached
        await self._dependencies.pace.admit(len(self._dependencies.image().groups))
        self._start_serving(table)

    def _start_serving(self, table: OffsetTable) -> None:
        log = self._log = OffsetsLog(table, self._append, self._on_log_lost)
        self._housekeeping = Housekeeping(table, log)
        node = self._dependencies
        self._committer = Committer(log, node.ends, node.image, self._spawn, timeout_ms=node.commit_timeout_ms)
        self.membership = self._committer.membership = node.new_membership(self)
        self.membership.on_fault = self.fail
        self._staging = Staging(log, table.staged, self._committer, self.membership, node.registrar, node.image)
        self.opaque = OpaqueGroups(self._opaque_groups(table), self._save_opaque, monotonic_ms)
        self.membership.opaque_members = self.opaque.count
        self.state = State.ACTIVE
        self._housekeeping.delete_orphans(node.image())
        self._housekeeping.record_missing_rebalances(self._groups())
        LOG.debug("coordinating the groups of partition %s in epoch %d", self.partition.name, self.leader_epoch)

    def _opaque_groups(self, table: OffsetTable) -> dict[str, SavedGroup]:
        groups, present = table.opaque.items(), self._dependencies.image().groups
        return {group_id: record.group for group_id, record in groups if record.group and group_id in present}

    def _save_opaque(self, group_id: str, group: SavedGroup, done: Callable[[bool], None]) -> None:
        self._housekeeping.save_opaque(OpaqueRecord(group_id, group, self._dependencies.wall.now_ms()), done)

    def _append(self, request: AppendRequest, done: Done) -> None:
        self.partition.append_batch(request._replace(leader_epoch=self.leader_epoch), done)

    def _on_log_lost(self, error: PenstockError) -> None:
        """The outcome of an append is unknown, and only the next leadership can find it out."""
        text = f"the coordinator can no longer write to its log, so the next leader takes over: {error.message}"
        self.close(PenstockError(Reason.LEADER_NOT_AVAILABLE, text))

    def close(self, error: PenstockError) -> None:
        """End everything. Members and waiting commits get `error`."""
        if self.state is State.CLOSED:
            return
        former, self.state = self.state, State.CLOSED
        for task in self._tasks:
            task.cancel()
        if former is State.ACTIVE and self._log is not None:
            self._log.close(error)
            self._staging.close()
            self._committer.close(error)
            self.opaque.close(error)
            self.membership.close(error)

    def _groups(self) -> list[GroupInfo]:
        """Return the groups that this coordinator is responsible for."""
        return self._dependencies.image().groups_of(self.index)

    # ---- for the members' shell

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
        may_be_beyond_end: bool = False,
    ) -> "asyncio.Future[list[pb.OffsetCommitResult]]":
        """See Committer.commit.

        Raises for a commit without a member: UNKNOWN_GROUP if the group was deleted meanwhile, GROUP_IN_TRANSACTION if
        a transaction has staged offsets for one of the partitions. Sequences put a member's commits in order.
        """
        if not request.member_id:
            self._check_group(request.group_id)
            partitions = {GroupPartition(item.topic_id, item.partition) for item in request.offsets}
            if self._staging.has_staged(request.group_id, partitions):
                raise in_transaction(request.group_id)
        return self._committer.commit(
            request, client_id, beside_members=beside_members, may_be_beyond_end=may_be_beyond_end
        )

    def _stage(
        self, request: pb.StageOffsetsRequest, client_id: str, *, beside_members: bool
    ) -> "asyncio.Future[list[pb.OffsetCommitResult]]":
        if not request.member_id:
            self._check_group(request.group_id)
        return self._staging.stage(request, client_id, beside_members=beside_members)

    def _check_group(self, group_id: str) -> None:
        if group_id not in self._dependencies.image().groups:
            raise unknown_group(group_id)

    def on_rebalance(self, group: GroupInfo) -> None:
        """Add the group's new generation to the history."""
        self._housekeeping.record_rebalance(group)

    # ---- for the service

    async def commit_outside_stream(
        self, request: pb.CommitOffsetsRequest, *, may_be_beyond_end: bool = False
    ) -> pb.CommitOffsetsResponse:
        """Commit a request that was sent outside a Join stream. `may_be_beyond_end`: see Committer.commit.

        Without a member_id, this creates the group if it does not exist.
        """
        request, is_checked = self._without_opaque_member(request)
        begin = partial(self.commit, beside_members=is_checked, may_be_beyond_end=may_be_beyond_end)
        return pb.CommitOffsetsResponse(results=await self._outside_stream(request, begin))

    async def stage(self, request: pb.StageOffsetsRequest, *, beside_members: bool = False) -> pb.StageOffsetsResponse:
        """Make offsets a part of a transaction. Creates the group as a commit does.

        `beside_members`: also without a member_id while the group has members.
        """
        check_transaction(request)
        request, is_checked = self._without_opaque_member(request)
        begin = partial(self._stage, beside_members=beside_members or is_checked)
        return pb.StageOffsetsResponse(results=await self._outside_stream(request, begin))

    async def _outside_stream(
        self,
        request: Request,
        begin: Callable[[Request, str], Awaitable[list[pb.OffsetCommitResult]]],
    ) -> list[pb.OffsetCommitResult]:
        image = self._dependencies.image()
        group = image.groups.get(request.group_id)
        if group is None and not request.member_id:
            if not has_valid_offset(request, image.topics):  # such a request must not create the group
                return await self._committer.commit(request, "")
            await self.membership.ensure_group(request.group_id)
        member = None if group is None else group.members.get(request.member_id)
        return await begin(request, "" if member is None else member.client_id)

    def _without_opaque_member(self, request: Request) -> tuple[Request, bool]:
        """Return the request without its member if the metadata does not know that one, and whether this is so.

        Raises why such a member may not commit.
        """
        if not request.member_id or not self.opaque.has_members(request.group_id):
            return request, False
        self.opaque.check_commit(request.group_id, request.member_id, request.generation)
        checked = deepcopy(request)
        checked.member_id = ""
        return checked, True

    async def end_transaction(self, group_id: str, transaction: Transaction, *, committed: bool) -> None:
        """Commit what a transaction has staged in a group, or drop it. See Staging.end."""
        await self._staging.end(group_id, transaction, committed=committed)

    async def settled(self, group_id: str, partitions: Set[GroupPartition] | None, timeout_s: float) -> None:
        """Wait until no offset of these partitions is staged or in flight (rule 31). None: of any partition.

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
        proof = LeadershipProof(group_id)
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
        chosen = commits.keys() if asked is None else commits.keys() & asked
        return {partition: committed_message(commits[partition]) for partition in sorted(chosen)}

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

    def check_unused(self, group_id: str) -> None:
        """Raise GROUP_NOT_EMPTY if anybody is in the group, GROUP_IN_TRANSACTION while a transaction has staged offsets
        in it."""
        self.membership.check_unused(group_id)
        if self._staging.has_staged(group_id):
            raise in_transaction(group_id)

    # ---- metadata and time

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """The metadata changed, but this leadership continues."""
        if self.state is not State.ACTIVE:
            return
        removed = set() if new.topics is old.topics else old.topics.keys() - new.topics.keys()
        if removed:
            self._housekeeping.delete_topics(removed)
        deleted = {group_id for group_id in self._deleting if group_id not in new.groups}
        self._deleting -= deleted
        self._housekeeping.delete_groups(deleted)
        self.membership.on_image(old, new)
        for group_id in self._dependencies.differences.of(old.groups, new.groups).deleted:
            if self.opaque.has_members(group_id):  # they joined while the deletion was on its way
                self.membership.create_group(group_id)
            else:
                self.opaque.forget(group_id)

    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. `now_ms`: monotonic time."""
        if self.state is not State.ACTIVE or self._log is None:
            return
        self._committer.expire(now_ms)
        self._log.retry()
        self._staging.tick(now_ms)
        self.opaque.tick(now_ms, is_serving=self.membership.is_serving())
        if now_ms >= self._expire_ms and (self._expiring is None or self._expiring.done()):
            self._expire_ms = now_ms + min(EXPIRY_MAX_MS, max(EXPIRY_MIN_MS, self._dependencies.retention_ms // 10))
            self._expiring = self._spawn(self._expire())

    async def _expire(self) -> None:
        """Delete expired offsets and groups, unless the clock is not trusted (rule 30)."""
        wall, pace = self._dependencies.wall, self._dependencies.pace
        await pace.admit(len(self._dependencies.image().groups))
        now_ms, retention_ms = wall.trusted_ms(), self._dependencies.retention_ms
        if now_ms is None:
            return
        self._housekeeping.expire_fences(now_ms, self._dependencies.producer_expiry_ms)
        deletable = []
        for group_id in [group.group_id for group in self._groups() if not group.members]:
            await pace.admit(MEMBER_ITEMS + len(self._housekeeping.of_group(group_id)))
            group = self._unused_group(group_id)
            if group is not None and self._housekeeping.is_deletable(group, now_ms, retention_ms):
                deletable.append(group_id)
            elif group is not None:
                self._housekeeping.expire(partial(self._unused_group, group_id), now_ms, retention_ms)
        for first in range(0, len(deletable), EXPIRING_GROUPS):
            some = deletable[first : first + EXPIRING_GROUPS]
            await asyncio.wait([self._spawn(self._delete_expired(group_id, now_ms)) for group_id in some])

    def _group(self, group_id: str) -> GroupInfo | None:
        return self._dependencies.image().groups.get(group_id)

    def _unused_group(self, group_id: str) -> GroupInfo | None:
        """Return a group if nobody is in it."""
        try:
            self.membership.check_unused(group_id)
        except PenstockError:
            return None
        return self._group(group_id)

    async def _delete_expired(self, group_id: str, now_ms: int) -> None:
        """Delete the group, unless something has been committed since the check, or is being committed."""
        group = self._group(group_id)
        if group is None or not self._housekeeping.is_deletable(group, now_ms, self._dependencies.retention_ms):
            return
        if self.membership.is_committing(group_id):
            return
        try:
            await self.delete(group_id, validate_only=False)
        except PenstockError as error:
            LOG.info("the expired group %r was not deleted: %s", group_id, error)
