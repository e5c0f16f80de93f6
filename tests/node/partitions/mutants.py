"""The table of deliberate bugs of transactions in a partition: each rule that the partition keeps, taken away."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any
from unittest import mock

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
from tests.node.partitions.world import Violation, run

Patch = tuple[Any, str, Callable[..., Any]]
"""In this class or module, this function is replaced by that one."""


@dataclass(frozen=True)
class Mutant:
    """What to put in the place of what."""

    name: str
    rule: str
    patches: tuple[Patch, ...]
    budget: int = 300
    """So many random schedules find it."""

    @contextmanager
    def apply(self) -> Iterator[None]:
        """While this lasts the rule is broken."""
        with ExitStack() as stack:
            for owner, name, function in self.patches:
                stack.enter_context(mock.patch.object(owner, name, function))
            yield

    def caught(self) -> tuple[int, Exception] | None:
        """Return the first schedule that misses the rule, and what it says.

        A KeyError is the core's: it knows one transaction twice.
        """
        with self.apply():
            for seed in range(self.budget):
                try:
                    run(seed)
                except (Violation, KeyError) as violation:
                    return seed, violation
        return None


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
    Mutant("33 answered before it is registered", "33", ((PartitionTransactionManager, "lets_pass", lets_all_pass),)),
    Mutant(
        "33 duplicates answered before they are registered",
        "33",
        ((PartitionTransactionManager, "find", answers_duplicates),),
    ),
    Mutant(
        "34 asks only for its own batches", "34", ((PartitionTransactionTracker, "__init__", asks_only_for_its_own),)
    ),
    Mutant("34 asks once", "34", ((PartitionTransactionTracker, "_ask_at", asks_once),)),
    Mutant("36 a marker ends any transaction", "36", ((PartitionTransactionTracker, "on_end", ends_any),)),
    Mutant(
        "36 where nothing is open nothing is written", "36", ((PartitionTransactionTracker, "on_end", ends_nothing),)
    ),
    Mutant(
        "36 answered before the marker is committed",
        "36",
        ((PartitionTransactionManager, "_answer_when_committed", answers_at_once),),
    ),
    Mutant("36 a marker fences nothing", "36", ((producer_state, "check", fences_nothing),)),
    Mutant("37 the next transaction joins", "37", ((PartitionTransactionTracker, "refusal", lets_the_next_join),)),
    Mutant(
        "38 a marker counts before it is committed",
        "38",
        ((PartitionTransactionTracker, "last_stable_offset", counts_open_ones),),
    ),
    Mutant("38 stable before the end is known", "38", ((Partition, "_knows_end", knows_any_end),)),
    Mutant("38 earlier aborts forgotten", "38", ((AbortedTransactionCache, "add", trusts_its_memory),)),
]
