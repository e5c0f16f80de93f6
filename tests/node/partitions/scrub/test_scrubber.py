"""The check of a real store: what it finds, how it goes on, what it remembers, and what health makes of it."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from penstock import _system, client
from penstock.cli.nodes.health import advice_lines
from penstock.node.cluster.vitals.conditions import HOUR_MS, of_damage, of_wear
from penstock.node.partitions.repair.repairer import Damage, RepairCounts
from penstock.node.partitions.scrub import findings, scrubber
from penstock.node.partitions.scrub.scrubber import Scrubber
from penstock.node.process.clock import corrected_by, wall_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.health_advice import advice_for
from penstock.storage import MoveStart, check
from penstock.storage.check import portions
from penstock.v1.cluster_service_pb2 import CheckStoreResponse, DamagedRange, HealthProblem
from tests.node.partitions.repair.replicas import History, Replica
from tests.storage.support import NODE, done, settle, use_small_limits
from tests.waiting import until

WEEK_MS = 7 * 24 * HOUR_MS


@pytest.fixture
def replica(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Replica]:
    use_small_limits(monkeypatch)
    monkeypatch.setattr(check, "BATCHES", 2)
    for name, value in {"STEP_S": 0.001, "POLL_S": 0.001, "REST": 0, "PAUSE_S": 0}.items():
        monkeypatch.setattr(scrubber, name, value)
    replica = Replica(tmp_path / "store", History(random.Random(1), 60).batches)
    yield replica
    replica.store.close()


def read(replica: Replica, position: str = "") -> list[check.Portion]:
    return list(portions(replica.store, replica.store.logs(), position))


def test_each_batch_is_read_once_wherever_the_check_goes_on(replica: Replica) -> None:
    whole = read(replica)
    assert sum(size for _, size, _ in whole) == replica.log.state.size_bytes
    assert len(whole) > 12
    for number, (position, _, _) in enumerate(whole, 1):
        assert read(replica, position) == whole[number:]


def test_all_damage_is_found_and_reported(replica: Replica) -> None:
    blocks = replica.blocks()
    replica.flip(blocks[1], in_heads=True)
    replica.flip(blocks[3], in_heads=False)
    replica.store.environment.segments.file(blocks[-1].segment).unlink()
    expected, reported = [(each.start, each.end) for each in replica.damages()], []
    replica.store.environment.early_damage.clear()
    replica.store.on_damage(reported.append)
    assert [(each.start, each.end) for _, _, each in read(replica) if each] == expected
    assert [(each.start, each.end) for each in reported] == expected


def test_records_may_be_deleted_during_a_check(replica: Replica) -> None:
    reading = portions(replica.store, [replica.log])
    next(reading)
    done(replica.store, MoveStart(replica.log, 99, replica.blocks()[-1].base))
    settle(replica.store)
    assert sum(size for _, size, _ in reading) == replica.log.state.size_bytes


def test_only_new_segments_of_a_leader_stay_in_the_page_cache(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    dropped: list[int] = []
    monkeypatch.setattr(_system, "drop_cached", dropped.append)
    read(replica)
    assert not dropped
    replica.log.is_cached = False
    read(replica)
    assert len(dropped) == 2 * len({block.segment for block in replica.blocks()})


# ---- the scrubber, with a repairer that does only what the test says


def new_scrubber(replica: Replica, file: Path, every_ms: int = WEEK_MS) -> Scrubber:
    known: list[Damage] = []
    repairer = SimpleNamespace(known=known, damages=lambda: known, is_busy=False, counts=RepairCounts(), reports=[])
    repairer.on_damage, repairer.try_again = repairer.reports.append, lambda: None
    replica.store.on_damage(repairer.on_damage)
    image = SimpleNamespace(topics={}, partition=lambda *_: SimpleNamespace(replicas=[NODE]))
    return Scrubber(replica.store, repairer, SimpleNamespace(image=image), file, every_ms)


@contextlib.asynccontextmanager
async def running(one: Scrubber) -> AsyncIterator[None]:
    task = asyncio.create_task(one.run(one.file))
    await asyncio.sleep(0)
    yield
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task


@pytest.mark.parametrize("clock_ahead_ms", [-WEEK_MS, 1000 * WEEK_MS])
async def test_a_check_begins_when_the_last_is_old_or_lies_ahead(
    replica: Replica, tmp_path: Path, clock_ahead_ms: int
) -> None:
    replica.flip(replica.blocks()[2], in_heads=False)
    findings.save(file := tmp_path / "found", former := CheckStoreResponse(checked_ms=wall_ms() + clock_ahead_ms))
    async with running(one := new_scrubber(replica, file)):
        await until(lambda: findings.load(file).checked_ms != former.checked_ms)
    assert len(one.repairer.reports) == 1


async def test_a_clock_that_is_corrected_after_the_start_makes_no_check_overdue(
    replica: Replica, tmp_path: Path
) -> None:
    one = new_scrubber(replica, tmp_path / "found")
    with corrected_by(*[lambda wall_ms, _: wall_ms + 100 * WEEK_MS] * 2):
        assert one.unchecked_ms() < WEEK_MS


async def test_a_check_goes_on_where_it_was(replica: Replica, tmp_path: Path) -> None:
    blocks = replica.blocks()
    for block in (blocks[0], blocks[-1]):
        replica.flip(block, in_heads=True)
    position = f"{replica.log.key} {blocks[1].base} {blocks[-1].end}"
    findings.save(file := tmp_path / "found", CheckStoreResponse(next_page_token=position))
    async with running(one := new_scrubber(replica, file)):
        await until(lambda: one.checked_ms)
    assert [each.start for each in one.repairer.reports] == [blocks[-1].base]


async def test_known_damage_counts_after_a_start_until_it_was_read_again(replica: Replica, tmp_path: Path) -> None:
    async with running(first := new_scrubber(replica, file := tmp_path / "found", 0)):
        first.repairer.known.append(Damage(replica.log.key, 3, 5, "segments/x", "bad", "node 2 is down"))
        await until(lambda: findings.load(file).damaged)
    second = new_scrubber(replica, file, 0)
    second.repairer.is_busy = True
    assert [(each.start, each.end) for each in second.repairer.reports] == [(3, 5)]
    async with running(second):
        assert second.damages() == first.damages()
        assert (await second.step(b"x" * 16, "")).next_page_token, "a check waits for the repairer"
        second.repairer.is_busy = False
        await until(lambda: not findings.load(file).damaged)
    assert not second.checked_ms


async def test_a_file_that_is_damaged_or_cannot_be_written_does_no_harm(replica: Replica, tmp_path: Path) -> None:
    findings.save(file := tmp_path / "found", CheckStoreResponse(checked_ms=5, next_page_token="~"))
    content = file.read_bytes()
    for other in (b"", bytes(4), content[:-1], content[:-1] + b"\7"):
        file.write_bytes(other)
        assert findings.load(file) == CheckStoreResponse()
    async with running(one := new_scrubber(replica, tmp_path / "no folder" / "found")):
        await until(lambda: one.checked_ms)


@pytest.mark.parametrize("token", ["x", "0" * 32 + "/0 1", "0" * 32 + "/0 -1 5", "~\n"])
async def test_a_token_that_no_check_has_returned_is_refused(replica: Replica, tmp_path: Path, token: str) -> None:
    with pytest.raises(PenstockError, match="page_token"):
        await new_scrubber(replica, tmp_path / "found").step(b"", token)


# ---- health


def test_health_names_some_partitions_and_lost_ones_first() -> None:
    ranges = [DamagedRange(topic="a", partition=index, why_unrepaired="node 2 is down") for index in range(30)]
    ranges += [DamagedRange(topic="tried now"), DamagedRange(topic="-b", partition=4, why_unrepaired="-", lost=True)]
    lost, *others = of_damage(1, ranges)
    assert [one.reason for one in others] == ["REPLICA_DAMAGED"] * 19
    assert (lost.reason, lost.is_problem, "one of 31 such" in lost.message) == ("RECORDS_LOST", True, True)
    advice = advice_for(HealthProblem(reason=lost.reason, metadata=dict(lost.about)))
    assert "`penstock topic give-up --topic -b --partition 4`" in advice.remedy


def test_the_advice_for_an_outdated_copy_is_told_beside_that_for_other_damage() -> None:
    ranges = [DamagedRange(topic="a", partition=0, why_unrepaired="node 2 is down")]
    ranges += [DamagedRange(topic="a", partition=1, why_unrepaired="-", only_outdated_copy=True)]
    found = [
        client.HealthProblem(one.reason, one.message, dict(one.about), details=one.details)
        for one in of_damage(1, ranges)
    ]
    waits, forces = (line for line in advice_lines(found) if "what helps" in line)
    assert "give-up" not in waits
    assert "`penstock topic give-up --topic a --partition 1 --force`" in forces


def test_a_repair_that_lasts_is_a_problem() -> None:
    (one,) = of_damage(1, [], [DamagedRange(topic="a", partition=2, start_offset=7)])
    assert (one.reason, one.is_problem, dict(one.about)["replica"]) == ("REPLICA_DAMAGED", True, "a/2")
    assert one.message == "broker 1 is repairing partition 2 of 'a', now at offset 7"


@pytest.mark.parametrize(
    ("ages_ms", "unchecked_ms", "interval_ms", "reasons"),
    [
        ([0, 0, 25 * HOUR_MS], 2 * WEEK_MS, WEEK_MS, []),
        ([0, 0, 23 * HOUR_MS], 9 * WEEK_MS, 0, ["DISK_FAILING"]),
        ([], 3 * WEEK_MS, WEEK_MS, ["STORE_UNCHECKED"]),
        ([], 60_000, 1_000, []),
    ],
)
def test_warnings(ages_ms: list[int], unchecked_ms: int, interval_ms: int, reasons: list[str]) -> None:
    assert [one.reason for one in of_wear(1, ages_ms, unchecked_ms, interval_ms)] == reasons
