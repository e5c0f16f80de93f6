"""Deliberate bugs in how a group takes part in transactions. Each breaks one rule, and names what must detect it."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any
from unittest import mock

from penstock.node.coordinators.group.offsets import staging_rules
from penstock.node.coordinators.group.offsets.commit_validation import OffsetsRequest
from penstock.node.coordinators.group.offsets.committer import OffsetCommitHandler, PendingOffsetCommit
from penstock.node.coordinators.group.offsets.records import (
    OffsetsRecord,
    StagedOffsetsRecord,
    StagedTransactionOffsets,
)
from penstock.node.coordinators.group.offsets.staging import (
    PendingTxnOffsetCommit,
    TransactionalOffsetManager,
    TransactionEndWrite,
)
from penstock.node.coordinators.group.offsets.staging_rules import GroupOffsetsView, GroupTransactionTracker
from penstock.node.coordinators.group.offsets.table import OpenGroupTransaction
from penstock.raft.metadata.image import GroupPartition
from tests.node.coordinators.group.offsets import staging_world
from tests.node.coordinators.group.offsets.staging_world import Violation, run

Patch = tuple[Any, str, Any]


@dataclass(frozen=True)
class Mutant:
    """A bug: what to replace, and the invariants that detect it."""

    name: str
    rule: str
    shows: tuple[str, ...]
    patches: tuple[Patch, ...]
    first_seed: int = 0
    """The search starts here, since a seed that finds the bug is near."""

    @contextmanager
    def apply(self) -> Iterator[None]:
        """Break the rule within this context."""
        with ExitStack() as stack:
            for owner, name, substitute in self.patches:
                stack.enter_context(mock.patch.object(owner, name, substitute))
            yield


def caught(mutant: Mutant, seeds: Iterable[int]) -> int | None:
    """Return the first seed whose run violates an expected invariant, or None."""
    with mutant.apply():
        for seed in seeds:
            try:
                asyncio.run(run(seed))
            except Violation as violation:
                if str(violation).startswith(mutant.shows):
                    return seed
    return None


# ---- the bugs


def _no_fence(place: OpenGroupTransaction, now_ms: int) -> StagedOffsetsRecord:
    del now_ms
    return StagedOffsetsRecord(place.group_id, place.transaction.producer_id, None)


_admit = OffsetCommitHandler._admit


def _admit_any_staging(
    self: OffsetCommitHandler, call: PendingOffsetCommit, request: OffsetsRequest, *, beside_members: bool
) -> None:
    if isinstance(call, PendingTxnOffsetCommit):
        self.membership.commit_began(call.group_id, call.partitions)
    else:
        _admit(self, call, request, beside_members=beside_members)


_staged = TransactionalOffsetManager.staged


def _let_go(
    self: TransactionalOffsetManager,
    call: PendingTxnOffsetCommit,
    indexes: Sequence[int],
    added: Sequence[GroupPartition],
) -> None:
    _staged(self, call, indexes, added)
    if added:
        self._membership.commit_ended(call.group_id, added)


def _only_ask(self: TransactionalOffsetManager) -> None:
    for place, _ in self._table.open_transactions():
        self._inquire(place)


def _only_hold(self: TransactionalOffsetManager) -> None:
    for place, staged in self._table.open_transactions():
        self._membership.commit_began(place.group_id, sorted(staged.partitions))


def _forget(latest: Mapping[bytes, bytes | None]) -> Any:
    table = _build_table(latest)
    table.staged = type(table.staged)()
    return table


_build_table = staging_world.build_table
_build_end = TransactionEndWrite.build


def _free_when_appended(self: TransactionEndWrite, offsets: GroupOffsetsView) -> Sequence[OffsetsRecord]:
    records = _build_end(self, offsets)
    if records:
        self._done(self._freed(), None)
        self._done = lambda freed, error: None
    return records


def _abort_nothing(
    self: GroupTransactionTracker,
    staged: Iterable[tuple[OpenGroupTransaction, StagedTransactionOffsets]],
    removals: object,
) -> list[tuple[OpenGroupTransaction, str]]:
    del self, staged, removals
    return []


MUTANTS = (
    Mutant("17 staged offsets are not loaded", "17", ("T1", "T2"), ((staging_world, "build_table", _forget),)),
    Mutant(
        "17 nobody asks about what is loaded", "17", ("T3",), ((TransactionalOffsetManager, "_take_over", _only_hold),)
    ),
    Mutant("20 anybody stages", "20", ("T1",), ((OffsetCommitHandler, "_admit", _admit_any_staging),)),
    Mutant("31 moves with staged offsets", "31", ("T1",), ((TransactionalOffsetManager, "staged", _let_go),)),
    Mutant("31 moves with loaded offsets", "31", ("T1",), ((TransactionalOffsetManager, "_take_over", _only_ask),)),
    Mutant(
        "31 settled when the end is appended",
        "31",
        ("T1", "T2"),
        ((TransactionEndWrite, "build", _free_when_appended),),
    ),
    Mutant("39 no fence", "39", ("T1",), ((staging_rules, "fence", _no_fence),)),
    Mutant(
        "42 the removed keep their transaction", "42", ("T3",), ((GroupTransactionTracker, "to_abort", _abort_nothing),)
    ),
)
