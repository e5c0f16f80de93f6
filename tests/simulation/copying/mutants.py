"""Deliberate bugs in the transactions of the Python client. Whole clusters must show each."""

from collections.abc import Iterable
from typing import Any

from penstock.client.consumer.group.commits import OffsetCommitter
from penstock.client.consumer.group.rebalances import StartPositionResolver
from penstock.client.consumer.group.transaction_offsets import GroupTransactionOffsets
from penstock.client.producer.transaction_manager import OngoingTransaction
from tests.simulation.copying import run
from tests.simulation.transactions.mutants import Mutant

_add_commit = OffsetCommitter.add_commit


def caught(mutant: Mutant, seeds: Iterable[int]) -> int | None:
    """Return the first of these seeds whose world shows the bug."""
    with mutant.apply():
        return next((seed for seed in seeds if run(seed).failure is not None), None)


def _commits_at_once(self: OffsetCommitter, offsets: Any, on_settled: Any, transaction: object = None) -> None:
    _add_commit(self, offsets, on_settled)


async def _does_not_wait(self: StartPositionResolver, holds: object) -> None: ...


MUTANTS = [
    Mutant(
        "reads on after an abort",
        "31",
        "after an abort the consumer goes on behind the records of the transaction",
        ((GroupTransactionOffsets, "go_back", lambda self: None),),
        budget=40,
    ),
    Mutant(
        "begins before its own transaction",
        "31",
        "who gets partitions again begins at their offsets from before a commit that is in flight",
        ((StartPositionResolver, "_settle", _does_not_wait),),
        budget=200,
        first_seed=70,
    ),
    Mutant(
        "commits what has failed",
        "33",
        "a transaction is committed although a part of it was not written",
        ((OngoingTransaction, "failure", None),),
        budget=120,
        first_seed=42,
    ),
    Mutant(
        "offsets are committed at once",
        "39",
        "offsets do not wait for the end of their transaction",
        ((OffsetCommitter, "add_commit", _commits_at_once),),
        budget=40,
    ),
]
