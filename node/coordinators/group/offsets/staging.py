"""Handles transactional offset commits (Kafka's TxnOffsetCommit) at one group coordinator.

Offsets are first "staged": stored, but not visible. When their transaction ends they are "settled": committed or
dropped. The decisions are in `staging_rules`. Invariants:

- A partition counts as "in flight", and so cannot move to another member, from the check of its offset until the end of
  the transaction is committed. A new coordinator restores that from the log (rule 31 of replication-rules.md).
- A request is answered when its staged offsets are committed in the log, and the transaction's coordinator knows of the
  group or will (rule 33). Either this coordinator registers the group there, in place of Kafka's AddOffsetsToTxn, or
  the producer lists the group when it ends the transaction (`is_named`).

Loop thread only.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from functools import partial
from typing import Protocol

from penstock.node.coordinators.group.offsets.commit_validation import OffsetsRequest
from penstock.node.coordinators.group.offsets.committer import (
    CommitMembershipChecks,
    OffsetCommitHandler,
    PendingOffsetCommit,
)
from penstock.node.coordinators.group.offsets.offsets_log import OffsetsLogWriter
from penstock.node.coordinators.group.offsets.records import (
    OffsetsRecord,
    StagedOffsetsRecord,
    StagedTransactionOffsets,
)
from penstock.node.coordinators.group.offsets.staging_rules import (
    GroupOffsetsView,
    GroupTransactionTracker,
    TransactionEndRecords,
    check_capacity,
    end,
    is_late,
    refusal_to_stage,
    size_refusal,
    stage,
    transaction_over,
)
from penstock.node.coordinators.group.offsets.table import OpenGroupTransaction, StagedOffsetTable
from penstock.node.coordinators.internal_log.log import CoordinatorLogWrite
from penstock.node.partitions.transaction_ports import (
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrar,
    TransactionRegistrationStatus,
)
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition, MetadataImage
from penstock.v1 import group_service_pb2 as pb


class StagingWriteListener(Protocol):
    """The receiver of what the writes report (see TransactionalOffsetManager)."""

    def submitted(self, group_txn: OpenGroupTransaction, *, is_named: bool) -> None:
        """Offsets of this transaction are on their way to the log. `is_named`: see PendingTxnOffsetCommit."""
        ...

    def staged(self, call: PendingTxnOffsetCommit, indexes: Sequence[int], added: Sequence[GroupPartition]) -> None:
        """These offsets are committed as staged. `added`: the partitions that the transaction had not staged before."""
        ...

    def blocked(self, group_txn: OpenGroupTransaction) -> None:
        """An earlier transaction of the same producer is open, so this one must wait."""
        ...


class PendingTxnOffsetCommit(PendingOffsetCommit):
    """One StageOffsets request. All its offsets are written in one record, with what was staged before."""

    late = (
        "the offsets were not staged, or the transaction's coordinator did not register the group, in time; try again"
    )

    def __init__(
        self,
        request: OffsetsRequest,
        client_id: str,
        now_ms: int,
        on_settled: Callable[[str, Sequence[GroupPartition]], None],
        group_txn: OpenGroupTransaction,
        owner: StagingWriteListener,
    ) -> None:
        super().__init__(request, client_id, now_ms, on_settled)
        self.group_txn = group_txn
        self.owner = owner
        self.now_ms = now_ms
        self.is_named = isinstance(request, pb.StageOffsetsRequest) and request.names_group
        """The producer names the group when it ends the transaction."""

    def parts(self) -> Iterator[CoordinatorLogWrite[OffsetsRecord]]:
        """Return the one write, unless everything was refused."""
        indexes = self.unsettled()  # the offsets of the request that have no result yet, so none that was refused
        if indexes:
            yield StagedOffsetsWrite(self, indexes)

    def on_submitted(self) -> None:
        """Make sure that the transaction's coordinator knows the group (rule 33), while the offsets are written."""
        if self.unsettled():
            self.owner.submitted(self.group_txn, is_named=self.is_named)


