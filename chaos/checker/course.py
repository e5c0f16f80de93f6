"""The timeline that `liveness` checks: when writers stalled, when leaders changed, and what health nodes reported."""

from collections import Counter
from math import inf

from penstock.chaos.history import Entry
from penstock.chaos.measure.windows import Faults
from penstock.chaos.measure.writes import REFUSALS

BOUND_S = 30.0
"""After a fault of one node, clients must make progress within this time, or the nodes must report a problem."""
GAP_S = 5.0
"""A client without a request for this long has stopped waiting. A history without a line for this long has paused."""


class Course:
    """The stalls, leader changes and health reports of a run. Feed it the lines of one cluster's history, in order."""

    def __init__(self) -> None:
        self.answers: list[Entry] = []
        """The nodes' health reports."""
        self.faults = Faults()
        self.repairs: dict[int, float] = {}
        """When the healing of each lasting fault began, by its id. Clients must make progress during such a fault."""
        self.pauses: list[float] = []
        """The times at which the history continued after a pause of more than GAP_S."""
        self.changes: list[tuple[float, str]] = []
        """Each new controller, and each change of a partition's leader or ISR."""
        self.short: list[tuple[float, set[int]]] = []
        """Times, each with the nodes that were then missing from an ISR, or were preferred leaders but did not lead."""
        self.stalls: dict[tuple[str, float], float] = {}
        """The end of each stall longer than BOUND_S, keyed by the names of client and partition, and by its start."""
        self.rereads: dict[str, list[float]] = {}
        """By partition, when a consumer that reads it from its start again and again got records."""
        self._waits: dict[str, tuple[float, float]] = {}
        """Since when each client has waited at a partition, and when its latest write ended."""
        self._writers: dict[int, str] = {}
        self._pending: Counter[str] = Counter()
        self._epochs: dict[tuple[str, int], int] = {}
        self._now, self._version, self._controller, self._is_lasting = 0.0, -1, None, False

    def feed(self, entry: Entry, line: int) -> None:
        """Add a line."""
        f, now = entry["f"], entry["time"]
        if now - self._now > GAP_S:
            self.pauses.append(now)
        self._now = now
        if f in ("send", "append"):
            self._write(entry, now)
        elif f == "view" and entry["version"] > self._version:
            self._view(entry, now)
        elif f == "poll" and "/reread" in entry["process"]:
            for read in entry.get("reads", ()):
                self.rereads.setdefault(f"rereading {read['topic']}-{read['partition']}", []).append(now)
        elif f == "health":
            self.answers.append(entry | {"line": line})
        elif f == "phase":
            self._is_lasting |= entry.get("lasting", False)
        elif f == "fault":
            self.faults.feed(entry)
            if self._is_lasting and entry["phase"] == "heal":
                self.repairs[entry["id"]] = now

    def _write(self, entry: Entry, now: float) -> None:
        if entry["type"] == "invoke" and entry.get("acks") != "none":
            who = f"{entry['process'].rpartition('.')[0]} on {entry['topic']}-{entry['partition']}"
            if not self._pending[who] and now - self._waits.get(who, (0, -inf))[1] >= GAP_S:
                self._waits[who] = now, now
            self._writers[entry["op"]] = who
            self._pending[who] += 1
        elif who := self._writers.pop(entry["op"], ""):
            self._pending[who] -= 1
            since = self._waits[who][0]
            if now - since > BOUND_S:
                self.stalls[who, since] = now
            is_served = entry["type"] == "ok" or (entry["f"] == "append" and entry.get("error") in REFUSALS)
            self._waits[who] = now if is_served else since, now

    def _view(self, entry: Entry, now: float) -> None:
        self._version, lagging_nodes = entry["version"], set()
        if entry["controller"] not in (None, self._controller):
            self._controller = entry["controller"]
            self.changes.append((now, "the controller"))
        for topic, topic_id, partition, leader, _, epoch, isr, _, replicas in entry["partitions"]:
            new_epochs = epoch - self._epochs.get((topic_id, partition), epoch)
            self._epochs[topic_id, partition] = epoch
            self.changes += [(now, f"the leader or ISR of {topic}-{partition}")] * new_epochs
            lagging_nodes |= (set(replicas) - set(isr)) | (set(replicas[:1]) - {leader})
        self.short.append((now, lagging_nodes))
