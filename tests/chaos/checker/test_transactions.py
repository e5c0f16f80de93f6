"""Anomalies of transactions, each by hand: one history that must pass, one that must fail with that kind alone."""

from pathlib import Path
from typing import Any

import pytest

from tests.chaos.checker.build import RC, Book, Records, kinds

pytestmark = pytest.mark.long


class Ledger(Book):
    """A history with transactions over the partitions 0 and 1 of `t`. In each, a marker follows at offset 1."""

    def begin(self, *values: int) -> int:
        """Begin a transaction; the values go to the partitions in turn."""
        writes = [["t", index % 2, value] for index, value in enumerate(values)]
        return self.recorder.invoke("c1/transact1.0", "transaction", writes=writes)

    def finish(self, op: int, kind: str, *offsets: int, asked: float | None = None, **fields: Any) -> None:
        """End it."""
        if kind == "ok":
            fields |= {"offsets": offsets, "leader_epochs": [0] * len(offsets)}
        if kind != "fail":
            fields["asked"] = self.now if asked is None else asked
        self.end(op, kind, "transaction", "c1/transact1.0", **fields)

    def finals(self, first: Records, second: Records, committed: tuple[Records, Records] | None = None) -> None:
        """The final reading of both partitions, each up to offset 2."""
        for partition, records in enumerate((first, second)):
            shown = None if committed is None else committed[partition]
            self.final(records, 2, shown, partition=partition)


@pytest.fixture
def book(tmp_path: Path) -> Ledger:
    return Ledger(tmp_path)


def test_a_committed_transaction_is_whole(book: Ledger) -> None:
    book.finish(book.begin(1, 2), "ok", 0, 0)
    book.poll([(0, 1)], 0, 2, isolation=RC)
    book.finals([(0, 1)], [(0, 2)])
    verdict = book.check()
    assert verdict.valid, verdict
    assert not verdict.allowed


@pytest.mark.parametrize("kind", ["ok", "info"])
def test_torn(book: Ledger, kind: str) -> None:
    book.finish(book.begin(1, 2), kind, *([0, 0] if kind == "ok" else []))
    book.finals([(0, 1)], [(0, 2)], ([(0, 1)], []))
    assert kinds(book.check()) == {"torn-transaction"}


def test_what_was_committed_must_be_shown(book: Ledger) -> None:
    book.finish(book.begin(1, 2), "ok", 0, 0)
    book.finals([(0, 1)], [(0, 2)], ([], []))
    assert kinds(book.check()) == {"torn-transaction"}


@pytest.mark.parametrize("shown", [True, False])
def test_an_unknown_outcome_is_all_or_nothing(book: Ledger, *, shown: bool) -> None:
    book.finish(book.begin(1, 2), "info")
    book.send(3, 0, topic="t", partition=2)
    book.final([(0, 3)], 1, partition=2)
    book.finals([(0, 1)], [(0, 2)], None if shown else ([], []))
    assert book.check().valid


def test_aborted_records_are_for_readers_of_uncommitted_ones(book: Ledger) -> None:
    book.finish(book.begin(1, 2), "fail")
    book.send(3, 0, topic="t", partition=2)
    book.final([(0, 3)], 1, partition=2)
    book.poll([(0, 1)], 0, 2)
    book.poll([(0, 2)], 0, 2, partition=1, process="c1/read2.0")
    book.poll([], 0, 2, isolation=RC, process="c1/read3.0")  # it skips the value without an anomaly
    book.finals([(0, 1)], [(0, 2)], ([], []))
    verdict = book.check()
    assert verdict.valid, verdict


def test_aborted_read(book: Ledger) -> None:
    book.finish(book.begin(1, 2), "fail")
    book.poll([(0, 1)], 0, 2, isolation=RC)
    book.finals([(0, 1)], [(0, 2)], ([], []))
    assert kinds(book.check()) == {"aborted-read"}


def test_a_committed_record_that_a_reader_skips(book: Ledger) -> None:
    book.finish(book.begin(1, 2), "ok", 0, 0)
    book.poll([], 0, 2, isolation=RC)
    book.finals([(0, 1)], [(0, 2)])
    assert kinds(book.check()) == {"poll-skip"}


def test_precommitted_read(book: Ledger) -> None:
    op = book.begin(1, 2)
    book.poll([(0, 1)], 0, 1, isolation=RC)
    book.finish(op, "ok", 0, 0)
    book.finals([(0, 1)], [(0, 2)])
    assert kinds(book.check()) == {"precommitted-read"}


def test_zombie(book: Ledger) -> None:
    book.finish(book.begin(1, 2), "ok", 0, 0, replaced=True)
    book.finals([(0, 1)], [(0, 2)])
    assert kinds(book.check()) == {"zombie-transaction"}


@pytest.mark.parametrize(
    ("copies", "anomalies"),
    [
        ([(0, 1), (1, 2)], set()),
        ([(0, 1)], {"not-exactly-once"}),
        ([(0, 1), (1, 2), (3, 2)], {"not-exactly-once"}),
        ([(0, 1), (1, 2), (3, 3)], {"not-exactly-once"}),  # its offset is not committed
    ],
)
def test_copies(book: Ledger, copies: Records, anomalies: set[str]) -> None:
    who = {"process": "c1/movers-member1.0", "began": 0.0}
    joined = {"group": "movers", "instance": None, "topics": ["t"], "commits": "transactions", "moves_to": "moved"}
    book.recorder.read(f="group_joined", **who, **joined)  # type: ignore[arg-type]
    for offset in range(3):
        book.send(offset + 1, offset)
    book.final([(0, 1), (1, 2), (2, 3)])
    book.recorder.read(f="group_offset", **who, group="movers", topic="t", partition=0, offset=2)  # type: ignore[arg-type]
    book.recorder.note("runner", "end_of_log", topic="moved", partition=0, offset=5)
    for isolation in ("read_uncommitted", RC):
        rows = [[offset, value, 0] for offset, value in copies]
        read = {"topic": "moved", "partition": 0, "from": 0, "to": 5, "records": rows}
        book.recorder.read(f"final/{isolation}.0", "poll", 0.0, isolation=isolation, reads=[read], final=True)
    found = kinds(book.check())
    assert found - {"group-lost", "commit-skip"} == anomalies  # nobody is said to have read anything


@pytest.mark.parametrize(
    ("config", "outcome", "is_skip"),
    [({"remote_storage": True}, "fail", False), ({"remote_storage": True}, "ok", True), ({}, "fail", True)],
)
def test_a_reader_of_uncommitted_records_may_miss_only_the_aborted_ones_of_a_tier(book, config, outcome, is_skip):
    book.change("create_topic", "t", topic_id="id", partitions=2, replication=3, config=config)
    book.finish(book.begin(1, 2), outcome, 0, 0)
    book.poll([(0, 1)], 0, 2)
    book.poll([], 0, 2, process="c1/read2.0")
    book.finals([], [])
    found = kinds(book.check())
    assert ("poll-skip" in found, "unseen" in found) == (is_skip, is_skip)
