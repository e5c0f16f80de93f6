"""Decides the fate of offsets that a transaction has staged (committed provisionally) in a group (rules 37, 39). Pure.

The decisions depend only on the group's log, so every coordinator of the group makes the same ones. An ended
transaction leaves a "fence" there: a record that makes the group refuse its late offsets. Each transaction has its own
producer epoch. To "settle" staged offsets is to turn them into plain commits, or to drop them after an abort.

Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from penstock.node.coordinators.group.offsets.former_owners import with_former_commits
from penstock.node.coordinators.group.offsets.reading_starts import with_reading_start
from penstock.node.coordinators.group.offsets.records import (
    OffsetCommitRecord,
    OffsetCommitValue,
    OffsetsRecord,
    StagedOffsetsRecord,
    StagedTransactionOffsets,
)
from penstock.node.coordinators.group.offsets.table import (
    OpenGroupTransaction,
    StagedOffsetTable,
    is_overtaken,
    is_stale,
)
from penstock.node.coordinators.group.offsets.usage import with_first_commit
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.protocol.count_limits import CountLimit
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_OFFSETS, MAX_GROUP_PRODUCERS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition

STAGED_BYTES = 4 * 1024 * 1024
"""The size limit of what a transaction stages in a group. All of it is rewritten on each request and on commit."""
OFFSET_BYTES = 100
"""The maximum size of a staged offset, without its strings."""
END_OFFSETS = 500
"""How many staged offsets become plain commits in one batch, so that the event loop is not busy for long."""


class GroupOffsetsView(Protocol):
    """What the group's log says, including everything that is written before the records that are being decided."""

    def committed(self, group_id: str, partition: GroupPartition) -> OffsetCommitValue | None:
        """Return a committed offset, or None."""
        ...

    def staged(self, group_id: str, producer_id: int) -> StagedTransactionOffsets | None:
        """Return a producer's entry in the group, or None."""
        ...


def refusal_to_stage(known: StagedTransactionOffsets | None, transaction: TransactionKey) -> PenstockError | None:
    """Return why nothing of this transaction can be staged now, or None. `known`: the producer's entry in the group."""
    epoch = transaction.producer_epoch
    if known is None or (known.ended and known.producer_epoch < epoch):
        return None
    if known.ended or epoch < known.producer_epoch:
        return transaction_over(transaction)
    if known.producer_epoch < epoch:
        return earlier_is_open(known, transaction)
    return None


def transaction_over(transaction: TransactionKey) -> PenstockError:
    """Return TRANSACTION_OVER: it has ended, and nothing more can be staged."""
    producer_id, producer_epoch = transaction
    text = f"the transaction of producer {producer_id} in epoch {producer_epoch} has ended"
    return PenstockError(Reason.TRANSACTION_OVER, text)


def earlier_is_open(known: StagedTransactionOffsets, transaction: TransactionKey) -> PenstockError:
    """Return TRANSACTION_ENDING: an earlier transaction of the producer has not ended here yet."""
    text = f"producer {transaction.producer_id} has staged offsets in epoch {known.producer_epoch}, which has not ended"
    return PenstockError(Reason.TRANSACTION_ENDING, f"{text} here yet; try again")


def is_late(staged: OffsetCommitValue | None, committed: OffsetCommitValue | None, new: OffsetCommitValue) -> bool:
    """Return whether a later offset of the same member is already staged by the transaction, or committed."""
    former = staged
    if former is not None and former.member_id == new.member_id and is_overtaken(former, new):
        return True
    return is_stale(committed, new)


def stage(
    known: StagedTransactionOffsets | None,
    transaction: TransactionKey,
    offsets: Mapping[GroupPartition, OffsetCommitValue],
    now_ms: int,
) -> StagedTransactionOffsets:
    """Return the producer's entry after `offsets` are added. The transaction must not be refused."""
    staged_before = {} if known is None or known.ended else dict(known.offsets)
    return StagedTransactionOffsets(
        transaction.producer_epoch, tuple((staged_before | dict(offsets)).items()), updated_ms=now_ms
    )


def check_capacity(table: StagedOffsetTable, group_id: str, producer_id: int) -> None:
    """Raise GROUP_FULL if the group cannot remember another producer. Each one leaves a fence until that expires."""
    if table.producer_count(group_id) < MAX_GROUP_PRODUCERS or table.of_producer(group_id, producer_id) is not None:
        return
    text = f"{MAX_GROUP_PRODUCERS} producers have committed offsets of group {group_id!r} in transactions"
    raise PenstockError(Reason.GROUP_FULL, f"{text}, the most that it remembers: {CountLimit.GROUP_PRODUCERS.remedy}")


