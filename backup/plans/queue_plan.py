"""Selects what a backup keeps of a queue's state, and splits that into pages for a restore. Pure.

A queue hands out single records as jobs. Its state in a partition is a `cursor`, from which on every record is still a
job, the unfinished `jobs` below the cursor, and a `floor`, the offset of the last purge.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from penstock.backup.formats.backup_format import BackupManifest, QueueBackup
from penstock.backup.plans.restore_plan import TopicToRestore
from penstock.v1.queue_service_pb2 import QueueOffset, QueuePartitionState, QueueStatePage

PAGE_JOBS = 2_000
"""How many jobs RestoreQueueState accepts in one call. Each partition counts as one job too."""
LOG_START = -1


def saved_state(
    pages: Iterable[QueueStatePage], partitions: Mapping[bytes, int]
) -> tuple[QueueStatePage, tuple[str, ...]]:
    """Return the pages as one, and the names of the topics that are left out.

    `partitions` has each backed-up topic's partition count, by id. A topic that was recreated meanwhile has another id.
    """
    state, omitted_topics = QueueStatePage(), set[str]()
    for page in pages:
        state.retried.extend(page.retried)
        for one in page.partitions:
            if one.topic_id not in partitions:
                omitted_topics.add(one.topic)
            elif one.partition >= partitions[one.topic_id]:
                continue
            elif one.continued:
                state.partitions[-1].jobs.extend(one.jobs)
            else:
                state.partitions.append(one)
    return state, tuple(sorted(omitted_topics))


def renamed_priorities(priorities: Mapping[str, int], new_names: Mapping[str, str]) -> dict[str, int]:
    """Return priorities under the new names of their topics. A topic loses its own if another one takes its name."""
    taken = set(new_names.values())
    kept = {topic: priority for topic, priority in priorities.items() if topic not in new_names and topic not in taken}
    return kept | {new_names[topic]: priority for topic, priority in priorities.items() if topic in new_names}


def state_at_start(queue: QueueBackup, manifest: BackupManifest) -> QueueStatePage:
    """Return a state in which all records of the queue's topics are jobs, whatever its setting `start` says."""
    return QueueStatePage(
        partitions=(
            QueuePartitionState(
                topic=topic.name, topic_id=bytes.fromhex(topic.topic_id), partition=partition, cursor=LOG_START
            )
            for topic in manifest.topics
            if topic.name in queue.topics
            for partition in range(len(topic.partitions))
        )
    )


def restored_partitions(state: QueueStatePage, found: Sequence[TopicToRestore]) -> Iterator[QueuePartitionState]:
    """Yield the partitions of these topics under their new names, with nothing above the ends of their logs.

    A log is shorter than its cursor if an unclean election has cut it during the backup. The coordinator would notice
    that only if it reads the log before new records fill the gap, and would otherwise skip the new records.
    """
    targets = {target.topic.name: target for target in found}
    for one in state.partitions:
        # A topic that was created again while the backup began has other records than those that the queue had read.
        if one.topic in targets and one.topic_id.hex() in {"", targets[one.topic].topic.topic_id}:
            topic, name = targets[one.topic]
            cursor = min(one.cursor, topic.partitions[one.partition].end)
            yield QueuePartitionState(
                topic=name,
                partition=one.partition,
                source=one.source,
                cursor=cursor,
                floor=min(one.floor, max(0, cursor)),
                jobs=(job for job in one.jobs if job.offset < cursor),
                retired=one.retired,
            )


def restored_retries(
    state: QueueStatePage, found: Sequence[TopicToRestore], surviving: Mapping[bytes, str]
) -> Iterator[QueueOffset]:
    """Yield the offsets up to which dead letters were retried, in restored topics and in `surviving` ones.

    `surviving` maps the ids of the topics that the cluster still has to their names.
    """
    targets = {bytes.fromhex(target.topic.topic_id): target for target in found}
    for one in state.retried:
        if one.topic_id in targets and one.partition < len(targets[one.topic_id].topic.partitions):
            topic, name = targets[one.topic_id]
            yield QueueOffset(
                topic=name, partition=one.partition, offset=min(one.offset, topic.partitions[one.partition].end)
            )
        if one.topic_id in surviving:
            yield QueueOffset(topic=surviving[one.topic_id], partition=one.partition, offset=one.offset)


def pages_of(partitions: Iterable[QueuePartitionState], retried: Iterable[QueueOffset]) -> Iterator[QueueStatePage]:
    """Yield the pages for RestoreQueueState. A continued partition begins a new page, as the coordinator demands."""
    page, free_slots = QueueStatePage(retried=retried), PAGE_JOBS
    for one in partitions:
        for first in range(0, max(1, len(one.jobs)), PAGE_JOBS):
            jobs = one.jobs[first : first + PAGE_JOBS]
            if page.partitions and len(jobs) >= free_slots:
                yield page
                page, free_slots = QueueStatePage(), PAGE_JOBS
            entry = page.partitions.add(topic=one.topic, partition=one.partition, source=one.source, jobs=jobs)
            entry.cursor, entry.floor, entry.continued = one.cursor, one.floor, first > 0
            entry.retired.extend(() if first else one.retired)
            free_slots -= 1 + len(jobs)
    if page.partitions or page.retried:
        yield page
