"""Anomalies of the mirror's behavior: early writes at the target, false reports, needless stops, and crashes.

The mirror copies topics from a source cluster to a target. A promotion ends that, and makes the target writable.
"""

from collections.abc import Iterator
from typing import Any

from penstock.chaos.checker.verdict import Anomaly
from penstock.chaos.mirror.checker.facts import Call, MirrorFacts, Partition, Write, anomaly, operation_of
from penstock.chaos.mirror_options import SOURCE, TARGET


class EarlyWrite:
    """The target has accepted a producer's record before the promotion.

    It has acknowledged the record before any call of `promote` began. Or, after a promotion without force, the record
    is at an offset that belongs to the source.
    """

    kind = "early-write"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        began = min((call.invoke["time"] for call in facts.calls["promote"]), default=float("inf"))
        for partition, written_there in list(facts.committed[TARGET].items()):
            source_end = facts.log(SOURCE, partition).end if facts.is_whole else 0
            for offset, one in sorted(written_there.items()):
                call, text = facts.writes[one.value].call, f"value {one.value} was written to offset {offset}"
                if call.outcome == "ok" and call.ended < began:
                    yield anomaly(self.kind, f"{text} before any promotion", partition, call.operation)
                elif offset < source_end:
                    yield anomaly(self.kind, f"{text}, but the source ends at {source_end}", partition, call.operation)


class UntrueStatement:
    """`penstock mirror promote` has printed something false about a partition.

    It is false if the copy does not end where it says, or if the source never had the end that it gives. It is also
    false if it says that the copy has all that was committed some time ago, but a record is missing that was
    acknowledged at least that long before the command began. That holds behind an open transaction too (rule 79).
    """

    kind = "untrue-statement"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        if (call := facts.promotion) is None or call.end is None or not facts.lines["copy_ended"]:
            return
        for stated in call.end["stated"]:
            partition = stated["topic"], stated["partition"]
            for text in self._untrue(facts, call, partition, stated):
                yield anomaly(self.kind, text, partition, call.operation)

    def _untrue(self, facts: MirrorFacts, call: Call, partition: Partition, stated: dict[str, Any]) -> Iterator[str]:
        end, source_end = facts.copy_ends.get(partition, 0), facts.log(SOURCE, partition).end
        if stated["end"] not in (None, end) and facts.is_read(TARGET):
            yield f"the copy ends at {end}, not at {stated['end']}"
        if (stated["source_end"] or 0) > source_end and facts.is_read(SOURCE):
            yield f"the source ends at {source_end}, and never had {stated['source_end']}"
        if stated["complete_s"] is None:
            return
        writes = (facts.writes[one.value] for at, one in facts.committed[SOURCE][partition].items() if at >= end)
        oldest = min(writes, key=_acknowledged, default=None)
        if oldest is not None and (age_s := call.invoke["time"] - _acknowledged(oldest)) > stated["complete_s"]:
            said = f"the copy is said to be complete up to {stated['complete_s']:g} s ago"
            yield f"{said}, but lacks offset {oldest.offset}, which was acknowledged {age_s:.1f} s before the command"


def _acknowledged(write: Write) -> float:
    return write.call.ended if write.call.outcome == "ok" else float("inf")


class NeedlessStop:
    """The target reports that the mirroring of a partition has stopped. Nothing in these runs justifies that.

    The source elects no leader uncleanly, no topic is deleted, and only records that are copied are trimmed.
    """

    kind = "needless-stop"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        for entry in facts.lines["mirror_stopped"]:
            yield Anomaly(self.kind, f"stopped: {entry['problem']}", entry["topic"], None, (operation_of(entry),))


class MirrorCrash:
    """A process of `penstock mirror` has printed a traceback and ended. It may end only with a message."""

    kind = "mirror-crash"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        for entry in facts.lines["mirror_ended"]:
            if entry["crashed"]:
                text = f"exit code {entry['code']} after a traceback; see logs/{entry['log']}"
                yield Anomaly(self.kind, text, operations=(operation_of(entry),))
