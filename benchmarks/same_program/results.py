"""The results of a run, and their file."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Self


@dataclass(frozen=True, slots=True)
class Turn:
    """One system's turn in one round."""

    system: str
    round_number: int
    count: int = 0
    seconds: float = 0.0
    latency_ms: float | None = None
    servers_cpu_s: float = 0.0
    """This and the next two are of the program's whole run, with its start and end."""
    client_cpu_s: float = 0.0
    resting_cpu_s: float = 0.0
    """Of the other systems' servers."""
    compiling_share: float = 0.0
    """The share of `servers_cpu_s` that the JVMs' compilers took."""
    error: str = ""
    """Why the turn failed. It then has no statistics."""

    @property
    def speed(self) -> float:
        """What is compared: the rate, or the inverse of the latency."""
        return self.count / self.seconds if self.latency_ms is None else 1 / self.latency_ms


@dataclass(slots=True)
class RowResult:
    """All measured turns of a row."""

    name: str
    title: str
    turns: list[Turn] = field(default_factory=list)
    seconds: float = 0.0
    """How long the row took, with all that is not measured."""


@dataclass(slots=True)
class Results:
    """A run."""

    machine: dict[str, Any]
    settings: dict[str, Any]
    """The scale, the baseline's commit, Kafka's version and its warm-up."""
    rows: list[RowResult] = field(default_factory=list)

    def save(self, path: Path, summary: object) -> None:
        """Replace the file. `summary` is for other readers: `load` ignores it."""
        unfinished = path.with_name(f"{path.name}.new")
        unfinished.write_text(json.dumps({"summary": summary, **asdict(self)}, indent=1))
        unfinished.replace(path)

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a file. Raises OSError, ValueError."""
        try:
            stored = json.loads(path.read_text())
            rows = [RowResult(**row | {"turns": [Turn(**turn) for turn in row["turns"]]}) for row in stored["rows"]]
            return cls(stored["machine"], stored["settings"], rows)
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError(f"{path} has no results of this benchmark") from error
