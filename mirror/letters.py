"""How a mirror keeps track of the dead letters that a queue can still retry (rule 80). Pure.

A queue *retires* a letter when it retries or drops it. It stores a retry position for each partition of its dead-letter
topic, below which all letters are retired, and *notes* about single records. Here a retry position is taken as a note
about all records of a partition. So it is held back, compared and written together with that partition's jobs.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Iterable, Mapping, Sequence

from penstock.v1.queue_service_pb2 import OpenJob, QueuePartitionState, RetiredLetters

Positions = dict[int, int]
"""Retry positions, by the partitions of a dead-letter topic."""


def position_note(letter_partition: int, offset: int) -> RetiredLetters:
    """Return the note that stands for a retry position."""
    return RetiredLetters(offset=0, onward=True, letter_partition=letter_partition, below=offset)


def positions_in(notes: Iterable[RetiredLetters]) -> Positions:
    """Return the retry positions that a partition's notes amount to."""
    positions = Positions()
    for note in notes:
        if note.onward and note.offset == 0:
            positions[note.letter_partition] = max(note.below, positions.get(note.letter_partition, 0))
    return positions


def shared_positions(states: Sequence[QueuePartitionState], needed: Iterable[OpenJob] = ()) -> Positions:
    """Return the retry positions that hold for all of these partitions, and that leave the letters of `needed`."""
    each = [positions_in(state.retired) for state in states]
    shared = {index: min(one.get(index, 0) for one in each) for index in set[int]().union(*each)}
    for job in needed:
        if job.HasField("letter") and job.letter.partition in shared:
            shared[job.letter.partition] = min(shared[job.letter.partition], job.letter.offset)
    return shared


def common_notes(
    newer: Sequence[RetiredLetters], older: Sequence[RetiredLetters], left_out: Iterable[OpenJob] = ()
) -> list[RetiredLetters]:
    """Return notes that retire a letter only if both states do. Equal ones give equal results in any cluster.

    `left_out` are open jobs that the copy does not get. Their records may be deleted, so their letters stay usable.
    """
    ends, positions = {_key(note): note.below for note in newer}, positions_in(newer)
    letters = {job.offset: job.letter for job in left_out if job.HasField("letter")}
    notes: dict[tuple[int, int, bool], int] = {}
    for note in older:
        index = note.letter_partition
        concerned = (letters[at] for at in (letters if note.onward else {note.offset} & letters.keys()))
        limits = [one.offset for one in concerned if one.partition == index]
        below = min(note.below, max(ends.get(_key(note), 0), positions.get(index, 0)), *limits)
        notes[_key(note)] = max(below, notes.get(_key(note), 0))
    return _without_implied(notes)


def with_letters_below(state: QueuePartitionState, ends: Sequence[int]) -> QueuePartitionState:
    """Return a state that says nothing of the letters from these offsets on, which are given by partition."""
    known = (note for note in state.retired if note.letter_partition < len(ends))
    notes = _without_implied({_key(note): min(note.below, ends[note.letter_partition]) for note in known})
    result = QueuePartitionState()
    result.CopyFrom(state)
    result.ClearField("retired")
    result.retired.extend(notes)
    for job in result.jobs:
        if job.letter.partition >= len(ends) or job.letter.offset >= ends[job.letter.partition]:
            job.ClearField("letter")
    return result


def _key(note: RetiredLetters) -> tuple[int, int, bool]:
    return note.letter_partition, note.offset, note.onward


def _without_implied(ends: Mapping[tuple[int, int, bool], int]) -> list[RetiredLetters]:
    """Return sorted notes, without those that a retry position implies."""
    return [
        RetiredLetters(offset=offset, onward=onward, letter_partition=index, below=below)
        for (index, offset, onward), below in sorted(ends.items())
        if below > (0 if (offset, onward) == (0, True) else ends.get((index, 0, True), 0))
    ]
