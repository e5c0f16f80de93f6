"""Checks to whom and when a queue (Kafka's share group) delivers its jobs, which are its records.

A worker holds a job from when it receives it until its lease ends by the worker's clock, or it sends a settlement (an
acknowledgement). If that is answered OK, the lease lasted until then, but a DONE may count later (rule 49). Kafka's
clients are not told when a lease began, so the earliest possible time is assumed. A worker that is frozen or killed
holds its jobs until their leases end.

A `Delivery`'s lease began between `since` and `at`, and was held until `end`; `number` is the job's delivery count. A
"receipt" ties a settlement to one delivery; Kafka's clients have none. The answer GONE says that the job was finished
before. An "ordered" queue gives out one job of a key at a time. The numbered rules are in replication-rules.md.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.queues import AGAIN, DONE, GIVE_UP, GONE, OK, UNTOUCHED, Delivery, Settlement
from penstock.chaos.checker.verdict import Anomaly

CLOCKS_S = 0.01
"""A node's wall clock, which ends delays, may differ from the history's by this much."""


def _jobs(facts: Facts) -> Iterator[list[Delivery]]:
    return (deliveries for queue in facts.queues for deliveries in queue.deliveries.values())


def _keys(facts: Facts) -> Iterator[tuple[str, list[Delivery]]]:
    """Return the deliveries of each key in each partition of the ordered queues."""
    for queue in facts.queues:
        by_key: dict[tuple[int, str], list[Delivery]] = defaultdict(list)
        for job, deliveries in queue.deliveries.items() if queue.is_ordered else ():
            if (key := facts.queues.keys.get(deliveries[0].value)) is not None:
                by_key[job.spot, key] += deliveries
        yield from ((key, deliveries) for (_, key), deliveries in by_key.items())


def _overlaps(deliveries: Iterable[Delivery]) -> Iterator[tuple[Delivery, Delivery]]:
    """Return pairs of which neither lease can have ended before the other began."""
    last_to_end: Delivery | None = None
    for delivery in sorted(deliveries, key=lambda delivery: delivery.at):
        if last_to_end is not None and last_to_end.end > delivery.at and delivery.end > last_to_end.at:
            yield last_to_end, delivery
        if last_to_end is None or delivery.end > last_to_end.end:
            last_to_end = delivery


def _anomaly(facts: Facts, kind: str, message: str, *parts: Delivery | Settlement) -> Anomaly:
    spot = next(part.job.spot for part in parts if isinstance(part, Delivery))
    return at(facts, kind, message, spot, *(part.operation for part in parts))


def _describe_delivery(delivery: Delivery) -> str:
    return f"{delivery.worker} got offset {delivery.job.offset} at {delivery.at:.3f} s"


class JobHeldTwice:
    """A worker got a job while another held it (rule 48)."""

    kind: ClassVar[str] = "job-held-twice"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for deliveries in _jobs(facts):
            for first, second in _overlaps(deliveries):
                message = f"{_describe_delivery(second)}, which {first.worker} held until {first.end:.3f} s"
                yield _anomaly(facts, self.kind, message, first, second)


class KeyHeldTwice:
    """In an ordered queue, a worker got a job while another job of its key was held (rule 51)."""

    kind: ClassVar[str] = "key-held-twice"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for key, deliveries in _keys(facts):
            for first, second in _overlaps(deliveries):
                if first.job != second.job:
                    held = f"{first.worker} held offset {first.job.offset} until {first.end:.3f} s"
                    yield _anomaly(facts, self.kind, f"{key}: {_describe_delivery(second)}, but {held}", first, second)


class KeyOutOfOrder:
    """In an ordered queue, a job was given after a later one of its key (rule 51)."""

    kind: ClassVar[str] = "key-out-of-order"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for key, deliveries in _keys(facts):
            first_of_later_jobs: Delivery | None = None
            descending = sorted(deliveries, key=lambda delivery: (-delivery.job.offset, delivery.at))
            for _, grouped in groupby(descending, key=lambda delivery: delivery.job):
                of_job = list(grouped)
                for delivery in of_job:
                    if first_of_later_jobs is not None and min(delivery.at, delivery.end) > first_of_later_jobs.at:
                        message = (
                            f"{key}: {_describe_delivery(delivery)}, after {_describe_delivery(first_of_later_jobs)}"
                        )
                        yield _anomaly(facts, self.kind, message, first_of_later_jobs, delivery)
                if first_of_later_jobs is None or of_job[0].at < first_of_later_jobs.at:
                    first_of_later_jobs = of_job[0]


class SettledJobReturns:
    """A job was given again after a DONE or GIVE_UP that was answered OK, or after the answer GONE (rule 47)."""

    kind: ClassVar[str] = "settled-job-returns"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for deliveries in _jobs(facts):
            closing = [(one, delivery) for delivery in deliveries for one in delivery.settlements if self._closes(one)]
            if not closing:
                continue
            settlement, settled_delivery = min(closing, key=lambda pair: pair[0].answered)
            # Only an OK for a receipt proves which delivery was the last, and for a DONE only within its lease.
            is_on_time = settlement.answered <= settled_delivery.since + settled_delivery.lease_s
            is_proof = settled_delivery.surely(GIVE_UP) or (is_on_time and settled_delivery.surely(DONE))
            last_number = settled_delivery.number if is_proof else math.inf
            for delivery in deliveries:
                if delivery.since > settlement.answered or delivery.number > last_number:
                    said = f"{settlement.action} of {settled_delivery.worker} was answered {settlement.result}"
                    message = f"{_describe_delivery(delivery)}, although {said} at {settlement.answered:.3f} s"
                    yield _anomaly(facts, self.kind, message, settled_delivery, settlement, delivery)

    def _closes(self, settlement: Settlement) -> bool:
        return settlement.result == GONE or (settlement.result == OK and settlement.action in (DONE, GIVE_UP))


class JobTooEarly:
    """A job was given before the time in its not-before header, or before a worker's retry delay ended (rule 52)."""

    kind: ClassVar[str] = "job-too-early"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for deliveries in _jobs(facts):
            due = facts.queues.due.get(deliveries[0].value, -math.inf)
            causes: list[Settlement] = []
            for _, grouped in groupby(sorted(deliveries, key=_number), key=_number):
                same_number = list(grouped)
                for delivery in same_number:
                    if delivery.at < due - CLOCKS_S:
                        message = f"{_describe_delivery(delivery)}, which was due at {due:.3f} s"
                        yield _anomaly(facts, self.kind, message, *causes, delivery)
                # A job that was certainly put back (AGAIN) is due after that delay, for the following deliveries.
                for again in filter(None, (delivery.surely(AGAIN) for delivery in same_number)):
                    due, causes = again.sent + again.delay_s, [again]


