"""Checks that the reads and conditional appends of one key are linearizable. Pure.

The simulation and the chaos suite share it. It is written from key_service.proto, and uses no code of the nodes.

The log orders a key's records in each partition, so nothing has to be searched. A record becomes *visible* at one
moment: after `Stored.not_before`, and before its write was acknowledged or anybody saw it. Each answer must hold at one
moment of its call. Records of a transaction may become visible after later ones; the others do so in their order.

| anomaly | meaning |
| --- | --- |
| `stale-read` | An answer is older than what was acknowledged, or seen by anybody, before the call began. |
| `phantom-read` | An answer has a record that was aborted, lost, never written or not committed yet. |
| `broken-history` | A history lacks a record, or has one twice, out of order, or before its start. |
| `missed-key` | A call without a partition was answered, though another partition had records of the key. |
| `false-refusal` | A call was told that another partition has records of the key, and none had. |
| `false-conflict` | An append was told that the key has changed, and it was as expected. |
| `lost-update` | An append was written after another record than the expected one: two racing writers have won. |
| `wrong-result` | A write is not where its answer says, or it is there twice, in part, or in spite of a refusal. |
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from math import inf
from typing import NamedTuple

ABSENT = -1
"""As an offset: the key has no record, or its latest one is a tombstone."""


class Seen(NamedTuple):
    """A record of the key, as an answer has it."""

    partition: int
    offset: int
    name: str
    """It is unique among all that were ever written."""
    is_tombstone: bool = False


class Stored(NamedTuple):
    """A record that was committed, and not aborted. Compaction may have removed it since."""

    record: Seen
    not_before: float
    """When its write began, or the commit of its transaction. A later time is better, if one is known."""
    in_transaction: bool = False


@dataclass(frozen=True, slots=True)
class Call:
    """A call with all its retries."""

    who: str
    began: float
    ended: float
    _: KW_ONLY
    partition: int | None = None
    """The one that the caller has named."""


@dataclass(frozen=True, slots=True)
class Get(Call):
    """A read of the latest record."""

    found: Seen | None


@dataclass(frozen=True, slots=True)
class History(Call):
    """A read of all records from an offset on, in any number of pages."""

    start: int
    found: tuple[Seen, ...]


@dataclass(frozen=True, slots=True)
class Write(Call):
    """Records of the key, written all or none. If it has no offset and is not refused, its outcome is unknown."""

    names: tuple[str, ...]
    _: KW_ONLY
    expected: int | None = None
    """The offset in its condition, or ABSENT. None: it has no condition."""
    place: tuple[int, int] | None = None
    """The partition and the first offset that it was acknowledged with."""
    is_refused: bool = False
    conflict: int | None = None
    """The offset that a conflict has named, or ABSENT. Without `is_refused`, an earlier attempt may arrive later."""
    may_repeat: bool = False
    """Whether it is one record of a producer without idempotence, so that the log may have further copies."""


@dataclass(frozen=True, slots=True)
class Elsewhere(Call):
    """A call that was refused with KEY_IN_OTHER_PARTITION."""

    is_append: bool


class Finding(NamedTuple):
    """An anomaly, and the call that shows it."""

    kind: str
    message: str
    call: Call


class _Register:
    """The key in one partition, and which of its records are known to have been visible when."""

    def __init__(self, stored: Iterable[Stored]) -> None:
        self.stored = sorted(stored, key=lambda one: one.record.offset)
        self.by_offset = {one.record.offset: one for one in self.stored}
        self.visible_at: dict[int, float] = {}
        self._times, self._floors = [-inf], [ABSENT]

    def learn(self, offset: int, time: float) -> None:
        """Note that this record was visible. Times must not go back."""
        self.visible_at.setdefault(offset, time)
        self.raise_floor(offset, time)

    def raise_floor(self, offset: int, time: float) -> None:
        """Note that this record or a later one was visible."""
        if offset > self._floors[-1]:
            self._times.append(time)
            self._floors.append(offset)

    def floor(self, time: float) -> int:
        """Return the highest offset that was visible before this time, or ABSENT."""
        return self._floors[bisect_left(self._times, time) - 1]

    def place(self, offset: int) -> int:
        """Return the index of the first record at or after an offset."""
        return bisect_left(self.stored, offset, key=lambda one: one.record.offset)

    def possible(self, start: int, time: float) -> Iterator[Seen]:
        """Yield the records from an offset on that may have been visible at this time."""
        later = (self.stored[at] for at in range(self.place(start), len(self.stored)))
        return (one.record for one in later if one.not_before <= time)


type Problems = Iterator[tuple[str, str]]
"""The kind and the message of each."""


class _Key:
    """Judges calls in the order of their ends."""

    def __init__(self, stored: Sequence[Stored], home: int, *, is_compacted: bool) -> None:
        self._home, self._is_compacted = home, is_compacted
        partitions = sorted({home, *(one.record.partition for one in stored)})
        self._registers = defaultdict[int, _Register](lambda: _Register(()))
        for partition in partitions:
            self._registers[partition] = _Register(one for one in stored if one.record.partition == partition)
        self._by_name = defaultdict[str, list[Seen]](list)
        for one in stored:
            self._by_name[one.record.name].append(one.record)

    def judge(self, call: Call) -> Problems:
        """Yield what is wrong with the call, and note what it has shown."""
        match call:
            case Get(found=None):
                for partition in self._asked(call):
                    yield from self._absent(call, partition)
            case Get(found=Seen() as found):
                yield from self._latest(call, found)
                yield from self._alone(call, found.partition)
            case History():
                yield from self._history(call)
            case Write():
                yield from self._write(call)
            case Elsewhere():
                yield from self._elsewhere(call)

    def _asked(self, call: Call) -> list[int]:
        return list(self._registers) if call.partition is None else [call.partition]

    # ---- the latest record

    def _exists(self, call: Call, found: Seen) -> Problems:
        register = self._registers[found.partition]
        stored = register.by_offset.get(found.offset)
        if stored is None or stored.record != found or call.partition not in {None, found.partition}:
            yield "phantom-read", f"it has {found}, and committed there is {stored and stored.record}"
        elif stored.not_before > call.ended:
            yield "phantom-read", f"it has {found}, which was not committed before {stored.not_before:.6f}"
        else:
            register.learn(found.offset, call.ended)

    def _latest(self, call: Call, found: Seen) -> Problems:
        yield from self._exists(call, found)
        if found.is_tombstone:
            yield "phantom-read", f"it has the tombstone {found} as a present record"
        if (floor := self._registers[found.partition].floor(call.began)) > found.offset:
            yield "stale-read", f"it has {found}, and offset {floor} was visible before it began"

    def _absent(self, call: Call, partition: int, but: int = ABSENT) -> Problems:
        """The first tombstone that explains the answer demands the least of later calls. `but` does not explain it."""
        register = self._registers[partition]
        if (floor := register.floor(call.began)) == ABSENT:
            return
        tombstones = (one.offset for one in register.possible(floor, call.ended) if one.is_tombstone)
        if (first := next((offset for offset in tombstones if offset != but), None)) is not None:
            register.raise_floor(first, call.ended)
        elif floor == but and register.by_offset[floor].record.is_tombstone:
            yield "false-conflict", f"the key's latest record is the expected tombstone at {but}"
        else:
            kind = "stale-read" if call.partition is not None or partition == self._home else "missed-key"
            yield kind, f"the key is absent, and offset {floor} of partition {partition} was visible before it began"

    # ---- other partitions

    def _alone(self, call: Call, partition: int) -> Problems:
        """An answer from one partition says that the others have no record, unless the call has named it."""
        for other in self._asked(call):
            floor = self._registers[other].floor(call.began)
            if other == partition or floor == ABSENT:
                continue
            if not self._is_compacted or list(self._absent(call, other)):
                yield "missed-key", f"it used partition {partition}, and {other} had offset {floor} before it began"

    def _elsewhere(self, call: Elsewhere) -> Problems:
        having = {at for at, register in self._registers.items() if any(register.possible(0, call.ended))}
        if call.partition is not None or len(having | {self._home} if call.is_append else having) < 2:
            yield "false-refusal", f"only the partitions {sorted(having)} had records of the key"

    # ---- histories

    def _history(self, call: History) -> Problems:
        offsets = [one.offset for one in call.found]
        partitions = {one.partition for one in call.found}
        if len(partitions) > 1 or offsets != sorted(set(offsets)) or min(offsets, default=inf) < call.start:
            yield "broken-history", f"from {call.start} on, it has {[tuple(one[:2]) for one in call.found]}"
            return
        for found in call.found:
            yield from self._exists(call, found)
        for partition in partitions:
            yield from self._alone(call, partition)
        for partition in partitions or self._asked(call):
            if lacking := self._lacking(call, self._registers[partition], set(offsets)):
                yield "broken-history", f"it lacks the offsets {lacking} of partition {partition}, and has {offsets}"

    def _lacking(self, call: History, register: _Register, offsets: set[int]) -> list[int]:
        """Compaction removes a record only for a later one. The history then has that, unless it is a tombstone."""
        last = max([register.floor(call.began), *offsets])
        tombstones = (one.offset for one in register.possible(last, call.ended) if one.is_tombstone)
        newest = max([*offsets, *tombstones], default=ABSENT)
        lacking = []
        for record, _, in_transaction in register.stored[register.place(call.start) : register.place(last + 1)]:
            was_visible = not in_transaction or register.visible_at.get(record.offset, inf) < call.began
            may_be_gone = self._is_compacted and (record.is_tombstone or record.offset < newest)
            if was_visible and not may_be_gone and record.offset not in offsets:
                lacking.append(record.offset)
        return lacking

    # ---- writes

    def _write(self, call: Write) -> Problems:
        records = [record for name in call.names for record in self._by_name[name]]
        if call.may_repeat:
            records = [record for record in records if (record.partition, record.offset) == call.place]
        places = [(record.partition, record.offset) for record in records]
        partition, base = call.place or (places[0] if places else (0, 0))
        whole = [(partition, base + at) for at in range(len(call.names))]
        if records and (call.is_refused or (call.conflict is not None and records[0].offset <= call.conflict)):
            yield "wrong-result", f"it was refused, and its records are at {places}"
        elif (call.place or records) and places != whole:
            yield "wrong-result", f"its records are at {places}, and not at {whole}"
        elif records:
            if call.expected is not None:
                yield from self._condition(call, call.expected, records[0])
            for record in records if call.place else ():
                self._registers[partition].learn(record.offset, call.ended)
        if call.conflict is not None and not (records and call.is_refused):
            yield from self._conflict(call, call.conflict)

    def _target(self, call: Write) -> int:
        return self._home if call.partition is None else call.partition

    def _condition(self, call: Write, expected: int, first: Seen) -> Problems:
        if first.partition != self._target(call):
            yield "wrong-result", f"its records are in partition {first.partition}, and not in {self._target(call)}"
        register = self._registers[first.partition]
        place = register.place(first.offset)
        before = register.stored[place - 1].record if place else None
        fitting = {ABSENT} if before is None else {before.offset, ABSENT} if before.is_tombstone else {before.offset}
        if expected not in fitting:
            yield "lost-update", f"it was written at {first.offset}, after {before}"
        yield from self._alone(call, first.partition)

    def _conflict(self, call: Write, named: int) -> Problems:
        partition = self._target(call)
        if named == call.expected:
            yield "false-conflict", "the conflict names what was expected"
        elif named == ABSENT:  # once compaction has removed a tombstone, its offset is no longer accepted
            but = ABSENT if self._is_compacted or call.expected is None else call.expected
            yield from self._absent(call, partition, but)
        elif (stored := self._registers[partition].by_offset.get(named)) is None:
            yield "phantom-read", f"the conflict names offset {named}, where the key has no committed record"
        else:
            yield from self._latest(call, stored.record)
        yield from self._alone(call, partition)


def check(stored: Sequence[Stored], calls: Iterable[Call], home: int, *, is_compacted: bool = False) -> list[Finding]:
    """Return the anomalies of one key's calls. `stored` has all its records; `home` is the partition of its hash."""
    key = _Key(stored, home, is_compacted=is_compacted)
    ordered = sorted(calls, key=lambda call: call.ended)
    return [Finding(kind, message, call) for call in ordered for kind, message in key.judge(call)]
