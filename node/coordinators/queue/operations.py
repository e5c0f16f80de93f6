"""The administrative operations on a queue: describe, purge, reset, retry, back up and restore. Pure.

Each runs within one step of the coordinator, and raises PenstockError before it changes anything. The "cursor" is a
partition's next offset to hand out. A job is "open", and has an `Entry`, from when the cursor passes it until it is
finished. It is "dying" while it is given up and its dead letter is unwritten. The "floor" is the last purge's offset.

A "letter" is a dead letter, and a retry opens its job again. `dlq` is a partition of a dead-letter topic, and
`Queue.retried[dlq]` its retry position: the letters below it were retried. A letter that must not be retried is
"retired" by a "note": a further row in `Queue.retried`. Rule numbers refer to docs/internals/replication-rules.md.
"""

import struct
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import islice
from typing import Any, NamedTuple

from penstock.node.coordinators.queue.contents import key_hash
from penstock.node.coordinators.queue.letters import LetterPlace
from penstock.node.coordinators.queue.messages import TopicPartition
from penstock.node.coordinators.queue.partition import LOG_START, MAX_DYING, STEP_CHANGES, Entry, QueuePartition, Total
from penstock.node.coordinators.queue.queue import IDLE_MS, Queue, QueueTopic
from penstock.node.coordinators.queue.reads import QueueRead, ReadResult
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.limits import MAX_DELIVERIES, MAX_OPEN_JOBS, MAX_REASON_BYTES
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.mirrors import check_token, only_by_mirror
from penstock.raft.metadata.queues import QueueInfo
from penstock.v1 import queue_service_pb2 as v1

STATE_PAGE_JOBS = 2_000
MAX_SOURCE_BYTES = 64
MAX_RETIRED = 20_000
"""The maximum number of rows in `Queue.retried`. The open jobs of a restore take at most half of them."""
_RECORDS = struct.Struct(">16s16sIq?")
"""A note's key: the dead-letter topic's id, a record's topic id, partition and offset, and `onward` (see `retire`)."""
type LetterEnds = Mapping[TopicPartition, int]
type LetterSearch = Mapping[tuple[int, ...], LetterEnds]
"""For some records, the end offsets of the dead-letter partitions that may have letters of them still to retry.

A key is `(partition,)` or `(partition, offset)`. The key `()` has the dead-letter partitions that were not searched,
and so may have letters of any record.
"""
ACTIONS = {
    "drop": (QueuePartition.cancel, {"waiting", "delayed", "blocked", "leased", "oversized", "refused", "dead"}),
    "retry": (QueuePartition.hasten, {"delayed", "dead"}),
    "release": (QueuePartition.expire, {"leased"}),
}
"""What an operator does to an open job, and the states in which a job is changed."""
_SUMMED = tuple(one.name for one in v1.QueueCounts.DESCRIPTOR.fields if one.name != "oldest_age")


def topic_named(image: MetadataImage, name: str, topic_id: bytes = b"") -> TopicInfo:
    """Return a topic. Raises UNKNOWN_TOPIC, also if its id differs."""
    topic = image.topics.get(image.topic_ids.get(name, b""))
    if topic is None or topic_id not in {b"", topic.topic_id}:
        text = f"no topic is named {name!r}" if topic is None else f"topic {name!r} was deleted and created again"
        raise PenstockError(Reason.UNKNOWN_TOPIC, text, {"topic": name})
    return topic


def check_count(things: str, count: int, most: int) -> None:
    """Raise INVALID_ARGUMENT if a request has more than `most` items."""
    if count > most:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"the request has {count} {things}, the limit is {most}")


def check_partition(topic: TopicInfo, index: int) -> None:
    """Raise UNKNOWN_PARTITION if the topic has no such partition."""
    if index >= len(topic.partitions):
        text = f"topic {topic.name!r} has partitions 0 to {len(topic.partitions) - 1}, not {index}"
        raise PenstockError(Reason.UNKNOWN_PARTITION, text, {"topic": topic.name, "partition": str(index)})


def shortened(reason: str) -> str:
    """Truncate the reason for which a job was given up to the length that is stored."""
    return reason.encode()[:MAX_REASON_BYTES].decode(errors="ignore")


def _named(queue: Queue) -> list[tuple[str, QueuePartition]]:
    """Return the queue's partitions, each with its topic's name, sorted by that name."""
    topics = sorted(queue.topics.items())
    return [
        (name, partition)
        for name, queue_topic in topics
        for partition in queue.partitions.get(queue_topic.topic_id, ())
    ]


