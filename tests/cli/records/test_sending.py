"""When `penstock produce` stops reading, and where it says to go on."""

import asyncio
from collections.abc import Iterator
from typing import Any, cast

import pytest

from penstock.cli.records.produce import MAX_FAILURES, ConsoleProducer, ProduceDestination
from penstock.client import Delivery, PenstockError
from penstock.client.tasks import TURNS
from penstock.client.text.entries import ENTRIES_A_BATCH, InputError, InputProgress, InputRecord
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long


class Refusing:
    """A producer and its settings, without a cluster. Refuses every record whose value is `no`."""

    def __init__(self, *_: object, **__: object) -> None:
        pass

    async def __aenter__(self) -> Refusing:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def check_cluster(self, _then=None) -> None:
        pass

    def servers(self) -> str:
        return ""

    async def flush(self) -> None:
        pass

    def must_wait(self) -> bool:
        return False

    def send_nowait(self, _: str, value: bytes, **options: Any) -> None:
        if value == b"no":
            raise PenstockError(Reason.UNKNOWN_TOPIC, "refused")
        options["on_delivery"](Delivery("t", 0, 0, 0), None)


@pytest.fixture(autouse=True)
def _producer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.cli.records.produce.Producer", Refusing)


def _sending(entries: Iterator[InputRecord | None], size: int | None = None) -> ConsoleProducer:
    return ConsoleProducer(
        ProduceDestination(cast("Any", Refusing()), "t", None, cast("Any", {})), entries, InputProgress(), size
    )


class Counting(Refusing):
    """Counts how often the event loop runs until everything was sent."""

    runs = 0

    def _run(self) -> None:
        type(self).runs += 1
        self._next = asyncio.get_running_loop().call_soon(self._run)

    async def __aenter__(self) -> Counting:
        self._run()
        return self

    async def flush(self) -> None:
        self._next.cancel()


def test_grpc_is_heard_while_a_large_file_is_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.cli.records.produce.Producer", Counting)
    assert _sending(InputRecord(line, None, b"yes") for line in range(10 * ENTRIES_A_BATCH)).run() is None
    assert Counting.runs >= 10 * TURNS


def test_only_a_file_is_left_after_many_failures() -> None:
    def entries() -> Iterator[InputRecord]:
        return (InputRecord(line, None, b"no" if line > 5 else b"yes") for line in range(1, 5 * MAX_FAILURES))

    stopped = _sending(entries(), size=100).run()
    assert stopped
    assert stopped.position == (6, 6)
    pipe = _sending(entries())
    assert pipe.run() is None
    assert pipe.tally.sent == 5 * MAX_FAILURES - 1


def test_it_goes_on_after_the_last_record_and_not_at_the_wrong_byte() -> None:
    def entries(count: int) -> Iterator[InputRecord]:
        yield from (InputRecord(2 * line, None, b"yes") for line in range(1, count + 1))
        raise InputError(9, "is not UTF-8")

    stopped = _sending(entries(3)).run()
    assert stopped
    assert stopped.position == (7, 4)
    stopped = _sending(entries(0)).run()
    assert stopped
    assert stopped.position is None
