"""Damaged ranges of real stores are put together from other replicas (rules 73 to 75, 77)."""

import random
import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from unittest import mock

import pytest

from penstock.node.partitions.repair import copier, service
from penstock.node.partitions.repair.copier import NoCopyError
from penstock.node.partitions.repair.gaps import GapFiller
from penstock.node.partitions.repair.repairer import Repairer
from penstock.node.partitions.repair.service import RepairService
from penstock.node.partitions.repair.sources import Mismatch, RepairedLog
from penstock.node.partitions.replication.replica import ReplicaCore
from penstock.protocol.batch import ProducerStamp, header_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.markers import marker
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import (
    Append,
    Committer,
    Compact,
    DamagedBlockError,
    DamagedStoreError,
    DropLog,
    Flush,
    LogBatch,
    MoveStart,
    Repair,
    StaleCompactionError,
    StorageError,
    StoreFullError,
    Truncate,
    blocks,
    compaction,
    repair,
)
from penstock.storage.blocks import INLINE
from penstock.storage.conversion import LEGACY_FILE
from penstock.storage.directory import DATA_FILE
from penstock.storage.layout import damaged
from penstock.storage.lmdb_pages import LmdbPageReader
from penstock.storage.repair import ranges_in, read_range
from penstock.storage.segment_files import DENIED
from tests.mutation import Edit
from tests.node.partitions.repair.replicas import History, Replica, table
from tests.node.partitions.replication.test_rules import EPOCH, LAG_MS, A, B, C, bounds, over, session, view_of
from tests.node.partitions.replication.test_rules import at as position_at
from tests.storage.integrity import check_integrity
from tests.storage.old_format import convert_only_the_state, turn_old
from tests.storage.support import append, batch, commit, done, error_of, new_log, settle, use_small_limits

pytestmark = pytest.mark.long

Make = Callable[..., Replica]


def short_and_long(short: int, count: int) -> list[object]:
    return [pytest.param(seed, marks=[pytest.mark.long] * (seed >= short)) for seed in range(count)]


@pytest.fixture
def make(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Make]:
    use_small_limits(monkeypatch)
    monkeypatch.setattr(compaction, "MERGED_BATCHES", 4)
    made: list[Replica] = []

    def new(*arguments: object) -> Replica:
        made.append(Replica(tmp_path / str(len(made)), *arguments))
        return made[-1]

    yield new
    for replica in made:
        replica.store.close()


@pytest.fixture
def history() -> History:
    return History(random.Random(1), 80)


def assert_whole(replica: Replica, history: History) -> None:
    assert replica.batches() == history.batches
    assert replica.records() == history.records
    check_integrity(replica.store)


async def test_a_flipped_bit_in_a_payload_costs_one_batch(make: Make, history: History) -> None:
    own, other = make(history.batches), make(history.batches)
    own.flip(own.blocks()[5], in_heads=False)
    (damage,) = own.damages()
    (wanted,) = [each for each in history.batches if each.base_offset == damage.start]
    copying = own.copier([other])
    assert await copying.repair(damage) == wanted.last_offset + 1
    assert copying.copied_bytes == len(wanted.payload)
    assert_whole(own, history)
    settle(own.store)
    own.reopen()
    assert_whole(own, history)


async def test_replicas_that_are_damaged_in_other_batches_of_one_block_end_up_whole(
    make: Make, history: History
) -> None:
    replicas = [make(history.batches) for _ in range(2)]
    block = replicas[0].blocks()[3]
    for replica, places in zip(replicas, ((0.01, 0.99), (0.5,)), strict=True):
        for at in places:
            replica.flip(block, in_heads=False, at=at)
    for replica in replicas:
        assert await replica.repair([each for each in replicas if each is not replica]) == []
        assert_whole(replica, history)


async def test_a_missing_segment_is_put_together_from_replicas_that_both_have_holes(
    make: Make, history: History
) -> None:
    own, second, third = (make(history.batches) for _ in range(3))
    block = own.blocks()[2]
    own.store.environment.segments.file(block.segment).unlink()
    second.flip(block, in_heads=False, at=0.01)
    third.flip(block, in_heads=False, at=0.99)
    own.reopen()
    assert await own.repair([second, third]) == []
    assert_whole(own, history)


