"""Compaction of logs with transactions, on real stores: what goes when, and what replicas and cuts find afterwards."""

import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.protocol.batch import read as read_records
from penstock.protocol.tombstones import GROUP_WAIT_MS
from penstock.storage import (
    CheckpointHighWatermark,
    Compact,
    Flush,
    LogBatch,
    MoveStart,
    OpenTransaction,
    ResetLog,
    Store,
    Truncate,
)
from penstock.storage.compaction import HELD_MARKER_OFFSETS, CompactionParameters, CompactionRun, CompactionSummary
from penstock.storage.log import Log
from penstock.v1 import record_pb2
from tests.storage.integrity import check_integrity
from tests.storage.support import append, as_kafka, batch, done, new_log, new_store
from tests.storage.test_transactions import ended, rows, written

RETENTION_MS = 100
EVERYTHING = 2**40


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = new_store(tmp_path / "store", durability="os")
    yield store
    check_integrity(store)
    store.close()


def filled(store: Store, *batches: LogBatch, committed: int | None = None) -> Log:
    log = new_log(store)
    append(store, log, *batches)
    done(store, CheckpointHighWatermark(log, log.state.log_end_offset if committed is None else committed))
    return log


def compact(
    store: Store, log: Log, now_ms: int = 0, *, passed: int = EVERYTHING, last_step: int = 99, **task: int
) -> int | None:
    """Compact the log, or only the first steps; say when the next tombstone or marker is due."""
    run = CompactionRun(log, CompactionParameters(now_ms, RETENTION_MS, 0, passed, 2**20)._replace(**task))
    for number, step in enumerate(run.steps()):
        if number > last_step:
            return None
        if isinstance(step, CompactionSummary):
            end = step.cleaned_offset
            done(store, Compact(log, run.content, end, end, (), (), cleaned_offset=end))
            return step.due_ms
        done(store, Compact(log, run.content, *step))
    raise AssertionError("there is always an end")


def compact_without_first_step(store: Store, log: Log, now_ms: int) -> None:
    """As earlier versions did when the log start moved meanwhile: that step was refused, and others were written."""
    run = CompactionRun(log, CompactionParameters(now_ms, RETENTION_MS, 0, EVERYTHING, 2**20))
    _, *others = [step for step in run.steps() if not isinstance(step, CompactionSummary)]
    done(store, *(Compact(log, run.content, *step) for step in others))


def batches(log: Log) -> list[LogBatch]:
    return log.read(log.state.first_offset, log.state.log_end_offset, EVERYTHING)


def kinds(log: Log) -> dict[int, str]:
    """By base offset: C, A (markers), t (transactional), r (other records), - (empty)."""
    found = {}
    for each in batches(log):
        header = each.header
        kind = "t" if header.transactional else "r" if header.record_count else "-"
        found[each.base_offset] = "AC"[header.base_sequence] if header.control else kind
    return found


def offsets(log: Log) -> list[int]:
    """Of the records that are not those of markers."""
    found = []
    for each in batches(log):
        if not each.header.control:
            records = read_records(record_pb2.RecordBatch.FromString(each.payload))
            found += [each.base_offset + record.offset_delta for record in records]
    return found


def copied(store: Store, log: Log, number: int = 2) -> Log:
    """A replica that was filled from this log."""
    copy = new_log(store, number)
    done(store, ResetLog(copy, 0, log.replica_seed()))
    append(store, copy, *batches(log))
    return copy


def test_an_aborted_record_never_outdates_a_committed_one(store: Store) -> None:
    log = filled(store, batch(0), written(1, 7), ended(2, 7, committed=False), batch(3, [1], keyless=True))
    compact(store, log)
    assert offsets(log) == [0, 3]
    assert log.find_offset(0, 4, committed=True) == (0, 1_000)


def test_a_committed_record_is_as_any_other(store: Store) -> None:
    log = filled(
        store, batch(0), written(1, 7), ended(2, 7, committed=True), written(3, 8), ended(4, 8, committed=True)
    )
    compact(store, log)
    assert offsets(log) == [3]
    assert kinds(log) == {0: "-", 2: "C", 3: "r", 4: "C"}


