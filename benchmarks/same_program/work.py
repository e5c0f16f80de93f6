"""What a program is asked to do in a turn, and what it reports. Pure."""

from dataclasses import dataclass

TIMEOUT_S = 60.0
"""The longest wait for a server."""


class TurnError(Exception):
    """A program failed, or has not done its work."""


@dataclass(frozen=True, slots=True)
class Work:
    """The arguments of a program."""

    bootstrap: str
    name: str
    """New for each run: the id of its group, its transactions or its application."""
    topic: str
    partitions: int
    count: int
    """How many records to write or read, or how many transactions to commit."""


@dataclass(frozen=True, slots=True)
class Done:
    """The measured part of a program's run."""

    count: int
    seconds: float
    latency_ms: float | None = None
    """Only if the row compares latencies."""


def require(done: int, wanted: int, what: str) -> None:
    """Raise TurnError if less was done than wanted."""
    if done < wanted:
        raise TurnError(f"only {done} of {wanted} {what}")