# ---- reading


def describe(queue: Queue, now_ms: int, wall_ms: int, *, with_details: bool) -> v1.DescribeQueueResponse:
    """Return a queue's description without its settings. The details are its partitions and workers."""
    response = v1.DescribeQueueResponse()
    summary, ages = response.summary, list[int]()
    summary.topics.extend(
        sorted(name for name, queue_topic in queue.topics.items() if queue_topic.topic_id in queue.partitions)
    )
    summary.full_cause, summary.paused = full_cause(queue), queue.info.settings.paused
    summary.full = summary.full_cause != v1.QUEUE_FULL_CAUSE_UNSPECIFIED
    summary.warnings.extend(text for _, text in queue.warnings())
    if 2 * len(queue.retried) >= MAX_RETIRED:
        text = f"has {len(queue.retried):,} notes of retired dead letters. If a restore has made them, it may have left"
        summary.warnings.append(f"{text} some out, and a retry may then repeat jobs that are done")
    if queue.dead_letter_error is not None:
        summary.dead_letter_error.CopyFrom(to_status(queue.dead_letter_error))
    sums = dict.fromkeys(_SUMMED, 0)
    for name, partition in _named(queue):
        counts, first = _counts(partition), min(partition.entries, default=None)
        counts["dead"] = queue.letter_counts.by_partition[partition.topic_id, partition.index]
        for field, count in counts.items():
            sums[field] += count
        oldest_ms = partition.oldest_ms(None if first is None else partition.entries[first])
        age_ms = None if oldest_ms is None else max(0, wall_ms - oldest_ms)
        ages += () if age_ms is None else (age_ms,)
        if with_details:
            message = response.partitions.add(topic=name, topic_id=partition.topic_id, partition=partition.index)
            _show(partition, partition.cursor if first is None else first, message)
            _fill(message.counts, counts, age_ms)
    _fill(summary.counts, sums, max(ages, default=None))
    is_uncounted = sums["given_up"] > 0 and not queue.letter_counts.has_result
    summary.is_counting_dead = is_uncounted or queue.letter_counts.is_behind
    workers = _workers(queue, now_ms)
    summary.workers, response.knows_workers = len(workers), now_ms >= queue.knows_workers_ms
    response.workers.extend(workers if with_details else ())
    return response


def full_cause(queue: Queue) -> v1.QueueFullCause.ValueType:
    """Return the limit that makes a queue full. Its own limits come before that of its node.

    A paused queue cannot work off its open jobs, so `max_open` says nothing about it.
    """
    context = queue.context
    if context.dying >= MAX_DYING:
        return v1.QUEUE_FULL_CAUSE_DEAD_LETTERS
    if context.open_jobs >= queue.info.settings.max_open:
        return v1.QUEUE_FULL_CAUSE_UNSPECIFIED if queue.info.settings.paused else v1.QUEUE_FULL_CAUSE_MAX_OPEN
    return v1.QUEUE_FULL_CAUSE_NODE_LIMIT if context.is_full else v1.QUEUE_FULL_CAUSE_UNSPECIFIED


def _counts(partition: QueuePartition) -> dict[str, int]:
    leased, dying, totals = len(partition.leased), partition.dying, partition.totals
    return {
        "waiting": len(partition.entries) - leased - dying + len(partition.ahead) + partition.unread,
        "put_back": partition.put_back,
        "delayed": partition.delayed,
        "leased": leased,
        "dying": dying,
        "open": len(partition.entries),
        **{total.name.lower(): totals[total] for total in Total},
    }


def _fill(message: v1.QueueCounts, counts: Mapping[str, Any], age_ms: int | None) -> None:
    message.CopyFrom(v1.QueueCounts(**counts))
    if age_ms is not None:
        message.oldest_age.FromMilliseconds(age_ms)


def _show(partition: QueuePartition, start_offset: int, message: v1.QueuePartition) -> None:
    message.full = partition.is_full and not partition.queue.info.settings.paused
    if start_offset != LOG_START:
        message.start_offset = start_offset
    if partition.end_offset is not None:
        message.end_offset = max(partition.end_offset, partition.read_offset)
    if partition.error is not None:
        message.error.CopyFrom(to_status(partition.error))