@pytest.mark.parametrize("committed", [False, True])
def test_nothing_from_an_open_transaction_on_is_compacted(store: Store, *, committed: bool) -> None:
    """Neither while it has no marker, nor while that may still be cut off."""
    log = filled(store, batch(0), batch(1), written(2, 7), batch(3), batch(4))
    compact(store, log)
    assert (offsets(log), log.state.cleaned_offset) == ([1, 2, 3, 4], 2)
    append(store, log, ended(5, 7, committed=committed), batch(6))
    compact(store, log)
    assert (offsets(log), log.state.cleaned_offset) == ([1, 2, 3, 4, 6], 2)
    done(store, CheckpointHighWatermark(log, 7))
    compact(store, log)
    assert (offsets(log), log.state.cleaned_offset) == ([6], 7)


@pytest.mark.parametrize("committed", [False, True])
def test_a_pass_may_end_between_a_batch_and_its_marker(store: Store, *, committed: bool) -> None:
    log = filled(
        store, written(0, 7), batch(1, [1] * 3), written(4, 7, 0, 1, 2), ended(6, 7, committed=committed), batch(7)
    )
    compact(store, log, 2_005, min_lag_ms=1_000)  # the marker is too young
    assert log.state.cleaned_offset == 6
    assert kinds(log)[6] == "AC"[committed]
    assert log.open_transactions() == []
    assert log.aborted([(7, 4)]) == (set() if committed else {4})
    for now_ms in (2_010, 2_010 + RETENTION_MS, 2_010 + 2 * RETENTION_MS):
        compact(store, log, now_ms)
    assert offsets(log) == ([3, 5, 7] if committed else [2, 3, 7])
    assert not {"A", "C"} & set(kinds(log).values())


@pytest.mark.parametrize("committed", [False, True])
def test_rule_19_a_marker_goes_as_a_tombstone_does(store: Store, *, committed: bool) -> None:
    log = filled(store, written(0, 7), ended(1, 7, committed=committed), batch(2, keyless=True))
    assert compact(store, log, 50) == 50 + RETENTION_MS
    compact(store, log, 50 + RETENTION_MS - 1)
    compact(store, log, 50 + RETENTION_MS, passed=1)
    assert kinds(log)[1] == "AC"[committed]
    assert rows(store, "aborted") == rows(store, "aborted_known") == (not committed)
    assert log.state.tombstones_below == 0
    assert compact(store, log, 50 + RETENTION_MS, passed=2) is None
    assert not {"A", "C"} & set(kinds(log).values())
    assert rows(store, "aborted") == rows(store, "aborted_known") == 0
    assert log.state.tombstones_below == 2, "a replica that has the batch and missed the marker starts again"
    assert log.producer(7) == (1, (), 5_000)


@pytest.mark.parametrize("committed", [False, True])
def test_a_marker_stays_while_batches_of_its_transaction_are_left(store: Store, *, committed: bool) -> None:
    """Each pass stops after its first step, and the next one comes much later."""
    log = filled(
        store, written(0, 7), batch(1, epoch=1), written(2, 7, 0, 1)._replace(leader_epoch=1),
        written(3, 7, 0, 2)._replace(leader_epoch=2), ended(4, 7, committed=committed)._replace(leader_epoch=2),
    )  # fmt: skip
    seen = []
    for turn in range(6):
        found = set(kinds(log).values())
        seen.append(("t" in found, "AC"[committed] in found))
        copy = copied(store, log, 2 + turn)
        assert copy.open_transactions() == log.open_transactions() == []
        assert copy.find_offset(0, 5, committed=True) == log.find_offset(0, 5, committed=True)
        compact(store, log, turn * 10**6, last_step=0)
    assert seen[:4] == [(True, True)] * 3 + [(False, True)]
    assert seen[5] == (False, False)


