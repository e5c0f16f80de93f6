"""The idempotent producer's logic for one partition: sequence numbers, retries and order. It does no IO.

The "window" has the batches that were sent and have no result yet ("flights"). An "attempt" is one send of a batch.

The problem: a leader may refuse a batch, its answer may get lost, or the leader may change, while later batches of the
partition are already sent. And a request that the client gave up may still reach a leader later.

Decisions
- A batch gets its sequence numbers when it enters the window, and keeps them in all attempts. So the leader can tell a
  retry from a new batch. The window has at most `max_in_flight` batches: 5, because a leader remembers that many.
- After a failure the client sends nothing for the partition until each attempt is answered or lost. Then it sends all
  batches of the window again, in order. All unanswered attempts are on one stream.
- No new batch follows while one may have been appended. The leader could forget that one before its retry arrives.
- A batch that is given up leaves a gap in the sequence. Then the producer epoch of the partition rises by one, and the
  numbers begin at 0 again (as in KIP-360). Requests with the old epoch either arrive before that, or are refused.
  If all attempts of a batch were refused, the batch gets new numbers. If it may have been appended, it fails with an
  unknown outcome, because with new numbers it could be appended twice.
- After 32767 such epochs the client gets a new producer id. That does not fence old requests. So a request that
  failed with an unknown outcome, and no other, could still be appended after later batches.
- A batch with request ids has no sequence numbers: its ids show the leader what is repeated. Nothing would keep it
  behind an earlier batch that was refused, or a later one behind it. So it is alone in the window. It does name the
  producer epoch.
- Without idempotence the window has one batch, and an unknown outcome is reported at once.
- In a transaction all of this ends with the first batch that is given up: the transaction can only be aborted then, so
  the window sends nothing more and keeps the epoch, which the coordinator of the transaction alone may change.

Invariants: the window is in the order of the sequence numbers. Each batch gets exactly one result. A batch that has one
is never sent again.
"""

from collections import deque
from collections.abc import Sized
from typing import NamedTuple, Protocol

from penstock.client.errors import OutcomeUnknownError, RequestTimeoutError, is_retriable, is_unknown, make_error
from penstock.client.producer.transaction_outcomes import ENDED_TRANSACTION
from penstock.protocol.batch import NOT_STAMPED, ProducerStamp, advance_sequence
from penstock.protocol.errors import PenstockError
from penstock.protocol.prefix_quotas import QUOTA
from penstock.protocol.reasons import Reason

MAX_IN_FLIGHT = 5
"""How many batches of a producer a leader remembers for each partition."""
MAX_PRODUCER_EPOCH = 0x7FFF

_SEQUENCE_ERRORS = frozenset({Reason.OUT_OF_ORDER_SEQUENCE, Reason.UNKNOWN_PRODUCER})


class SendableBatch(Protocol):
    """A batch, as far as the window needs to know it."""

    deadline_ms: int

    @property
    def record_count(self) -> int:
        """The number of its records. Each record has a sequence number."""

    @property
    def request_ids(self) -> Sized:
        """The request ids of its records."""


class RetryDelays(Protocol):
    """The waits between attempts. See penstock.protocol.backoff."""

    def next_ms(self) -> float:
        """Return the next wait."""

    def reset(self) -> None:
        """Start again with the shortest wait."""


class InFlightBatch[B: SendableBatch]:
    """A batch in the window."""

    __slots__ = ("attempt", "batch", "error", "stamp", "uncertain")

    def __init__(self, batch: B, stamp: ProducerStamp) -> None:
        self.batch = batch
        self.stamp = stamp
        self.attempt: int | None = None
        """The number of the unanswered attempt."""
        self.uncertain = False
        """An attempt has ended without showing whether the batch was appended."""
        self.error: PenstockError | None = None
        """The error of the last attempt."""


