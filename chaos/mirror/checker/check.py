"""Checks the history of a chaos run with a mirror between two clusters, and says why the run may prove nothing."""

from collections import Counter
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Protocol

from penstock.chaos.checker.check import EXAMPLES
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.liveness import FalseGreen, FalseRed
from penstock.chaos.checker.verdict import Anomaly, Verdict
from penstock.chaos.history import entries, host_of
from penstock.chaos.mirror.checker import groups, promotion, records
from penstock.chaos.mirror.checker.facts import MirrorFacts, facts_of
from penstock.chaos.mirror_options import SOURCE, TARGET


class Check(Protocol):
    """Finds one kind of anomaly. The docstring of the class defines it."""

    kind: str

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """Return all anomalies, each once. Skip those that need the logs' final contents if these were not read."""
        ...


CHECKS: tuple[Check, ...] = (
    records.LostRecord(),
    records.NotAPrefix(),
    records.ShiftedRecord(),
    records.ChangedRecord(),
    records.UncommittedRecord(),
    records.DoubledRecord(),
    records.DeletedKeyLives(),
    records.TrimmedRecordLives(),
    groups.GroupSkips(),
    groups.GroupRepeats(),
    promotion.EarlyWrite(),
    promotion.UntrueStatement(),
    promotion.NeedlessStop(),
    promotion.MirrorCrash(),
)
KINDS = tuple(one.kind for one in CHECKS)


def has_mirror(history: Path) -> bool:
    """Whether a history is that of a run with two clusters. Raises HistoryError, OSError."""
    return next((entry["f"] for entry in entries(history)), None) == "mirror"


def check(history: Path) -> Verdict:
    """Check a run by its history. Raises HistoryError if the file is not a history, OSError."""
    facts = facts_of(entries(history))
    by_kind = {one.kind: anomalies for one in CHECKS if (anomalies := list(one.find(facts)))}
    for anomaly in _of_health(history):
        by_kind.setdefault(anomaly.kind, []).append(anomaly)
    reasons = tuple(_reasons(facts))
    return Verdict(
        False if by_kind else None if reasons else True,
        tuple(one for anomalies in by_kind.values() for one in anomalies[:EXAMPLES]),
        {kind: len(anomalies) for kind, anomalies in by_kind.items()},
        dict(Counter(one.why for one in records.absent(facts) if one.why != records.MISSING)),
        facts.counts(),
        reasons,
    )


def _of_health(history: Path) -> Iterator[Anomaly]:
    """Check the health reports of each cluster, leaving out the lines of the other cluster's clients."""
    for other_cluster in (SOURCE, TARGET):
        facts = Facts()
        for line, entry in enumerate(entries(history), 1):
            if host_of(entry["process"]) != other_cluster and entry["f"] in ("send", "fault", "health"):
                facts.course.feed(entry, line)
        yield from (*FalseGreen().find(facts), *FalseRed().find(facts))


def _reasons(facts: MirrorFacts) -> Iterator[str]:
    if not _copied_under_faults(facts):
        yield "nothing was copied while faults happened"
    if facts.promotion is None:
        yield "the topics were not promoted"
    elif not any(write.offset is not None and write.call.cluster == TARGET for write in facts.writes.values()):
        yield "the target has acknowledged nothing after the promotion"
    ended = {entry["group"] for entry in facts.lines["group_ended"]}
    for group in facts.lines["mirror"][0]["groups"]:
        if group not in ended:
            yield f"group {group} has not read to the end at the target"
    for cluster in (SOURCE, TARGET):
        if not facts.is_read(cluster):
            yield f"the final reading of the {cluster} is incomplete"


def _copied_under_faults(facts: MirrorFacts) -> bool:
    """Whether the copy has grown after a fault with an effect had begun, and before the last one was healed."""
    healed_at = {entry["id"]: entry["time"] for entry in facts.lines["fault"] if entry.get("hit")}
    begun = [entry["time"] for entry in facts.lines["fault"] if entry["id"] in healed_at]
    if not healed_at:
        return False
    until = min([max(healed_at.values()), *(call.invoke["time"] for call in facts.calls["promote"])])
    observations = [entry for entry in facts.lines["copied"] if min(begun) <= entry["began"] and entry["time"] <= until]
    return any(
        earlier < later for earlier, later in pairwise(sum(end for *_, end in one["ends"]) for one in observations)
    )