def test_a_marker_stays_if_a_step_with_batches_of_its_transaction_was_refused(store: Store) -> None:
    marker = ended(1, 7, committed=False)._replace(leader_epoch=1)
    log = filled(store, written(0, 7), marker, batch(2, keyless=True, epoch=1))
    for turn in range(3):
        compact_without_first_step(store, log, turn * 10**6)
        assert kinds(log) == {0: "t", 1: "A", 2: "r"}
        assert log.aborted([(7, 0)]) == {0}


def test_batches_that_cannot_be_read_keep_their_marker_and_all_later_ones(store: Store) -> None:
    """Otherwise a replica that is filled from here would end with the producer's former epoch."""
    unreadable = record_pb2.RecordBatch.FromString(written(0, 7).payload)
    unreadable.records = b"\xff" * len(unreadable.records)
    first = written(0, 7)._replace(payload=unreadable.SerializeToString())
    log = filled(store, first, ended(1, 7, committed=True), written(2, 7, 1), ended(3, 7, 1, committed=True), batch(4))
    for turn in range(4):
        compact(store, log, turn * RETENTION_MS)
    assert kinds(log) == {0: "t", 1: "C", 2: "-", 3: "C", 4: "r"}
    assert copied(store, log).producer(7) == log.producer(7) == (2, (), 5_000)


def test_rule_14_a_replica_that_is_filled_after_compaction_knows_the_same(store: Store) -> None:
    log = filled(
        store, written(0, 7), written(1, 8), ended(2, 7, committed=False), written(3, 7, 1),
        ended(4, 8, committed=True), batch(5), written(6, 9), ended(7, 7, 1, committed=True), written(8, 7, 2),
    )  # fmt: skip
    for turn in range(4):
        compact(store, log, turn * RETENTION_MS)
        copy = copied(store, log, 2 + turn)
        assert [copy.producer(number) for number in (7, 8, 9)] == [log.producer(number) for number in (7, 8, 9)]
        assert (
            copy.open_transactions() == log.open_transactions() == [OpenTransaction(9, 0, 6), OpenTransaction(7, 2, 8)]
        )
        assert copy.find_offset(0, 9, committed=True) == log.find_offset(0, 9, committed=True)


def test_rule_13_a_cut_after_compaction_restores_what_was_above(store: Store) -> None:
    log = filled(store, written(0, 7), ended(1, 7, committed=False), batch(2), written(3, 7, 1), committed=3)
    compact(store, log)
    before = log.producer(7), log.open_transactions()
    append(store, log, written(4, 7, 1, 1), ended(5, 7, 1, committed=False), written(6, 7, 2))
    done(store, Truncate(log, 0, 4))
    assert (log.producer(7), log.open_transactions()) == before
    assert log.aborted([(7, 3)]) == frozenset()
    done(store, Truncate(log, 0, 3))
    assert (log.producer(7), log.open_transactions()) == ((1, (), 5_000), [])


@pytest.mark.parametrize("committed", [False, True])
def test_a_cut_below_the_high_watermark_keeps_a_decision_that_compaction_has_applied(
    store: Store, *, committed: bool
) -> None:
    """As after an unclean election. The transaction is not open again, because nothing of it is undecided."""
    log = filled(store, batch(0), written(1, 7), ended(2, 7, committed=committed), batch(3, keyless=True))
    compact(store, log)
    done(store, Truncate(log, 0, 2))
    assert (offsets(log), log.open_transactions()) == ([int(committed)], [])


@pytest.mark.parametrize("committed", [False, True])
def test_a_cut_below_the_high_watermark_opens_what_compaction_has_not_applied(store: Store, *, committed: bool) -> None:
    """Its marker was rewritten, and the batch was not. Without the marker nobody knows how the transaction ended."""
    log = filled(store, batch(0), written(1, 7), ended(2, 7, committed=committed), batch(3, keyless=True))
    run = CompactionRun(log, CompactionParameters(0, RETENTION_MS, 0, EVERYTHING, 2**20))
    steps = [step for step in run.steps() if not isinstance(step, CompactionSummary)]
    done(store, *(Compact(log, run.content, *step) for step in steps if step.start == 2))
    assert kinds(log) == {0: "r", 1: "t", 2: "AC"[committed], 3: "r"}
    done(store, Truncate(log, 0, 2))
    assert log.open_transactions() == [OpenTransaction(7, 0, 1)]


