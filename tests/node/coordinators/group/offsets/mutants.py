"""Deliberate bugs in how a group takes part in transactions. Each breaks one rule, and names what must detect it."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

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
from tests.mutation import Mutant, raised
from tests.node.coordinators.group.offsets import staging_world
from tests.node.coordinators.group.offsets.staging_world import run


def _mutant(name, rule, shows, patches, first_seed=0):
    worlds = raised(lambda seed: asyncio.run(run(seed)))
    return Mutant(name, rule, name, patches, worlds=worlds, budget=100, first_seed=first_seed, shows=shows)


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
    _mutant("17 staged offsets are not loaded", "17", ("T1", "T2"), ((staging_world, "build_table", _forget),)),
    _mutant(
        "17 nobody asks about what is loaded", "17", ("T3",), ((TransactionalOffsetManager, "_take_over", _only_hold),)
    ),
    _mutant("20 anybody stages", "20", ("T1",), ((OffsetCommitHandler, "_admit", _admit_any_staging),)),
    _mutant("31 moves with staged offsets", "31", ("T1",), ((TransactionalOffsetManager, "staged", _let_go),)),
    _mutant("31 moves with loaded offsets", "31", ("T1",), ((TransactionalOffsetManager, "_take_over", _only_ask),)),
    _mutant(
        "31 settled when the end is appended",
        "31",
        ("T1", "T2"),
        ((TransactionEndWrite, "build", _free_when_appended),),
    ),
    _mutant("39 no fence", "39", ("T1",), ((staging_rules, "fence", _no_fence),)),
    _mutant(
        "42 the removed keep their transaction", "42", ("T3",), ((GroupTransactionTracker, "to_abort", _abort_nothing),)
    ),
)
