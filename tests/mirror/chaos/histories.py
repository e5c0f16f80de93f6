"""A sound history of a move and of a failover, in parts that a test changes before it is written."""

import json
import zlib
from dataclasses import dataclass, field

from penstock.chaos.mirror.checker import check

ORDERS, TRANSFERS, TRIMMED, COMPACTED = "orders", "transfers", "trimmed", "compacted"
PROMOTE_AT = 50.0


def row(offset, value, key=None, *, tombstone=False):
    return [offset, value, key, None if tombstone else zlib.crc32(b"%d" % value), [["tag", "a"]], 1_000 + value]


def source_logs():
    """Value 12 was aborted. Values 20 and 30 were trimmed and compacted. Key b is deleted, but 31 is still there."""
    return {
        ORDERS: [row(0, 1), row(1, 2), row(2, 3)],
        TRANSFERS: [row(0, 11), row(4, 13)],
        TRIMMED: [row(1, 21)],
        COMPACTED: [row(1, 31, "b"), row(2, 32, "a"), row(3, 33, "b", tombstone=True)],
    }


@dataclass
class History:
    """Each topic has one partition. `more` has further entries."""

    force: bool = False
    source: dict = field(default_factory=source_logs)
    target: dict = field(default_factory=source_logs)
    """The copies. Value 100 is written behind that of `orders`."""
    source_ends: dict = field(default_factory=lambda: {ORDERS: 3, TRANSFERS: 6, TRIMMED: 2, COMPACTED: 4})
    copy_ends: dict = field(default_factory=lambda: {ORDERS: 3, TRANSFERS: 6, TRIMMED: 2, COMPACTED: 4})
    target_start: int = 1
    """Of `trimmed`."""
    stated: dict = field(default_factory=dict)
    """What `promote` says of `orders`, instead of the truth."""
    got_at_target: list = field(default_factory=lambda: [(2, 3), (3, 100)])
    """Offsets and values. At the source, the group has got values 1 and 2 and committed offset 2."""
    copied: tuple = (1, 2)
    is_hit: bool = True
    without: tuple = ()
    """Functions to leave out."""
    more: list = field(default_factory=list)

    def __post_init__(self):
        self._ops = 0

    def call(self, time, process, f, outcome="ok", result=None, **fields):
        self._ops += 1
        common = {"process": process, "f": f, "op": self._ops}
        self.more.append({"time": time, "type": "invoke", **common, **fields})
        self.more.append({"time": time + 0.1, "type": outcome, **common, **(result or {})})

    def line(self, time, process, f, **fields):
        self.more.append({"time": time, "process": process, "type": "ok", "f": f, "began": time - 0.01, **fields})

    def send(self, time, cluster, topic, value, offset, outcome="ok", **fields):
        fields |= {"topic": topic, "partition": 0, "value": value}
        self.call(time, f"{cluster}/send1.0", "send", outcome, {"offset": offset}, **fields)

    def transaction(self, value, offset, outcome):
        writes = [[TRANSFERS, 0, value]]
        self.call(5, "source/transact1.0", "transaction", outcome, {"offsets": [offset]}, writes=writes)

    def poll(self, time, cluster, got):
        records = [[ORDERS, 0, offset, value] for offset, value in got]
        self.line(time, f"{cluster}/g-member1.0", "consumed", group="g", records=records)

    def commit(self, time, cluster, offset, outcome="ok"):
        self.call(time, f"{cluster}/g-member1.0", "group_commit", outcome, group="g", offsets=[[ORDERS, 0, offset]])

    def verdict(self, folder):
        self._at_source()
        self._moving()
        self._final()
        first = {"time": 0, "process": "runner", "type": "info", "f": "mirror"}
        first |= {"compacted": [COMPACTED], "groups": {"g": [ORDERS]}}
        entries = [first, *sorted((one for one in self.more if one["f"] not in self.without), key=lambda e: e["time"])]
        path = folder / "history.jsonl"
        path.write_text("".join(json.dumps(entry) + "\n" for entry in entries))
        return check(path)

    def _at_source(self):
        for offset, time in enumerate((1, 2, 40)):
            self.send(time, "source", ORDERS, offset + 1, offset)
        for value, offset, outcome in ((11, 0, "ok"), (12, 2, "fail"), (13, 4, "ok")):
            self.transaction(value, offset, outcome)
        for offset in range(2):
            self.send(6, "source", TRIMMED, 20 + offset, offset)
        self.call(7, "source/trim1.0", "trim", topic=TRIMMED, partition=0, before=1)
        for offset, key in enumerate("abab"):
            self.send(8, "source", COMPACTED, 30 + offset, offset, key=key, tombstone=offset == 3)
        self.poll(9, "source", [(0, 1), (1, 2)])
        self.commit(10, "source", 2)

    def _moving(self):
        self.line(11, "nemesis", "fault", id=1, phase="inject")
        for time, end in enumerate(self.copied, 12):
            self.line(time, "target/watch1.0", "copied", ends=[[ORDERS, 0, end]])
        self.line(20, "nemesis", "fault", id=1, phase="healed", hit=self.is_hit)
        if not self.force:
            self.call(30, "operator", "move_group", group="g")
        end = self.copy_ends[ORDERS]
        stated = {"topic": ORDERS, "partition": 0, "end": end, "source_end": end, "complete_s": None} | self.stated
        self.call(PROMOTE_AT, "operator", "promote", result={"stated": [stated]}, force=self.force)
        self.line(51, "target/watch1.0", "copy_ended", ends=[[topic, 0, at] for topic, at in self.copy_ends.items()])
        self.send(52, "target", ORDERS, 100, end)
        self.poll(53, "target", self.got_at_target)

    def _final(self):
        end = self.copy_ends[ORDERS]
        target = self.target | {ORDERS: [*self.target[ORDERS], row(end, 100)]}
        for isolation in ("read_uncommitted", "read_committed"):
            self._logs("target", isolation, target, self.copy_ends | {ORDERS: end + 1}, self.target_start)
        self._logs("source", "read_committed", self.source, self.source_ends, 1)
        self.line(61, "runner", "group_ended", group="g")
        for cluster in ("source", "target"):
            self.line(62, f"{cluster}/final1.0", "final_read")

    def _logs(self, cluster, isolation, logs, ends, start):
        for topic, records in logs.items():
            bounds = {"topic": topic, "partition": 0, "start": start if topic == TRIMMED else 0, "end": ends[topic]}
            self.line(60, f"{cluster}/final1.0", "final_log", isolation=isolation, records=records, **bounds)


def failover():
    """The last record of `orders` is lost with the source, and the group repeats the one before."""
    history = History(force=True, got_at_target=[(1, 2), (2, 100)])
    history.target[ORDERS].pop()
    history.copy_ends[ORDERS] = 2
    return history
