"""A log goes on after a repair, also if records above its high watermark were given up (rule 77).

tests/node/partitions/repair has the choice of the batches.
"""

import random
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from penstock.node.partitions.repair.gaps import empty_batches
from penstock.protocol.batch import ProducerStamp
from penstock.storage import (
    CheckpointHighWatermark,
    EpochStart,
    Flush,
    LogBatch,
    MoveStart,
    Repair,
    Truncate,
    blocks,
    layout,
    transactions,
)
from penstock.storage.changes import truncation
from penstock.storage.producers import ACCEPT, DuplicateBatch, SequenceRefusal, check
from penstock.storage.repair import read_range
from tests.mutation import Edit
from tests.node.partitions.repair.replicas import History, Replica
from tests.storage.integrity import check_integrity
from tests.storage.support import append, batch, done, settle, use_small_limits
from tests.storage.test_compacted_transactions import compact
from tests.storage.test_damage import put, rows_of
from tests.storage.test_transactions import ended

Make = Callable[..., Replica]
PRODUCER = 7


@pytest.fixture
def make(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Make]:
    """Make a replica that has a block for each batch, and has damaged those at some places."""
    use_small_limits(monkeypatch)
    monkeypatch.setattr(blocks, "BLOCK_BATCHES", 1)
    made: list[Replica] = []

    def new(batches: Sequence[LogBatch], *, committed: int, damaged: Sequence[int]) -> Replica:
        made.append(replica := Replica(tmp_path / str(len(made))))
        append(replica.store, replica.log, *batches)
        done(replica.store, CheckpointHighWatermark(replica.log, committed))
        settle(replica.store)
        for place in damaged:
            replica.flip(replica.blocks()[place], in_heads=True)
        return replica

    yield new
    for replica in made:
        replica.store.close()


def sent(count: int, *, transactional: bool = False) -> list[LogBatch]:
    stamps = (ProducerStamp(PRODUCER, 0, at) for at in range(count))
    return [batch(at, value=bytes(400), stamp=stamp, transactional=transactional) for at, stamp in enumerate(stamps)]


async def test_a_log_is_compacted_while_what_was_given_up_is_not_committed(make: Make) -> None:
    own = make(sent(4), committed=2, damaged=[3])
    assert await own.give_up([]) == [(3, 4)]
    compact(own.store, own.log, 0)
    assert sorted(own.records()) == [1, 2]


@pytest.mark.parametrize("end", [2, 3])
async def test_a_batch_that_was_given_up_and_cut_is_appended_when_it_is_sent_again(make: Make, end: int) -> None:
    batches = sent(4)
    own = make(batches, committed=1, damaged=[3])
    await own.give_up([])
    done(own.store, Truncate(own.log, 1, end))
    verdicts = [check(own.log.producer(PRODUCER), each.header) for each in batches]
    assert verdicts[: end + 1] == [*(DuplicateBatch(at, at) for at in range(end)), ACCEPT]


@pytest.mark.parametrize("lost", [1, 2, 5])
@pytest.mark.parametrize("end", [3, 4, 7])
async def test_no_batch_that_stays_is_appended_twice(make: Make, lost: int, end: int) -> None:
    """The undo data is lost with a batch, so the producer may be forgotten."""
    batches = sent(7 + lost)
    own = make(batches, committed=1, damaged=range(7, 7 + lost))
    await own.give_up([])
    done(own.store, Truncate(own.log, 1, end))
    last, following = (check(own.log.producer(PRODUCER), each.header) for each in batches[end - 1 : end + 1])
    is_remembered = end > 2 + lost
    unknown = SequenceRefusal.UNKNOWN_PRODUCER
    assert (last, following) == ((DuplicateBatch(end - 1, end - 1), ACCEPT) if is_remembered else (unknown, unknown))


async def test_a_transaction_that_was_given_up_and_cut_is_not_open(make: Make) -> None:
    _, *others = sent(3, transactional=True)
    own = make([batch(0, value=bytes(400)), *others], committed=1, damaged=[1])
    await own.give_up([])
    assert [each.first_offset for each in own.log.open_transactions()] == [1]
    done(own.store, Truncate(own.log, 1, 1))
    assert (own.log.open_transactions(), own.log.producer(PRODUCER)) == ([], None)


async def test_a_cut_opens_a_transaction_again_although_the_next_one_was_given_up(make: Make) -> None:
    first = batch(0, value=bytes(400), stamp=ProducerStamp(PRODUCER, 0, 0), transactional=True)
    second = batch(2, value=bytes(400), stamp=ProducerStamp(PRODUCER, 1, 0), transactional=True)
    abort = ended(1, PRODUCER, committed=False)
    own = make([first, abort, second], committed=1, damaged=[2])
    await own.give_up([])
    done(own.store, Truncate(own.log, 1, 1))
    append(own.store, own.log, abort._replace(leader_epoch=1))
    assert (own.records(), own.log.open_transactions()) == ({}, [])


