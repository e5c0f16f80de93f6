"""Checks the records that a mirror's target cluster has at the end of a chaos run against those of the source.

A record of the source is *due* at the target if it was committed: it was acknowledged, or the source has it in the end.
It need not be there if a trim may have deleted it, or if its topic is compacted and a later record has its key. A
*promotion* ends the mirroring and makes the target writable. Only a forced one may leave the copy incomplete;
`facts.is_whole` says that the promotion was not forced. A record's `value` is a number that is unique in the run. A
*trim* is Kafka's DeleteRecords. `facts.is_read` says whether a cluster's logs were read completely at the end.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from penstock.chaos.checker.verdict import Anomaly
from penstock.chaos.mirror.checker.facts import UNCOMMITTED, Known, MirrorFacts, Partition, Stored, anomaly
from penstock.chaos.mirror_options import SOURCE, TARGET

TRIMMED, COMPACTED, BEYOND, MISSING = "trimmed", "compacted", "lost with the source", "missing"
"""Why a record is absent. BEYOND: it is past the end of a copy that may be incomplete. MISSING: nothing explains it."""


class Absent(NamedTuple):
    """A committed record that the target does not have, at any offset."""

    cluster: str
    """The cluster where the record was written."""
    partition: Partition
    offset: int
    value: int
    why: str


def absent(facts: MirrorFacts) -> Iterator[Absent]:
    """Yield the committed records of both clusters that the target does not have, with the reason."""
    if not facts.is_read(TARGET):
        return
    trimmed = facts.trimmed_below("ok", "info")  # a trim of unknown outcome ("info") may have happened
    for cluster, partitions in facts.committed.items():
        for partition, committed_records in list(partitions.items()):
            target_values = {one.value for one in facts.log(TARGET, partition).records.values()}
            compactable = _replaced(facts, cluster, partition)
            for offset, one in sorted(committed_records.items()):
                if one.value in target_values:
                    continue
                why = MISSING
                if cluster == SOURCE and offset < trimmed[partition]:
                    why = TRIMMED
                elif cluster == SOURCE and not facts.is_whole and offset >= facts.copy_ends.get(partition, 0):
                    why = BEYOND
                elif offset in compactable:
                    why = COMPACTED
                yield Absent(cluster, partition, offset, one.value, why)


def _replaced(facts: MirrorFacts, cluster: str, partition: Partition) -> set[int]:
    """Return the offsets of a cluster's records that compaction may remove: in the source, or later in the target."""
    if partition[0] not in facts.compacted:
        return set()
    known = facts.committed[cluster][partition]
    last_offsets = {one.key: offset for offset, one in sorted(known.items())}
    rewritten_keys = {one.key for one in facts.committed[TARGET][partition].values()} if cluster == SOURCE else set()
    return {offset for offset, one in known.items() if offset < last_offsets[one.key] or one.key in rewritten_keys}


def _of_source(facts: MirrorFacts) -> Iterator[tuple[Partition, Stored]]:
    """Yield the target's records that were not written there, as read_uncommitted gives them."""
    for partition, log in facts.logs[TARGET, UNCOMMITTED].items():
        yield from ((partition, one) for one in log.records.values() if not facts.is_written_at(TARGET, one.value))


def _source_locations(facts: MirrorFacts) -> dict[int, tuple[Partition, int]]:
    partitions = facts.committed[SOURCE].items()
    return {one.value: (partition, offset) for partition, known in partitions for offset, one in known.items()}


class LostRecord:
    """After a promotion without force, the target lacks a due record. Or it lacks one that it has acknowledged."""

    kind = "lost-record"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        for one in absent(facts):
            if one.why == MISSING and (facts.is_whole or one.cluster == TARGET):
                text = f"value {one.value} was committed at offset {one.offset} of the {one.cluster}, and is not there"
                yield anomaly(self.kind, f"{text} at the target", one.partition, *facts.operations_of(one.value))


class NotAPrefix:
    """A copy that was promoted by force, or not at all, lacks a due record below its end, or ends above the source."""

    kind = "not-a-prefix"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        if facts.is_whole:
            return
        for one in absent(facts):
            if one.why == MISSING and one.cluster == SOURCE:
                text = f"the copy ends at {facts.copy_ends[one.partition]}, but lacks value {one.value} at {one.offset}"
                yield anomaly(self.kind, text, one.partition, *facts.operations_of(one.value))
        for partition, end in facts.copy_ends.items() if facts.is_read(SOURCE) else ():
            if end > (source_end := facts.log(SOURCE, partition).end):
                yield anomaly(self.kind, f"the copy ends at {end}, but the source at {source_end}", partition)


