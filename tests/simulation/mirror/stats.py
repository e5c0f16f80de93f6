"""Holds what the mirror's commands tell the operator against the source's past (rule 79).

A statistic may overstate a loss, and never understate it. The methods raise Violation.
"""

from typing import NamedTuple

from penstock.mirror.check import CheckVerdict
from penstock.v1 import mirror_service_pb2 as pb
from tests.simulation.mirror.audit import ROUNDING_S
from tests.violation import Violation

RUNNING = frozenset({pb.MIRROR_STATUS_FIRST_COPY, pb.MIRROR_STATUS_FOLLOWING, pb.MIRROR_STATUS_INCOMPLETE})


class Claim(NamedTuple):
    """What `status` and `promote --force` say of a partition. None: they say nothing."""

    copy: object
    records_ms: int | None
    """All that the source had so long ago is here."""
    offsets_ms: int | None
    """The offsets that groups had so long ago are here."""
    left_out: str


class StatsAudit:
    def __init__(self, world):
        self._kafka, self._audit, self._count = world.kafka, world.audit, world.checks.count

    def _since(self, asked, copy, ago_ms):
        """Return the time that an age stands for. It does not count how long reports were on their way."""
        return asked - ago_ms / 1000 - copy.transit_s - ROUNDING_S

    def _is_knowable(self, since):
        return self._audit.has_right_clocks and self._audit.could_know(since - 1)

    # ---- from the mirror's reports

    def on_status(self, asked, mirrors):
        claims = [claim for topic in mirrors for claim in self._claims_of(topic)]
        self._count("statuses")
        self._check_claims(asked, claims)
        for topic in (one for one in mirrors if one.status == pb.MIRROR_STATUS_FOLLOWING):
            copies = self._audit.by_id[topic.topic_id].copies
            since = min(self._since(asked, copy, topic.behind_ms) for copy in copies)
            for copy in copies if self._is_knowable(since) else ():
                copy.check_has_all(since, "`status`")
        if all(one.status in RUNNING for one in mirrors):
            self._check_nothing_left_out(asked, claims, "`status`")

    def _claims_of(self, topic):
        for copy, state in zip(self._audit.by_id[topic.topic_id].copies, topic.partitions, strict=False):
            one = state.progress
            offsets_ms = one.age_ms + one.offsets_behind_ms if one.offsets_have_caught_up else None
            yield Claim(copy, one.age_ms + one.behind_ms if one.has_caught_up else None, offsets_ms, one.left_out)

    def on_waited(self, began, mirrors):
        """`status --wait` has ended with 0."""
        self._count("waits that ended well")
        claims = [one._replace(records_ms=0, offsets_ms=None) for topic in mirrors for one in self._claims_of(topic)]
        self._check_claims(began, claims)
        self._check_nothing_left_out(began, claims, "`status --wait`")

    def on_forced(self, job, result):
        """`promote --force`, or its dry run. What lies beyond a partition's end is said to be missing."""
        claims = []
        for one in result.partitions:
            copy = self._audit.topics[one.partition.topic].copies[one.partition.partition]
            if (one.end or 0) > copy.end and not copy.has_own_records:  # another promotion may overtake a dry run
                copy.breach("TrueEnd", f"it is said to end at {one.end}, and ends at {copy.end}")
            claims.append(Claim(copy, one.complete_ms, one.offsets_ms, one.left_out))
        self._check_claims(job.began, claims)
        if all(one.name in job.names for one in self._audit.topics.values()) and not result.not_mirrored:
            self._check_nothing_left_out(job.began, claims, "`promote --force`")

    def _check_claims(self, asked, claims):
        for copy, records_ms, offsets_ms, left_out in claims:
            if records_ms is not None and self._is_knowable(since := self._since(asked, copy, records_ms)):
                copy.check_has_all(since, "a command")
            if offsets_ms is None or left_out or records_ms is None:
                continue
            if self._is_knowable(since := self._since(asked, copy, offsets_ms)):
                for group in self._kafka.groups.values():
                    self._audit.check_followed(copy, group, since, "TrueOffsets")

    def _check_nothing_left_out(self, asked, claims, who):
        """The largest age also holds for topics and partitions that are not here."""
        if not claims or any(one.records_ms is None or one.left_out for one in claims):
            return
        since = min(self._since(asked, one.copy, one.records_ms) for one in claims)
        if not self._is_knowable(since) or self._kafka.stale_at >= since - 1:
            return
        for source in self._kafka.partitions():
            if source.lowest_since(since)[1] and self._audit.copy_from(source) is None:
                topic = self._audit.topics.get(source.topic.name)
                if topic is None or topic.setting:  # the name of a promoted one is looked at less often
                    raise Violation(f"TrueLag: {who} says that all of {since:.3f} is here, and {source} is not")

    def behind_wrongly(self):
        """While nobody writes: return a stored report that does not count up to the source's high watermark."""
        for topic in self._audit.topics.values():
            for copy in topic.copies if topic.is_followed and not topic.source.is_deleted else ():
                told = copy.state and copy.state.state.progress.source_end_offset
                if told != copy.source.log.end:
                    return f"{copy}: the source is said to end at {told}, and ends at {copy.source.log.end}"
        return None

    # ---- from both clusters

    def _least_missing(self, source, since):
        """Return how many offsets a copy has lacked all the time."""
        copy = self._audit.copy_from(source)
        return max(0, source.lowest_since(since)[1] - max(copy.end if copy else 0, source.log.start))

    def on_checked(self, job, checks):
        for check in checks:
            topic = self._audit.topics[check.pair.copy.topic]
            source = topic.source.partitions[check.pair.source.partition] if not check.problem else None
            self._count(f"checks: {check.verdict.value}")
            if source and topic.setting and self._audit.could_know(job.began - 1):
                self._check_compared(job, check, source)

    def _check_compared(self, job, check, source):
        copy, missing = self._audit.copy_from(source), self._least_missing(source, job.began)
        if check.behind_offsets < missing:
            raise Violation(f"TrueCheck: {source}: {check.behind_offsets} offsets are said to lack, of {missing}")
        if copy is None:
            return
        logs = source.histories[job.histories.get(source, 0) :]
        if check.is_ok and not any(copy.agrees_below(check.end, log, unless_removed=True) for log in logs):
            copy.breach("TrueCheck", "it is said to be equal, and has other records")
        may_differ = len(source.histories) > 1 or source.topic.is_deleted or copy.stale_key(source.log) is not None
        may_differ |= copy.key_deleted_beyond(check.end, source.log) is not None
        if check.verdict is CheckVerdict.DIFFERENT and not may_differ:
            copy.breach("TrueCheck", f"it is equal, and said to differ: {check.sentences()}")

    def on_previewed(self, job, preview):
        """`run --dry-run` names each topic, and counts all that is left to copy of it or says why it cannot."""
        self._count("dry runs of the mirror")
        if self._kafka.stale_at >= job.began - 1:
            return
        counted = {one.source_name: one.records for one in preview.topics}
        for topic in {source.topic.name: source.topic for source in job.histories}.values():
            here = self._audit.topics.get(topic.name)
            is_named = any(text.startswith(f"topic {topic.name}") for text in preview.obstacles)
            is_named |= f"topic {topic.name} is left out: it is being promoted" in preview.notes
            if topic.is_deleted or is_named or (here and here.source is topic and not here.setting):
                continue
            missing = sum(self._least_missing(one, job.began) for one in topic.partitions)
            if counted.get(topic.name, -1) < missing:
                raise Violation(f"TrueDryRun: {topic.name} lacks {missing} offsets, and it says {counted}")

    def on_promotable(self, job, result):
        """`promote --dry-run` has found no obstacle. So there was none that lasted from before it until now."""
        self._count("dry runs that would promote")
        if not self._audit.could_know(job.began - 1):
            return
        for copy in (one for name in job.names if name not in result.not_mirrored for one in self._copies(name)):
            if (obstacle := job.obstacles.get(copy)) and obstacle == self.obstacle(copy):
                copy.breach("TrueDryRun", f"it is said to be promotable in spite of {obstacle}")

    def _copies(self, name):
        return self._audit.topics[name].copies

    def obstacle(self, copy):
        """Return what makes a promotion refuse, or None."""
        log, state = copy.source.log, copy.state and copy.state.state
        if log.stable_end < log.end:
            return "an open transaction", log.number, log.stable_end
        if copy.source.topic.is_deleted:
            return ("a deleted topic",)
        if log.start > copy.end and state and state.progress.has_caught_up and not self._audit.accepts_gaps:
            return "a gap", log.number, copy.end
        if log.start <= copy.end and not copy.is_prefix_of(log):
            return "another history", log.number
        return None
