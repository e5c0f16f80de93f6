"""The failure policies of `Consumer.process`, for records whose handler fails or that cannot be parsed. Pure.

`Stop`, `Skip` and `DeadLetter` are final. `Retry` calls the handler again, and one of the others follows if it still
fails.
"""

import traceback
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple, TypeGuard

from penstock.client.checks import shortened
from penstock.client.consumer.callables import check_runs
from penstock.client.consumer.queue.options import QUEUE_BACKOFF_MS, QUEUE_MAX_BACKOFF_MS
from penstock.client.errors import InvalidRequestError
from penstock.client.records import Headers, Record
from penstock.protocol.backoff import doubled, jittered
from penstock.protocol.errors import PortableError
from penstock.protocol.reasons import Reason

MAX_ATTEMPTS = 1_000_000
SHORT_SPAN_MS = 60_000
"""Attempts that end within this time do not outlast an ordinary outage."""


class _Default(int):
    """Stands for a number that the application has left out, and whose default differs for a queue."""


class Failure(NamedTuple):
    """A record that could not be processed, and the cause."""

    record: Record
    error: BaseException
    attempts: int
    """How many times the handler was called. It is 0 if the record could not be parsed."""
    stage: Literal["parse", "handle"]


class HandlerError(PortableError):
    """process() has stopped at a record that failed. The record is not committed.

    The cause is `failure.error`, and also `__cause__`.
    """

    def __init__(self, failure: Failure, message: str = "") -> None:
        record = failure.record
        where = f"{record.topic}-{record.partition} offset {record.offset}"
        what = (
            "cannot be parsed" if failure.stage == "parse" else f"failed in its handler ({failure.attempts} attempts)"
        )
        cause = f"{type(failure.error).__name__}: {_text(failure.error)}"
        super().__init__(f"the record at {where} {what}: {cause}" + (f"; {message}" if message else ""))
        self.failure = failure
        self.record = record


@dataclass(frozen=True, slots=True)
class Stop:
    """The failure policy that ends process() with HandlerError.

    Records that are done are committed. The failed one comes again next time. For a queue's job, the delivery counts.
    """


@dataclass(frozen=True, slots=True)
class DefaultEnd(Stop):
    """Stands for a `then` that the application has left out. It stops a group, and leaves a job to its queue."""


@dataclass(frozen=True, slots=True)
class Skip:
    """The failure policy that counts the record as done.

    The failure is logged and counted, and `on_skip` is called on the event loop.
    """

    on_skip: Callable[[Failure], None] | None = None

    def __post_init__(self) -> None:
        """Refuse a function that would never run."""
        check_runs("on_skip", self.on_skip, is_awaited=False)


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """The failure policy that writes the record to another topic, with the cause in its headers.

    The record counts as done when that is durable.

    `topic` must exist. `producer` is an open Producer with acks "all": an asyncio one for the asyncio consumer, a
    blocking one for the blocking consumer. Without one, process() makes its own. If the record cannot be written,
    process() stops: no record is dropped.

    With a queue, `topic` is a setting of the queue, and the cluster writes the letters: there is no `producer`.
    """

    topic: str
    producer: object | None = None


type End = Stop | Skip | DeadLetter


@dataclass(frozen=True, slots=True)
class Retry:
    """The failure policy that calls the handler up to `attempts` times in total, with waits that double.

    After that `then` follows. Without `then`, it ends as no policy does: a group stops, and a queue's job becomes a
    dead letter while the worker goes on. If `attempts` is left out too, the queue decides when.

    Records of the same key wait meanwhile. Other records, heartbeats and polling go on. There is no second attempt for
    a record that cannot be parsed.

    A queue's job is put back for the wait, and any worker may get it. A worker that dies costs it no attempt.
    Without `backoff_ms`, a job waits 20 s at first, and at most `max_backoff_ms` or else 10 minutes.
    """

    attempts: int = _Default(5)
    backoff_ms: int = _Default(100)
    max_backoff_ms: int = _Default(30_000)
    then: End = field(default_factory=DefaultEnd)

    def __post_init__(self) -> None:
        """Refuse what cannot work."""
        if not 1 <= self.attempts <= MAX_ATTEMPTS:
            raise _invalid(f"attempts is {self.attempts}, not between 1 and {MAX_ATTEMPTS}")
        if not 0 <= self.backoff_ms <= self.max_backoff_ms:
            raise _invalid(f"backoff_ms is {self.backoff_ms}, not between 0 and max_backoff_ms {self.max_backoff_ms}")
        if not isinstance(self.then, (Stop, Skip, DeadLetter)):
            raise _invalid(f"then is {self.then!r}, not Stop(), Skip() or DeadLetter(topic)")


type Policy = Stop | Skip | DeadLetter | Retry


class RetryDecision(NamedTuple):
    """The decision to call the handler again after a wait."""

    delay_ms: int


def decide(policy: Policy, failure: Failure, chance: float) -> RetryDecision | End:
    """Decide what to do. `chance` in [0, 1) varies the wait. SystemExit and KeyboardInterrupt always stop."""
    if isinstance(failure.error, (SystemExit, KeyboardInterrupt)):
        return Stop()
    if not isinstance(policy, Retry):
        return policy
    if failure.stage == "parse" or failure.attempts >= policy.attempts:
        return policy.then
    return RetryDecision(delay_after(policy, failure.attempts, chance))


