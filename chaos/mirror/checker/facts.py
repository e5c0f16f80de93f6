"""Reads the history of a run with two clusters (penstock.chaos.mirror) into what the checks need. Pure.

A mirror copies topics from the source cluster to the target. A record is known by its value, which is unique in the
run. The *copy* of a partition is the part of the target's log below the first offset that a client wrote there itself.
A *promotion* ends the mirroring and makes the target writable. A *probe* tries to write there earlier. The *final
reading* reads all logs at the end of the run. An entry's `f` names its operation. A *trim* is Kafka's DeleteRecords.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from penstock.chaos.checker.verdict import Anomaly, Operation
from penstock.chaos.history import Entry, HistoryError, host_of
from penstock.chaos.mirror_options import SOURCE, TARGET

type Partition = tuple[str, int]
COMMITTED, UNCOMMITTED = "read_committed", "read_uncommitted"


@dataclass(slots=True)
class Call:
    """An operation with two lines in the history: its invocation, and its completion if there is one."""

    invoke: Entry
    end: Entry | None = None

    @property
    def outcome(self) -> str:
        """The outcome: ok, fail (it had no effect) or info (unknown)."""
        return "info" if self.end is None else str(self.end["type"])

    @property
    def cluster(self) -> str:
        """The cluster that the client has called. In these runs, a client's host has the name of its cluster."""
        return host_of(self.invoke["process"])

    @property
    def ended(self) -> float:
        """When it was completed; infinite if it was not."""
        return float("inf") if self.end is None else float(self.end["time"])

    @property
    def operation(self) -> Operation:
        """How an anomaly names it."""
        ended = None if self.end is None else self.ended
        return Operation(f"op {self.invoke['op']}: {self.invoke['f']}", self.invoke["time"], ended)


class Write(NamedTuple):
    """One record of a send, a probe or a transaction."""

    value: int
    partition: Partition
    offset: int | None
    """None if the write was not acknowledged."""
    call: Call


class Stored(NamedTuple):
    """A record as a final reading found it."""

    offset: int
    value: int
    key: str | None
    crc: int | None
    """The checksum of the value, or None for a tombstone."""
    headers: list[Any]
    timestamp: int


class Log(NamedTuple):
    """A partition as a final reading found it."""

    start: int
    end: int
    records: dict[int, Stored]
    """The records by offset, ascending."""


class Known(NamedTuple):
    """A record that a cluster has committed."""

    value: int
    key: str | None
    is_tombstone: bool


NO_LOG = Log(0, 0, {})


