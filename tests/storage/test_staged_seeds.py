"""Seeds in portions: they are read so, and a log gets all of their producers or none (rule 14)."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.protocol.batch import ProducerStamp
from penstock.storage import (
    AppendFailedError,
    DiscardSeed,
    DropLog,
    ExpireProducers,
    Log,
    MoveStart,
    ReplicaSeed,
    ResetLog,
    StageSeed,
    Store,
    Write,
)
from penstock.storage import log as log_module
from penstock.storage.producers import ProducerBatch, ProducerState
from penstock.storage.types import LOWEST_PRODUCER_ID
from tests.storage.integrity import check_integrity, row_counts
from tests.storage.support import append, batch, commit, crash_at_commit, done, new_log, new_store, options, settle

SEED = ReplicaSeed(50, (), ())
OWN = 99
"""The producer that the log knows before its reset."""


class Node:
    def __init__(self, path: Path) -> None:
        self.path, self.store = path, new_store(path)
        write(self.store, new_log(self.store), OWN)

    @property
    def log(self) -> Log:
        return self.store.logs()[0]

    def restart(self) -> None:
        self.store.close()
        self.store = Store.open(self.path, options())

    def portion(self, number: int, seed_id: str = "a") -> StageSeed:
        """It has one producer, with the id and the time `number`."""
        return StageSeed(self.log, seed_id, number, ((number, ProducerState(0, (ProducerBatch(0, 0, 1, 1),), number)),))

    def reset(self, portions: int, seed_id: str = "a") -> ResetLog:
        return ResetLog(self.log, 0, SEED, seed_id, portions)

    def held(self) -> tuple[int, list[int]]:
        """Return the log's start and its producers. After the sweeps, the store must have no others."""
        settle(self.store)
        check_integrity(self.store)
        known = [producer_id for producer_id in range(OWN + 1) if self.log.producer(producer_id)]
        assert row_counts(self.store)["producers"] == len(known) + sum(s.portions for s in self.store.staged.values())
        return self.log.state.log_start_offset, known


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path)
    yield node
    node.store.close()


def write(store: Store, log: Log, *producer_ids: int, sequence: int = 0) -> None:
    places = enumerate(producer_ids, log.state.log_end_offset)
    append(store, log, *(batch(offset, stamp=ProducerStamp(each, 0, sequence)) for offset, each in places))


def test_rule_14_a_log_gets_the_portions_of_a_seed_with_its_start(node: Node) -> None:
    for number in range(3):
        done(node.store, node.portion(number))
        assert node.held() == (0, [OWN])
    done(node.store, node.reset(3), DiscardSeed(node.log))
    assert node.held() == (50, [0, 1, 2])
    node.restart()
    assert node.held() == (50, [0, 1, 2])


def test_rule_14_a_crash_before_the_reset_leaves_nothing_of_a_seed(node: Node) -> None:
    done(node.store, node.portion(0), node.portion(1))
    crash_at_commit(node.store, lambda: commit(node.store, node.reset(2)))
    node.restart()
    assert node.held() == (0, [OWN])
    assert isinstance(commit(node.store, node.reset(2))[0].error, AppendFailedError)


def test_rule_14_no_reset_follows_a_missing_portion_or_those_of_another_seed(node: Node) -> None:
    done(node.store, node.portion(0))
    for refused in (node.portion(2), node.portion(1, "b"), node.reset(2), node.reset(1, "b")):
        assert isinstance(commit(node.store, refused)[0].error, AppendFailedError)
    assert node.held() == (0, [OWN])


def test_a_seed_that_begins_again_keeps_nothing_of_the_former_one(node: Node) -> None:
    done(node.store, node.portion(0), node.portion(1))
    done(node.store, node.portion(0, "b"), node.reset(1, "b"))
    assert node.held() == (50, [0])


@pytest.mark.parametrize("together", [False, True])
@pytest.mark.parametrize("end", ["discard", "drop", "whole seed"])
def test_portions_that_no_reset_takes_are_deleted(node: Node, end: str, together: bool) -> None:
    ends: dict[str, Write] = {"discard": DiscardSeed(node.log), "drop": DropLog(node.log.key)}
    writes = [node.portion(0), node.portion(1), ends.get(end, node.reset(0))]
    for group in [writes] if together else [[each] for each in writes]:
        done(node.store, *group)
    settle(node.store)
    counts = row_counts(node.store)
    assert (counts["producers"], counts["garbage"]) == (end == "discard", 0)


def test_the_producers_of_a_seed_expire_before_and_after_the_reset(node: Node) -> None:
    done(node.store, node.portion(0), node.portion(1), node.portion(2))
    done(node.store, ExpireProducers(1))
    done(node.store, node.reset(3))
    assert node.held() == (50, [1, 2])
    done(node.store, ExpireProducers(2))
    assert node.held() == (50, [2])


@pytest.mark.parametrize("limit", [1, 2, 3, 7, 20])
def test_portions_make_the_whole_seed_whatever_is_appended_and_stored_between_them(node: Node, limit: int) -> None:
    store, log = node.store, node.log
    write(store, log, -(2**63), -5, 2, 4, 6, 2**63 - 1)
    settle(store)
    write(store, log, -7, 1, 3, 100)  # in the memtable
    done(store, MoveStart(log, 0, log.state.log_end_offset))
    whole, found = log.replica_seed(), list[tuple[int, ProducerState]]()
    next_id: int | None = LOWEST_PRODUCER_ID
    while next_id is not None:
        seed, next_id = log.seed_portion(next_id, limit)
        assert len(seed.producers) <= limit
        assert seed._replace(producers=()) == whole._replace(producers=())
        found += seed.producers
        if len(found) > 4:
            settle(store)
        write(store, log, 50)
    assert len(found) == 11
    assert tuple(found) == whole.producers


def test_a_portion_reads_no_more_rows_than_it_has(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    write(node.store, node.log, *range(50))
    settle(node.store)
    scan, read = log_module.scan_producers, list[object]()
    monkeypatch.setattr(log_module, "scan_producers", lambda *given: (read.append(row) or row for row in scan(*given)))
    assert node.log.seed_portion(20, 5).next_id == 25
    assert len(read) == 6
