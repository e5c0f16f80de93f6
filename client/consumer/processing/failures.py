"""Carries out the failure policy of `Consumer.process` when a handler raises: retry, skip, dead letter, or stop.

A dead letter, or "letter" for short, is a copy of the failed record in a dead-letter topic.
"""

import logging
import random
from collections.abc import Awaitable, Callable, Sequence

from penstock.client import contexts
from penstock.client.checks import invalid
from penstock.client.consumer.callables import check_has_run
from penstock.client.consumer.options import ConsumerConfig
from penstock.client.consumer.processing.calls import UnparsableError
from penstock.client.consumer.processing.core import ProcessingCounters
from penstock.client.consumer.processing.letter_retention import end_default_retention
from penstock.client.consumer.processing.policies import (
    DeadLetter,
    Failure,
    HandlerError,
    Policy,
    RetryDecision,
    Skip,
    decide,
    headers_of,
)
from penstock.client.errors import is_retriable, is_unknown
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.producer.producer import Producer
from penstock.client.records import Record
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError

PUBLISH_ATTEMPTS = 3
"""How many times a dead letter is sent. Each attempt may take the producer's delivery timeout."""
DELIVERY_TIMEOUT_MS = 30_000
"""Delivery timeout of the producer that process() makes."""
_LOG = logging.getLogger("penstock.client")


class DeadLetterWriter:
    """The writer of dead letters. Without a producer it makes its own for the first letter.

    A record counts as done only when every in-sync replica has acknowledged its dead letter. Used from one event loop.
    """

    def __init__(
        self, letter: DeadLetter, group: str, make_producer: Callable[[], Producer], dependencies: ClientDependencies
    ) -> None:
        if letter.producer is not None and not isinstance(letter.producer, Producer):
            producer_type = type(letter.producer)
            raise invalid(f"the producer for dead letters is a {producer_type.__qualname__}, not an asyncio Producer")
        if letter.producer is not None and letter.producer.config.acks != "all":
            raise invalid(f"the producer for dead letters has acks {letter.producer.config.acks!r}, not 'all'")
        if letter.producer is not None and letter.producer._has_schema_for(letter.topic):  # noqa: SLF001 - not for applications
            raise invalid("the producer for dead letters has a schema for them, but letters are the bytes of records")
        self.topic = letter.topic
        self._given_producer = letter.producer
        self._own_producer: Producer | None = None
        self._make_producer = make_producer
        self._context = contexts.fresh()
        """The producer outlives the record for which it is made, so it is not opened in that record's context."""
        self._group = group
        self._dependencies = dependencies
        self._has_written = False

    async def send(self, failure: Failure) -> None:
        """Write the record to the dead-letter topic. Raises PenstockError if it may not be there."""
        if failure.record.topic == self.topic:
            raise invalid(f"it was read from the dead-letter topic {self.topic!r} itself, and would come again forever")
        backoff = Backoff(self._dependencies.rng)
        for attempt in range(1, PUBLISH_ATTEMPTS + 1):
            try:
                await self._send_once(failure)
            except PenstockError as error:
                if attempt == PUBLISH_ATTEMPTS or not (is_retriable(error) or is_unknown(error)):
                    raise
                await self._dependencies.clock.sleep_ms(backoff.next_ms())
            else:
                return

    async def _send_once(self, failure: Failure) -> None:
        producer = self._given_producer or await self._open_own()
        record = failure.record
        headers = headers_of(failure, self._group)
        sent: Awaitable[object] = await producer.send(self.topic, record.value, key=record.key, headers=headers)
        await sent
        if not self._has_written:
            self._has_written = True
            await end_default_retention(producer._session, self.topic)  # noqa: SLF001 - not for applications

    async def _open_own(self) -> Producer:
        if self._own_producer is None:
            producer = self._own_producer = self._make_producer()
            await contexts.run_in(self._context, producer.open())  # does not wait, so no letter finds it half open
        return self._own_producer

    async def close(self) -> None:
        """Close the producer, if it was made here. A letter that it still has is of a record that comes again."""
        if self._own_producer is not None:
            await self._own_producer.abandon()


class DeadLetterProducer(Producer):
    """A producer of dead letters with the connection settings, the clock and the channels of a consumer."""

    def __init__(self, bootstrap: Sequence[str], consumer: ConsumerConfig, dependencies: ClientDependencies) -> None:
        super().__init__(
            bootstrap,
            delivery_timeout_ms=DELIVERY_TIMEOUT_MS,
            credentials=consumer.credentials,
            address_map=consumer.address_map,
            holds_commits=False,
        )
        self._dependencies = dependencies


def producer_beside(bootstrap: Sequence[str], consumer: ConsumerConfig, dependencies: ClientDependencies) -> Producer:
    """Make a producer of dead letters for a consumer."""
    return DeadLetterProducer(bootstrap, consumer, dependencies)


class FailurePolicyExecutor:
    """The executor of the failure policy. `letters` is needed if the policy ends with a dead letter.

    Used from one event loop.
    """

    def __init__(self, policy: Policy, letters: DeadLetterWriter | None, rng: random.Random) -> None:
        self._policy = policy
        self._letters = letters
        self._rng = rng
        self.counters = ProcessingCounters()

    async def settle(self, record: Record, attempts: int, error: BaseException) -> RetryDecision | HandlerError | None:
        """Apply the policy to a failed record. Return a retry, None if it is done, or the error to stop with."""
        failure = failure_of(record, attempts, error)
        action = decide(self._policy, failure, self._rng.random())
        if isinstance(action, RetryDecision):
            self.counters.retried += 1
            return action
        if isinstance(action, Skip):
            self.counters.skipped += 1
            report_skipped(failure, action.on_skip)
            return None
        if isinstance(action, DeadLetter) and self._letters is not None:
            return await self._write_dead_letter(failure, self._letters, action.topic)
        return stopped_at(failure, "")

    async def _write_dead_letter(self, failure: Failure, letters: DeadLetterWriter, topic: str) -> HandlerError | None:
        try:
            await letters.send(failure)
        except PenstockError as error:
            return stopped_at(failure, f"it could not be written to the dead-letter topic {topic!r}: {error}")
        self.counters.dead_lettered += 1
        _LOG.error("written to the dead-letter topic %r: %s", topic, HandlerError(failure), exc_info=failure.error)
        return None

    async def close(self) -> None:
        """Close the dead letters' producer."""
        if self._letters is not None:
            await self._letters.close()


def failure_of(record: Record, attempts: int, error: BaseException) -> Failure:
    """Describe what a HandlerInvoker has raised."""
    if isinstance(error, UnparsableError) and error.__cause__ is not None:
        return Failure(record, error.__cause__, 0, "parse")
    return Failure(record, error, attempts, "handle")


def stopped_at(failure: Failure, message: str) -> HandlerError:
    """Make the error with which process() stops."""
    stopped = HandlerError(failure, message)
    stopped.__cause__ = failure.error
    return stopped


def report_skipped(failure: Failure, on_skip: Callable[[Failure], object] | None) -> None:
    """Log a record that is skipped, and tell the application."""
    _LOG.error("skipped: %s", HandlerError(failure), exc_info=failure.error)
    if on_skip is not None:
        try:
            check_has_run("on_skip", on_skip(failure), on_skip)
        except Exception:  # noqa: BLE001 - the application's code: the record is skipped in any case
            _LOG.exception("on_skip raised")