@pytest.mark.parametrize("step", ["cut", "compact"])
async def test_a_marker_that_was_put_after_its_producers_next_batch_is_undone(
    make: Make, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Offsets 3 to 5 are one block. So the lost marker is put at 5, and the undo data at 6 names a batch before it."""

    def data(at: int, epoch: int, sequence: int) -> LogBatch:
        return batch(at, value=bytes(200), stamp=ProducerStamp(PRODUCER, epoch, sequence), transactional=True)

    monkeypatch.setattr(blocks, "BLOCK_BATCHES", 3)
    batches = [data(0, 0, 0), data(1, 0, 1), data(2, 0, 2), ended(3, PRODUCER, committed=True), data(4, 1, 0)]
    batches += [batch(5), data(6, 1, 1), ended(7, PRODUCER, 1, committed=True)]
    own = make(batches, committed=3, damaged=[1])
    assert await own.give_up([]) == [(3, 6)]
    if step == "cut":
        done(own.store, Truncate(own.log, 1, 3))
        append(own.store, own.log, *batches[3:], epoch=1)
    else:
        compact(own.store, own.log, 0)
    assert sorted(own.records()) == ([0, 1, 2, 4, 5, 6] if step == "cut" else [0, 1, 2, 6])
    assert own.log.open_transactions() == []


@pytest.mark.parametrize("has_fetched", [False, True], ids=["repaired", "filled from the repaired one"])
async def test_a_cut_between_a_lost_marker_and_the_one_made_for_it_leaves_no_transaction_open(
    make: Make, monkeypatch: pytest.MonkeyPatch, has_fetched: bool
) -> None:
    """The marker at 2 is put at 3. The next leader was silent then, and has the records below 3."""
    monkeypatch.setattr(blocks, "BLOCK_BATCHES", 2)
    common = [*sent(2, transactional=True), ended(2, PRODUCER, committed=True)]
    own = make([*common, batch(3, value=bytes(400))], committed=2, damaged=[1])
    assert await own.give_up([]) == [(2, 4)]
    if has_fetched:
        own = make(own.batches(), committed=2, damaged=[])
    done(own.store, Truncate(own.log, 1, 3))
    aborted = batch(3, stamp=ProducerStamp(PRODUCER, 1, 0), transactional=True)
    leaders = [*common, aborted, ended(4, PRODUCER, 1, committed=False)]
    append(own.store, own.log, *leaders[own.log.state.log_end_offset :], epoch=1)
    assert (sorted(own.records()), own.log.open_transactions()) == ([0, 1], [])


@pytest.mark.parametrize("end", [2, 3])
async def test_a_cut_that_removes_no_made_marker_goes_no_lower(make: Make, end: int) -> None:
    """A mirror's empty batches may lack an append time too, but a leader's markers never do."""
    empty = [each.batch for at in (1, 2) for each in empty_batches([EpochStart(0, 0)], at, at + 1)]
    own = make([*sent(1, transactional=True), *empty, ended(3, PRODUCER, committed=True)], committed=1, damaged=[])
    done(own.store, Truncate(own.log, 1, end))
    assert own.log.state.log_end_offset == end


async def test_an_abort_that_was_given_up_and_cut_hides_no_later_transaction(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Offsets 4 to 7 are one block. The marker at 4 is put at 6, between the aborted batch and its marker."""

    def data(at: int, epoch: int, sequence: int = 0) -> LogBatch:
        return batch(at, value=bytes(200), stamp=ProducerStamp(PRODUCER, epoch, sequence), transactional=True)

    monkeypatch.setattr(blocks, "BLOCK_BATCHES", 4)
    common = [*(data(at, 0, at) for at in range(4)), ended(4, PRODUCER, committed=True)]
    own = make([*common, data(5, 1), batch(6), ended(7, PRODUCER, 1, committed=False)], committed=4, damaged=[1])
    assert await own.give_up([]) == [(4, 8)]
    check_integrity(own.store)
    done(own.store, Truncate(own.log, 1, 4))
    later = [ended(5, PRODUCER, 1, committed=False), data(6, 2), ended(7, PRODUCER, 2, committed=True)]
    append(own.store, own.log, common[4], *later, epoch=1)
    settle(own.store)
    assert sorted(own.records()) == [0, 1, 2, 3, 6]
    check_integrity(own.store)


async def test_a_cut_forgets_an_abort_whose_marker_a_repair_has_taken_away(make: Make) -> None:
    """The later block is repaired first, when it is not known yet that no batch of the transaction stays."""
    stamp = ProducerStamp(PRODUCER, 0, 0)
    first, aborted = batch(0, value=bytes(400)), batch(1, value=bytes(400), stamp=stamp, transactional=True)
    batches = [first, aborted, ended(2, PRODUCER, committed=False)]
    leader, own = (make(batches, committed=1, damaged=[1, 2]) for _ in range(2))
    await leader.give_up([own])
    for damage in reversed(own.damages()):
        await own.copier([leader]).repair(damage)
    done(own.store, Truncate(own.log, 1, 1))
    later = batch(1, stamp=ProducerStamp(PRODUCER, 1, 0), transactional=True)
    append(own.store, own.log, later, ended(2, PRODUCER, 1, committed=True), epoch=1)
    settle(own.store)
    assert sorted(own.records()) == [0, 1]


@pytest.mark.parametrize("seed", range(4))
async def test_a_log_that_gave_records_up_is_cut_anywhere_and_filled_again(make: Make, seed: int) -> None:
    rng = random.Random(seed)
    history = History(rng, 30)
    batches, committed = history.batches, rng.randrange(15)
    own = make(batches, committed=batches[committed].base_offset, damaged=rng.sample(range(30), 8))
    lost = await own.give_up([])
    cut = rng.randrange(committed, 30)
    done(own.store, Truncate(own.log, 99, end := batches[cut].base_offset))
    append(own.store, own.log, *batches[cut:], epoch=99)
    gone = {at for start, stop in lost for at in range(start, min(stop, end))}
    assert own.records() == {at: record for at, record in history.records.items() if at not in gone}
    assert own.log.open_transactions() == []
    check_integrity(own.store)


# ---- repairs of committed records


def copy_into(own: Replica, source: Replica, start: int, end: int) -> None:
    copied = tuple(read_range(source.log, start, end).batches)
    done(own.store, Repair(own.log, read_range(own.log, 0, 0).content, copied, end, 0, 0))


def test_aborted_records_stay_hidden_when_a_copy_lacks_their_marker(make: Make) -> None:
    """An operator who gives records up by force may get such a copy, from a replica that has compacted further."""
    batches = [*sent(1, transactional=True), ended(1, PRODUCER, committed=False)]
    own = make(batches, committed=2, damaged=[1])
    done(
        own.store,
        Repair(own.log, read_range(own.log, 0, 0).content, tuple(empty_batches([EpochStart(0, 0)], 1, 2)), 2, 0, 0),
    )
    assert own.records() == {}


async def test_a_transactional_batch_is_not_split_to_fit_a_damaged_range(make: Make) -> None:
    """Its parts would lose their producer, and count as committed."""
    own = make([batch(at, value=bytes(400)) for at in range(2)], committed=0, damaged=[0])
    other = make([batch(0, [1, 2], stamp=ProducerStamp(PRODUCER, 0, 0), transactional=True)], committed=0, damaged=[])
    assert [failure.is_lost for failure in await own.repair([other])] == [True]


def test_the_size_of_a_log_is_exact_after_a_trimmed_block_was_repaired_from_a_compacted_one(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The index has no sums for a part of a block. Retention by size goes by the log's."""
    monkeypatch.setattr(blocks, "BLOCK_BATCHES", 3)
    batches = [batch(at, value=bytes(400)) for at in range(6)]
    own, other = (make(batches, committed=6, damaged=[]) for _ in range(2))
    for replica in (own, other):
        done(replica.store, MoveStart(replica.log, 0, 1))
    compact(other.store, other.log, 0, end_offset=3)
    own.flip(own.blocks()[0], in_heads=True)
    copy_into(own, other, 1, 3)
    assert (own.log.state.size_bytes, own.log.state.record_count) == (other.log.state.size_bytes, 4)


def test_deleting_keeps_a_damaged_block_in_the_state_store_for_its_repair(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocks, "BLOCK_BATCHES", 2)
    batches = [batch(at) for at in range(2)]
    own, other = (make(batches, committed=2, damaged=[]) for _ in range(2))
    done(own.store, MoveStart(own.log, 0, 1), Flush(own.log))
    ((key, row),) = rows_of(own.store, "inline")
    put(own.store, "inline", key, row[:-1] + b"?")
    settle(own.store)
    assert [(each.start, each.end) for each in own.damages()] == [(1, 2)]
    copy_into(own, other, 1, 2)
    assert own.batches() == batches[1:]
    check_integrity(own.store)


MUTANTS = {
    "a lost batch stays known": (
        Edit(truncation, "truncate", "max(state.high_watermark, row.rewritten_end)", "state.high_watermark"),
        lambda make: test_a_batch_that_was_given_up_and_cut_is_appended_when_it_is_sent_again(make, 3),
    ),
    "a gap among the known batches": (
        Edit(layout, "unpack_undo", " or len(state.batches) < REMEMBERED_BATCHES", ""),
        lambda make: test_no_batch_that_stays_is_appended_twice(make, 1, 3),
    ),
    "not opened again": (
        Edit(transactions, "unfollow", " and transaction.first_offset < base)", ")"),
        test_a_cut_opens_a_transaction_again_although_the_next_one_was_given_up,
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
async def test_a_mutant_is_noticed(make: Make, name: str) -> None:
    edit, test = MUTANTS[name]
    with edit.apply(), pytest.raises(AssertionError):
        await test(make)