class StagedOffsetsWrite:
    """The write that stages the offsets of one request."""

    starts_batch = False

    def __init__(self, call: PendingTxnOffsetCommit, indexes: Sequence[int]) -> None:
        self._call = call
        self._indexes = indexes
        self._refused: dict[int, PenstockError] = {}
        self._added: list[GroupPartition] = []

    def build(self, offsets: GroupOffsetsView) -> Sequence[OffsetsRecord]:
        """Return the record with all that the transaction has staged, unless the transaction has ended."""
        call, (group_id, transaction) = self._call, self._call.group_txn
        entry = offsets.staged(group_id, transaction.producer_id)
        error = refusal_to_stage(entry, transaction)
        if error is not None:
            if error.reason is Reason.TRANSACTION_ENDING:
                call.owner.blocked(call.group_txn)
            return self._refuse(self._indexes, error)
        accepted, staged_before = {}, {} if entry is None else dict(entry.offsets)
        for index in self._indexes:
            partition, commit = call.partitions[index], call.commits[index]
            if is_late(staged_before.get(partition), offsets.committed(group_id, partition), commit):
                text = f"offsets with a higher sequence than {commit.sequence} have already been accepted"
                self._refuse([index], PenstockError(Reason.STALE_COMMIT, text))
            else:
                accepted[partition] = commit
        if not accepted:
            return []
        staged = stage(entry, transaction, accepted, call.now_ms)
        error = size_refusal(staged)
        if error is not None:
            return self._refuse(self._indexes, error)
        self._added = [partition for partition in accepted if partition not in staged_before]
        return [StagedOffsetsRecord(group_id, transaction.producer_id, staged)]

    def _refuse(self, indexes: Sequence[int], error: PenstockError) -> Sequence[OffsetsRecord]:
        self._refused |= dict.fromkeys(indexes, error)
        return []

    def on_result(self, error: PenstockError | None) -> bool:
        """Report the result to the request. A failed write is not retried here; the client may retry it."""
        call = self._call
        if self._refused:
            call.refuse(self._refused, in_flight=True)
        indexes = [index for index in self._indexes if index not in self._refused]
        if error is not None:
            call.settle(indexes, error)
        elif indexes:
            call.owner.staged(call, indexes, self._added)
        return False


class TransactionEndWrite:
    """The write that settles what a transaction has staged, in as many batches as it takes.

    `next_part` returns the records of the next batch, given how many offsets are settled. `done` gets the partitions
    that the transaction had staged, or the error.
    """

    starts_batch = False

    def __init__(
        self,
        group_txn: OpenGroupTransaction,
        next_part: Callable[[GroupOffsetsView, int], TransactionEndRecords],
        submit: Callable[[TransactionEndWrite], None],
        done: Callable[[Sequence[GroupPartition], PenstockError | None], None],
    ) -> None:
        self._group_txn = group_txn
        self._next_part = next_part
        self._submit = submit
        self._done = done
        self._part = TransactionEndRecords([])
        self._staged: StagedTransactionOffsets | None = None
        self._refusal: PenstockError | None = None

    def build(self, offsets: GroupOffsetsView) -> Sequence[OffsetsRecord]:
        """Return the next plain commits, if the transaction is committed, and at last its end record (rule 39)."""
        entry = offsets.staged(self._group_txn.group_id, self._group_txn.transaction.producer_id)
        # If a late request has changed the entry since the last batch, begin again with its first offset.
        settled = self._part.settled if entry is self._staged else None
        self._staged = entry
        try:
            self._part = self._next_part(offsets, settled or 0)
        except PenstockError as error:
            self._refusal = error
            return []
        return self._part.records

    def on_result(self, error: PenstockError | None) -> bool:
        """Go on with the next part, or report the result. The transaction's coordinator retries a failed end."""
        error = self._refusal or error
        if error is None and self._part.settled is not None:
            self._submit(self)
        else:
            self._done(self._freed() if error is None else (), error)
        return False

    def _freed(self) -> Sequence[GroupPartition]:
        """Return the partitions that are no longer in flight. There are none if the log showed the end already."""
        if self._staged is None or not self._part.records:
            return ()
        return [partition for partition, _ in self._staged.offsets]