def test_the_log_start_may_pass_an_open_transaction(store: Store) -> None:
    log = filled(store, written(0, 7), batch(1), batch(2), written(3, 7, 0, 1), batch(4))
    done(store, MoveStart(log, 0, 2))
    compact(store, log)
    assert log.open_transactions() == [OpenTransaction(7, 0, 0)]
    assert offsets(log) == [2, 3, 4], "the rest of it is still undecided"
    append(store, log, ended(5, 7, committed=False))
    done(store, CheckpointHighWatermark(log, 6))
    compact(store, log)
    assert offsets(log) == [4]


def test_reads_know_the_first_transactions_of_a_store(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also when they reach the state store between the preparation of a read and its beginning."""
    log, environment = new_log(store), store.environment
    begin = environment.begin

    def begin_late(*, write: bool = False) -> object:
        monkeypatch.undo()
        append(store, log, written(0, 7), ended(1, 7, committed=False))
        done(store, Flush(log))
        return begin(write=write)

    monkeypatch.setattr(environment, "begin", begin_late)
    assert log.aborted([(7, 0)]) == {0}


def test_the_process_that_compacts_knows_them_too(store: Store) -> None:
    """Also when they come after it has opened the store."""
    log = new_log(store)
    program = """
        import sys
        from pathlib import Path
        from penstock.storage.compactor import ReadOnlyEnvironment
        environment = ReadOnlyEnvironment(Path(sys.argv[1]))
        print("open", flush=True)
        sys.stdin.read(1)
        print(set(environment.log(int(sys.argv[2])).aborted([(7, 0)])))
    """
    path, local = str(store.environment.path), str(log.local)
    command = [sys.executable, "-c", textwrap.dedent(program), path, local]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
        assert reader.stdin is not None
        assert reader.stdout is not None
        assert reader.stdout.readline() == b"open\n"
        append(store, log, written(0, 7), ended(1, 7, committed=False))
        done(store, Flush(log))
        reader.stdin.close()
        assert reader.stdout.read() == b"{0}\n"


@pytest.mark.parametrize(
    ("last", "stays"),
    [(ended(1, 7, committed=True), True), (as_kafka(batch(1, value=None)), True), (batch(1, value=None), False)],
    ids=["marker", "Kafka's tombstone", "own tombstone"],
)
def test_what_ends_a_log_stays_for_kafkas_readers_until_more_follows(store: Store, last: LogBatch, stays: bool) -> None:
    """Programs for Kafka read until they get the last offset."""

    log = filled(store, written(0, 7) if last.header.control else batch(0, keyless=True), last)
    for now_ms in (50, 50 + RETENTION_MS):
        compact(store, log, now_ms, end_offset=2)
    assert (log.state.tombstones_below, log.state.record_count) == ((0, 2) if stays else (2, 1))
    append(store, log, batch(2, keyless=True))
    done(store, CheckpointHighWatermark(log, 3))
    compact(store, log, 50 + RETENTION_MS, end_offset=3)
    assert (log.state.tombstones_below, log.state.record_count) == (2, 2)


def test_rule_133_the_last_markers_wait_for_a_group_without_a_limit_of_time(store: Store) -> None:
    """Otherwise a monthly job would be told that it has missed deletions in a topic that has none."""
    transactions = [one for at in (0, 2, 4) for one in (written(at, 7), ended(at + 1, 7, committed=True))]
    log, year_ms = filled(store, *transactions, batch(6)), 12 * GROUP_WAIT_MS
    compact(store, log, unread_offset=2, end_offset=7)
    assert compact(store, log, year_ms, unread_offset=2, end_offset=7) is None  # it is not read again and again
    assert log.state.tombstones_below == 2
    compact(store, log, year_ms, unread_offset=2, end_offset=4 + HELD_MARKER_OFFSETS)
    assert log.state.tombstones_below == 4
    compact(store, log, year_ms, unread_offset=7, end_offset=7)
    assert log.state.tombstones_below == 6
