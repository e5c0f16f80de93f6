"""Reads the lines of queues (Kafka's share groups) in a chaos run's history into `Facts`.

A worker fetches records ("jobs") in a "take", and acknowledges each in a "settlement". `queues` defines the facts.
"""

from collections.abc import Callable, Sequence
from typing import Any

from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.ingest_writes import spot_of
from penstock.chaos.checker.malformed import Malformed, moment, natural, text
from penstock.chaos.checker.queues import ACTIONS, RESULTS, UNKNOWN, Delivery, Drain, Job, Letter, Queue, Settlement
from penstock.chaos.checker.verdict import Operation
from penstock.chaos.history import Entry


class QueuesReader:
    """Handles the history's lines about queues and their workers."""

    def __init__(self, facts: Facts) -> None:
        self._facts = facts
        self._queues = facts.queues
        self._deliveries: dict[tuple[str, int, Job], Delivery] = {}
        """The deliveries by worker, the worker's number of the take, and job."""
        self._settling: dict[int, list[Settlement]] = {}
        """The settlements in progress, by op."""
        self.handlers: dict[str, Callable[[Entry], None]] = {
            "queue": self._queue,
            "take": self._take,
            "settle": self._settle,
            "job_handled": self._handled,
            "workers_upset": lambda _: None,
            "queue_drained": self._drained,
            "dead_letters": self._letters,
        }

    def sent(self, entry: Entry) -> None:
        """Note the key and the delay of a send."""
        if self._queues.by_name and entry["type"] == "invoke":
            if "key" in entry:
                self._queues.keys[entry["value"]] = text(entry, "key")
            if "due" in entry:
                self._queues.due[entry["value"]] = moment(entry, "due")

    def finish(self) -> None:
        """Call it when the whole history is read."""
        for queue in self._queues:
            queue.finish()

    def _queue(self, entry: Entry) -> None:
        name = text(entry, "queue")
        queue = Queue(name, tuple(entry["topics"]), natural(entry, "max_deliveries"), bool(entry["ordered"]))
        self._queues.by_name[name] = queue

    def _named(self, entry: Entry) -> Queue:
        queue = self._queues.by_name.get(text(entry, "queue"))
        if queue is None:
            raise Malformed(f"no line before has introduced queue {entry['queue']!r}")
        return queue

    def _job(self, topic: str, partition: int, offset: int) -> Job:
        fields = {"topic": topic, "partition": partition, "offset": offset}
        return Job(spot_of(self._facts, fields), natural(fields, "offset"))

    def _take(self, entry: Entry) -> None:
        facts, queue, worker = self._facts, self._named(entry), text(entry, "process")
        facts.counts["take"]["ok"] += 1
        began, at, lease_s = (moment(entry, name) for name in ("began", "at", "lease_s"))
        has_receipt = "waited_s" in entry
        since = began + moment(entry, "waited_s") if has_receipt else began
        for topic, partition, offset, value, number in entry["jobs"]:
            job, row = self._job(topic, partition, offset), facts.writes.rows.get(value)
            # A lease cannot have begun before its record was sent.
            lease_since = since if row is None else max(since, min(at, facts.writes.invoked[row]))
            delivery = Delivery(job, value, int(number), worker, has_receipt, lease_since, at, lease_s, facts.line)
            self._deliveries[worker, entry["take"], job] = delivery
            queue.deliveries[job].append(delivery)

    def _delivery(self, entry: Entry, delivery_key: Sequence[Any]) -> Delivery:
        take, topic, partition, offset = delivery_key
        delivery = self._deliveries.get((entry["process"], take, self._job(topic, partition, offset)))
        if delivery is None:
            raise Malformed(f"take {take} of this process had no job {topic}-{partition} at {offset}")
        return delivery

    def _settle(self, entry: Entry) -> None:
        kind, op = entry["type"], entry["op"]
        self._facts.counts["settle"][kind] += 1
        if kind == "invoke":
            self._settling[op] = [self._settlement(entry, row) for row in entry["settlements"]]
            return
        settlements = self._settling.pop(op, None)
        if settlements is None:
            raise Malformed(f"op {op} is not a settlement in progress")
        if kind != "ok":
            return
        if len(entry["results"]) != len(settlements) or not set(entry["results"]) <= {*RESULTS, UNKNOWN}:
            raise Malformed(f"{entry['results']!r} are no results of {len(settlements)} settlements")
        for settlement, result in zip(settlements, entry["results"], strict=True):
            settlement.result, settlement.answered = result, moment(entry, "at")

    def _settlement(self, entry: Entry, row: Sequence[Any]) -> Settlement:
        *delivery_key, action, delay_s = row
        if action not in ACTIONS:
            raise Malformed(f"{action!r} is none of the actions {', '.join(ACTIONS)}")
        settlement = Settlement(entry["op"], action, float(delay_s), moment(entry, "at"))
        self._delivery(entry, delivery_key).settlements.append(settlement)
        return settlement

    def _handled(self, entry: Entry) -> None:
        self._facts.counts["job_handled"]["ok"] += 1
        delivery = self._delivery(entry, entry["job"])
        delivery.handled = max(delivery.handled, moment(entry, "until"))

    def _drained(self, entry: Entry) -> None:
        ends = dict(self._job(*end) for end in entry["ends"])
        waited_s = moment(entry, "waited_s")
        operation = Operation(f"line {self._facts.line}: queue_drained", entry["time"] - waited_s, entry["time"])
        counts = {name: natural(entry["counts"], name) for name in entry["counts"]}
        self._named(entry).drain = Drain(bool(entry["drained"]), waited_s, ends, counts, operation)

    def _letters(self, entry: Entry) -> None:
        queue = self._named(entry)
        queue.letters_read = Operation(f"line {self._facts.line}: dead_letters", moment(entry, "began"), entry["time"])
        for own_offset, topic, partition, offset, value, attempts in entry["letters"]:
            job = self._job(topic, partition, offset)
            queue.letters[job].append(Letter(own_offset, job, value, int(attempts)))
