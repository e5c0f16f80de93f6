"""Looks into coordinators: counters agree with entries, memory with the log, and a trimmed log with its history."""

from collections import Counter

from penstock.node.coordinators.queue.partition import CACHED_BYTES
from penstock.node.coordinators.queue.reads import ReadKind
from tests.violation import Violation

CHECKED_SHARE = 0.2
"""Of the steps. What is wrong mostly stays so, and looking costs more than a step."""


def _agree(invariant, what, said, counted):
    if said != counted:
        raise Violation(f"{invariant}: {what} is {said}, not {counted}")


def _bytes(contents):
    return sum(content.size + CACHED_BYTES for content in contents)


def _timed(deadlines):
    return sum(map(len, deadlines._items.values()))


def check_counters(core):
    """Between two steps, each counter is what counting gives."""
    every = []
    for queue in core.queues.values():
        partitions, context = queue.all_partitions(), queue.context
        every += partitions
        for partition in partitions:
            _check_partition(partition)
        _agree("Counters", "open_jobs", context.open_jobs, sum(len(one.entries) for one in partitions))
        _agree("Counters", "dying", context.dying, sum(one.dying for one in partitions))
        _agree(
            "Counters",
            "dying",
            context.dying,
            sum(len(letter_batch.entries) for letter_batch in context.letter_batches),
        )
        entries = [entry for one in partitions for entry in one.entries.values()]
        _agree("Counters", "by_letter", context.by_letter, {one.letter: one for one in entries if one.letter})
        failing = {
            one for one in entries if one.key_hash and not one.letter_batch and one.deliveries - bool(one.lease) >= 5
        }
        _agree("Counters", "failing", set(context.failing), failing)
        leased, holdings = [one for one in entries if one.lease], context.suspects._holdings
        jobs = {worker: one.jobs for worker, one in holdings.items()}
        _agree("Counters", "the jobs of each worker", jobs, dict(Counter(one.lease.worker for one in leased)))
        apart = {entry for one in holdings.values() for entry in one.apart}
        _agree("Counters", "the suspects that are held", apart, apart & {one for one in leased if one.is_suspect})
        on_trial = context.suspects.on_trial
        _agree("Counters", "the workers on trial", on_trial, {one for one in on_trial if jobs.get(one) == 1})
        _agree("Counters", "ahead_bytes", context.ahead_bytes, sum(one.ahead_bytes for one in partitions))
    context, cached = core.context, sum(one.ahead_bytes + _bytes(one._contents.values()) for one in every)
    _agree("Counters", "the node's open_jobs", context.open_jobs, sum(len(one.entries) for one in every))
    _agree("Counters", "cached_bytes", context.cached_bytes, cached)
    timed = {entry for one in (context.delays, context.backoffs) for items in one._items.values() for entry in items}
    _agree("Counters", "the number of delays", len(timed), sum(one.delayed for one in every))
    scheduled = sum(queue.context.scheduled for queue in core.queues.values())
    _agree("Counters", "scheduled", scheduled, len(timed) - _timed(context.backoffs))
    _agree("Counters", "the number of running leases", _timed(context.leases), sum(len(one.leased) for one in every))
    _agree("Counters", "the number of waits", _timed(core._waits), sum(one._waiting for one in core.queues.values()))


def _check_partition(partition):
    entries = partition.entries.values()
    waiting = [entry for entry in entries if entry.lease is None and entry.letter_batch is None]
    counted = (
        sum(entry.lease is not None for entry in entries),
        sum(entry.letter_batch is not None for entry in entries),
        sum(entry.deliveries + entry.lost > 0 for entry in waiting),
        sum(entry.timer_ms > 0 for entry in waiting),
        _bytes(partition.ahead),
    )
    said = len(partition.leased), partition.dying, partition.put_back, partition.delayed, partition.ahead_bytes
    _agree("Counters", "(leased, dying, put_back, delayed, ahead_bytes)", said, counted)
    _agree("Counters", "what is cached and not open", partition._contents.keys() - partition.entries.keys(), set())
    offered = {*partition._ready, *(place.offset for place in partition.suspects), *partition.lacking}
    forgotten = [entry.offset for entry in waiting if entry.offset not in offered and partition._may_give(entry)]
    _agree("Counters", "what may be given and is not offered", forgotten, [])