def size_refusal(staged: StagedTransactionOffsets) -> PenstockError | None:
    """Return why a transaction cannot stage so much, or None."""
    count = len(staged.offsets)
    size = sum(_size(commit) for _, commit in staged.offsets)
    if count <= MAX_GROUP_OFFSETS and size <= STAGED_BYTES:
        return None
    text = f"the transaction would commit {count} offsets ({size} bytes with their metadata) of this group"
    limits = f"the limits are {MAX_GROUP_OFFSETS} offsets and {STAGED_BYTES} bytes"
    return PenstockError(Reason.TRANSACTION_TOO_LARGE, f"{text}; {limits}")


def _size(commit: OffsetCommitValue) -> int:
    return OFFSET_BYTES + sum(
        len(text) if text.isascii() else len(text.encode())
        for text in (commit.metadata, commit.member_id, commit.client_id)
    )


class TransactionEndRecords(NamedTuple):
    """What one batch does to end a transaction in a group."""

    records: Sequence[OffsetsRecord]
    """The records to write. The last batch ends with the fence. Empty if the log already shows the end."""
    settled: int | None = None
    """How many of the staged offsets are settled now, if others are left for the next batch."""


def end(  # noqa: PLR0913 - it takes each fact that it decides on
    view: GroupOffsetsView,
    group_txn: OpenGroupTransaction,
    topics: Container[bytes],
    now_ms: int,
    *,
    committed: bool,
    settled: int,
    members: Container[str] = (),
) -> TransactionEndRecords:
    """Return the next records that settle what the transaction has staged. `settled`: how many were settled before.

    `members` are the ids of the group's members.

    Offsets of deleted topics are left out. Raises TRANSACTION_ENDING if an earlier transaction of the producer is still
    open here: then that one must end first. Until the fence is in the log, the transaction is open here. So if a
    coordinator is replaced in the middle, the next one settles all of them again, with the same result.

    The fence is written even if nothing is staged (rule 36). A coordinator that was replaced without knowing it may
    lack staged offsets. Since it cannot commit the fence, it cannot give a wrong answer.
    """
    group_id, transaction = group_txn
    entry = view.staged(group_id, transaction.producer_id)
    if entry is None or (entry.ended and entry.producer_epoch < transaction.producer_epoch):
        return TransactionEndRecords([fence(group_txn, now_ms)])
    if entry.ended or transaction.producer_epoch < entry.producer_epoch:
        return TransactionEndRecords([])
    if entry.producer_epoch < transaction.producer_epoch:
        raise earlier_is_open(entry, transaction)
    records: list[OffsetsRecord] = []
    for partition, commit in entry.offsets[settled:] if committed else ():
        if len(records) == END_OFFSETS:
            return TransactionEndRecords(records, settled)
        settled += 1
        replaced = view.committed(group_id, partition)
        if partition.topic_id in topics and not is_stale(replaced, commit):
            value = with_first_commit(commit._replace(commit_time_ms=now_ms), replaced)
            value = with_former_commits(with_reading_start(value, replaced), replaced, members)
            records.append(OffsetCommitRecord(group_id, partition, value))
    return TransactionEndRecords([*records, fence(group_txn, now_ms)])


def fence(group_txn: OpenGroupTransaction, now_ms: int) -> StagedOffsetsRecord:
    """Return the record that keeps late offsets of this transaction and of earlier ones out of the group (rule 39)."""
    producer_id, producer_epoch = group_txn.transaction
    return StagedOffsetsRecord(
        group_txn.group_id, producer_id, StagedTransactionOffsets(producer_epoch, ended=True, updated_ms=now_ms)
    )


# ---- Which transactions are open in this coordinator's groups, and when their coordinators are asked about them.
#
# A group takes part in a transaction from the first offset that is staged until the end is committed in its log. The
# group's coordinator asks the transaction's coordinator about it (rule 34): at once when offsets are staged or loaded,
# and then periodically, so that a transaction whose end was never reported does not stay open.

ASK_NAMED_MS = 1_000
"""How long a transaction whose producer names its groups is open before its coordinator is asked about it."""
ASK_AGAIN_MS = 60_000
"""The time between two polls of a transaction that stays open."""
CAUSE_CHARACTERS = 200


