"""A leader may hear late that a topic is being restored. What it refuses for good is told soon."""

import random
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.backup.calls import leader_caller
from penstock.backup.calls.leader_caller import LATE_MS, LeaderCaller
from penstock.backup.calls.log_writer import RestoreLogWriter
from penstock.client import TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.backup_service_pb2 import RestoreBatchesResponse

TIMEOUT_MS = 600_000


class Clock:
    """Time passes only while somebody sleeps."""

    def __init__(self) -> None:
        self.now = 0.0

    def monotonic_ms(self) -> float:
        return self.now

    async def sleep_ms(self, duration_ms: float) -> None:
        self.now += duration_ms


@pytest.mark.parametrize(("knows_at_ms", "is_written"), [(LATE_MS // 2, True), (TIMEOUT_MS // 2, False)])
async def test_a_refusal_is_final_when_the_leader_must_know(
    monkeypatch: pytest.MonkeyPatch, knows_at_ms: int, is_written: bool
) -> None:
    clock = Clock()

    async def attempt(*_: object) -> RestoreBatchesResponse:
        if clock.now < knows_at_ms:
            raise PenstockError(Reason.INVALID_ARGUMENT, "it is not being restored from this backup")
        return RestoreBatchesResponse(log_end_offset=7)

    async def refreshed(*_: object) -> None:
        pass

    monkeypatch.setattr(LeaderCaller, "_attempt", attempt)
    monkeypatch.setattr(leader_caller, "refresh_leaders", refreshed)
    session: Any = SimpleNamespace(clock=clock, rng=random.Random(1))
    writer = RestoreLogWriter(session, TopicPartition("orders", 0), (b"", "backup"), TIMEOUT_MS)
    if is_written:
        assert await writer.write([]) == 7
    else:
        with pytest.raises(PenstockError, match="not being restored"):
            await writer.write([])
        assert clock.now < 2 * LATE_MS