def _number(delivery: Delivery) -> int:
    return delivery.number


class TooManyDeliveries:
    """A job is delivered after its last attempt, or again although it has only one delivery (rule 53)."""

    kind: ClassVar[str] = "too-many-deliveries"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for queue in facts.queues:
            for deliveries in queue.deliveries.values():
                last = max(deliveries, key=_number)
                failed = {one.number for one in deliveries if one.number < last.number and one.surely(AGAIN)}
                if len(failed) >= queue.max_deliveries or last.number > queue.max_deliveries == 1:
                    message = (
                        f"{_describe_delivery(last)} as delivery {last.number}; the limit is {queue.max_deliveries}"
                    )
                    yield _anomaly(facts, self.kind, message, *deliveries)


class DeliveryNotCounted:
    """Two deliveries of a job have the same number, although neither was put back as UNTOUCHED, which is uncounted."""

    kind: ClassVar[str] = "delivery-not-counted"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for deliveries in _jobs(facts):
            counted: dict[int, Delivery] = {}
            for delivery in deliveries:
                if any(delivery.settled(UNTOUCHED)):
                    continue
                first = counted.setdefault(delivery.number, delivery)
                if first is not delivery:
                    message = (
                        f"{_describe_delivery(delivery)} as delivery {delivery.number}, as {first.worker} had before"
                    )
                    yield _anomaly(facts, self.kind, message, first, delivery)


class Redelivered:
    """Deliveries after a job's first one: it was put back, or its lease ran out."""

    kind: ClassVar[str] = "redelivered"

    def count(self, facts: Facts) -> int:
        """See Allowance."""
        return sum(len(deliveries) - 1 for deliveries in _jobs(facts))