class BatchSendResult[B: SendableBatch, A](NamedTuple):
    """The result of a batch: an answer or an error."""

    batch: B
    answer: A | None
    error: PenstockError | None


class InFlightBatchWindow[B: SendableBatch, A]:
    """The batches of one partition that were sent and have no result yet, with their sequence numbers.

    `closed` is the queue of batches that are not in the window yet. The accumulator fills it.
    """

    def __init__(
        self,
        closed: deque[B],
        backoff: RetryDelays,
        *,
        idempotent: bool,
        max_in_flight: int,
        transactional: bool = False,
    ) -> None:
        self.flights: deque[InFlightBatch[B]] = deque()
        self.retry_at_ms: float = 0.0
        """No retry before this time. Has no meaning when there is nothing to retry."""
        self._closed = closed
        self._backoff = backoff
        self._idempotent = idempotent
        self._max_in_flight = min(max_in_flight, MAX_IN_FLIGHT) if idempotent else 1
        self._transactional = transactional
        self._producer: tuple[int, int] | None = None
        self._next_sequence = 0
        self._draining = False
        """An attempt has failed, so nothing is sent until all other attempts have ended."""
        self._gap = False
        """A batch was given up, which has left a gap in the sequence numbers."""
        self._refusal: PenstockError | None = None
        """The leader's last retriable refusal since it has appended a batch. The batches behind wait because of it."""

    @property
    def needs_producer(self) -> bool:
        """Whether the window needs a producer id before it can send."""
        return self._idempotent and self._producer is None

    @property
    def has_capacity(self) -> bool:
        """Whether the window can take another batch now."""
        is_taken = bool(self.flights and self.flights[0].batch.request_ids)
        return not self._draining and not is_taken and len(self.flights) < self._max_in_flight

    @property
    def waits_to_retry(self) -> bool:
        """Whether there is something to retry at `retry_at_ms`."""
        return self._draining and bool(self.flights) and not self.under_way

    @property
    def under_way(self) -> bool:
        """Whether there is an unanswered attempt."""
        return any(flight.attempt is not None for flight in self.flights)

    @property
    def is_empty(self) -> bool:
        """Whether no batch is in the window or waits to enter it."""
        return not self.flights and not self._closed

    def adopt(self, producer_id: int, producer_epoch: int) -> None:
        """Use this producer id and epoch. They are new in this partition."""
        self._producer = (producer_id, producer_epoch)
        self._next_sequence = 0
        for flight in self.flights:
            flight.stamp = self._stamp(flight.batch)

    def join(self, producer_id: int, producer_epoch: int) -> None:
        """Begin with this transaction, unless the window is in it already. All former batches have their results."""
        if self._producer != (producer_id, producer_epoch):
            self._gap = self._draining = False
            self._backoff.reset()
            self.adopt(producer_id, producer_epoch)

    def next_to_send(self, now_ms: float) -> InFlightBatch[B] | None:
        """Return the next flight to send, or None. Call `sent` with it, and ask again."""
        if self.needs_producer or (self._transactional and self._gap):
            return None
        if self._draining:
            if self.under_way or (self.flights and now_ms < self.retry_at_ms):
                return None
            self._draining = False
        for flight in self.flights:
            if flight.attempt is None:
                return flight
        if not self._closed or len(self.flights) >= self._max_in_flight:
            return None
        if self.flights and (self.flights[0].batch.request_ids or self._closed[0].request_ids):
            return None
        if any(flight.uncertain for flight in self.flights):
            return None
        batch = self._closed.popleft()
        flight = InFlightBatch(batch, self._stamp(batch))
        self.flights.append(flight)
        return flight

    def sent(self, flight: InFlightBatch[B], attempt: int) -> None:
        """Note that the flight is sent as this attempt. Each attempt has its own number."""
        flight.attempt = attempt

    def appended(self, attempt: int, answer: A) -> list[BatchSendResult[B, A]]:
        """Note that the leader has appended the batch of this attempt. Return the results."""
        flight = self._landed(attempt)
        if flight is None:
            return []
        self._backoff.reset()
        self._refusal = None
        self.flights.remove(flight)
        return [BatchSendResult(flight.batch, answer, None), *self._mend()]

    def failed(self, attempt: int, error: PenstockError, now_ms: float) -> list[BatchSendResult[B, A]]:
        """Note that the leader answered this attempt with an error. Return the results."""
        flight = self._landed(attempt)
        if flight is None:
            return []
        flight.error = error
        if error.reason is Reason.PRODUCER_FENCED:
            return self.abort(error)
        if error.reason in _SEQUENCE_ERRORS:
            return [*self._out_of_sequence(flight, now_ms), *self._mend()]
        if is_unknown(error):
            return [*self._unanswered(flight, error, now_ms), *self._mend()]
        if is_retriable(error):
            self._refusal = error
            self._pause(now_ms)
            return self._mend()
        if self._refusal is not None and QUOTA in self._refusal.metadata and error.reason in ENDED_TRANSACTION:
            refusal = self._refusal  # the transaction has timed out while it waited for capacity
            error = make_error(
                error.reason, f"its records were refused: {refusal.message}", error.metadata | refusal.metadata
            )
        return [self._given_up(flight, error), *self._mend()]

    def lost(self, error: PenstockError, now_ms: float, last_read: int | None = None) -> list[BatchSendResult[B, A]]:
        """Note that the unanswered attempts will get no answer, or that it would not count. Return the results.

        The leader has not read the attempts above `last_read`, so they had no effect. With None, it may have read all.
        """
        settled: list[BatchSendResult[B, A]] = []
        for flight, attempt in [(flight, flight.attempt) for flight in self.flights if flight.attempt is not None]:
            flight.attempt, flight.error = None, error
            if last_read is None or attempt <= last_read:
                settled += self._unanswered(flight, error, now_ms)
            else:
                self._pause(now_ms)
        return settled + self._mend()

    def failed_before(self, reason: Reason) -> bool:
        """Return whether the last attempt of a batch failed for this reason."""
        return any(flight.error is not None and flight.error.reason is reason for flight in self.flights)

    def retry_now(self) -> None:
        """Retry without a wait: there is a new leader. It may need a moment, so the waits begin anew, too."""
        self.retry_at_ms = 0.0
        self._backoff.reset()

    def expire(
        self, now_ms: float, trouble: PenstockError | None = None, stopped_ms: int = 0
    ) -> list[BatchSendResult[B, A]]:
        """Give up the batches whose deadline is over. Return the results. `trouble` says why nothing can be sent.

        The clock of the deadlines is `stopped_ms` behind `now_ms`.
        """
        settled, trouble, over_ms = [], trouble or self._refusal, now_ms - stopped_ms
        for flight in [flight for flight in self.flights if flight.batch.deadline_ms <= over_ms]:
            settled.append(
                self._given_up(
                    flight, _timeout("not acknowledged within the delivery timeout", flight.error or trouble)
                )
            )
            self._pause(now_ms)
        while self._closed and self._closed[0].deadline_ms <= over_ms:
            settled.append(
                BatchSendResult(self._closed.popleft(), None, _timeout("not sent within the delivery timeout", trouble))
            )
        return settled + self._mend()

    def abort(self, error: PenstockError) -> list[BatchSendResult[B, A]]:
        """Give up all batches with this error. Return the results."""
        settled = [self._given_up(flight, error) for flight in list(self.flights)]
        settled += [BatchSendResult(batch, None, error) for batch in self._closed]
        self._closed.clear()
        return settled + self._mend()

    def give_up_request_ids(self, cause: PenstockError) -> list[BatchSendResult[B, A]]:
        """Give up the waiting batches with request ids, because an earlier one has failed. Return the results.

        The application sends such records again. So none may be appended before an earlier one that has failed.
        """
        error = after_failure(cause)
        waiting = list(self._closed)
        self._closed.clear()
        self._closed.extend(batch for batch in waiting if not batch.request_ids)
        return [BatchSendResult(batch, None, error) for batch in waiting if batch.request_ids]

    def _landed(self, attempt: int) -> InFlightBatch[B] | None:
        """Mark this attempt as answered, and return its flight. Return None if the attempt no longer counts."""
        for flight in self.flights:
            if flight.attempt == attempt:
                flight.attempt = None
                return flight
        return None

    def _stamp(self, batch: B) -> ProducerStamp:
        if self._producer is None:
            return NOT_STAMPED
        stamp = ProducerStamp(*self._producer, self._next_sequence)
        if not batch.request_ids:
            self._next_sequence = advance_sequence(self._next_sequence, batch.record_count)
        return stamp

    def _pause(self, now_ms: float) -> None:
        if not self._draining:
            self._draining = True
            self.retry_at_ms = now_ms + self._backoff.next_ms()

    def _unanswered(self, flight: InFlightBatch[B], error: PenstockError, now_ms: float) -> list[BatchSendResult[B, A]]:
        flight.uncertain = True
        flight.error = error
        self._pause(now_ms)
        return [] if self._idempotent else [self._given_up(flight, error)]

    def _out_of_sequence(self, flight: InFlightBatch[B], now_ms: float) -> list[BatchSendResult[B, A]]:
        """Handle the error that the leader expects another sequence number.

        If an earlier batch has no result yet, this one must wait for it. Else the leader has forgotten the producer.
        """
        self._pause(now_ms)
        if flight is not self.flights[0] or not self._idempotent:
            return []
        if flight.uncertain or self._transactional:
            return [self._given_up(flight, flight.error or _timeout("out of sequence", None))]
        self._gap = True
        return []

    def _given_up(self, flight: InFlightBatch[B], error: PenstockError) -> BatchSendResult[B, A]:
        self.flights.remove(flight)
        if self._idempotent:
            self._gap = True
            self._draining = True
        if flight.attempt is None and not flight.uncertain:
            return BatchSendResult(flight.batch, None, error)
        return BatchSendResult(flight.batch, None, _unknown(error))

    def _mend(self) -> list[BatchSendResult[B, A]]:
        """Close a gap in the sequence when no attempt is unanswered.

        Batches that were certainly not appended get a new producer epoch. The others fail with an unknown outcome.
        """
        if not self._gap or self._transactional or self.under_way or self._producer is None:
            return []
        self._gap = False
        settled: list[BatchSendResult[B, A]] = []
        for flight in [flight for flight in self.flights if flight.uncertain]:
            self.flights.remove(flight)
            settled.append(BatchSendResult(flight.batch, None, _unknown(flight.error)))
        producer_id, producer_epoch = self._producer
        if producer_epoch < MAX_PRODUCER_EPOCH:
            self.adopt(producer_id, producer_epoch + 1)
        else:
            self._producer = None
        return settled


def after_failure(cause: PenstockError) -> PenstockError:
    """Make the error of a record with a request id that is not sent, because an earlier one has failed."""
    text = f"not sent, because an earlier record with a request_id has failed: {cause.message}"
    return _timeout(text, None) if is_unknown(cause) else type(cause)(cause.reason, text, cause.metadata)


def _timeout(message: str, last: PenstockError | None) -> RequestTimeoutError:
    """Make the error of a batch that was certainly not appended. It has the reason of the last refusal."""
    if last is None:
        return RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, message)
    return RequestTimeoutError(last.reason, f"{message}; last error: {last}", last.metadata)


def _unknown(error: PenstockError | None) -> PenstockError:
    if isinstance(error, OutcomeUnknownError):
        return error
    message = f"the batch may have been appended; last error: {error}"
    unknown = OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, message, error.metadata if error else None)
    unknown.__cause__ = error
    return unknown
