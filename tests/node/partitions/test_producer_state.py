"""A leader reads its producers in threads, and keeps a limited number of them in memory."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

from penstock.node.partitions import producer_state
from penstock.node.partitions.producer_state import ProducerStateManager
from penstock.protocol.batch import request_stamp
from penstock.storage import LogBatch, TransactionEnd
from penstock.storage.producers import ACCEPT, DuplicateBatch, ProducerState, advance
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
