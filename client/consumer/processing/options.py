"""The settings of `Consumer.process`, and their checks. Units are in the names."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

from penstock.client.checks import between, invalid, one_of
from penstock.client.consumer.processing.policies import DeadLetter, Policy, Retry, Skip, Stop
from penstock.client.records import Record

type Handler = Callable[[Any], object]
"""A function that is called with a record, or with the result of `parse`. A coroutine function runs on the event loop,
any other in a thread. When it returns, the record is done. Its result is ignored."""
type Parse = Callable[[Record], object]


STOP = Stop()
"""The default policy for a record that fails, except with a queue."""
MAX_TIMEOUT_MS = 7 * 86_400_000
CLEANUP_MS = 1_500
"""After `stop_timeout_ms`, cancelled handlers get this long to end, and the last settlements of jobs as long again."""


@dataclass(frozen=True, slots=True)
class ProcessConfig:
    """The settings of process(), checked. `Consumer.process` explains them; a test compares the defaults."""

    concurrency: int = 8
    parse: Parse | None = None
    on_failure: Policy | None = None
    max_in_flight: int = 1000
    commit_interval_ms: int = 1000
    keyless: Literal["partition", "any"] = "partition"
    cancel_lost: bool = True
    tracing: bool = False
    job_timeout_ms: int | None = None
    stop_timeout_ms: int | None = None
    context: Literal["call", "worker"] = "call"
    alter_queue: bool = False

    def __post_init__(self) -> None:
        """Refuse what cannot work."""
        between("concurrency", self.concurrency, 1, 10_000)
        between("max_in_flight", self.max_in_flight, 1, 1_000_000)
        between("commit_interval_ms", self.commit_interval_ms, 1, 1 << 31)
        one_of("keyless", self.keyless, ("partition", "any"))
        one_of("context", self.context, ("call", "worker"))
        if self.job_timeout_ms is not None:
            between("job_timeout_ms", self.job_timeout_ms, 100, MAX_TIMEOUT_MS)
        if self.stop_timeout_ms is not None:
            between("stop_timeout_ms", self.stop_timeout_ms, 0, MAX_TIMEOUT_MS)
        if not isinstance(self.on_failure, Stop | Skip | Retry | DeadLetter | None):
            raise invalid(f"on_failure is {self.on_failure!r}, not Stop(), Skip(), Retry(...) or DeadLetter(topic)")
        if self.parse is not None and inspect.iscoroutinefunction(self.parse):
            raise invalid("parse is a coroutine function: await in the handler instead")
