"""The table of deliberate bugs of transactions in a partition: each rule that the partition keeps, taken away."""

from typing import Any

from penstock.node.partitions import Partition, producer_state
from penstock.node.partitions.participant import Ended, PartitionTransactionManager
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.node.partitions.transactions import (
    NEVER_MS,
    AbortedTransactionCache,
    EndTransactionAction,
    PartitionTransaction,
    PartitionTransactionTracker,
    TransactionalAppendRefusal,
)
from penstock.protocol.batch import BatchHeader
from penstock.storage.producers import ACCEPT, SequenceRefusal, Verdict
from tests.mutation import Mutant, raised
from tests.node.partitions.world import run


def _mutant(name, rule, patches, budget=300):
    # The core raises KeyError if it knows one transaction twice.
    return Mutant(name, rule, name, patches, worlds=raised(run, KeyError), budget=budget)


_begin = PartitionTransactionTracker.__init__
_refusal = PartitionTransactionTracker.refusal
_on_end = PartitionTransactionTracker.on_end
_check = producer_state.check
_add = AbortedTransactionCache.add


def lets_all_pass(self: PartitionTransactionManager, item: Any, local: PartitionTransaction) -> bool:
    return local.standing is not TransactionRegistrationStatus.ABORTED


def answers_duplicates(self: PartitionTransactionManager, header: BatchHeader) -> None:
    return None


def asks_only_for_its_own(self: PartitionTransactionTracker, *arguments: Any) -> None:
    _begin(self, *arguments)
    self._ask_ms = NEVER_MS
    for local in self._open.values():
        local.is_asked, local.ask_ms = True, NEVER_MS


def asks_once(self: PartitionTransactionTracker, local: PartitionTransaction, ask_ms: int) -> None:
    local.ask_ms = NEVER_MS


def ends_any(
    self: PartitionTransactionTracker, transaction: TransactionKey, known_epoch: int | None
) -> EndTransactionAction:
    return EndTransactionAction.WRITE


def ends_nothing(
    self: PartitionTransactionTracker, transaction: TransactionKey, known_epoch: int | None
) -> EndTransactionAction:
    local = self.find(transaction.producer_id)
    return EndTransactionAction.WAIT if local is None else _on_end(self, transaction, known_epoch)


def answers_at_once(self: PartitionTransactionManager, done: Ended) -> None:
    done(None)


def fences_nothing(state: Any, header: BatchHeader) -> Verdict:
    verdict = _check(state, header)
    return ACCEPT if verdict is SequenceRefusal.FENCED else verdict


def lets_the_next_join(self: PartitionTransactionTracker, header: BatchHeader) -> TransactionalAppendRefusal | None:
    refusal = _refusal(self, header)
    return None if refusal is TransactionalAppendRefusal.ENDING else refusal


def counts_open_ones(self: PartitionTransactionTracker, high_watermark: int) -> int:
    return min([high_watermark, *(local.first_offset for local in self._open.values())])


def knows_any_end(self: Partition) -> bool:
    return True


def trusts_its_memory(self: AbortedTransactionCache, *arguments: Any) -> None:
    known_from = self._known_from
    _add(self, *arguments)
    self._known_from = known_from


MUTANTS = [
    _mutant("33 answered before it is registered", "33", ((PartitionTransactionManager, "lets_pass", lets_all_pass),)),
    _mutant(
        "33 duplicates answered before they are registered",
        "33",
        ((PartitionTransactionManager, "find", answers_duplicates),),
    ),
    _mutant(
        "34 asks only for its own batches", "34", ((PartitionTransactionTracker, "__init__", asks_only_for_its_own),)
    ),
    _mutant("34 asks once", "34", ((PartitionTransactionTracker, "_ask_at", asks_once),)),
    _mutant("36 a marker ends any transaction", "36", ((PartitionTransactionTracker, "on_end", ends_any),)),
    _mutant(
        "36 where nothing is open nothing is written", "36", ((PartitionTransactionTracker, "on_end", ends_nothing),)
    ),
    _mutant(
        "36 answered before the marker is committed",
        "36",
        ((PartitionTransactionManager, "_answer_when_committed", answers_at_once),),
    ),
    _mutant("36 a marker fences nothing", "36", ((producer_state, "check", fences_nothing),)),
    _mutant("37 the next transaction joins", "37", ((PartitionTransactionTracker, "refusal", lets_the_next_join),)),
    _mutant(
        "38 a marker counts before it is committed",
        "38",
        ((PartitionTransactionTracker, "last_stable_offset", counts_open_ones),),
    ),
    _mutant("38 stable before the end is known", "38", ((Partition, "_knows_end", knows_any_end),)),
    _mutant("38 earlier aborts forgotten", "38", ((AbortedTransactionCache, "add", trusts_its_memory),)),
]