def delay_after(policy: Policy, attempts: int, chance: float) -> int:
    """Return how many ms a record waits after this many failed attempts."""
    if not isinstance(policy, Retry):
        return 0
    return round(jittered(doubled(policy.backoff_ms, policy.max_backoff_ms, attempts - 1), chance))


def for_queue(policy: Policy | None) -> Policy:
    """Return a policy with the defaults of queues. No policy is the same as `Retry()`."""
    policy = policy or Retry()
    if not isinstance(policy, Retry) or not isinstance(policy.backoff_ms, _Default):
        return policy
    most_ms = QUEUE_MAX_BACKOFF_MS if isinstance(policy.max_backoff_ms, _Default) else policy.max_backoff_ms
    return replace(policy, backoff_ms=min(QUEUE_BACKOFF_MS, most_ms), max_backoff_ms=most_ms)


def names_attempts(policy: Policy) -> TypeGuard[Retry]:
    """Return whether the program has named a number of attempts."""
    return isinstance(policy, Retry) and not isinstance(policy.attempts, _Default)


def is_last_attempt(policy: Policy, attempts: int, max_deliveries: int) -> bool:
    """Return whether the worker gives up a job that has failed so often, because the program has named a number.

    The queue would not: it may have more deliveries, or hold the job's key. A `then` has its turn until the queue's
    `max_deliveries`, since Stop() puts the job back, and a timeout does not ask the policy.
    """
    if not names_attempts(policy):
        return False
    return attempts >= policy.attempts and (isinstance(policy.then, DefaultEnd) or attempts >= max_deliveries)


def unintended_span_ms(policy: Policy | None) -> int | None:
    """Return the longest sum of a group's waits, if it is only seconds although the program has asked for more.

    That happens if it gives only `max_backoff_ms`, which the waits never reach.
    """
    if not isinstance(policy, Retry) or not isinstance(policy.backoff_ms, _Default):
        return None
    if policy.max_backoff_ms <= Retry().max_backoff_ms:
        return None
    span_ms = sum(delay_after(policy, failed, 1.0) for failed in range(1, min(policy.attempts, 30)))
    return span_ms if 0 < span_ms < min(SHORT_SPAN_MS, policy.max_backoff_ms) else None


def end_of(policy: Policy) -> End:
    """Return the policy that follows when nothing is tried again."""
    return policy.then if isinstance(policy, Retry) else policy


def _invalid(message: str) -> InvalidRequestError:
    return InvalidRequestError(Reason.INVALID_ARGUMENT, message)


# ---- The headers of a dead letter: where the record came from, and why it failed.
#
# They are added after the record's own headers. A record that is read from a dead-letter topic and fails again has
# them twice. The last ones belong to the last failure.

PREFIX = "penstock.dead-letter."
MAX_MESSAGE_BYTES = 1024
MAX_STACK_BYTES = 4096


def headers_of(failure: Failure, group: str) -> Headers:
    """Return all headers of the dead letter. Numbers are written in decimal, text in UTF-8."""
    record = failure.record
    header_texts = {
        "topic": record.topic,
        "partition": str(record.partition),
        "offset": str(record.offset),
        "timestamp-ms": str(record.timestamp_ms),
        "group": group,
        "stage": failure.stage,
        "attempts": str(failure.attempts),
        "exception": _name(failure.error),
        "message": shortened(_text(failure.error), MAX_MESSAGE_BYTES),
        "stack": _tail(_stack(failure.error), MAX_STACK_BYTES),
    }
    return [*record.headers, *((PREFIX + name, _encode(text)) for name, text in header_texts.items())]


def reason_of(failure: Failure) -> str:
    """Return what a queue is told of a failure. It becomes the `message` of the dead letter."""
    stage = "it cannot be parsed: " if failure.stage == "parse" else ""
    return shortened(f"{stage}{_name(failure.error)}: {_text(failure.error)}", MAX_MESSAGE_BYTES)


def _name(error: BaseException) -> str:
    kind = type(error)
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def _text(error: BaseException) -> str:
    """Return an exception's message. It is the application's code that makes it, and that may fail too."""
    for describe in (str, repr):
        try:
            return str.__str__(describe(error))  # a subclass of str would bring its own methods
        except Exception:  # noqa: BLE001, S112 - the policy must apply in any case
            continue
    return "<it has no readable message>"


def _stack(error: BaseException) -> str:
    try:
        return "".join(traceback.format_exception(error))
    except Exception:  # noqa: BLE001 - as in _text. Formatting looks up attributes, such as the notes
        return "".join([*traceback.format_tb(error.__traceback__), f"{_name(error)}: {_text(error)}\n"])


def _encode(text: str) -> bytes:
    return text.encode(errors="backslashreplace")  # a message may contain lone surrogates


def _tail(text: str, size: int) -> str:
    """Return the end of the text, at most `size` bytes, because a stack trace names the cause at its end."""
    return _encode(text)[-size:].decode(errors="ignore")
