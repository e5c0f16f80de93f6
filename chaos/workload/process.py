"""The base of all clients of a chaos run: a name in the history, a random generator, and how outcomes are recorded.

As in Jepsen, a "process" is one logical client, and a write is an `invoke` that ends as `ok`, `fail` or `info`
(unknown). An "incarnation" is the number at the end of a process's name.

Invariants: an `invoke` is recorded before the client gets the operation. A `fail` is recorded only for an error after
which the operation certainly had no effect, by the client's contract. After an `info` the process continues as its next
incarnation, with the same client object; operations in flight are completed under the former name. So one client object
got all operations of an incarnation in the order of their invokes, and before the first of them became unknown. A new
client object for writes needs a new incarnation (`next_life`).
"""

import asyncio
import random
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from penstock.chaos.history import Recorder
from penstock.chaos.workload.options import Access, WorkloadOptions
from penstock.client import (
    ClientClosedError,
    ExpectedOffsetMismatchError,
    InvalidRequestError,
    OutcomeUnknownError,
    PenstockError,
    TopicExistsError,
    TopicPartition,
    UnknownTopicError,
)
from penstock.client.errors import is_unknown

MESSAGE_CHARS = 240
"""Longest error message in the history."""

REFUSALS = (ExpectedOffsetMismatchError, InvalidRequestError, TopicExistsError, UnknownTopicError)


class WorkloadError(Exception):
    """The workload has failed, or a client broke its contract, so the run proves nothing. The message says why."""


class FinalReadError(Exception):
    """The final reading was not completed in time; the message says what is missing and why."""


@dataclass(slots=True)
class Progress:
    """Counts for progress messages."""

    acked: int = 0
    """Acknowledged writes. Each record of a sender counts."""
    refused: int = 0
    """Writes that a healthy cluster refuses too: another client took the expected offset."""
    failed: int = 0
    unknown: int = 0
    skipped: int = 0
    """Due records that were not sent because too many were in flight."""
    read: int = 0
    """Records that readers have read."""

    def __str__(self) -> str:
        text = f"{self.acked} acknowledged, {self.read} read"
        rare = {"refused": self.refused, "failed": self.failed, "unknown": self.unknown, "not sent": self.skipped}
        return ", ".join([text, *(f"{count} {what}" for what, count in rare.items() if count)])


@dataclass(slots=True)
class Common:
    """Shared by all processes of one workload."""

    recorder: Recorder
    options: WorkloadOptions
    seed: int
    progress: Progress = field(default_factory=Progress)
    written: dict[TopicPartition, int] = field(default_factory=dict)
    """For each partition that was written to, the offset after the last acknowledged record."""
    stopping: asyncio.Event = field(default_factory=asyncio.Event)
    settled: asyncio.Event = field(default_factory=asyncio.Event)
    """Set after `stopping`, when nobody writes any more."""
    is_sound: bool = False
    """Valid when `settled` is set: all faults are healed and the cluster is healthy."""
    faults: list[str] = field(default_factory=list)
    """Errors of the workload or its clients, not injected faults."""
    patience_s: float = 30.0
    """How long operations in flight may take when the workload stops."""

    def fault(self, message: str) -> None:
        """Record an error of the workload or a client. `Workload.stop` raises the first one."""
        self.faults.append(message)

    def topic(self, name: str) -> str:
        """Return a topic's name in this run."""
        return self.options.prefix + name

    def partitions(self, topics: tuple[str, ...]) -> list[TopicPartition]:
        """Return the partitions of planned topics."""
        return [
            TopicPartition(self.topic(plan.name), index)
            for plan in self.options.topics
            if plan.name in topics
            for index in range(plan.partitions)
        ]

    def droppers(self) -> set[str]:
        """Return the names of topics that delete records."""
        return {self.topic(plan.name) for plan in self.options.topics if plan.drops}

    def wrote(self, partition: TopicPartition) -> None:
        """Note that a write to the partition is about to begin."""
        self.written.setdefault(partition, 0)

    def acknowledged(self, partition: TopicPartition, last_offset: int) -> None:
        """Note that everything up to this offset is acknowledged."""
        if self.written[partition] <= last_offset:
            self.written[partition] = last_offset + 1


class Pending(NamedTuple):
    """A write in progress."""

    op: int
    process: str
    f: str


class Process:
    """One client process. Subclasses do their work in `run`, until `stopping`."""

    def __init__(self, common: Common, host: str, role: str, number: int, access: Access) -> None:
        self.common = common
        self.recorder = common.recorder
        self.progress = common.progress
        self.access = access
        self.label = f"{host}/{role}{number}"
        self.rng = random.Random(f"{common.seed} {self.label}")  # noqa: S311 - repeatable, not secret
        self.incarnation = 0
        self.name = f"{self.label}.0"

    async def run(self) -> None:
        """Work until the workload stops. No operation is in flight when this returns. Raises WorkloadError."""
        raise NotImplementedError

    @property
    def is_stopping(self) -> bool:
        """Whether no new operations may begin."""
        return self.common.stopping.is_set()

    async def pause(self, seconds: float) -> bool:
        """Wait this long. Returns False early if the workload stops."""
        if self.is_stopping:
            return False
        try:
            async with asyncio.timeout(max(0.0, seconds)):
                await self.common.stopping.wait()
        except TimeoutError:
            return True
        return False

    def soon(self, mean_s: float | None) -> float:
        """Draw a time of the run's clock, on average `mean_s` from now. If `mean_s` is None, that time never comes."""
        return float("inf") if mean_s is None else self.recorder.now() + self.rng.uniform(0.5, 1.5) * mean_s

    def next_life(self) -> None:
        """Continue as the next incarnation."""
        self.incarnation += 1
        self.name = f"{self.label}.{self.incarnation}"

    # -- writes

    def invoke(self, f: str, **fields: Any) -> Pending:
        """Record the start of a write. Pass it to the client right after this, before the next `invoke`."""
        return Pending(self.recorder.invoke(self.name, f, **fields), self.name, f)

    def ok(self, pending: Pending, **fields: Any) -> None:
        """Record a success."""
        self.progress.acked += 1
        self.recorder.complete(pending.op, pending.process, "ok", pending.f, **fields)

    def refused(self, pending: Pending, error: PenstockError) -> None:
        """Record an error, as `fail` or as an unknown outcome, depending on what it means.

        If a record was not sent because the client was closed, the error's class is recorded: no node refused it.
        """
        name = type(error).__name__ if isinstance(error, ClientClosedError) else error.reason.name
        if is_unknown(error) or isinstance(error, OutcomeUnknownError):
            self.unknown(pending, name, error.message)
            return
        if isinstance(error, REFUSALS):
            self.progress.refused += 1
        else:
            self.progress.failed += 1
        self._complete(pending, "fail", name, error.message)

    def failed(self, pending: Pending, error: str, message: str) -> None:
        """Record an operation that certainly had no effect."""
        self.progress.failed += 1
        self._complete(pending, "fail", error, message)

    def unknown(self, pending: Pending, error: str, message: str, **fields: Any) -> None:
        """Record an unknown outcome."""
        self.progress.unknown += 1
        self._complete(pending, "info", error, message, **fields)
        if pending.process == self.name:
            self.next_life()

    def _complete(self, pending: Pending, kind: str, error: str, message: str, **fields: Any) -> None:
        self.recorder.complete(
            pending.op, pending.process, kind, pending.f, error=error, message=message[:MESSAGE_CHARS], **fields
        )
