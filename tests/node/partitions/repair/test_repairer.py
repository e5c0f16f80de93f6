"""When the repairer and those who wait for it wake up, and what it calls lost. Without a store or other nodes."""

import asyncio
from unittest import mock

import grpc
import pytest

from penstock.node.partitions.repair import copier, repairer
from penstock.node.partitions.repair.copier import NO_COPY, NoCopyError
from penstock.node.partitions.repair.repairer import LAST_PAUSE_MS, READER_WAIT_MS, Damage, Repairer
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError
from penstock.storage import DamagedBlockError, PartitionKey
from tests.node.services.records.test_publish_fates import in_virtual_time

pytestmark = pytest.mark.long

KEY = PartitionKey(b"t" * 16, 0)
ERROR = mock.Mock(DamagedBlockError, key=KEY, start=0, end=10, segment=0)
DAMAGE = Damage(KEY, 0, 10, "a file", "a wrong checksum")


@pytest.fixture(autouse=True)
def _virtual_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repairer, "monotonic_ms", lambda: round(loop_s() * 1000))


def repairer_of(partition: mock.Mock | None) -> Repairer:
    return Repairer(mock.Mock(find=lambda _: partition), mock.Mock(), mock.Mock(), mock.Mock())


def test_the_timeout_of_one_reader_leaves_another_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """A reader that never waits again would keep the event loop from running. Here it runs out of answers instead."""
    monkeypatch.setattr(repairer._DamagedLog, "damage_at", mock.Mock(side_effect=[DAMAGE] * 20))
    monkeypatch.setattr(Repairer, "on_damage", lambda self, error: self._logs.setdefault(KEY, repairer._DamagedLog()))

    async def waited_ms(repairs: Repairer, after_s: float) -> int:
        await asyncio.sleep(after_s)
        began_s = loop_s()
        with pytest.raises(PenstockError):
            await repairs.until_repaired(ERROR)
        return round((loop_s() - began_s) * 1000)

    async def scene() -> list[int]:
        repairs = repairer_of(None)
        return list(await asyncio.gather(waited_ms(repairs, 0.0), waited_ms(repairs, 1.0)))

    assert in_virtual_time(scene()) == [READER_WAIT_MS] * 2


def test_rule_76_a_blocked_truncation_ends_the_pause_once_in_each_epoch(monkeypatch: pytest.MonkeyPatch) -> None:
    """A follower that is elected before its pause ends could never ask for a seed."""
    rounds: list[float] = []

    async def repairs_nothing(_self, _partition, _log, damaged, _copier) -> bool:
        rounds.append(loop_s())
        damaged.know(DAMAGE)
        damaged.reported.clear()
        return False

    monkeypatch.setattr(Repairer, "_round", repairs_nothing)
    monkeypatch.setattr(Repairer, "_copier", mock.Mock())

    async def scene() -> list[int]:
        partition = mock.Mock(high_watermark=DAMAGE.end, shell=mock.Mock(blocked_cut=None))
        repairs, counts = repairer_of(partition), []
        repairs.on_damage(ERROR)
        await asyncio.sleep(LAST_PAUSE_MS / 1000)  # the longest pause has just begun
        for partition.leader_epoch, partition.shell.blocked_cut in ((1, None), (2, 5), (2, 5), (3, 5)):
            rounds.clear()
            repairs.tick(0)
            await asyncio.sleep(0.1)
            counts.append(len(rounds))
        await repairs.close()
        return counts

    assert in_virtual_time(scene()) == [0, 1, 0, 1]


@pytest.mark.parametrize(("disk_s", "link_s", "is_repaired"), [(0, 45, True), (1_000, 0, False)])
def test_a_slow_link_is_waited_for_but_a_disk_that_hangs_is_not(monkeypatch, disk_s, link_s, is_repaired) -> None:
    """45 s is what a batch of the default maximum size takes at 200 kB a second."""
    waits_s, answers = [], []

    async def read_remote(_channel, request, timeout_s):
        needed_s = disk_s if request.only_checks else disk_s + link_s
        waits_s.append(min(needed_s, timeout_s))
        await asyncio.sleep(waits_s[-1])
        if needed_s > timeout_s:
            raise grpc.aio.AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED, grpc.aio.Metadata(), grpc.aio.Metadata())
        return mock.Mock(batches=[])

    async def asks(_self, _partition, _log, damaged, copying) -> bool:
        answers.append(await copying._ask(2, 0, 10))
        damaged.known = [] if answers[-1] else [DAMAGE]
        damaged.reported.clear()
        return bool(answers[-1])

    monkeypatch.setattr(copier, "read_remote", read_remote)
    monkeypatch.setattr(Repairer, "_round", asks)
    monkeypatch.setattr(Repairer, "_channel_if_up", mock.Mock())

    async def scene() -> None:
        repairs = repairer_of(mock.Mock(high_watermark=DAMAGE.end, shell=mock.Mock(log=mock.Mock(key=KEY))))
        repairs._replicas.unfit = ()
        repairs._image().partition.return_value = mock.Mock(replicas=(2,), isr=(2,))
        repairs.on_damage(ERROR)
        await asyncio.sleep(90)
        await repairs.close()

    in_virtual_time(scene())
    if is_repaired:
        assert [bool(answer) for answer in answers] == [False, True]
    else:
        assert len(answers) > 2
        assert max(waits_s) <= (repairer.TIMEOUT_MS + LAST_PAUSE_MS) / 1000


@pytest.mark.parametrize(
    ("high_watermark", "expected"),
    [(6, [(0, 6, False), (6, 10, True)]), (4, [(0, 6, False), (6, 10, True)]), (7, [(0, 10, True)])],
)
async def test_committed_records_are_not_lost_because_the_uncommitted_end_of_their_block_is(
    monkeypatch: pytest.MonkeyPatch, high_watermark: int, expected: list[tuple[int, int, bool]]
) -> None:
    """The other replicas have the block up to offset 5."""
    error = DamagedBlockError(KEY, 0, 10, 1, "a wrong checksum")
    monkeypatch.setattr(repairer, "read_range", lambda *_: mock.Mock(batches=[], damage=error))
    copying = mock.Mock(repair=mock.AsyncMock(side_effect=NoCopyError(6, 10, {2: NO_COPY, 3: NO_COPY}, None)))
    partition, damaged = mock.Mock(high_watermark=high_watermark), repairer._DamagedLog(unchecked={0: 10})
    await repairer_of(partition)._step(partition, mock.Mock(key=KEY), damaged, copying, set())
    assert [(each.start, each.end, each.is_lost) for each in damaged.known] == expected
