"""Measures the producers' latency in a chaos run, before the first fault and during faults. Pure."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from penstock.chaos.measure.judged import GRACE_S
from penstock.chaos.measure.series import percentile
from penstock.chaos.measure.windows import Fault
from penstock.chaos.measure.writes import WRITES, Outcome, Writes

SETTLING_S = 3.0
"""Time at the beginning of the load that does not count: clients connect."""
_SEND = WRITES.index("send")


@dataclass(frozen=True, slots=True)
class Waits:
    """The times from sending a record to its acknowledgement, in ms. They are None if nothing was sent."""

    p50_ms: float | None
    p99_ms: float | None


@dataclass(frozen=True, slots=True)
class Latency:
    """The latencies of sends, grouped by the time at which the records were sent."""

    before: Waits
    during: Waits
    recovered: Waits
    """Like `during`, without the first GRACE_S of each fault, in which clients may wait for new leaders."""

    def to_json(self) -> dict[str, Any]:
        """Return the fields."""
        return asdict(self)


def latency_of(writes: Writes, load: tuple[float, float], faults: Sequence[Fault]) -> Latency:
    """Measure the acknowledged sends."""
    active = [fault for fault in faults if fault.injected is not None]
    spans = [(fault.inject, min(fault.healed, load[1])) for fault in active]
    recovered = [
        (fault.injected + GRACE_S, min(fault.healed, load[1])) for fault in active if fault.injected is not None
    ]
    first_fault_s = min((start for start, _ in spans), default=load[1])
    sends = _sends(writes)
    return Latency(*(_waits(sends, part) for part in ([(load[0] + SETTLING_S, first_fault_s)], spans, recovered)))


def _sends(writes: Writes) -> list[tuple[float, float]]:
    """Return when each record was sent, and how long it took, in ms."""
    rows = zip(writes.f, writes.outcome, writes.invoked, writes.completed, strict=True)
    return [
        (invoked, (completed - invoked) * 1000)
        for f, outcome, invoked, completed in rows
        if f == _SEND and outcome == Outcome.ACKED
    ]


def _waits(sends: Sequence[tuple[float, float]], spans: Sequence[tuple[float, float]]) -> Waits:
    waits_ms = sorted(wait_ms for sent, wait_ms in sends if any(start <= sent < end for start, end in spans))
    return Waits(*(round(percentile(waits_ms, percent), 1) for percent in (50, 99))) if waits_ms else Waits(None, None)
