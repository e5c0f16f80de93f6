"""Fits the positions of groups and queues to the records that a backup has, so that no work is skipped. Pure.

Rules are numbered as in docs/internals/replication-rules/backups.md.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from penstock.backup.create.restore_point import BackupEnds
from penstock.backup.formats.backup_format import BackupManifest, GroupOffsetBackup
from penstock.backup.formats.log_end import LogId
from penstock.backup.plans.queue_plan import LOG_START
from penstock.client.admin.descriptions import TopicDescription
from penstock.v1.queue_service_pb2 import QueuePartitionState, QueueStatePage

type GroupOffsets = dict[tuple[str, LogId], GroupOffsetBackup]
"""Committed offsets by group and partition."""


def offsets_at(
    found: BackupEnds, read: Iterable[GroupOffsetBackup], before: Sequence[TopicDescription]
) -> GroupOffsets:
    """Return the offsets in the backup's topics. They were `read` by name, after the topics `before` were listed."""
    ids, known = {one.name: one.topic_id for one in found.topics}, {one.topic_id for one in before}
    offsets: GroupOffsets = {}
    for one in read:
        if (log := LogId(ids.get(one.topic, b""), one.partition)) in found.ends:
            # If the topic is new, the offset may be that of a former topic with its name.
            offsets[one.group, log] = one if log.topic_id in known else _at(one, found.ends[log].log_start)
    names = {topic_id: name for name, topic_id in ids.items()}
    for exact in found.offsets:
        if (log := LogId(exact.topic_id, exact.partition)) in found.ends and log.topic_id in names:
            earlier = offsets.get((exact.group_id, log))
            run = earlier.single_run if earlier is not None and earlier.offset == exact.offset else None
            offsets[exact.group_id, log] = GroupOffsetBackup(
                exact.group_id, names[log.topic_id], log.partition, exact.offset, exact.metadata, run
            )
    return offsets


def former_offsets(former: BackupManifest | None, topics: Iterable[TopicDescription]) -> list[GroupOffsetBackup]:
    """Return the former backup's offsets in those of its topics that still exist. The groups may have run since."""
    if former is None:
        return []
    ids = {one.topic_id.hex() for one in topics}
    names = {one.name for one in former.topics if one.topic_id in ids}
    return [replace(one, single_run=None) for one in former.offsets if one.topic in names]


def has_outputs_of(former: BackupManifest, found: BackupEnds) -> bool:
    """Return whether the logs that are held up have the outputs for the positions of the former backup (rule 111)."""
    saved = {
        LogId(bytes.fromhex(topic.topic_id), at): one.end
        for topic in former.topics
        for at, one in enumerate(topic.partitions)
    }
    return former.inexact is not None and all(
        log in saved and saved[log] <= found.ends[log].end for log in found.held_up
    )


def earlier_offsets(offsets: GroupOffsets, former: BackupManifest | None, found: BackupEnds) -> GroupOffsets:
    """Lower offsets to those of the former backup, or to the start of the log where that has none."""
    ids = {one.name: bytes.fromhex(one.topic_id) for one in former.topics} if former else {}
    saved = {(one.group, LogId(ids[one.topic], one.partition)): one for one in former.offsets} if former else {}
    lowered: GroupOffsets = {}
    for key, one in offsets.items():
        start = found.ends[key[1]].log_start
        earlier = saved[key] if key in saved and saved[key].offset >= start else _at(one, start)
        lowered[key] = replace(earlier, single_run=one.single_run) if earlier.offset < one.offset else one
    return lowered


def earlier_state(state: QueueStatePage, former: QueueStatePage) -> QueueStatePage:
    """Return a queue's state in which only those jobs are done that were done in its former state too."""
    saved = {(one.topic_id, one.partition): one for one in former.partitions}
    earlier = QueueStatePage()
    earlier.CopyFrom(state)
    retried = {(one.topic_id, one.partition): one.offset for one in former.retried}
    for position in earlier.retried:
        position.offset = min(position.offset, retried.get((position.topic_id, position.partition), 0))
    for one in earlier.partitions:
        then = saved.get((one.topic_id, one.partition), QueuePartitionState(cursor=LOG_START))
        one.cursor = min(one.cursor, then.cursor)
        jobs = {job.offset: job for job in (*then.jobs, *one.jobs) if job.offset < one.cursor}
        one.ClearField("jobs")
        one.jobs.extend(jobs[offset] for offset in sorted(jobs))
        # A letter that was retired since then may stand for a job that was done since then.
        notes = {note.SerializeToString() for note in then.retired}
        retired = [note for note in one.retired if note.SerializeToString() in notes]
        one.ClearField("retired")
        one.retired.extend(retired)
    return earlier


def first_jobs(state: QueueStatePage, letter_topics: Mapping[str, TopicDescription]) -> Iterator[tuple[LogId, int]]:
    """Yield the lowest offsets that a queue needs: of its unfinished jobs, and of its dead letters.

    `letter_topics` has the dead-letter topics that are saved too, by the topics whose letters they take. A job that
    a retry has opened needs its letter there, and not its record.
    """
    for one in state.partitions:
        letters = letter_topics.get(one.topic)
        by_record = (job.offset for job in one.jobs if letters is None or not job.HasField("letter"))
        yield LogId(one.topic_id, one.partition), next(by_record, one.cursor)
        if letters is not None:
            by_letter = (job.letter for job in one.jobs if job.HasField("letter"))
            yield from ((LogId(letters.topic_id, letter.partition), letter.offset) for letter in by_letter)
    retried = {LogId(one.topic_id, one.partition): one.offset for one in state.retried}
    for letters in {topic.topic_id: topic for topic in letter_topics.values()}.values():
        if letters.config.finished_retention_ms is not None:  # a letter goes once its job is retried and done
            logs = (LogId(letters.topic_id, index) for index in range(len(letters.partitions)))
            yield from ((log, retried.get(log, 0)) for log in logs)


def lowest(offsets: GroupOffsets, jobs: Iterable[tuple[LogId, int]], found: BackupEnds) -> Mapping[LogId, int]:
    """Return the lowest position of the groups and queues in each log that has one.

    A group that is below the start of its log does not count: it loses records with or without a restore.
    """
    positions = [(log, one.offset) for (_, log), one in offsets.items() if one.offset >= found.ends[log].log_start]
    positions += [(log, max(offset, found.ends[log].log_start)) for log, offset in jobs if log in found.ends]
    return dict(sorted(positions, reverse=True))


def first_needed(offsets: GroupOffsets, jobs: Iterable[tuple[LogId, int]], found: BackupEnds) -> Mapping[LogId, int]:
    """Return the first offset of each log that a group or a queue has yet to process."""
    return {log: offset for log, offset in lowest(offsets, jobs, found).items() if offset < found.ends[log].end}


def _at(committed: GroupOffsetBackup, offset: int) -> GroupOffsetBackup:
    return replace(committed, offset=offset, metadata="")