def check_awake(core):
    """After a step that leaves no work, no call waits for a job that is at hand, or that nobody has begun to read.

    The worlds with priorities check the selections that are held back.
    """
    for queue in () if core.has_work else (one for one in core.queues.values() if not one.info.settings.paused):
        reads = queue.reads
        for partition in (one for selection in queue._awaited if not selection.is_held for one in selection.members):
            is_full = partition.is_full
            open_ones = [entry.offset for entry in partition.entries.values() if partition._may_give(entry)]
            cached = {offset for offset in open_ones if offset in partition._contents}
            if cached.difference(place.offset for place in partition.suspects) or (partition.ahead and not is_full):
                raise Violation(f"Awake: a call waits, and partition {partition.index} has a job at hand")
            is_reading = reads._backlog_reads or reads._is_reading(partition, ReadKind.AHEAD) or reads._failed
            is_lacking = len(cached) < len(open_ones) and not partition.suspects  # these may fill the cache
            if (is_lacking or (partition.unread and not is_full)) and not is_reading:
                raise Violation(f"Awake: a call waits, and partition {partition.index} has a job that is not read")
        for selection in (one for one in queue._watched if not (one.waiting or one.woken)):
            if any(partition.ahead and not partition.is_full for partition in selection.members):
                raise Violation("Awake: a job is at hand, and has ended no watch")


def check_empty(core):
    """A coordinator whose queues are finished, and which nobody has called for some time, keeps nothing."""
    _agree("NothingLeft", "(open_jobs, cached_bytes)", (core.context.open_jobs, core.context.cached_bytes), (0, 0))
    for queue in core.queues.values():
        kept = (
            queue.workers,
            queue._selections,
            queue._selected,
            queue._refused,
            queue._sending,
            queue.context.letter_batches,
        )
        kept += (queue.priorities.members, queue.context.by_letter, queue.context.suspects._trusted)
        kept += (queue.context.suspects.on_trial, queue._deferred)
        reads = queue.reads.active, queue.reads.stocked, queue.reads._backlog, queue.reads._backlog_reads
        _agree("NothingLeft", "what a queue keeps", [one for one in (*kept, *reads) if one], [])


def check_written(core, audit):
    """Between two steps, the log has all that the coordinator has."""
    for queue_id, queue in core.queues.items():
        for partition in queue.all_partitions():
            account = audit.account(queue_id, partition.topic_id, partition.index)
            if partition in queue.context.dirty:
                continue  # by loading
            said = {offset: _written_of(entry) for offset, entry in partition.entries.items()}
            written = {offset: (*one[:4], one.letter_batch, *one[-5:-1]) for offset, one in account.entries.items()}
            _agree("AllIsWritten", f"in memory, {account}", (partition.cursor, said), (account.cursor, written))


def _written_of(entry):
    numbers = _number(entry.lease), _number(entry.letter_batch)
    troubles = entry.lost, entry.is_suspect, entry.is_done, entry.letter
    return entry.deliveries, entry.has_expired, entry.due_ms, *numbers, *troubles


def _number(numbered):
    return b"" if numbered is None else numbered.number


def check_trimmed(trimmed, whole, image):
    """Rule 55: two tables say the same of all that exists."""
    for info in image.queues.values():
        _agree("TrimmedLog", f"queue {info.name}", *(_stored(table, info, image) for table in (trimmed, whole)))
    _agree("TrimmedLog", "the metadata version", trimmed.metadata_version, whole.metadata_version)


def _stored(table, info, image):
    stored = table.queues.get(info.queue_id)
    if stored is None:
        return {}, {}, {}
    topic_ids = {topic.topic_id for topic in stored.topics.values()} & image.topics.keys()
    partitions = {key: one for key, one in stored.partitions.items() if key[0] in topic_ids and one.cursor >= 0}
    return (
        stored.topics,
        partitions,
        {key: end for key, end in stored.retried.items() if end and key[0][:16] in image.topics},
    )