def _workers(queue: Queue, now_ms: int) -> list[v1.QueueWorker]:
    lease_counts = Counter(
        entry.lease.worker for partition in queue.all_partitions() for entry in partition.leased.values() if entry.lease
    )
    idle = {worker: now_ms - seen_ms for worker, seen_ms in queue.workers.items() if now_ms - seen_ms < IDLE_MS}
    idle |= {call.request.worker: 0 for call in queue.waiting_calls()}
    workers = [v1.QueueWorker(worker=name, leased=lease_counts[name]) for name in sorted({*lease_counts, *idle})]
    for worker in workers:
        if worker.worker in idle:
            worker.idle.FromMilliseconds(idle[worker.worker])
    return workers


def confirm_pause(queue: Queue) -> int:
    """Have this step written, and with it the version of its metadata (rule 132). Return the number of leased jobs."""
    queue.must_write = True
    return sum(len(partition.leased) for partition in queue.all_partitions())


class JobPosition(NamedTuple):
    """A record's position in the order of listings."""

    topic: str
    partition: int
    offset: int


def _ascending(queue: Queue, partition: QueuePartition, entries: Mapping[int, Entry], first: int) -> Iterator[Entry]:
    """Yield entries from an offset on. Only the first page sorts them, so later pages may miss newer entries."""
    listing_key = partition, partition.generation, entries is partition.leased
    if first <= 0 or queue.listing[0] != listing_key:
        queue.listing = listing_key, sorted(entries)
    offsets = queue.listing[1]
    yield from filter(None, (entries.get(offsets[at]) for at in range(bisect_left(offsets, first), len(offsets))))
    queue.listing = None, []


def leases(queue: Queue, request: v1.ListLeasesRequest, after: JobPosition, now_ms: int) -> Iterator[v1.JobLease]:
    """Yield the leased or open jobs after a position."""
    for name, partition in (one for one in _named(queue) if (one[0], one[1].index) >= after[:2]):
        first = after.offset + 1 if (name, partition.index) == after[:2] else 0
        for entry in _ascending(queue, partition, partition.entries if request.all_open else partition.leased, first):
            _, worker, duration_ms = entry.lease or (b"", "", 0)
            if request.worker in {"", worker}:
                job = v1.JobLease(topic=name, partition=partition.index, offset=entry.offset, worker=worker)
                job.deliveries, job.state = entry.deliveries + entry.lost, partition.state_of(entry)
                job.due_ms = entry.due_ms if job.state == "delayed" else 0
                left_ms = entry.timer_ms - now_ms if entry.timer_ms else duration_ms
                job.remaining.FromMilliseconds(max(0, min(duration_ms, left_ms)))
                yield job


# ---- purge, reset, retry


def purge(below: Sequence[v1.QueueOffset], queue: Queue, *, validate_only: bool) -> int:
    """Drop the waiting jobs below these offsets, whose topics are named by id. Return how many they are."""
    purged = 0
    for one in below:
        for partition in queue.partitions.get(one.topic_id, [])[one.partition : one.partition + 1]:
            purged += partition.waiting_below(one.offset) if validate_only else partition.purge(one.offset)
    return purged


def purge_retried(below: Sequence[v1.QueueOffset], queue: Queue) -> bool:
    """After `purge`, drop some of the jobs there that a retry has opened. Return whether none is left.

    The floor does not apply to those, since a purge leaves the letters below it to a later retry.
    """
    ends = {(one.topic_id, one.partition): one.offset for one in below}
    retried = (one for one in queue.context.by_letter.values() if one.letter_batch is None)
    purged = (one for one in retried if one.offset < ends.get((one.partition.topic_id, one.partition.index), 0))
    entries = list(islice(purged, STEP_CHANGES))
    for entry in entries:
        entry.partition.purge_retried(entry)
    return len(entries) < STEP_CHANGES


def letter_partitions(image: MetadataImage, info: QueueInfo, topics: Iterable[str]) -> list[TopicPartition]:
    """Return the partitions of the topics that take a queue's dead letters from these topics, as far as they exist."""
    named = info.settings.dead_letter_topic
    names = {named} if named else {dead_letter_topic_of(info.name, None, topic) for topic in topics}
    found = (image.topics[image.topic_ids[name]] for name in sorted(names) if name in image.topic_ids)
    return [(topic.topic_id, index) for topic in found for index in range(len(topic.partitions))]


def _letter_topic_id(queue: Queue, topic_id: bytes) -> bytes:
    topic = queue.context.letter_topic(topic_id)
    return b"" if topic is None else topic.topic_id


