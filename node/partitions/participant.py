"""A partition leader's side of transactions, during one leadership. It does the IO for the logic in transactions.py.

It registers transactions with their coordinators, and has commit and abort markers appended. To *register* is to tell
the coordinator that this partition is in the transaction, which Kafka's clients do with AddPartitionsToTxn. The answer
gives the transaction's `standing`. Two things wait here: the results of batches, for that answer, and requests to end a
transaction, for their marker. Each is answered once: when its wait is over, at its deadline, or when the leadership
ends. Loop thread only.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

from penstock.node.partitions.requests import OffsetWaitQueue, PendingAppend
from penstock.node.partitions.transaction_ports import (
    TransactionKey,
    TransactionRegistrar,
    TransactionRegistrationStatus,
)
from penstock.node.partitions.transactions import (
    AbortedTransactionCache,
    EndTransactionAction,
    PartitionTransaction,
    PartitionTransactionTracker,
    TransactionalAppendRefusal,
)
from penstock.protocol.batch import BatchHeader
from penstock.protocol.count_limits import CountLimit
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import OpenTransaction, PartitionKey

END_TIMEOUT_MS = 30_000
"""How long a request to end a transaction waits for its marker. Coordinators repeat it."""
WAITING_ENDS = 10_000  # per partition: the most requests to end a transaction that may wait
OPEN_TRANSACTIONS = 10_000  # per partition: the most transactions that may be open

type Ended = Callable[[PenstockError | None], None]

_REASONS = {
    TransactionalAppendRefusal.NOT_TRANSACTIONAL: Reason.INVALID_ARGUMENT,
    TransactionalAppendRefusal.ENDING: Reason.TRANSACTION_ENDING,
    TransactionalAppendRefusal.OVER: Reason.TRANSACTION_OVER,
}


class LeaderPartition(Protocol):
    """The part of a Partition, which this node leads, that its transactions need."""

    key: PartitionKey

    @property
    def name(self) -> str:
        """How messages name the partition."""
        ...

    @property
    def high_watermark(self) -> int:
        """Records below this offset are committed."""
        ...

    @property
    def log_end_offset(self) -> int:
        """Offset that the next record will get."""
        ...

    def now_ms(self) -> int:
        """Return the monotonic time."""
        ...

    def producer_epoch(self, producer_id: int) -> int | None:
        """Return the epoch of a producer, as the log has it."""
        ...

    def is_room_scarce(self) -> bool:
        """Return whether the topic is beyond its quota, and at the hard limit or on a nearly full store."""
        ...

    def append_marker(self, transaction: TransactionKey, *, committed: bool) -> int:
        """Append a marker and return its offset. Raises PenstockError if nothing can be appended now."""
        ...

    def answer(self, items: list[PendingAppend]) -> None:
        """Answer batches that are committed, once their transactions let them."""
        ...


class PartitionTransactionManager:
    """The partition's side of transactions: it registers them with their coordinators and has markers appended.

    Created when a leadership begins, with the transactions that are open in the log; closed when it ends.
    """

    def __init__(
        self, leader: LeaderPartition, registrar: TransactionRegistrar, found: Iterable[OpenTransaction] = ()
    ) -> None:
        self._leader = leader
        self._registrar = registrar
        self._transactions = PartitionTransactionTracker(found, leader.now_ms())
        self._held: dict[PartitionTransaction, OffsetWaitQueue[PendingAppend]] = {}
        """Results of committed batches whose coordinator may not know of this partition yet (rule 33).

        They wait for no offset, so all have the threshold 0, and `reached(0)` takes them all.
        """
        self._ends: OffsetWaitQueue[Ended] = OffsetWaitQueue()  # requests to end, waiting for the high watermark
        self._is_closed = False
        self.held = 0
        """Number of results that are held back."""
        self.is_used = bool(self._transactions)
        """Whether this leadership has met a transaction. Until then `advanced` and `tick` have nothing to do."""
        self.aborts = AbortedTransactionCache(leader.log_end_offset)
        self._ask_due()

    @property
    def last_stable_offset(self) -> int:
        """See `PartitionTransactionTracker.last_stable_offset`."""
        return self._transactions.last_stable_offset(self._leader.high_watermark)

    @property
    def open_count(self) -> int:
        """How many transactions are open."""
        return len(self._transactions)

    def undecided(self) -> dict[int, int]:
        """See `PartitionTransactionTracker.undecided`."""
        return self._transactions.undecided()

    def is_undecided(self, transaction: TransactionKey) -> bool:
        """See `PartitionTransactionTracker.is_undecided`."""
        return self._transactions.is_undecided(transaction)

    # ---- batches

    def check(self, header: BatchHeader) -> None:
        """Raise PenstockError if the batch may not be appended now. The caller has ruled out a duplicate."""
        transactions = self._transactions
        refusal = transactions.refusal(header)
        if refusal is None:
            if header.transactional and len(transactions) >= OPEN_TRANSACTIONS and not self.find(header):
                text = f"partition {self._leader.name}: {OPEN_TRANSACTIONS} transactions are already open in it"
                raise PenstockError(Reason.OVERLOADED, f"{text}: {CountLimit.OPEN_TRANSACTIONS.remedy}")
            return
        open_txn = transactions.find(header.producer_id)
        if open_txn is not None and refusal is TransactionalAppendRefusal.ENDING:
            self._ask(open_txn, is_urgent=True)
        stamp = f"producer {header.producer_id} epoch {header.producer_epoch}"
        raise PenstockError(_REASONS[refusal], f"partition {self._leader.name}: {stamp}: {refusal.value}")

    def find(self, header: BatchHeader) -> PartitionTransaction | None:
        """Return the open transaction of a batch that is in the log."""
        return self._transactions.find(header.producer_id)

    def open_of(self, producer_id: int) -> PartitionTransaction | None:
        """Return the producer's open transaction."""
        return self._transactions.find(producer_id)

    def on_batch(self, header: BatchHeader, base_offset: int, *, is_named: bool) -> PartitionTransaction:
        """A transactional batch was appended. `is_named`: the producer will name this partition at the end."""
        self.is_used = True
        open_txn = self._transactions.on_batch(header, base_offset, self._leader.now_ms(), is_named=is_named)
        if open_txn.standing is TransactionRegistrationStatus.UNKNOWN:
            self._ask(open_txn)
        return open_txn

    def lets_pass(self, item: PendingAppend, local: PartitionTransaction) -> bool:
        """Return whether a committed batch may be acknowledged. If not, it was answered or is held back (rule 33)."""
        # `local` is the batch's open transaction in this partition. If the producer names the partition when it
        # ends the transaction (`is_named`), the result need not wait for the registration.
        if local.standing is TransactionRegistrationStatus.UNKNOWN and not local.is_named:
            self._held.setdefault(local, OffsetWaitQueue()).add_waiter(0, item.deadline_ms, item)
            self.held += 1
        elif local.standing is TransactionRegistrationStatus.ABORTED:
            text = f"partition {self._leader.name}: the batch's transaction was aborted"
            item.done(PenstockError(Reason.TRANSACTION_OVER, text))
        else:
            return True
        return False

    # ---- asking coordinators for a transaction's status

    def _ask(self, open_txn: PartitionTransaction, *, is_urgent: bool = False) -> None:
        if self._transactions.must_ask(open_txn, self._leader.now_ms(), is_urgent=is_urgent):
            self._send(open_txn)

    def _ask_due(self) -> None:
        for open_txn in self._transactions.due(self._leader.now_ms()):
            self._send(open_txn)

    def _send(self, open_txn: PartitionTransaction) -> None:
        self._registrar.ask(open_txn.transaction, self._leader.key, partial(self._answered, open_txn))

    def _answered(self, open_txn: PartitionTransaction, status: TransactionRegistrationStatus) -> None:
        if self._is_closed:
            return
        self._transactions.on_answer(open_txn, status, self._leader.now_ms())
        self._release(open_txn)
        self._write_markers()

    def _release(self, open_txn: PartitionTransaction) -> None:
        if open_txn.standing is TransactionRegistrationStatus.UNKNOWN:
            return
        waiting = self._held.pop(open_txn, None)
        if waiting is not None:
            self.held -= len(waiting)
            self._leader.answer(waiting.reached(0))

    # ---- ending transactions

    def end(self, transaction: TransactionKey, done: Ended, *, committed: bool) -> None:
        """End a transaction as its coordinator has decided. `done` is called once, when the committed log shows it."""
        leader, transactions = self._leader, self._transactions
        self.is_used = True
        if len(self._ends) >= WAITING_ENDS:
            text = f"partition {leader.name}: {WAITING_ENDS} ends of transactions are already waiting"
            done(PenstockError(Reason.OVERLOADED, text))
            return
        open_txn = transactions.find(transaction.producer_id)
        action = transactions.on_end(transaction, leader.producer_epoch(transaction.producer_id))
        if action is EndTransactionAction.ASK and open_txn is not None:
            self._ask(open_txn, is_urgent=True)
            text = f"partition {leader.name}: a former transaction of producer {transaction.producer_id} is still open"
            done(PenstockError(Reason.TRANSACTION_ENDING, text))
            return
        if action is EndTransactionAction.WRITE:
            try:
                self._write(transaction, open_txn, committed=committed)
            except PenstockError as error:
                done(error)
                return
        self._answer_when_committed(done)

    def _answer_when_committed(self, done: Ended) -> None:
        """Answer when the high watermark reaches the present end of the log."""
        end = self._leader.log_end_offset
        if self._leader.high_watermark >= end:
            done(None)
        else:
            self._ends.add_waiter(end, self._leader.now_ms() + END_TIMEOUT_MS, done)

    def _write(self, transaction: TransactionKey, open_txn: PartitionTransaction | None, *, committed: bool) -> None:
        if open_txn is None:
            # A producer whose batches are refused can abort without end. A late batch is aborted by rule 34.
            if committed or not self._leader.is_room_scarce():
                self._leader.append_marker(transaction, committed=committed)
            return
        self._transactions.decide(open_txn, committed=committed)
        self._release(open_txn)
        self._write_marker(open_txn)

    def _write_marker(self, open_txn: PartitionTransaction) -> None:
        committed = open_txn.standing is TransactionRegistrationStatus.COMMITTED
        self._transactions.on_marker(open_txn, self._leader.append_marker(open_txn.transaction, committed=committed))

    def _write_markers(self) -> None:
        """Append the markers of decided transactions. What fails is tried again at the next tick."""
        for open_txn in self._transactions.unwritten():
            try:
                self._write_marker(open_txn)
            except PenstockError:
                return

    # ---- progress of the log

    def advanced(self, mark: int) -> None:
        """The high watermark has moved."""
        for open_txn in self._transactions.on_high_watermark(mark):
            if open_txn.standing is TransactionRegistrationStatus.ABORTED and open_txn.marker_offset is not None:
                self.aborts.add(open_txn.transaction.producer_id, open_txn.first_offset, open_txn.marker_offset)
        if self._ends:
            for done in self._ends.reached(mark):
                done(None)

    def cut(self, error: PenstockError) -> None:
        """Handle a failed local write, after which the log was truncated."""
        end = self._leader.log_end_offset
        self._transactions.on_cut(end)
        for done in self._ends.above(end):
            done(error)

    @property
    def is_waiting(self) -> bool:
        """Whether `tick` has work: an open transaction, a held result, or a waiting request to end a transaction."""
        return bool(self._transactions or self._held or self._ends)

    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. Retries calls to coordinators and marker writes, and times out waiters."""
        if not self.is_waiting:
            return
        self._ask_due()
        self._write_markers()
        expired = [item for waiting in self._held.values() for item in waiting.expired(now_ms)]
        self.held -= len(expired)
        name = self._leader.name
        for item in expired:
            text = f"partition {name}: the coordinator of the batch's transaction did not answer in time"
            item.done(PenstockError(Reason.OUTCOME_UNKNOWN, text))
        for done in self._ends.expired(now_ms):
            text = f"partition {name}: the replicas did not acknowledge the end of the transaction in time"
            done(PenstockError(Reason.OUTCOME_UNKNOWN, text))

    def close(self, error: PenstockError) -> None:
        """The leadership has ended. What still waits gets `error`, which says that its outcome is unknown."""
        self._is_closed = True
        held, self._held = list(self._held.values()), {}
        self.held = 0
        for waiting in held:
            for item in waiting.reached(0):
                item.done(error)
        for done in self._ends.drain(-1)[1]:  # all of them: offset -1 satisfies none
            done(error)
