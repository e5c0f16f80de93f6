"""Checks the history of a chaos run: reads it, runs every check, and says why the verdict may be unknown."""

from itertools import islice
from pathlib import Path

from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.ingest import ingest
from penstock.chaos.checker.registry import ALLOWANCES, CHECKS
from penstock.chaos.checker.verdict import Anomaly, Verdict
from penstock.chaos.checker.writes import FAIL
from penstock.protocol.wording import some

EXAMPLES = 10
"""How many anomalies of each kind are listed. The others are only counted."""
NAMED = 5
"""How many partitions a reason lists."""


def check(history: Path) -> Verdict:
    """Check a run by its history. Raises HistoryError if the file is not a history, OSError."""
    return judge(ingest(history))


def judge(facts: Facts) -> Verdict:
    """Check the facts of a history."""
    listed: list[Anomaly] = []
    counts_by_kind: dict[str, int] = {}
    for rule_class in CHECKS:
        anomalies = rule_class().find(facts)
        examples = list(islice(anomalies, EXAMPLES))
        if examples:
            listed += examples
            counts_by_kind[rule_class.kind] = len(examples) + sum(1 for _ in anomalies)
    allowed = {rule_class.kind: rule_class().count(facts) for rule_class in ALLOWANCES}
    reasons = tuple(_reasons(facts))
    # None means that the verdict is unknown.
    valid = False if listed else None if reasons else True
    counts = {
        function: {kind: kinds[kind] for kind in ("ok", "fail", "info")}
        for function, kinds in facts.counts.items()
        if any(kinds.values())
    }
    return Verdict(valid, tuple(listed), counts_by_kind, {name: n for name, n in allowed.items() if n}, counts, reasons)


def _reasons(facts: Facts) -> list[str]:
    reasons = []
    if facts.is_cut_off:
        reasons.append("the history is incomplete: its last line is cut off")
    if not facts.writes.acknowledged:
        reasons.append("nothing was acknowledged by all in-sync replicas")
    unread = [str(facts.spots[spot]) for spot in _spots_to_read(facts) if not facts.is_complete(spot)]
    if unread:
        where = some(unread, NAMED)
        reasons.append(f"the final reading, in both isolation levels and to a known end, is incomplete for {where}")
    unfinished = [queue.name for queue in facts.queues if queue.drain is None or queue.letters_read is None]
    return reasons + [f"queue {name} was not drained, or its dead letters were not read" for name in unfinished]


def _spots_to_read(facts: Facts) -> list[int]:
    """Return the numbers ("spots") of partitions that may have records and that certainly were not deleted."""
    writes = facts.writes
    written = {spot for spot, outcome in zip(writes.spots, writes.outcomes, strict=True) if outcome != FAIL}
    return [spot for spot in sorted(written) if not facts.is_deletable(spot)]