def retire(queue: Queue, partition: QueuePartition, offset: int, ends: LetterEnds, *, onward: bool = False) -> None:
    """Exclude from retries a record's dead letters below `ends`; with `onward`, those of later records too (rule 81).

    A note has `_RECORDS` in place of a topic id.
    """
    for dlq, end in ends.items():
        key = _RECORDS.pack(dlq[0], partition.topic_id, partition.index, offset, onward), dlq[1]
        if end > max(queue.retried.get(dlq, 0), queue.retried.get(key, 0)) and len(queue.retried) < MAX_RETIRED:
            queue.retried[key], queue.changed_retried[key] = end, None


def _check_notes(queue: Queue, more: int) -> None:
    if more and len(queue.retried) + more > MAX_RETIRED:
        text = f"queue {queue.info.name!r} would have more than {MAX_RETIRED} notes of retired dead letters"
        raise PenstockError(Reason.QUEUE_LIMIT, f"{text}: let `penstock queue retry` pass the letters first")


def _ends_of(search: LetterSearch, queue: Queue, topic_id: bytes, *records: int) -> LetterEnds:
    """Return where the letters of a topic's `(partition,)` or `(partition, offset)` may be. See LetterSearch."""
    ends = {**search.get((), {}), **search.get(records, {})}
    letters_id = _letter_topic_id(queue, topic_id) if ends else b""
    return {dlq: end for dlq, end in ends.items() if dlq[0] == letters_id}


def _notes(queue: Queue) -> Iterator[tuple[TopicPartition, TopicPartition, v1.RetiredLetters]]:
    """Yield each note about a present dead-letter topic: its key in `retried`, its record's partition, its row."""
    letter_id_of = cache(partial(_letter_topic_id, queue))
    for (key, index), end in queue.retried.items():
        if len(key) == _RECORDS.size:  # the id of a topic alone is the key of a retry position
            letters_id, topic_id, source_index, offset, onward = _RECORDS.unpack(key)
            if letters_id == letter_id_of(topic_id):
                row = v1.RetiredLetters(offset=offset, onward=onward, letter_partition=index, below=end)
                yield (key, index), (topic_id, source_index), row


def _retired(queue: Queue) -> dict[TopicPartition, list[v1.RetiredLetters]]:
    """Return the notes by the partitions of their records."""
    rows: dict[TopicPartition, list[v1.RetiredLetters]] = defaultdict(list)
    for _, source_key, row in _notes(queue):
        rows[source_key].append(row)
    return rows


def reset(
    offsets: Sequence[v1.QueueOffset],
    forgotten: Sequence[str],
    search: LetterSearch,
    queue: Queue,
    *,
    starts: Mapping[TopicPartition, int] | None = None,
    validate_only: bool,
) -> None:
    """Restart at these offsets, and forget these topics. A new topic's other partitions begin at their log start.

    A reset to a log's start, as `starts` has it, skips no job. So the retried jobs whose records are deleted stay.
    """
    queue.check_unused()
    image = queue.context.coordinator.image
    topics = [topic_named(image, *named) for named in {(one.topic, one.topic_id): None for one in offsets}]
    queue.check_capacity(topics)
    forgotten_partitions = [
        one for name in forgotten for one in queue.partitions.get(image.topic_ids.get(name, b""), ())
    ]
    places = [(one.topic_id, one.index) for one in forgotten_partitions]
    places += [(one.topic_id, one.partition) for one in offsets]
    _check_notes(queue, sum(len(_ends_of(search, queue, *place)) for place in places))
    if validate_only:
        return
    for partition in forgotten_partitions:
        retire(queue, partition, 0, _ends_of(search, queue, partition.topic_id, partition.index), onward=True)
    for name in forgotten:
        queue.forget(name)
    for topic in topics:
        queue.meet(topic)
    for one in offsets:
        partition = queue.partitions[one.topic_id][one.partition]
        skips_nothing = starts is not None and one.offset <= starts[one.topic_id, one.partition]
        kept = [job for job in partition.entries.values() if skips_nothing and job.letter and job.offset < one.offset]
        partition.clear(one.offset)
        for job in kept:
            partition.add(Entry(partition, job.offset, job.size, job.key_hash, job.append_time_ms, letter=job.letter))
        retire(queue, partition, one.offset, _ends_of(search, queue, one.topic_id, one.partition), onward=True)


class Letter(NamedTuple):
    """A dead letter, and the record that it stands for."""

    letter_offset: int
    source: bytes  # names the record's topic: see QueueTopic.source
    partition: int
    offset: int
    size: int
    key_hash: int
    has_content: bool = True