class ShiftedRecord:
    """A record of the source has another offset or another partition at the target."""

    kind = "shifted-record"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        locations = _source_locations(facts)
        for partition, one in _of_source(facts):
            if (location := locations.get(one.value)) is not None and location != (partition, one.offset):
                (topic, index), offset = location
                text = f"value {one.value} is at offset {one.offset}, but at {offset} of {topic}-{index} in the source"
                yield anomaly(self.kind, text, partition, *facts.operations_of(one.value))


class ChangedRecord:
    """A record that both clusters have differs in its key, the bytes of its value, its headers or its timestamp."""

    kind = "changed-record"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        for partition, one in _of_source(facts):
            original = facts.log(SOURCE, partition).records.get(one.offset)
            if original is not None and original.value == one.value and original != one:
                fields = zip(Stored._fields, one, original, strict=True)
                text = ", ".join(
                    f"{name} {here!r} instead of {there!r}" for name, here, there in fields if here != there
                )
                yield anomaly(self.kind, f"offset {one.offset} has {text}", partition, *facts.operations_of(one.value))


class UncommittedRecord:
    """The target has a record, at any isolation level, that was neither written there nor committed at the source.

    Its transaction was aborted or is open, its send has failed, or nobody has sent it. A write of unknown outcome
    counts as not committed if the source does not have it in the end, although nothing can have deleted it there.
    """

    kind = "uncommitted-record"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        locations = _source_locations(facts)
        for partition, one in _of_source(facts):
            if why := self._why(facts, partition, one, is_committed=one.value in locations):
                text = f"value {one.value} is at offset {one.offset}, but {why}"
                yield anomaly(self.kind, text, partition, *facts.operations_of(one.value))

    def _why(self, facts: MirrorFacts, partition: Partition, one: Stored, *, is_committed: bool) -> str:
        if (write := facts.writes.get(one.value)) is None:
            return "nobody has sent it"
        if write.call.outcome == "fail":
            return f"its {write.call.invoke['f']} has failed"
        may_be_gone = partition[0] in facts.compacted or one.offset < facts.log(SOURCE, partition).start
        return "" if is_committed or may_be_gone or not facts.is_read(SOURCE) else "the source has not committed it"


class DoubledRecord:
    """The target has a value twice. All producers of these runs are idempotent, except those of `probe` writes."""

    kind = "doubled-record"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        locations: dict[int, list[tuple[Partition, int]]] = defaultdict(list)
        for partition, log in facts.logs[TARGET, UNCOMMITTED].items():
            for one in log.records.values():
                locations[one.value].append((partition, one.offset))
        for value, found in locations.items():
            if len(found) > 1 and value in facts.writes and facts.writes[value].call.invoke["f"] != "probe":
                text = f"value {value} is at offsets {', '.join(str(offset) for _, offset in found)}"
                yield anomaly(self.kind, text, found[0][0], *facts.operations_of(value))


class DeletedKeyLives:
    """A key still has a value at the target, although the mirror should have copied the tombstone that ends it."""

    kind = "deleted-key-lives"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        for partition, known in list(facts.committed[SOURCE].items()):
            if partition[0] in facts.compacted:
                yield from self._find(facts, partition, known)

    def _find(self, facts: MirrorFacts, partition: Partition, known: dict[int, Known]) -> Iterator[Anomaly]:
        at_target = {one.key: one for one in facts.log(TARGET, partition).records.values()}
        for key, (offset, last) in {one.key: (offset, one) for offset, one in sorted(known.items())}.items():
            must_be_copied = facts.is_whole or offset < facts.copy_ends.get(partition, 0)
            target_record = at_target.get(key)
            # `last` is the key's last record at the source. A record with a `crc` has a value, so it is no tombstone.
            if (
                last.is_tombstone
                and must_be_copied
                and target_record
                and target_record.crc is not None
                and target_record.offset < offset
            ):
                text = f"key {key!r} was deleted at offset {offset}, but has the value of offset {target_record.offset}"
                yield anomaly(self.kind, text, partition, *facts.operations_of(last.value))


class TrimmedRecordLives:
    """After a promotion without force, a log of the target starts below an acknowledged trim of the source."""

    kind = "trimmed-record-lives"

    def find(self, facts: MirrorFacts) -> Iterator[Anomaly]:
        """As Check."""
        for partition, before in facts.trimmed_below("ok").items() if facts.is_whole and facts.is_read(TARGET) else ():
            if (start := facts.log(TARGET, partition).start) < before:
                yield anomaly(
                    self.kind, f"the source was trimmed to {before}, but the copy starts at {start}", partition
                )
