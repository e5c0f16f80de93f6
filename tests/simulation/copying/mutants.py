"""Deliberate bugs in the transactions of the Python client. Whole clusters must show each."""

from functools import partial
from typing import Any

from penstock.client.consumer.group.commits import OffsetCommitter
from penstock.client.consumer.group.rebalances import StartPositionResolver
from penstock.client.consumer.group.transaction_offsets import GroupTransactionOffsets
from penstock.client.producer.transaction_manager import OngoingTransaction
from tests.mutation import Mutant, failures
from tests.simulation.copying import run

_add_commit = OffsetCommitter.add_commit


_mutant = partial(Mutant, worlds=failures(run), budget=800)


def _commits_at_once(
    self: OffsetCommitter, offsets: Any, on_settled: Any, transaction: object = None, **kind: Any
) -> None:
    _add_commit(self, offsets, on_settled, **kind)


async def _does_not_wait(self: StartPositionResolver, holds: object) -> None: ...


MUTANTS = [
    _mutant(
        "reads on after an abort",
        "31",
        "after an abort the consumer goes on behind the records of the transaction",
        ((GroupTransactionOffsets, "go_back", lambda self: None),),
        budget=40,
    ),
    _mutant(
        "begins before its own transaction",
        "31",
        "who gets partitions again begins at their offsets from before a commit that is in flight",
        ((StartPositionResolver, "_settle", _does_not_wait),),
        budget=200,
        first_seed=70,
    ),
    _mutant(
        "commits what has failed",
        "33",
        "a transaction is committed although a part of it was not written",
        ((OngoingTransaction, "failure", None),),
        budget=120,
        first_seed=42,
    ),
    _mutant(
        "offsets are committed at once",
        "39",
        "offsets do not wait for the end of their transaction",
        ((OffsetCommitter, "add_commit", _commits_at_once),),
        budget=40,
    ),
]