class RetryPiece(NamedTuple):
    """The letters between two offsets of one partition of a dead-letter topic."""

    dlq: TopicPartition
    position: int | None
    """The retry position that the queue must have stored for this partition. With None, only count the letters."""
    letters: Sequence[Letter]
    next_offset: int
    most: int  # the most jobs to open again


class Retried(NamedTuple):
    """The result of retrying a RetryPiece."""

    retried: int
    skipped: int  # letters that cannot be retried, or whose job is open already
    position: int  # the offset of the next letter to retry
    is_stopped: bool  # whether the retry stopped before the end of the piece


type _FoundLetters = Iterator[tuple[TopicPartition, Letter, QueuePartition | None]]


def retryable(queue: Queue, letters: Mapping[TopicPartition, Iterable[Letter]]) -> _FoundLetters:
    """Yield a queue's own dead letters, each with its record's partition, or None if it cannot be retried."""
    for dlq, letter, partition in unretired(queue, letters):
        lowest = 0 if partition is None or letter.has_content else partition.lowest_offset
        yield dlq, letter, partition if partition is not None and lowest <= letter.offset < partition.cursor else None


def unretired(queue: Queue, letters: Mapping[TopicPartition, Iterable[Letter]]) -> _FoundLetters:
    """Yield a queue's own dead letters, each with its record's partition, or None if it is retired (rule 81)."""
    # If a deleted topic and an existing one have the same source id, the existing one comes later and wins.
    deleted_first = sorted(queue.topics.values(), key=lambda topic: topic.topic_id in queue.partitions)
    by_source = {topic.source: queue.partitions.get(topic.topic_id, []) for topic in deleted_first}
    onward = {source_key: [row for row in notes if row.onward] for source_key, notes in _retired(queue).items()}
    own_letters = ((dlq, one) for dlq, found in letters.items() for one in found if one.source in by_source)
    for dlq, letter in own_letters:  # others are of another queue, or a former topic
        partition = next(iter(by_source[letter.source][letter.partition : letter.partition + 1]), None)
        if partition is None:
            yield dlq, letter, None
            continue
        source_key = partition.topic_id, partition.index
        # A letter is retired if it is below the end in a note: its record's own, or an `onward` one at or below it.
        ends = [queue.retried.get((_RECORDS.pack(dlq[0], *source_key, letter.offset, 0), dlq[1]), 0)]
        rows = (row for row in onward.get(source_key, ()) if row.letter_partition == dlq[1])
        ends += (row.below for row in rows if row.offset <= letter.offset)
        yield dlq, letter, partition if letter.letter_offset >= max(ends) else None


def _reopen(partition: QueuePartition, dlq: TopicPartition, letter: Letter) -> None:
    ordering_key = letter.key_hash if partition.is_ordered else 0
    entry = Entry(partition, letter.offset, letter.size, ordering_key, partition.queue.coordinator.wall_ms)
    entry.has_expired = True  # a Kafka client may still hold an earlier delivery (rule 56)
    entry.letter = LetterPlace(*dlq, letter.letter_offset) if letter.has_content else None
    partition.add(entry)


def retry(piece: RetryPiece, queue: Queue) -> Retried:
    """Open the records of dead letters again. Stops at `most`, at `max_open`, and at a record that is still dying."""
    if piece.position not in {None, queue.retried.get(piece.dlq, 0)}:
        raise PenstockError(Reason.QUEUE_IN_USE, f"another retry of queue {queue.info.name!r} is under way")
    retried, skipped, position = 0, 0, piece.next_offset
    for _, letter, partition in retryable(queue, {piece.dlq: piece.letters}):
        entry = None if partition is None else partition.entries.get(letter.offset)
        if retried >= piece.most or queue.context.is_full or (entry is not None and entry.letter_batch is not None):
            position = letter.letter_offset
            break
        if partition is None or entry is not None:
            skipped += 1
            continue
        retried += 1
        if piece.position is not None:
            _reopen(partition, piece.dlq, letter)
    if piece.position not in {None, position}:
        move_retry_position(queue, piece.dlq, position)
    return Retried(retried, skipped, position, position != piece.next_offset)


def move_retry_position(queue: Queue, dlq: TopicPartition, position: int) -> None:
    """Retire all letters below an offset."""
    for key, end in list(queue.retried.items()):
        if (key[0][:16], key[1]) == dlq and end <= position:  # the new position implies this note
            queue.changed_retried[key] = None
            del queue.retried[key]
    queue.retried[dlq], queue.changed_retried[dlq] = position, None


