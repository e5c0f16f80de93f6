"""The records beyond a partition's commit position that process() has finished, and their form in a commit. Pure.

Handlers finish records in any order, but an offset says only where the first unfinished one is. So the last commit of
a run, or of a revoked partition, lists the finished records after it in its metadata. That list is the *note*.

A note may say too little, which repeats records, but never too much, which would skip them:

- It holds only for the group, topic id, partition and offset with which it was committed. A copy that a restore, a
  mirror or an operator has put anywhere else is ignored, and so is any other metadata.
- It names each record with its leader epoch. A record that has replaced it after an unclean election has another one.
- What does not fit into the metadata is left out.

Nor may it hide a record for which a program waits: see `to_leave_out`, and the module `seen_notes`.
"""

import base64
import hashlib
import zlib
from bisect import bisect_right
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from penstock.client.records import CommitPoint, Record
from penstock.protocol.limits import MAX_OFFSET_METADATA

PREFIX = "penstock.finished.1:"
MAX_NOTE_BYTES = MAX_OFFSET_METADATA // 2
"""The rest is left to a subclass whose `commit` adds to the metadata."""
MAX_UNPACKED_BYTES = 1 << 20
_FIRST = attrgetter("first")


class FinishedRange(NamedTuple):
    """The records of one leader epoch from offset `first` to `last`, both included."""

    first: int
    last: int
    leader_epoch: int


type Finished = tuple[FinishedRange, ...]
"""Ascending ranges that do not overlap."""


class NoteScope(NamedTuple):
    """The commit for which a note holds."""

    group: str
    topic_id: bytes
    partition: int
    offset: int


def ranges_of(window: Iterable[tuple[Record, bool]]) -> Finished:
    """Return the finished ones of consecutive records, each of which comes with whether it is done."""
    ranges: list[FinishedRange] = []
    follows_done = False
    for record, is_done in window:
        if is_done and follows_done and ranges[-1].leader_epoch == record.leader_epoch:
            ranges[-1] = ranges[-1]._replace(last=record.offset)
        elif is_done:
            ranges.append(FinishedRange(record.offset, record.offset, record.leader_epoch))
        follows_done = is_done
    return tuple(one for one in ranges if one.leader_epoch >= 0)


def above(finished: Finished, offset: int) -> Finished:
    """Return the part after this offset."""
    return tuple(one._replace(first=max(one.first, offset + 1)) for one in finished if one.last > offset)


def includes(finished: Finished, record: Record) -> bool:
    """Return whether this record is one of them."""
    index = bisect_right(finished, record.offset, key=_FIRST) - 1
    return index >= 0 and record.offset <= finished[index].last and record.leader_epoch == finished[index].leader_epoch


def to_leave_out(finished: Finished, polled: range, log: range) -> Finished:
    """Return the finished records that process() leaves out, given the offsets of a poll and of the readable log.

    A run that begins at the start of the log may be a replay, and gets all records. The last record of the log comes
    again, since a job may end there. No later record of its key is finished, so the key's order stays.
    """
    if not finished or polled.start == log.start:
        return ()
    *earlier, last = finished
    if polled.stop < log.stop or last.last != polled.stop - 1:
        return finished
    return (*earlier, last._replace(last=last.last - 1)) if last.first < last.last else tuple(earlier)


def note_of(finished: Finished, scope: NoteScope) -> str:
    """Return the metadata for a commit. It is empty if nothing is finished."""
    while finished:
        numbers, previous = [], scope.offset
        for first, last, leader_epoch in finished:
            numbers.append(b"%d %d %d" % (first - previous, last - first, leader_epoch))
            previous = last
        text = b" ".join(numbers)
        packed = base64.b64encode(zlib.compress(text)).decode()
        note = f"{PREFIX}{_seal(packed, scope)}:{packed}"
        if len(note) <= MAX_NOTE_BYTES and len(text) <= MAX_UNPACKED_BYTES:
            return note
        finished = finished[: len(finished) * 3 // 4]
    return ""


def is_note(metadata: str) -> bool:
    """Return whether process() has written this metadata, for whichever commit."""
    return metadata.startswith(PREFIX)


def without_note(point: CommitPoint) -> CommitPoint:
    """Return the point for a commit whose offset a program or an operator has named."""
    return point._replace(metadata="") if is_note(point.metadata) else point


def finished_in(metadata: str, scope: NoteScope) -> Finished:
    """Return what the metadata of this commit says is finished."""
    seal, _, packed = metadata.removeprefix(PREFIX).partition(":")
    if not is_note(metadata) or seal != _seal(packed, scope):
        return ()
    ranges, last = [], scope.offset
    try:
        numbers = map(int, zlib.decompressobj().decompress(base64.b64decode(packed), MAX_UNPACKED_BYTES).split())
        for gap, length, leader_epoch in zip(numbers, numbers, numbers, strict=True):
            first, last = last + gap, last + gap + length
            ranges.append(FinishedRange(first, last, leader_epoch))
    except ValueError, zlib.error:
        return ()
    return tuple(ranges)


def _seal(packed: str, scope: NoteScope) -> str:
    parts = scope.group, scope.topic_id.hex(), str(scope.partition), str(scope.offset), packed
    return hashlib.sha256("\n".join(parts).encode()).hexdigest()[:16]
