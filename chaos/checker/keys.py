"""Checks compacted topics: the latest record of a key must stay, and a deleted key must not come back.

A "spot" is the number that `Facts` gives to one partition of one topic. The "final reading" reads every partition at
the end of a run, after all faults are healed. The numbered rules are in docs/internals/replication-rules.md.
"""

from collections.abc import Iterator
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.compacted import CompactedLog
from penstock.chaos.checker.facts import Facts, final_flag
from penstock.chaos.checker.polls import ISOLATIONS
from penstock.chaos.checker.verdict import Anomaly
from penstock.chaos.checker.writes import UNKNOWN

DAY_MS = 86_400_000
"""The default of a topic's delete_retention_ms."""


class LostLatest:
    """A poll skipped a record of a compacted topic although no later one of its key had been invoked.

    The record was acknowledged or read, so it was committed. Compaction keeps the latest record of each key, and a
    tombstone for a while. The module `missing` checks the final reading.
    """

    kind: ClassVar[str] = "lost-latest"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        polls = facts.polls
        for gap in facts.polls.gaps:
            spot = polls.spots[gap.poll]
            log = facts.compacted(spot)
            if log is None or polls.finals[gap.poll]:
                continue
            offset = log.lacking(max(gap.first, facts.start(spot)), gap.end, polls.ended[gap.poll])
            if offset is not None:
                message = (
                    f"{facts.reader(gap.poll)} read past {facts.spots[spot]}@{offset} but did not get it, although it "
                    "was the latest record of its key"
                )
                yield at(facts, self.kind, message, spot, facts.poll_operation(gap.poll))


class Resurrected:
    """The final reading has an old record of a key, but lacks the key's last one: an acknowledged or read tombstone.

    So a deleted key looks live. When a replica compacts a tombstone for the first time, it removes the older records of
    the key. It removes the tombstone only after delete_retention_ms, and not before all replicas have it (rule 19). So
    a reader that is faster than that, and reads from one leader, finds both, neither, or only the tombstone. This is
    checked only if it is known that there was one leader: it was asked before and after the reading, and both times its
    epoch was the last one in the history.
    """

    kind: ClassVar[str] = "resurrected"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for spot in facts.final_spots():
            log = facts.compacted(spot)
            if log is None:
                continue
            for isolation in range(len(ISOLATIONS)):
                polls = _polls_under_one_leader(facts, spot, isolation)
                if polls:
                    yield from self._of(facts, log, spot, isolation, polls)

    def _of(self, facts: Facts, log: CompactedLog, spot: int, isolation: int, polls: list[int]) -> Iterator[Anomaly]:
        writes, seen, flag = facts.writes, facts.logs[spot].seen, final_flag(isolation)
        for key, placed in log.rows.items():
            last_at, last_row = placed[-1]
            in_reading = [(kept, row) for kept, row in placed if kept < len(seen) and seen[kept] & flag]
            if key == UNKNOWN or not writes.tombstones[last_row] or not in_reading or in_reading[-1][0] == last_at:
                continue
            kept, row = in_reading[-1]
            message = (
                f"the final reading of {ISOLATIONS[isolation]} has {writes.values[row]} at {facts.spots[spot]}@{kept} "
                f"as the last of key {facts.keys[key]}, which was deleted by {writes.values[last_row]} at @{last_at}"
            )
            operations = [facts.poll_operation(poll) for poll in polls if facts.polls.starts[poll] <= kept][-1:]
            yield at(facts, self.kind, message, spot, facts.write_operation(last_row), *operations)


def _polls_under_one_leader(facts: Facts, spot: int, isolation: int) -> list[int]:
    """Return the polls of the final reading if they had one leader and were fast, else an empty list."""
    polls = facts.polls
    final_polls = [
        poll
        for poll, final in enumerate(polls.finals)
        if final and polls.spots[poll] == spot and polls.isolations[poll] == isolation
    ]
    if not final_polls:
        return []
    began, ended = min(polls.began[poll] for poll in final_polls), max(polls.ended[poll] for poll in final_polls)
    retention = min(
        (int(value) for _, value in facts.metadata.settings(facts.spots[spot].topic, "delete_retention_ms")),
        default=DAY_MS,
    )
    last_epoch = facts.last_epochs()[spot]
    answers = [one for one in (*facts.starts, *facts.ends) if one.spot == spot and one.epoch == last_epoch != UNKNOWN]
    had_one_leader = any(one.ended <= began for one in answers) and any(one.began >= ended for one in answers)
    return final_polls if had_one_leader and (ended - began) * 1000 < retention else []