# ---- single jobs


def partition_of(job: v1.QueueOffset, queue: Queue) -> QueuePartition:
    """Return the partition of a job that an operator may change."""
    topic = topic_named(queue.context.coordinator.image, job.topic, job.topic_id)
    if queue.follows(topic):
        raise only_by_mirror(topic, f"changes the jobs of queue {queue.info.name!r} in it")
    if topic.topic_id not in queue.partitions:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"queue {queue.info.name!r} takes no jobs from {job.topic!r}")
    return queue.partitions[topic.topic_id][job.partition]


def open_through(job: v1.QueueOffset, read: QueueRead, found: ReadResult, queue: Queue) -> None:
    """Move a cursor towards a job without delivering anything. The records that it passes become open (rule 50)."""
    partition = partition_of(job, queue)
    if (partition, partition.generation) == read[:2]:
        partition.on_log_start(found.log_start_offset)
        for one in (one for one in found.contents if one.offset >= partition.cursor):
            if partition.cursor > job.offset or partition.is_full or len(partition.changed) >= STEP_CHANGES:
                break
            ordering_key = key_hash(one.key) if queue.info.settings.ordered else 0
            entry = Entry(partition, one.offset, one.size, ordering_key, one.append_time_ms)
            entry.due_ms, partition.cursor, partition.cursor_epoch = one.due_ms, one.offset + 1, one.leader_epoch
            partition.add(entry)
            partition.check_delay(entry, one)
        else:
            if partition.cursor < found.next_offset:  # offsets without records follow
                partition.cursor, partition.cursor_epoch = found.next_offset, found.last_epoch
        partition.extend(partition.cursor, partition.floor)


def change_jobs(
    request: v1.ChangeJobsRequest, letters: Mapping[TopicPartition, Sequence[Letter]], queue: Queue
) -> v1.ChangeJobsResponse:
    """Drop, retry or release jobs. `letters` are the dead letters that may belong to these jobs."""
    dead: dict[tuple[QueuePartition, int], dict[TopicPartition, Letter]] = defaultdict(dict)
    for dlq, letter, source in retryable(queue, letters):
        if source is not None and letter.letter_offset >= queue.retried.get(dlq, 0):
            dead[source, letter.offset][dlq] = letter
    _check_notes(queue, sum(map(len, dead.values())))
    response, (change, states) = v1.ChangeJobsResponse(), ACTIONS[request.action]
    for partition, offset in [(partition_of(job, queue), job.offset) for job in request.jobs]:
        entry, job_letters = partition.entries.get(offset), dead.pop((partition, offset), {})
        closed_state = "dead" if job_letters else "finished" if offset < partition.cursor else "unread"
        response.states.append(state := partition.state_of(entry) if entry else closed_state)
        reopens = (state, request.action) == ("dead", "retry")
        # A job that another worker holds is not changed (rule 48).
        is_held_by_other = entry is not None and entry.lease is not None and entry.lease.worker != request.worker
        response.changed.append(state in states and not is_held_by_other and not (reopens and queue.context.is_full))
        if response.changed[-1] and not request.validate_only:
            retire(queue, partition, offset, {dlq: letter.letter_offset + 1 for dlq, letter in job_letters.items()})
            if entry is not None:
                change(partition, entry)
            elif reopens:
                _reopen(partition, *job_letters.popitem())
    return response


# ---- backups


class StatePosition(NamedTuple):
    """Where a page of a queue's state begins."""

    topic: str = ""
    partition: int = 0
    offset: int = 0
    cursor: int | None = None
    """The cursor that an earlier page reported for this partition, or None if this page starts the partition."""