@dataclass(slots=True)
class _TransactionStatusPoll:
    """What is known of one open transaction, and when its coordinator is asked next."""

    ask_ms: int
    """When to ask next."""
    is_registered: bool = False
    is_named: bool = False
    """The producer names the group when it ends the transaction."""
    is_aborting: bool = False
    """Whether the transaction's abort has been requested (rule 42)."""

    @property
    def is_known(self) -> bool:
        """Whether the transaction's coordinator knows of the group, or will be told of it."""
        return self.is_registered or self.is_named


class GroupTransactionTracker:
    """What is known of each open transaction, in one leadership. Times are monotonic."""

    def __init__(self) -> None:
        self._polls: dict[OpenGroupTransaction, _TransactionStatusPoll] = {}

    def began(self, group_txn: OpenGroupTransaction, now_ms: int, *, is_named: bool = False) -> bool:
        """Offsets were found staged, or are being staged. Return whether to ask now: the transaction was not known.

        `is_named` means that the producer lists the group when it ends the transaction, so the poll can wait.
        """
        poll = self._polls.get(group_txn)
        if poll is not None:
            poll.is_named |= is_named
            return False
        self._polls[group_txn] = _TransactionStatusPoll(
            now_ms + (ASK_NAMED_MS if is_named else ASK_AGAIN_MS), is_named=is_named
        )
        return not is_named

    def may_answer(self, group_txn: OpenGroupTransaction) -> bool:
        """Return whether the transaction's coordinator knows of the group, or will be told of it (rule 33)."""
        poll = self._polls.get(group_txn)
        return poll is not None and poll.is_known

    def answered(self, group_txn: OpenGroupTransaction, standing: TransactionRegistrationStatus) -> None:
        """Take an answer. After UNKNOWN the next `due` returns the transaction again."""
        poll = self._polls.get(group_txn)
        if poll is not None and standing is TransactionRegistrationStatus.REGISTERED:
            poll.is_registered = True
        if standing is TransactionRegistrationStatus.UNKNOWN:
            self.ask_again(group_txn)

    def ask_again(self, group_txn: OpenGroupTransaction) -> None:
        """Something waits for the end of this transaction, or its end could not be written: ask soon."""
        poll = self._polls.get(group_txn)
        if poll is not None:
            poll.ask_ms = 0

    def ended(self, group_txn: OpenGroupTransaction) -> None:
        """The transaction has ended in the group."""
        self._polls.pop(group_txn, None)

    def forget_all_but(self, is_open: Callable[[OpenGroupTransaction], bool]) -> None:
        """Forget the transactions that are not open here, such as those whose offsets were all refused."""
        for group_txn in [group_txn for group_txn in self._polls if not is_open(group_txn)]:
            del self._polls[group_txn]

    def due(self, now_ms: int) -> list[OpenGroupTransaction]:
        """Return the transactions to ask about now."""
        due_transactions = []
        for group_txn, poll in self._polls.items():
            if poll.ask_ms <= now_ms:
                poll.ask_ms = now_ms + ASK_AGAIN_MS
                poll.is_aborting = False
                due_transactions.append(group_txn)
        return due_transactions

    def to_abort(
        self,
        staged: Iterable[tuple[OpenGroupTransaction, StagedTransactionOffsets]],
        removals: Callable[[str], Mapping[str, str]],
    ) -> list[tuple[OpenGroupTransaction, str]]:
        """Return the transactions to abort, with the cause: their offsets hold up a member's removal (rule 42).

        Each is returned once between two polls. `removals` returns the members of a group that are being removed, each
        with a cause such as "was silent for 10 s".
        """
        aborts, removals_by_group = [], dict[str, Mapping[str, str]]()
        for group_txn, entry in staged:
            # Ask once for each group, because it can have thousands of members.
            if group_txn.group_id not in removals_by_group:
                removals_by_group[group_txn.group_id] = removals(group_txn.group_id)
            removed = removals_by_group[group_txn.group_id]
            poll = self._polls.get(group_txn)
            if not removed or poll is None or not poll.is_known or poll.is_aborting:
                continue  # nobody is being removed, or the transaction is not registered yet, or is being aborted
            removed_member = next(
                (commit.member_id for _, commit in entry.offsets if commit.member_id in removed), None
            )
            if removed_member is not None:
                poll.is_aborting = True
                text = f"member {removed_member!r} of group {group_txn.group_id!r} {removed[removed_member]}"
                aborts.append((group_txn, text[:CAUSE_CHARACTERS]))
        return aborts
