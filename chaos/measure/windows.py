"""Reads from the history of a chaos run when each fault was active, and which faults overlap. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from math import inf
from typing import Any

from penstock.chaos.history import Entry


class Status(StrEnum):
    """How a fault ended."""

    HEALED = "healed"
    OPEN = "open"
    """Injected, but not healed when the history ended."""
    FAILED = "failed"
    """Could not be injected or healed."""
    SKIPPED = "skipped"
    """Not possible here."""


@dataclass(frozen=True, slots=True)
class Fault:
    """One injection. Times are in seconds since the run began."""

    id: Any
    fault: str
    status: Status
    detail: str
    """A description, or the reason if it failed or was skipped."""
    inject: float
    """When its injection began, or when it was skipped."""
    injected: float | None
    healed: float
    """When it was healed; inf if it was not."""
    params: dict[str, Any] = field(default_factory=dict)
    nodes: tuple[int, ...] = ()
    no_majority_from: float | None = None
    """Since when there was no majority with min_insync replicas, or None if there always was one."""
    cut_hosts: tuple[str, ...] = ()
    hit: bool | None = None
    evidence: str = ""
    unrepaired: str = ""

    def overlaps(self, other: Fault) -> bool:
        """Whether both were active at the same time."""
        return self.inject < other.healed and other.inject < self.healed


@dataclass(frozen=True, slots=True)
class Episode:
    """Overlapping faults, which count as one."""

    start: float
    healed: float
    faults: tuple[Fault, ...]


class Faults:
    """Collects the entries of each fault. If a phase is repeated, its first time and its last contents count."""

    def __init__(self) -> None:
        self._phases: dict[Any, dict[str, Entry]] = {}
        self._no_majority: dict[Any, float] = {}

    def feed(self, entry: Entry) -> None:
        """Add an entry whose `f` is `fault`."""
        phases = self._phases.setdefault(entry["id"], {})
        earlier = phases.get(entry["phase"])
        phases[entry["phase"]] = entry if earlier is None else entry | {"time": earlier["time"]}
        if entry.get("majority") is False:
            self._no_majority.setdefault(entry["id"], entry["time"])

    def result(self) -> tuple[Fault, ...]:
        """Return the faults in the order of their injection."""
        faults = (_fault(phases, self._no_majority.get(number)) for number, phases in self._phases.items())
        return tuple(sorted(faults, key=lambda fault: fault.inject))


def episodes(faults: Iterable[Fault]) -> list[Episode]:
    """Group overlapping faults, without those that were never active. `faults` must be in the order of injection."""
    groups: list[Episode] = []
    for fault in faults:
        if fault.status is Status.SKIPPED:
            continue
        if groups and fault.inject < groups[-1].healed:
            last = groups.pop()
            groups.append(Episode(last.start, max(last.healed, fault.healed), (*last.faults, fault)))
        else:
            groups.append(Episode(fault.inject, fault.healed, (fault,)))
    return groups


def _fault(phases: dict[str, Entry], no_majority_from: float | None) -> Fault:
    status = _status(phases)
    merged: Entry = {}
    for entry in phases.values():
        merged |= {name: value for name, value in entry.items() if value is not None}
    injected = phases.get("injected")
    return Fault(
        id=merged["id"],
        fault=str(merged.get("fault", "")),
        status=status,
        detail=_detail(phases, status),
        inject=min(entry["time"] for entry in phases.values()),
        injected=None if injected is None else injected["time"],
        healed=_end(phases, status),
        params=merged.get("params") or {},
        nodes=tuple(merged.get("nodes", ())),
        no_majority_from=no_majority_from,
        cut_hosts=tuple(merged.get("cut_hosts", ())),
        hit=merged.get("hit"),
        evidence=str(merged.get("evidence", "")),
        unrepaired=str(merged.get("unrepaired", "")),
    )


def _status(phases: dict[str, Entry]) -> Status:
    for phase, status in (("skipped", Status.SKIPPED), ("failed", Status.FAILED), ("healed", Status.HEALED)):
        if phase in phases:
            return status
    return Status.OPEN


def _detail(phases: dict[str, Entry], status: Status) -> str:
    """Return why the fault failed or was skipped, or else what was done."""
    for phase in (str(status), "injected", "inject") if status in _NOT_DONE else ("injected", "inject", "healed"):
        if phases.get(phase, {}).get("detail"):
            return str(phases[phase]["detail"])
    return ""


_NOT_DONE = (Status.SKIPPED, Status.FAILED)


def _end(phases: dict[str, Entry], status: Status) -> float:
    """Return when it ended. After failed healing it is still active until healing succeeds."""
    if "healed" in phases:
        return float(phases["healed"]["time"])
    if status is Status.SKIPPED or (status is Status.FAILED and "injected" not in phases):
        return float(phases[str(status)]["time"])
    return inf