def read_state(queue: Queue, position: StatePosition) -> tuple[v1.QueueStatePage, StatePosition | None]:
    """Return a page of cursors and open jobs, and where the next one begins."""
    page, jobs_left, image = v1.QueueStatePage(), STATE_PAGE_JOBS, queue.context.coordinator.image
    retired = _retired(queue)
    for (topic_id, index), offset in sorted(queue.retried.items()) if position == StatePosition() else ():
        if topic_id in image.topics:  # a retry may end after its topic was deleted
            page.retried.add(topic=image.topics[topic_id].name, topic_id=topic_id, partition=index, offset=offset)
    for name, partition in _named(queue):
        if (name, partition.index) < position[:2]:
            continue
        if jobs_left <= 0:
            return page, StatePosition(name, partition.index)
        cursor, first = partition.cursor, 0
        state = page.partitions.add(topic=name, topic_id=partition.topic_id, partition=partition.index)
        if (name, partition.index) == position[:2] and position.cursor is not None:
            cursor, first, state.continued = position.cursor, position.offset, True
        state.retired.extend(() if state.continued else retired[partition.topic_id, partition.index])
        state.source, state.cursor = queue.topics[name].source, cursor
        state.floor = min(partition.floor, max(0, cursor))  # a purge may have passed the cursor of an earlier page
        jobs = [
            one
            for one in islice(_ascending(queue, partition, partition.entries, first), jobs_left + 1)
            if one.offset < cursor
        ]
        unfinished = (one for one in jobs[:jobs_left] if not one.is_done)
        state.jobs.extend(map(partial(_open_job, _letter_topic_id(queue, partition.topic_id)), unfinished))
        if len(jobs) > jobs_left:
            return page, StatePosition(name, partition.index, jobs[jobs_left].offset, cursor)
        jobs_left -= 1 + len(jobs)
    return page, None


def _open_job(letters_id: bytes, entry: Entry) -> v1.OpenJob:
    job = v1.OpenJob(
        offset=entry.offset,
        size=entry.size,
        deliveries=entry.failures,  # a restore ends the lease, so it is not counted
        due_ms=entry.due_ms,
        key_hash=entry.key_hash,
        append_time_ms=entry.append_time_ms,
        give_up_reason=None if entry.letter_batch is None else entry.reason,
    )
    if entry.letter is not None and entry.letter.topic_id == letters_id:
        job.letter.partition, job.letter.offset = entry.letter[1:]
    return job


def copy_state(request: v1.CopyQueueStateRequest, ends: LetterEnds, queue: Queue) -> None:
    """Apply a page from a mirror, unless the queue has delivered jobs of its topics here (rule 80). Idempotent.

    `ends` are those of the dead-letter topics here. No later letter is retired, since this site may write it.
    """
    local_partitions: list[QueuePartition] = []
    for name in {one.topic: None for one in request.state.partitions}:
        topic = topic_named(queue.context.coordinator.image, name)
        if not request.validate_only:
            check_token(topic, request.tokens.get(name, ""))
        local_partitions += () if queue.follows(topic) else queue.partitions.get(topic.topic_id, ())
    if any(one.entries or one.totals[Total.DONE] or one.totals[Total.GIVEN_UP] for one in local_partitions):
        raise PenstockError(Reason.QUEUE_IN_USE, "it has given jobs of the copy: stop its workers here, and delete it")
    if local_partitions:
        queue.check_unused(with_letters=False)
    if not request.validate_only:
        # The page may lack some partitions. Their local cursors must not be taken for those of the mirror's source.
        for partition in local_partitions:
            partition.clear()
        restore_state(request.state, {(): ends}, queue, is_copy=True)


def restore_state(page: v1.QueueStatePage, search: LetterSearch, queue: Queue, *, is_copy: bool = False) -> None:
    """Apply a page that `read_state` has returned: from a backup, or with `is_copy` from a mirror. Idempotent."""
    if not is_copy:
        queue.check_unused(with_letters=False)
    image, coordinator = queue.context.coordinator.image, queue.context.coordinator
    topics = {name: topic_named(image, name) for name in {one.topic: None for one in page.partitions}}
    queue.check_capacity(list(topics.values()))
    for state in page.partitions:
        _check_state(state, topics[state.topic], queue, is_copy=is_copy)
    check_count("jobs", jobs := sum(len(state.jobs) for state in page.partitions), STATE_PAGE_JOBS)
    for state in (one for one in page.partitions if not one.continued):  # the page replaces these
        partitions = queue.partitions.get(topics[state.topic].topic_id)
        jobs -= 0 if partitions is None else len(partitions[state.partition].entries)
    if jobs > max(0, min(MAX_OPEN_JOBS - queue.context.open_jobs, coordinator.open_limit - coordinator.open_jobs)):
        text = f"queue {queue.info.name!r}, or its node, would have too many open jobs"
        raise PenstockError(Reason.QUEUE_LIMIT, text)
    for one in page.retried:
        if one.topic in image.topic_ids and one.partition < len(image.topics[image.topic_ids[one.topic]].partitions):
            dlq = image.topic_ids[one.topic], one.partition
            position = min(one.offset, search[()].get(dlq, 0)) if is_copy else one.offset
            queue.retried[dlq], queue.changed_retried[dlq] = max(0, position), None
    replaced = {(topics[one.topic].topic_id, one.partition) for one in page.partitions if is_copy and not one.continued}
    for key in [key for key, source_key, _ in _notes(queue) if source_key in replaced] if replaced else ():
        del queue.retried[key]
        queue.changed_retried[key] = None
    for state in page.partitions:
        if is_copy and state.continued:
            queue.partitions[topics[state.topic].topic_id][state.partition].extend(state.cursor, state.floor)
        _restore_partition(state, topics[state.topic], search, queue, is_copy=is_copy)


