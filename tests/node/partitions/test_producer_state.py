"""A leader reads its producers in threads, and keeps a limited number of them in memory."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

from penstock.node.partitions import producer_state
from penstock.node.partitions.producer_state import ProducerStateManager
from penstock.protocol.batch import ProducerStamp, request_stamp
from penstock.storage import LogBatch, TransactionEnd
from penstock.storage.producers import ACCEPT, DuplicateBatch, ProducerState, SequenceRefusal, advance
from tests.storage.support import batch

KEPT = 2
END = TransactionEnd(0, True, 4)  # noqa: FBT003  a NamedTuple


class Leader:
    """Its log has what `store` was called with."""

    def __init__(self) -> None:
        self.log: dict[int, ProducerState] = {}
        self.readers: list[threading.Thread] = []
        self.producers = ProducerStateManager(self._load, self._load_end)

    def _load(self, producer_id: int) -> ProducerState | None:
        self.readers.append(threading.current_thread())
        return self.log.get(producer_id)

    def _load_end(self, _: int) -> TransactionEnd:
        self.readers.append(threading.current_thread())
        return END

    def store(self, stored: LogBatch) -> None:
        self.log[stored.header.producer_id] = advance(None, stored.header, stored.base_offset, 0)
        self.producers.durable_end = stored.last_offset + 1

    def append(self, offset: int) -> None:
        self.producers.note(request(offset), offset)
        self.store(request(offset))


def request(offset: int) -> LogBatch:
    return batch(offset, stamp=request_stamp(f"r{offset}"))


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch) -> Leader:
    monkeypatch.setattr(producer_state, "PRODUCERS_IN_MEMORY", KEPT)
    return Leader()


async def test_what_was_recalled_is_not_read_on_the_loop(leader: Leader) -> None:
    old, new = request(0).header, request(1).header
    leader.store(request(0))
    await asyncio.gather(*(leader.producers.recall(header.producer_id, with_end=True) for header in (old, new, new)))
    assert (leader.producers.check(old), leader.producers.check(new)) == (DuplicateBatch(0, 0), ACCEPT)
    assert leader.producers.last_end(old.producer_id) == END
    assert threading.current_thread() not in leader.readers


class Reads:
    """Stands for the threads. A read ends when `end_next` is called."""

    def __init__(self) -> None:
        self.begun: asyncio.Queue[asyncio.Event] = asyncio.Queue()

    async def in_thread(self, kind: object, read: Callable[[], Any], key: object) -> Any:
        may_end = asyncio.Event()
        self.begun.put_nowait(may_end)
        await may_end.wait()
        return read()

    async def end_next(self) -> None:
        (await self.begun.get()).set()


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> Reads:
    reads = Reads()
    monkeypatch.setattr(producer_state, "in_thread", reads.in_thread)
    return reads


async def test_callers_that_come_during_a_read_share_the_next_one(reads: Reads) -> None:
    leader = Leader()
    leader.store(request(7))
    recalls = asyncio.gather(*(leader.producers.recall(request(at).header.producer_id) for at in range(20)))
    await reads.end_next()
    await reads.end_next()
    await recalls
    assert leader.producers.check(request(7).header) == DuplicateBatch(7, 7)
    assert len(leader.readers) == 20


async def test_callers_that_leave_take_only_their_own_producers_out_of_a_read(reads: Reads) -> None:
    leader = Leader()
    reader, leaving, staying = (asyncio.create_task(leader.producers.recall(producer_id)) for producer_id in range(3))
    await reads.begun.get()
    leaving.cancel()
    reader.cancel()
    await reads.end_next()
    await staying
    assert (list(leader.producers._states), leader.producers._wanted) == ([2], {})


@pytest.mark.parametrize("then", ["nothing", "others displace it", "the role changes"])
async def test_rule_14_a_read_that_an_append_has_overtaken_hides_no_duplicate(
    leader: Leader, then: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def overtaken(kind: object, read: Callable[[], Any], key: object) -> Any:
        found = read()
        if not leader.log:
            for offset in range(1 + 2 * KEPT * (then == "others displace it")):
                leader.append(offset)
            if then == "the role changes":
                leader.producers.clear()
        return found

    monkeypatch.setattr("penstock.node.partitions.producer_state.in_thread", overtaken)
    await leader.producers.recall(request(0).header.producer_id)
    assert leader.producers.check(request(0).header) == DuplicateBatch(0, 0)


def test_duplicates_alone_do_not_fill_the_memory(leader: Leader) -> None:
    for offset in range(20):
        leader.append(offset)
    for offset in range(20):
        assert leader.producers.check(request(offset).header) == DuplicateBatch(offset, offset)
    assert len(leader.producers._states) <= KEPT + 1


def test_rule_25_the_fence_that_is_forgotten_is_the_one_that_was_used_longest_ago(leader: Leader) -> None:
    for producer_id, epoch in ((1, 1), (2, 1), (1, 2), (3, 1)):
        assert leader.producers.fence(producer_id, epoch)
    assert not leader.producers.fence(1, 1)
    assert leader.producers.check(batch(0, stamp=ProducerStamp(1, 1, 0)).header) is SequenceRefusal.FENCED
    assert len(leader.producers._fences) == KEPT