def _ignore(error: PenstockError | None) -> None:
    del error


class StagingMembershipChecks(CommitMembershipChecks, Protocol):
    """The checks of who may stage offsets, and who is being removed (see GroupMembershipManager)."""

    def removals(self, group_id: str) -> Mapping[str, str]:
        """Return the members that are being removed, each with a cause such as "was silent for 10 s"."""
        ...


class TransactionalOffsetManager:
    """The manager of the offsets that transactions stage at one coordinator. Created once the log is loaded."""

    def __init__(
        self,
        log: OffsetsLogWriter,
        table: StagedOffsetTable,
        committer: OffsetCommitHandler,
        membership: StagingMembershipChecks,
        registrar: TransactionRegistrar,
        image: Callable[[], MetadataImage],
    ) -> None:
        self._log = log
        self._table = table
        self._committer = committer
        self._membership = membership
        self._registrar = registrar
        self._image = image
        self._open = GroupTransactionTracker()
        self._waiting: dict[OpenGroupTransaction, list[tuple[PendingTxnOffsetCommit, Sequence[int]]]] = {}
        """Requests whose offsets are staged, until the group is registered."""
        self._is_closed = False
        self._take_over()

    def _take_over(self) -> None:
        """Resume the transactions that former coordinators left open."""
        groups = self._image().groups
        for group_txn, staged in self._table.open_transactions():
            if group_txn.group_id in groups:  # the offsets of deleted groups are about to be deleted
                self._membership.commit_began(group_txn.group_id, sorted(staged.partitions))
                self._inquire(group_txn)

    def close(self) -> None:
        """The leadership ended. The next coordinator goes on; the committer answers the requests."""
        self._is_closed = True
        self._waiting.clear()

    # ---- staging

    def stage(
        self, request: pb.StageOffsetsRequest, client_id: str, *, beside_members: bool = False
    ) -> asyncio.Future[list[pb.OffsetCommitResult]]:
        """Begin to stage offsets, and return a future with one result for each. See OffsetCommitHandler.begin.

        With `beside_members`, a request without a member is accepted even while the group has members.
        Raises GROUP_FULL for a new producer if too many have taken part in transactions of the group.
        """
        check_capacity(self._table, request.group_id, request.producer_id)
        group_txn = OpenGroupTransaction(request.group_id, TransactionKey(request.producer_id, request.producer_epoch))
        on_settled = self._membership.commit_ended
        return self._committer.begin(
            request,
            lambda: PendingTxnOffsetCommit(request, client_id, wall_ms(), on_settled, group_txn, self),
            beside_members=beside_members,
        )

    def submitted(self, group_txn: OpenGroupTransaction, *, is_named: bool) -> None:
        """See StagingWriteListener. The transaction's coordinator is asked in parallel with the append."""
        self._inquire(group_txn, is_named=is_named)

    def staged(self, call: PendingTxnOffsetCommit, indexes: Sequence[int], added: Sequence[GroupPartition]) -> None:
        """See StagingWriteListener."""
        if added:
            self._membership.commit_began(call.group_id, added)  # first, so that they stay in flight throughout
        call.release(indexes)
        self._inquire(call.group_txn, is_named=call.is_named)
        if self._open.may_answer(call.group_txn):
            call.report(indexes, None)
        else:
            waiting = [one for one in self._waiting.get(call.group_txn, ()) if not one[0].answer.done()]
            self._waiting[call.group_txn] = [*waiting, (call, indexes)]

    def blocked(self, group_txn: OpenGroupTransaction) -> None:
        """Ask the transaction's coordinator again whether the producer's open transaction in this group has ended."""
        entry = self._table.open_in(group_txn.group_id).get(group_txn.transaction.producer_id)
        if entry is not None:
            open_transaction = group_txn.transaction._replace(producer_epoch=entry.producer_epoch)
            self._open.ask_again(group_txn._replace(transaction=open_transaction))

    def _report(self, group_txn: OpenGroupTransaction, error: PenstockError | None) -> None:
        for call, indexes in self._waiting.pop(group_txn, ()):
            call.report(indexes, error)

    # ---- questions to the transactions' coordinators

    def _inquire(self, group_txn: OpenGroupTransaction, *, is_named: bool = False) -> None:
        """Track a transaction, and register the group with its coordinator if that is needed now."""
        if self._open.began(group_txn, monotonic_ms(), is_named=is_named):
            self._ask(group_txn)

    def _ask(self, group_txn: OpenGroupTransaction) -> None:
        participant = TransactionGroupParticipant(group_txn.group_id)
        self._registrar.ask(group_txn.transaction, participant, partial(self._answered, group_txn))

    def _answered(self, group_txn: OpenGroupTransaction, status: TransactionRegistrationStatus) -> None:
        if self._is_closed:
            return
        self._open.answered(group_txn, status)
        if status is TransactionRegistrationStatus.REGISTERED:
            self._report(group_txn, None)
        elif status is not TransactionRegistrationStatus.UNKNOWN:
            self._settle(group_txn, committed=status is TransactionRegistrationStatus.COMMITTED)

    def tick(self, now_ms: int) -> None:
        """Poll the transactions that are due, and abort those of removed members (rule 42)."""
        self._open.forget_all_but(lambda group_txn: group_txn in self._waiting or self._is_open(group_txn))
        for group_txn in self._open.due(now_ms):
            self._ask(group_txn)
        for group_txn, cause in self._open.to_abort(self._table.open_transactions(), self._membership.removals):
            self._registrar.abort(group_txn.transaction, TransactionGroupParticipant(group_txn.group_id), cause)

    def _is_open(self, group_txn: OpenGroupTransaction) -> bool:
        entry = self._table.open_in(group_txn.group_id).get(group_txn.transaction.producer_id)
        return entry is not None and entry.producer_epoch == group_txn.transaction.producer_epoch

    def has_staged(self, group_id: str, partitions: Set[GroupPartition] | None = None) -> bool:
        """Return whether an open transaction has staged offsets in the group, for one of `partitions` if given."""
        staged = self._table.open_in(group_id).values()
        return any(partitions is None or not partitions.isdisjoint(one.partitions) for one in staged)

    # ---- the end

    async def end(self, group_id: str, transaction: TransactionKey, *, committed: bool) -> None:
        """End a transaction in a group. Returns when the log shows it, or shows nothing to end (rule 36).

        Raises the error of a failed append, or TRANSACTION_ENDING; it can then be repeated.
        """
        ended: asyncio.Future[PenstockError | None] = asyncio.get_running_loop().create_future()

        def done(error: PenstockError | None) -> None:
            if not ended.done():
                ended.set_result(error)

        self._settle(OpenGroupTransaction(group_id, transaction), committed=committed, done=done)
        error = await ended
        if error is not None:
            raise error

    def _settle(
        self,
        group_txn: OpenGroupTransaction,
        *,
        committed: bool,
        done: Callable[[PenstockError | None], None] = _ignore,
    ) -> None:
        """Write the end. If that fails, the transaction's coordinator is asked again, and tells the decision again."""

        def next_part(view: GroupOffsetsView, settled: int) -> TransactionEndRecords:
            image = self._image()
            members = self._committer.member_ids(group_txn.group_id)
            return end(view, group_txn, image.topics, wall_ms(), committed=committed, settled=settled, members=members)

        def written(freed: Sequence[GroupPartition], error: PenstockError | None) -> None:
            if error is None:
                self._membership.commit_ended(group_txn.group_id, freed)
                self._open.ended(group_txn)
                self._report(group_txn, transaction_over(group_txn.transaction))
            else:
                self.blocked(group_txn)
            done(error)

        self._log.submit_internal(TransactionEndWrite(group_txn, next_part, self._log.submit_internal, written))