def _check_state(state: v1.QueuePartitionState, topic: TopicInfo, queue: Queue, *, is_copy: bool) -> None:
    """Check a partition's part of a page. It is `continued` if an earlier page had its first jobs."""
    check_partition(topic, state.partition)
    cursor, offsets = state.cursor, [job.offset for job in state.jobs]
    if state.continued:
        partitions = queue.partitions.get(topic.topic_id)
        reached = LOG_START if partitions is None else partitions[state.partition].cursor
        if not is_copy:
            cursor = min(cursor, reached)
        elif partitions is None or reached not in {*offsets[:1], cursor}:  # the page begins there, or is a repetition
            raise PenstockError(Reason.MIRROR_FENCED, "the page does not continue the state that is here")
    is_sound = (
        cursor >= LOG_START
        and (0 <= state.floor <= max(0, state.cursor) or (state.continued and not is_copy))  # a restore ignores it then
        and len(state.source) <= MAX_SOURCE_BYTES
        and offsets == sorted(set(offsets))
        and all(0 <= job.offset < cursor and job.due_ms >= 0 and job.deliveries <= MAX_DELIVERIES for job in state.jobs)
        and all(job.letter.offset >= 0 for job in state.jobs)
    )
    if not is_sound:
        text = f"the state of partition {state.partition} of {state.topic!r} is not one that ReadQueueState"
        raise PenstockError(Reason.INVALID_ARGUMENT, f"{text} has returned, or its pages are not in order")


def _restore_partition(
    state: v1.QueuePartitionState, topic: TopicInfo, search: LetterSearch, queue: Queue, *, is_copy: bool
) -> None:
    queue.meet(topic)
    if state.source:
        for name, queue_topic in list(queue.topics.items()):  # no other topic may claim this topic's dead letters
            if queue_topic.source == state.source and name != topic.name:
                queue.name_topic(name, QueueTopic(queue_topic.topic_id, queue.own_source(queue_topic.topic_id)))
        queue.name_topic(topic.name, QueueTopic(topic.topic_id, state.source))
    partition = queue.partitions[topic.topic_id][state.partition]
    ends, letters_id = _ends_of(search, queue, topic.topic_id, state.partition), _letter_topic_id(queue, topic.topic_id)
    # The letters of jobs that are unfinished in a backup are newer than it. A mirror's next state may count on them.
    newer = {} if is_copy else search
    if not state.continued:
        partition.clear(state.cursor, state.floor)
        retire(queue, partition, state.cursor, _ends_of(newer, queue, topic.topic_id, state.partition), onward=True)
    for row in state.retired[:MAX_RETIRED]:
        below = {dlq: min(end, row.below) for dlq, end in ends.items() if dlq[1] == row.letter_partition}
        retire(queue, partition, row.offset, below, onward=row.onward)
    for job in state.jobs:
        if _restore_job(job, partition, letters_id) and 2 * len(queue.retried) < MAX_RETIRED:  # else `describe` warns
            retire(queue, partition, job.offset, _ends_of(newer, queue, topic.topic_id, state.partition, job.offset))


def _restore_job(job: v1.OpenJob, partition: QueuePartition, letters_id: bytes) -> bool:
    """Open a job as a backup or a mirror has it. Return whether that has changed anything."""
    is_dying, has_letter = job.HasField("give_up_reason"), bool(letters_id) and job.HasField("letter")
    lowest = 0 if is_dying or has_letter else partition.lowest_offset
    if job.offset in partition.entries or not lowest <= job.offset < partition.cursor:
        return False
    ordering_key = job.key_hash if partition.is_ordered else 0
    entry = Entry(partition, job.offset, job.size, ordering_key, job.append_time_ms)
    entry.deliveries, entry.due_ms = job.deliveries, job.due_ms
    if has_letter:
        entry.letter = LetterPlace(letters_id, job.letter.partition, job.letter.offset)
    partition.add(entry)
    if is_dying:
        partition.give_up(entry, shortened(job.give_up_reason))
    return True