async def test_nothing_is_replaced_while_a_part_has_no_copy(make: Make, history: History) -> None:
    own, other, down = (make(history.batches) for _ in range(3))
    block, down.is_down = own.blocks()[2], True
    own.flip(block, in_heads=True)
    other.flip(block, in_heads=False)
    (failure,) = await own.repair([other, down])
    assert (str(failure), failure.is_lost) == ("node 2 has no intact copy; node 3 is down", False)
    with pytest.raises(NoCopyError):
        await own.give_up([other, down])
    (failure,) = await own.repair([other])
    (missing,) = other.damages()
    assert (failure.start, failure.end, failure.is_lost) == (missing.start, missing.end, True)
    down.is_down = False
    assert await own.repair([other, down]) == []
    assert_whole(own, history)


@pytest.mark.parametrize("is_own", [True, False])
async def test_a_file_that_may_not_be_read_is_not_given_up(
    make: Make, history: History, is_own: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, other = make(history.batches), make(history.batches)
    denied, flipped = (own, other) if is_own else (other, own)
    flipped.flip(flipped.blocks()[0], in_heads=True)
    monkeypatch.setattr(denied.store.environment.segments, "_locked", mock.Mock(side_effect=PermissionError))
    with pytest.raises(NoCopyError, match="may not read the file"):
        await own.give_up([other])


async def test_a_node_that_may_not_read_one_block_gives_the_others(
    make: Make, history: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, other = make(history.batches), make(history.batches)
    first, _, third, *_ = own.blocks()
    for block in (first, third):
        own.flip(block, in_heads=True)
    read = other.store.environment.segments.read

    def deny(segment: int, length: int, number: int, *, payloads: bool) -> tuple[bytes, bytes]:
        if (segment, number) == (first.segment, first.number):
            raise damaged(DENIED)
        return read(segment, length, number, payloads=payloads)

    monkeypatch.setattr(other.store.environment.segments, "read", deny)
    assert await own.give_up([other], force=True) == [(first.base, first.end)]


async def test_a_repair_leaves_the_reserve_of_the_disk(make: Make, history: History) -> None:
    own, other = make(history.batches), make(history.batches)
    own.flip(own.blocks()[2], in_heads=True)
    own.store.environment.reserve_bytes = 2**60
    (failure,) = await own.repair([other])
    assert "no room for the copied batches" in str(failure)


async def test_the_batches_of_another_leader_are_not_taken(make: Make) -> None:
    common = [batch(at, value=bytes(700)) for at in range(6)]
    own = make([*common, *(batch(at, epoch=1, value=b"own" * 300) for at in range(6, 12))])
    other = make([*common, *(batch(at, epoch=2, value=b"its" * 300) for at in range(6, 12))])
    own.flip(own.blocks()[-1], in_heads=True)
    assert [failure.is_lost for failure in await own.repair([other])] == [True]
    theirs = read_range(other.log, own.damages()[0].start, 12)
    write = Repair(own.log, read_range(own.log, 0, 0).content, tuple(theirs.batches), 0, 0, 0)
    assert isinstance(error_of(own.store, write), StaleCompactionError)
    assert isinstance(error_of(own.store, Truncate(own.log, 2, 6)), DamagedBlockError)
    assert own.log.state.log_end_offset == 12


async def test_a_former_leader_gives_what_it_has_before_the_transaction_in_which_its_log_diverges(make: Make) -> None:
    common = [batch(at, value=bytes(300)) for at in range(3)]
    own = make([*common, batch(3, epoch=1)])
    other = make([*common, batch(3, [1_000] * 5, stamp=ProducerStamp(1, 0, 0), transactional=True)])
    (block,) = own.blocks()
    own.flip(block, in_heads=True)
    assert await own.give_up([other]) == [(3, 4)]
    assert own.batches()[:3] == common


async def test_batches_that_can_be_read_again_are_not_given_up(make: Make, history: History) -> None:
    """The operator has put the file back since the damage was found."""
    own = make(history.batches)
    block = own.blocks()[2]
    own.flip(block, in_heads=True)
    (damage,) = own.damages()
    own.flip(block, in_heads=True)
    own.reopen()
    assert await own.copier([]).give_up(damage, GapFiller(own.log, has_transactions=True), force=True) == []
    assert_whole(own, history)


@pytest.mark.parametrize("fault", ["a bit flips on the way", "its store fails"])
async def test_a_replica_whose_answer_is_of_no_use_may_still_have_the_records(
    make: Make, history: History, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, faulty, whole = (make(history.batches) for _ in range(3))
    own.flip(own.blocks()[2], in_heads=True)

    def read(log, start, end):
        found = read_range(log, start, end)
        if log is not faulty.log:
            return found
        if fault == "its store fails":
            raise StorageError("Input/output error")
        payload = bytearray(found.batches[0].batch.payload)
        payload[len(payload) // 2] ^= 1
        found.batches[0] = found.batches[0]._replace(batch=found.batches[0].batch._replace(payload=bytes(payload)))
        return found

    monkeypatch.setattr(service, "read_range", read)
    assert [failure.is_lost for failure in await own.repair([faulty])] == [False]
    with pytest.raises(NoCopyError):
        await own.give_up([faulty])
    assert await own.repair([faulty, whole]) == []
    assert_whole(own, history)


async def test_rule_77_an_operator_gives_nothing_up_while_a_replica_is_down(make: Make, history: History) -> None:
    own, other = make(history.batches), make(history.batches)
    own.flip(own.blocks()[2], in_heads=True)
    (damage,), other.is_down = own.damages(), True
    partition = mock.Mock(key=own.log.key, high_watermark=damage.end, has_new_gap=False)
    partition.shell = mock.Mock(log=own.log, core=None, blocked_cut=None)
    repairs = Repairer(mock.Mock(find=lambda _: partition), own.store, lambda: MetadataImage(1, "c", 1), None)
    repairs._copier = lambda *_: own.copier([other])
    repairs.on_damage(damage)
    with pytest.raises(PenstockError, match="node 2 is down") as refusal:
        await repairs.give_up(partition)
    assert (refusal.value.reason, repairs.counts.given_up) == (Reason.NOT_ENOUGH_REPLICAS, 0)
    other.is_down = False
    assert await repairs.give_up(partition) == []
    await repairs.close()
    assert_whole(own, history)


async def test_rule_75_a_leader_without_the_log_has_not_read_it(make: Make, history: History) -> None:
    own, leader = make(history.batches), make(history.batches)
    assert await own.copier([leader]).is_whole(2, 0, 10)
    done(leader.store, DropLog(leader.log.key))
    assert not await own.copier([leader]).is_whole(2, 0, 10)


async def test_damage_costs_one_write_also_beside_an_append_that_finds_the_disk_full(make: Make) -> None:
    own = make([batch(at, value=bytes(700)) for at in range(12)])
    own.flip(own.blocks()[-1], in_heads=True)
    own.store.environment.options = replace(own.store.environment.options, limit_bytes=1)
    Committer(own.store).update_room()
    reported: list[DamagedStoreError] = []
    own.store.on_damage(reported.append)
    other = new_log(own.store, 2)
    outcomes = commit(own.store, Append(other, 0, (batch(0),)), Truncate(own.log, 0, 6))
    assert [type(outcome.error) for outcome in outcomes] == [StoreFullError, DamagedBlockError]
    assert {type(error) for error in reported} == {DamagedBlockError}


async def test_a_compaction_that_has_read_the_log_before_a_repair_is_stale(make: Make, history: History) -> None:
    own, other = make(history.batches), make(history.batches)
    end = own.log.state.log_end_offset
    write = Compact(own.log, own.log.stored_rows(0, 1, 1).content, end, end, (), (), cleaned_offset=end)
    own.flip(own.blocks()[2], in_heads=True)
    assert await own.repair([other]) == []
    (outcome,) = commit(own.store, write)
    assert isinstance(outcome.error, StaleCompactionError)


async def test_a_damaged_inline_block_hides_no_other(make: Make) -> None:
    own = make()
    for at in range(3):
        append(own.store, own.log, batch(at, value=b"value %d" % at))
        done(own.store, Flush(own.log))
    with (own.path / DATA_FILE).open("r+b") as file:
        for found in re.finditer(b"value 1", file.read(own.store.environment.paged_bytes())):
            file.seek(found.start())
            file.write(b"V")
    assert ranges_in(own.log, INLINE) == [(0, 3)]
    assert [(each.start, each.end) for each in own.damages()] == [(1, 2)]


async def test_the_log_start_moves_into_a_damaged_block_also_when_the_journal_is_replayed(
    make: Make, history: History
) -> None:
    own, other = make(history.batches), make(history.batches)
    block = own.blocks()[6]
    for replica in (own, other):
        done(replica.store, MoveStart(replica.log, 99, block.end - 1))
    own.store.environment.segments.file(block.segment).unlink()
    own.reopen()
    assert (own.log.state.first_offset, own.log.state.log_start_offset) == (0, block.end - 1)
    while own.damages():
        await own.copier([other]).repair(own.damages()[0])
    assert (own.log.state, own.batches()) == (
        other.log.state._replace(cleaned_offset=own.log.state.cleaned_offset),
        other.batches(),
    )
    settle(own.store)
    check_integrity(own.store)


@pytest.mark.parametrize("how", ["bit", "leaf", "missing", "no LMDB file"])
async def test_what_a_conversion_could_not_read_is_repaired(
    make: Make, history: History, how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copier, "PORTION_BYTES", 5_000)
    own, other = make(history.batches), make(history.batches)
    convert_only_the_state(turn_old(own.store))
    file = own.path / LEGACY_FILE
    pages, content = LmdbPageReader(file), bytearray(file.read_bytes())
    places = [found.start() for found in re.finditer(re.escape(history.batches[40].payload), content)]
    for at in places if how in {"bit", "leaf"} else [0]:  # free pages may have the batch too
        if how == "bit":
            content[at + 20] ^= 1
        else:
            page = at // pages.page_bytes * pages.page_bytes
            content[page : page + pages.page_bytes] = bytes(pages.page_bytes)
    file.write_bytes(content)
    if how == "missing":
        file.unlink()
    own.reopen()
    settle(own.store)
    assert own.store.environment.early_damage
    if how == "bit":
        assert [(each.start, each.end - 1) for each in own.damages()] == [history.batches[40][:2]]
    while own.damages():
        assert await own.repair([other]) == []
    settle(own.store)
    assert not file.exists()
    own.reopen()
    assert not own.store.environment.early_damage
    assert_whole(own, history)


@pytest.mark.parametrize("seed", short_and_long(3, 8))
async def test_what_is_given_up_leaves_no_transaction_open_in_a_replica_that_is_filled_later(
    make: Make, seed: int
) -> None:
    rng = random.Random(seed)
    history = History(rng, 60)
    own = make(history.batches)
    for block in rng.sample(own.blocks(), 4):
        own.flip(block, in_heads=rng.random() < 0.7)
    damaged = [(each.start, each.end) for each in own.damages()]
    assert await own.give_up([]) == damaged
    left = {at: each for at, each in history.records.items() if not any(a <= at < b for a, b in damaged)}
    for replica in (own, make(own.batches())):
        assert (replica.records(), replica.log.open_transactions()) == (left, [])
        check_integrity(replica.store)


@pytest.mark.parametrize("block_batches", [6, 3])
@pytest.mark.parametrize("is_first_committed", [True, False])
async def test_a_lost_marker_is_put_before_the_next_transaction_of_its_producer(
    make: Make, is_first_committed: bool, block_batches: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The markers at 2 and 4 are lost. Either offset would do for producer 1, but producer 2 goes on between them."""

    def data(at: int, producer: int, epoch: int) -> LogBatch:
        return batch(at, value=bytes(200), stamp=ProducerStamp(producer, epoch, 0), transactional=True)

    def end(at: int, producer: int, epoch: int, *, committed: bool) -> LogBatch:
        message = marker(producer, epoch, committed=committed, now_ms=at)
        return LogBatch(at, at, 0, 0, header_of(message), message.SerializeToString())

    batches = [data(0, 1, 0), data(1, 2, 0), end(2, 2, 0, committed=True), data(3, 2, 1)]
    batches += [end(4, 1, 0, committed=is_first_committed), end(5, 2, 1, committed=False)]
    monkeypatch.setattr(blocks, "BLOCK_BATCHES", block_batches)
    own, other = make(batches), make(batches)
    for block in own.blocks():
        own.flip(block, in_heads=True)
    for lost in batches[2::2]:
        other.flip(other.blocks()[lost.base_offset // block_batches], in_heads=False, at=lost)
    assert await own.give_up([other]) == [(2, 3), (4, 5)]
    for replica in (own, make(own.batches())):
        assert (sorted(replica.records()), replica.log.open_transactions()) == ([0, 1][not is_first_committed :], [])


# ---- compacted logs


async def compacted_world(make: Make, seed: int) -> None:
    """Each replica compacts as far as it happens to, and is damaged. Then all repair, and compact when asked to."""
    rng = random.Random(seed)
    history = History(rng, 90)
    replicas = [make() for _ in range(3)]
    for replica in replicas:
        cuts = [0, *sorted(rng.sample(range(10, 90), 2)), len(history.batches)]
        for start, end in pairwise(cuts):
            replica.extend(history.batches[start:end])
            for now_ms in range(rng.choice((0, 0, 1, 3))):
                replica.compact((start + now_ms) * 1_000)
    spared = rng.choice([*replicas, None])
    for replica in replicas:
        for block in rng.sample(replica.blocks(), min(2, len(replica.blocks()))) if replica is not spared else ():
            replica.flip(block, in_heads=rng.random() < 0.5)
    for _ in range(4):
        for replica in replicas:
            await replica.repair([each for each in replicas if each is not replica])
        for replica in replicas:
            if replica.is_wanted and not replica.damages():
                replica.compact(100_000)
    for replica in replicas:
        if replica.damages():
            assert spared is None, "a replica stays damaged beside a whole one"
            continue
        for now_ms in (200_000, 300_000, 400_000, 500_000):
            check_integrity(replica.store)
            assert table(replica.records()) == table(history.records)
            replica.compact(now_ms)
        assert make(replica.batches()).log.open_transactions() == []


@pytest.mark.parametrize("seed", short_and_long(3, 12))
async def test_no_deleted_key_comes_back_and_no_other_is_lost(make: Make, seed: int) -> None:
    await compacted_world(make, seed)


async def test_a_log_that_has_compacted_less_takes_over_what_comes_before_only_once(make: Make) -> None:
    history = History(random.Random(3), 200, transactions=False)
    own, other = make(history.batches), make(history.batches)
    for now_ms in (0, 1_000):
        other.compact(now_ms)
    for block in own.blocks()[10:-3]:
        own.flip(block, in_heads=True)
    copying = own.copier([other])
    for damage in own.damages():
        await copying.repair(damage)
    assert table(own.records()) == table(history.records)
    assert copying.copied_bytes < 3 * other.log.state.size_bytes


@pytest.mark.parametrize("leads_first", [True, False])
async def test_rule_74_no_follower_goes_on_while_a_repair_that_takes_tombstones_away_is_written(
    make: Make, leads_first: bool
) -> None:
    """C is being filled, and has the first record. The leadership may begin between the write and its commit."""
    history = History(random.Random(3), 60, transactions=False)
    own, other = make(history.batches), make(history.batches)
    for now_ms in (0, 1_000):
        other.compact(now_ms)
    own.flip(own.blocks()[-3], in_heads=True)
    log = bounds(own.log.state.log_end_offset, starts=tuple(epoch[:2] for epoch in own.log.epochs()))
    core, answers, submit = ReplicaCore(A, log, 0, LAG_MS), [], own.writes.commit
    core.on_view(view_of((A, B)), 10, 0)

    async def opens_before_the_commit(write: Repair) -> None:
        if write.tombstones_below and not answers:
            core.on_acted(EPOCH, log, 0)
            answers.extend(core.on_open(C, session(C), position_at(1, history.batches[0].leader_epoch)))
        await submit(write)

    if leads_first:
        core.on_acted(EPOCH, log, 0)
    own.writes.commit = opens_before_the_commit
    await own.copier([other], core).repair(own.damages()[0])
    assert answers == [over(C)]


async def test_a_log_takes_nothing_over_beyond_an_earlier_damage(make: Make) -> None:
    history = History(random.Random(3), 60, transactions=False)
    own, other = make(history.batches), make(history.batches)
    for now_ms in (0, 1_000):
        other.compact(now_ms)
    for block in (own.blocks()[2], own.blocks()[-3]):
        own.flip(block, in_heads=True)
    with pytest.raises(StorageError, match="is to be repaired first"):
        await own.copier([other]).repair(own.damages()[1])
    assert await own.repair([other]) == []
    assert table(own.records()) == table(history.records)


async def test_force_takes_a_copy_that_is_compacted_less_rather_than_none(make: Make) -> None:
    history = History(random.Random(3), 60, transactions=False)
    own, other = make(history.batches), make(history.batches)
    for now_ms in (0, 1_000):
        own.compact(now_ms)
    kept = own.records()
    own.flip(own.blocks()[0], in_heads=True)
    with pytest.raises(NoCopyError, match="has values that were deleted here"):
        await own.give_up([other])
    assert await own.give_up([other], force=True) == []
    assert kept.items() <= own.records().items()


async def test_a_copy_is_outdated_only_if_no_waiting_makes_any_usable(make: Make) -> None:
    history = History(random.Random(3), 200, transactions=False)
    own, old, whole = make(history.batches), make(history.batches[:150]), make(history.batches)
    for now_ms in (0, 1_000):
        own.compact(now_ms)
    own.flip(own.blocks()[0], in_heads=True)

    async def is_outdated(*others: Replica) -> bool:
        (failure,) = await own.repair(others)
        assert not failure.is_lost
        return failure.only_outdated_copy

    assert not await is_outdated(old)  # it may catch up
    old.awaits_seed = whole.awaits_seed = True
    assert await is_outdated(old)
    assert not await is_outdated(old, whole)  # that one has the tombstones, and is compacted
    whole.is_down = True
    assert not await is_outdated(old, whole)


def ignoring(ignored: Mismatch) -> Callable[..., Mismatch | None]:
    mismatch = RepairedLog.mismatch
    return lambda *arguments: None if (found := mismatch(*arguments)) is ignored else found


def keeping_cleaned(
    log: RepairedLog, *arguments: object, after: Callable[..., RepairedLog] = RepairedLog.after
) -> RepairedLog:
    changed = after(log, *arguments)
    return changed._replace(stage=changed.stage._replace(cleaned_offset=log.stage.cleaned_offset))


MUTANTS = {
    "takes values that were deleted here": ("mismatch", ignoring(Mismatch.BEHIND), 0),
    "takes batches that lack needed tombstones": ("mismatch", ignoring(Mismatch.AHEAD), 2),
    "still counts as compacted": ("after", keeping_cleaned, 6),
}


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
@pytest.mark.deliberate_bug
async def test_a_mutant_of_rule_74_brings_a_deleted_key_back(
    make: Make, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    method, broken, seed = MUTANTS[name]
    monkeypatch.setattr(RepairedLog, method, broken)
    with pytest.raises(AssertionError):
        await compacted_world(make, seed)


# ---- other mutants, each with the test that notices it

NOTICED = {
    # Rule 73: the batches of another leader are taken.
    "epochs not compared": (
        Edit(repair, "is_of_epochs", "return all(", "return True or all("),
        lambda make, _: test_the_batches_of_another_leader_are_not_taken(make),
    ),
    # Rule 74: a compaction counts for batches that it has not read.
    "cuts not raised": (
        Edit(repair, "replace_batches", "row.cuts + 1", "row.cuts"),
        test_a_compaction_that_has_read_the_log_before_a_repair_is_stale,
    ),
    # Rule 75: intact batches are not given if a damaged one follows.
    "damaged replicas give nothing": (
        Edit(RepairService, "ReadRange", "if not found.batches", "if found.damage or not found.batches"),
        test_a_missing_segment_is_put_together_from_replicas_that_both_have_holes,
    ),
}


@pytest.mark.parametrize("name", NOTICED)
async def test_a_mutant_is_noticed(make: Make, history: History, name: str) -> None:
    edit, test = NOTICED[name]
    with edit.apply(), pytest.raises(AssertionError):
        await test(make, history)
