"""The result of checking a history: valid, invalid or unknown, and why. Can be converted to and from JSON."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, NamedTuple, Self


class Operation(NamedTuple):
    """One operation that an anomaly concerns."""

    name: str
    """Where to find it in the history: "op 17: send" or "line 240: poll"."""
    began: float
    ended: float | None
    """None if the operation never ended."""


@dataclass(frozen=True, slots=True)
class Anomaly:
    """Something that must never happen."""

    kind: str
    message: str
    """A description with values, offsets and processes."""
    topic: str | None = None
    partition: int | None = None
    operations: tuple[Operation, ...] = ()

    @classmethod
    def from_json(cls, found: Mapping[str, Any]) -> Self:
        """Create it from the result of `to_json`."""
        operations = tuple(Operation(*one) for one in found["operations"])
        return cls(found["kind"], found["message"], found["topic"], found["partition"], operations)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The verdict about a run."""

    valid: bool | None
    """None if the verdict is unknown, for `reasons`. An anomaly makes it False, whatever else is unknown."""
    anomalies: tuple[Anomaly, ...] = ()
    """The first few anomalies of each kind (check.EXAMPLES)."""
    found: Mapping[str, int] = field(default_factory=dict)
    """How many anomalies of each kind there are, including those that are not listed."""
    allowed: Mapping[str, int] = field(default_factory=dict)
    """How often each kind of allowed event occurred."""
    counts: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    """Operations by function and outcome (ok, fail, info). Those without completion count as info."""
    reasons: tuple[str, ...] = ()
    """Why the verdict is unknown."""

    @property
    def exit_code(self) -> int:
        """The program's exit code: 0 valid, 1 invalid, 3 unknown."""
        return 3 if self.valid is None else int(not self.valid)

    def to_json(self) -> dict[str, Any]:
        """Return the verdict as data for JSON."""
        return {
            "valid": self.valid,
            "reasons": list(self.reasons),
            "found": dict(self.found),
            "allowed": dict(self.allowed),
            "counts": {function: dict(kinds) for function, kinds in self.counts.items()},
            "anomalies": [_plain(anomaly) for anomaly in self.anomalies],
        }

    @classmethod
    def from_json(cls, found: Mapping[str, Any]) -> Self:
        """Create it from the result of `to_json`. Raises KeyError, TypeError for other data."""
        anomalies = tuple(Anomaly.from_json(one) for one in found["anomalies"])
        reasons = tuple(found["reasons"])
        return cls(found["valid"], anomalies, found["found"], found["allowed"], found["counts"], reasons)


def _plain(anomaly: Anomaly) -> dict[str, Any]:
    plain = asdict(anomaly)
    plain["operations"] = [list(operation) for operation in anomaly.operations]
    return plain
