"""How the outcomes of commits are passed on."""

import asyncio
from collections.abc import Sequence

from penstock.node.partitions.replicas import BEGUN_AT_ONCE, WriteOutcomeDispatcher
from penstock.storage import CreateLog, ExpireProducers, Outcome, PartitionKey


def created(count: int) -> list[Outcome]:
    return [Outcome(CreateLog(PartitionKey(bytes(16), index)), None, None) for index in range(count)]


def cheap(count: int) -> list[Outcome]:
    return [Outcome(ExpireProducers(index), None, None) for index in range(count)]


async def test_costly_outcomes_come_one_portion_in_a_turn_and_later_ones_do_not_overtake_them() -> None:
    portions: list[Sequence[Outcome]] = []
    outcomes, first, second = WriteOutcomeDispatcher(portions.append), created(2 * BEGUN_AT_ONCE + 1), cheap(1)
    outcomes.on_commit(first)
    outcomes.on_commit(second)
    for turns in (1, 2, 3, 3):
        assert len(portions) == turns
        await asyncio.sleep(0)
    assert [len(portion) for portion in portions] == [BEGUN_AT_ONCE, BEGUN_AT_ONCE, 2]
    assert [outcome for portion in portions for outcome in portion] == first + second


async def test_other_commits_come_whole_and_at_once() -> None:
    portions: list[Sequence[Outcome]] = []
    outcomes, commits = (
        WriteOutcomeDispatcher(portions.append),
        [cheap(10 * BEGUN_AT_ONCE) + created(1), created(BEGUN_AT_ONCE)],
    )
    for commit in commits:
        outcomes.on_commit(commit)
    assert portions == commits