@dataclass
class MirrorFacts:
    """The history of a run with two clusters, indexed for the checks."""

    calls: dict[str, list[Call]] = field(default_factory=lambda: defaultdict(list))
    lines: dict[str, list[Entry]] = field(default_factory=lambda: defaultdict(list))
    """The entries that are not part of a call, grouped by `f` like `calls`, in order. `line` is each one's number."""
    logs: dict[tuple[str, str], dict[Partition, Log]] = field(default_factory=lambda: defaultdict(dict))
    """The logs of the final reading, by cluster and isolation."""

    @property
    def compacted(self) -> list[str]:
        """The compacted topics."""
        return list(self.lines["mirror"][0]["compacted"])

    def is_read(self, cluster: str) -> bool:
        """Whether the final reading of a cluster is complete."""
        return any(host_of(entry["process"]) == cluster for entry in self.lines["final_read"])

    def log(self, cluster: str, partition: Partition, isolation: str = COMMITTED) -> Log:
        """Return a partition as it was read in the end. One that does not exist is empty."""
        return self.logs[cluster, isolation].get(partition, NO_LOG)

    @cached_property
    def promotion(self) -> Call | None:
        """The call of `promote` that has succeeded."""
        return next((call for call in self.calls["promote"] if call.outcome == "ok"), None)

    @property
    def is_whole(self) -> bool:
        """Whether the target must have all of the source: it was promoted without force."""
        return self.promotion is not None and not self.promotion.invoke["force"]

    @cached_property
    def writes(self) -> dict[int, Write]:
        """All records that clients have tried to write, by value."""
        calls = (*self.calls["send"], *self.calls["probe"], *self.calls["transaction"])
        return {write.value: write for call in calls for write in _writes_of(call)}

    def is_written_at(self, cluster: str, value: int) -> bool:
        """Whether a client has sent this value to this cluster."""
        return value in self.writes and self.writes[value].call.cluster == cluster

    def operations_of(self, value: int) -> tuple[Operation, ...]:
        """Return the operation that wrote a value, if there is one."""
        return (self.writes[value].call.operation,) if value in self.writes else ()

    @cached_property
    def committed(self) -> dict[str, dict[Partition, dict[int, Known]]]:
        """What was written to each cluster and committed, by offset: it was acknowledged, or is there in the end."""
        by_cluster: dict[str, dict[Partition, dict[int, Known]]] = {
            SOURCE: defaultdict(dict),
            TARGET: defaultdict(dict),
        }
        for cluster, partitions in by_cluster.items():
            for partition, log in self.logs[cluster, COMMITTED].items():
                for one in log.records.values():
                    if self.is_written_at(cluster, one.value):
                        partitions[partition][one.offset] = Known(one.value, one.key, one.crc is None)
        for value, partition, offset, call in self.writes.values():
            if offset is not None:
                known = Known(value, call.invoke.get("key"), call.invoke.get("tombstone", False))
                by_cluster[call.cluster][partition][offset] = known
        return by_cluster

    @cached_property
    def copy_ends(self) -> dict[Partition, int]:
        """The offset at which the copy of each partition ends.

        It is the target's end right after the promotion (`copy_ended`), or else its final end. A probe may have been
        written before that end was asked for, so the first record that a client wrote there limits it.
        """
        ends = {partition: log.end for partition, log in self.logs[TARGET, UNCOMMITTED].items()}
        for entry in self.lines["copy_ended"]:
            ends |= {(topic, index): end for topic, index, end in entry["ends"]}
        for partition, written_there in self.committed[TARGET].items():
            ends[partition] = min([*written_there, ends.get(partition, 0)])
        return ends

    def trimmed_below(self, *outcomes: str) -> dict[Partition, int]:
        """Return how far trims with these outcomes reach."""
        offsets: dict[Partition, int] = defaultdict(int)
        for trim in (call.invoke for call in self.calls["trim"] if call.outcome in outcomes):
            partition = trim["topic"], trim["partition"]
            offsets[partition] = max(offsets[partition], trim["before"])
        return offsets

    def counts(self) -> dict[str, dict[str, int]]:
        """Count the operations by function and outcome."""
        counted = {f: Counter(call.outcome for call in calls) for f, calls in self.calls.items() if calls}
        return {f: {kind: kinds[kind] for kind in ("ok", "fail", "info")} for f, kinds in counted.items()}


def facts_of(history: Iterable[Entry]) -> MirrorFacts:
    """Read a history. Raises HistoryError."""
    facts, open_calls = MirrorFacts(), {}
    for number, entry in enumerate(history, 1):
        try:
            if entry["type"] == "invoke":
                open_calls[entry["op"]] = Call(entry)
                facts.calls[entry["f"]].append(open_calls[entry["op"]])
            elif "op" in entry:
                open_calls.pop(entry["op"]).end = entry
            elif entry["f"] == "final_log":
                log = Log(entry["start"], entry["end"], {row[0]: Stored(*row) for row in entry["records"]})
                facts.logs[host_of(entry["process"]), entry["isolation"]][entry["topic"], entry["partition"]] = log
            elif entry["type"] != "fail":
                facts.lines[entry["f"]].append(entry | {"line": number})
        except (KeyError, TypeError) as error:
            raise HistoryError(f"line {number} is not an entry of a run with a mirror: {error!r}") from error
    return facts


def _writes_of(call: Call) -> Iterator[Write]:
    invoke, end = call.invoke, call.end if call.outcome == "ok" else None
    if invoke["f"] != "transaction":
        yield Write(invoke["value"], (invoke["topic"], invoke["partition"]), end["offset"] if end else None, call)
        return
    for index, (topic, partition, value) in enumerate(invoke["writes"]):
        yield Write(value, (topic, partition), end["offsets"][index] if end else None, call)


def operation_of(entry: Entry) -> Operation:
    """Return how an anomaly names an entry of `MirrorFacts.lines`."""
    began = entry["began" if "began" in entry else "time"]
    return Operation(f"line {entry['line']}: {entry['f']}", began, entry["time"])


def anomaly(kind: str, message: str, partition: Partition, *operations: Operation) -> Anomaly:
    """Return an anomaly of a partition."""
    return Anomaly(kind, message, *partition, operations)
