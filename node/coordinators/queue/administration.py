"""Handles the administrative calls for a queue (a share group) at its coordinator. Loop thread only.

A handler takes the coordinator (`at`), the request and a timeout in seconds. It reads the offsets and dead letters
("letters") that it needs, and then has the coordinator run a function of `operations` in its next step (a log write).

`dlq` is a partition of a dead-letter topic. `Queue.retried` has its retry position: the letters below were retried.
It also has "notes", which exclude some records' letters from retries, as after a reset has made them jobs again.
A job is "open" from when the queue's cursor passes its record until it is finished.
"""

import asyncio
import contextlib
import json
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Any

from penstock.internal.v1 import queues_pb2 as pb
from penstock.node.cluster.forwarding import after_write
from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.coordinators.queue.letter_scans import bounds_of, read_letters
from penstock.node.coordinators.queue.messages import TopicPartition, unknown_queue
from penstock.node.coordinators.queue.operations import JobPosition, Letter, RetryPiece, StatePosition, topic_named
from penstock.node.coordinators.queue.partition import QueuePartition
from penstock.node.coordinators.queue.queue import Queue
from penstock.node.coordinators.queue.reads import BACKLOG_BYTES, QueueRead, ReadKind
from penstock.node.process.clock import loop_s, monotonic_ms, wall_ms
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.limits import MAX_OPEN_JOBS, MAX_QUEUE_PARTITIONS, MAX_QUEUE_TOPICS, MAX_SETTLEMENTS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.queues import QueueInfo
from penstock.v1 import queue_service_pb2 as v1
from penstock.v1.consumer_service_pb2 import EarliestOffset, LatestOffset

DEFAULT_PAGE, MAX_PAGE = 100, 1_000
TOKEN_CHARACTERS = 500
COUNT_S = 0.5
"""How long a description waits for a fresh count of the dead letters."""
FEW_NOTES = 1_000
"""A reset or restore skips reading dead letters if that leaves at most this many notes (see `operations.retire`)."""


def queue_info(coordinator: QueueCoordinator, name: str) -> QueueInfo:
    """Return a queue's metadata. Raises UNKNOWN_QUEUE."""
    info = coordinator.dependencies.image().queues.get(name)
    if info is None:
        raise unknown_queue(name)
    return info


def _queue(coordinator: QueueCoordinator, name: str) -> Queue:
    """Return a queue for inspection. It may show uncommitted state, and is available even while commits fail."""
    return coordinator.core.view(queue_info(coordinator, name))


# ---- reading


def description(coordinator: QueueCoordinator, name: str, *, with_details: bool) -> v1.DescribeQueueResponse:
    """Return a queue's description, without its settings and its coordinator."""
    response = operations.describe(_queue(coordinator, name), monotonic_ms(), wall_ms(), with_details=with_details)
    response.summary.queue = name
    if coordinator.refusal is not None:
        response.summary.write_error.CopyFrom(to_status(coordinator.refusal))
    return response


async def describe(at: QueueCoordinator, request: v1.DescribeQueueRequest, _: float) -> v1.DescribeQueueResponse:
    """See QueueService."""
    with contextlib.suppress(PenstockError, TimeoutError):
        async with asyncio.timeout(COUNT_S):
            await at.letter_counter.count(_queue(at, request.queue))
    return description(at, request.queue, with_details=True)


async def list_leases(at: QueueCoordinator, request: v1.ListLeasesRequest, _: float) -> v1.ListLeasesResponse:
    """See QueueService."""
    operations.check_count("as its page_size", request.page_size, MAX_PAGE)
    page_size, after = request.page_size or DEFAULT_PAGE, _read_token(request.page_token, JobPosition("", 0, -1))
    leases = list(islice(operations.leases(_queue(at, request.queue), request, after, monotonic_ms()), page_size + 1))
    token = (
        json.dumps([(last := leases[page_size - 1]).topic, last.partition, last.offset])
        if len(leases) > page_size
        else ""
    )
    return v1.ListLeasesResponse(leases=leases[:page_size], next_page_token=token, all_open=request.all_open)


def _read_token[Position: (JobPosition, StatePosition)](token: str, start: Position) -> Position:
    """Parse a page token: a position as a flat JSON list, with the fields of `start`. No token means `start`."""
    if not token:
        return start
    values: Any = None
    if len(token) < TOKEN_CHARACTERS and token.count("[") == 1:
        with contextlib.suppress(ValueError):
            values = json.loads(token)
    is_list = isinstance(values, list) and len(values) == len(start) and isinstance(values[0], str)
    if not is_list or not all(
        isinstance(one, int | type(default)) for one, default in zip(values[1:], start[1:], strict=True)
    ):
        text = "page_token is invalid: use next_page_token of the previous response"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    return type(start)(*values)


async def read_state(at: QueueCoordinator, request: v1.ReadQueueStateRequest, _: float) -> v1.ReadQueueStateResponse:
    """See QueueService."""
    page, next_position = operations.read_state(
        _queue(at, request.queue), _read_token(request.page_token, StatePosition())
    )
    return v1.ReadQueueStateResponse(
        state=page, next_page_token="" if next_position is None else json.dumps(next_position)
    )


async def check_unused(at: QueueCoordinator, request: v1.DeleteQueueRequest, _: float) -> v1.DeleteQueueResponse:
    """Raise QUEUE_IN_USE if a queue should not be deleted."""
    _queue(at, request.queue).check_unused()
    return v1.DeleteQueueResponse()


# ---- changing


async def attach(at: QueueCoordinator, request: pb.AttachTopicsRequest, timeout_s: float) -> pb.AttachTopicsRequest:
    """Start a queue in the topics that it does not read yet."""
    queue_info(at, request.queue)
    await at.meet(request.queue, request.topic_ids, timeout_s)
    return pb.AttachTopicsRequest()


async def confirm_pause(at: QueueCoordinator, request: pb.ConfirmPauseRequest, _: float) -> v1.PauseQueueResponse:
    """Return when this coordinator and all later ones know of a pause, and no former one can commit (rule 132)."""
    await at.dependencies.await_metadata(request.metadata_version)
    return v1.PauseQueueResponse(leased=await at.operate(queue_info(at, request.queue), operations.confirm_pause))


async def restore_state(
    at: QueueCoordinator, request: v1.RestoreQueueStateRequest, timeout_s: float
) -> v1.RestoreQueueStateResponse:
    """See QueueService."""
    info = queue_info(at, request.queue)
    page, topic_ids = request.state, at.dependencies.image().topic_ids
    retried = {(topic_ids.get(one.topic, b""), one.partition): max(0, one.offset) for one in page.retried}
    records: list[tuple[int, ...]] = [(state.partition,) for state in page.partitions]
    records += [(state.partition, job.offset) for state in page.partitions for job in state.jobs]
    ends = await _letter_ends(at, info, {state.topic for state in page.partitions}, timeout_s)
    search = await _search(at, ends, records, _queue(at, info.name).retried | retried, timeout_s)
    await at.operate(info, partial(operations.restore_state, page, search))
    return v1.RestoreQueueStateResponse()


async def copy(at: QueueCoordinator, request: v1.CopyQueueStateRequest, _: float) -> v1.CopyQueueStateResponse:
    """See QueueService.CopyQueueState."""
    info, page = queue_info(at, request.queue), request.state
    has_letters = page.retried or any(state.retired for state in page.partitions)
    topics = {*_queue(at, info.name).topics, *(state.topic for state in page.partitions)}
    partitions = operations.letter_partitions(at.dependencies.image(), info, topics) if has_letters else []
    ends = {dlq: (await bounds_of(at.dependencies.reader, dlq)).high_watermark for dlq in partitions}
    await at.operate(info, partial(operations.copy_state, request, ends))
    return v1.CopyQueueStateResponse()


def _resolved(at: QueueCoordinator, offsets: Sequence[v1.QueueOffset]) -> list[v1.QueueOffset]:
    """Return the offsets of a request, checked and sorted, with the ids of their topics."""
    operations.check_count("offsets", len(offsets), 2 * MAX_QUEUE_PARTITIONS)
    resolved: dict[tuple[str, int], v1.QueueOffset] = {}
    for one in offsets:
        topic = topic_named(at.dependencies.image(), one.topic, one.topic_id)
        operations.check_partition(topic, one.partition)
        if one.offset < 0 or (one.topic, one.partition) in resolved:
            what = f"offset {one.offset} is negative" if one.offset < 0 else "it is named twice"
            raise PenstockError(Reason.INVALID_ARGUMENT, f"partition {one.partition} of {one.topic!r}: {what}")
        with_id = v1.QueueOffset(topic=one.topic, topic_id=topic.topic_id, partition=one.partition, offset=one.offset)
        resolved[one.topic, one.partition] = with_id
    return [resolved[key] for key in sorted(resolved)]


def partitions_of(at: QueueCoordinator, names: Sequence[str]) -> list[v1.QueueOffset]:
    """Return all partitions of these topics."""
    topics = [topic_named(at.dependencies.image(), name) for name in sorted(set(names))]
    pairs = ((topic, one.partition) for topic in topics for one in topic.partitions)
    return [v1.QueueOffset(topic=topic.name, topic_id=topic.topic_id, partition=index) for topic, index in pairs]


def partition_keys(offsets: Sequence[v1.QueueOffset]) -> list[TopicPartition]:
    """Return the partitions that these offsets are in."""
    return [(one.topic_id, one.partition) for one in offsets]


def _existing(at: QueueCoordinator, name: str) -> list[str]:
    """Return the names of a queue's topics, without the deleted ones."""
    return [topic for topic in _queue(at, name).topics if topic in at.dependencies.image().topic_ids]


async def _letter_ends(
    at: QueueCoordinator, info: QueueInfo, topics: Iterable[str], timeout_s: float
) -> operations.LetterEnds:
    """Return the ends of the topics that take a queue's dead letters from these topics, as far as they exist."""
    partitions = operations.letter_partitions(at.dependencies.image(), info, topics)
    return dict(zip(partitions, await at.offsets(partitions, timeout_s / 2, latest=LatestOffset()), strict=True))


async def _search(
    at: QueueCoordinator,
    ends: operations.LetterEnds,
    records: list[tuple[int, ...]],
    retried: operations.LetterEnds,
    wait_s: float,
) -> operations.LetterSearch:
    """Find out, as time allows, which dead-letter partitions have letters of these records that are not retried yet.

    A record is `(partition, offset)`, or `(partition,)` for all of a partition. It needs a note for each dead-letter
    partition that has such a letter or was not searched, so searching only saves notes.
    """
    unsearched = {dlq: end for dlq, end in ends.items() if end > retried.get(dlq, 0)}
    search: dict[tuple[int, ...], dict[TopicPartition, int]] = {(): unsearched}  # see LetterSearch
    wanted, deadline_s = set(records), loop_s() + wait_s / 4
    for dlq, end in list(unsearched.items()):
        if len(retried) + len(records) * len(unsearched) <= FEW_NOTES:
            break
        position = retried.get(dlq, 0)
        with contextlib.suppress(PenstockError):  # the partition stays unsearched
            while position < end and loop_s() < deadline_s:
                letters, position = await read_letters(at.dependencies.reader, dlq, position, end, restoring=True)
                for letter in letters:
                    for key in wanted & {(letter.partition,), (letter.partition, letter.offset)}:
                        search.setdefault(key, {})[dlq] = end
        if position >= end:
            del unsearched[dlq]
    return search


async def purge(at: QueueCoordinator, request: v1.PurgeQueueRequest, timeout_s: float) -> v1.PurgeQueueResponse:
    """See QueueService. An offset above the end would drop jobs that do not exist yet, so it means the end."""
    info = queue_info(at, request.queue)
    if not (request.below or request.validate_only):
        text = "below is empty: call with validate_only first, and send the offsets of its response"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    below = _resolved(at, request.below) or partitions_of(at, _existing(at, request.queue))
    for one, end in zip(below, await at.offsets(partition_keys(below), timeout_s, latest=LatestOffset()), strict=True):
        one.offset = min(one.offset, end) if request.below else end
    purged = await at.operate(info, partial(operations.purge, below, validate_only=request.validate_only))
    is_done = request.validate_only
    while not is_done and _queue(at, info.name).context.by_letter:
        with after_write(may_have_written=True):
            is_done = await at.operate(info, partial(operations.purge_retried, below))
    return v1.PurgeQueueResponse(below=below, purged=purged)


async def reset(at: QueueCoordinator, request: v1.ResetQueueRequest, timeout_s: float) -> v1.ResetQueueResponse:
    """See QueueService."""
    info, to = queue_info(at, request.queue), request.WhichOneof("to")
    if bool(request.offsets) == bool(to) or (request.offsets and request.topics):
        text = "set one of earliest, latest, timestamp_ms and forget, or offsets without topics"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    operations.check_count("topics", len(request.topics), MAX_QUEUE_TOPICS)
    offsets: list[v1.QueueOffset] = []
    forgotten: list[str] = []
    if to is None:
        offsets = _resolved(at, request.offsets)
        await _bound(at, offsets, timeout_s)
    elif to == "forget":
        forgotten = list(request.topics or _queue(at, request.queue).topics) if request.forget else []
    else:
        offsets = partitions_of(at, request.topics or _existing(at, request.queue))
        position: dict[str, Any] = {to: getattr(request, to)}
        for one, offset in zip(offsets, await at.offsets(partition_keys(offsets), timeout_s, **position), strict=True):
            one.offset = offset
    _queue(at, info.name).check_unused()  # an unused queue writes no letter that the search below would miss
    reopened = offsets or partitions_of(at, [name for name in forgotten if name in at.dependencies.image().topic_ids])
    ends = await _letter_ends(at, info, {one.topic for one in reopened}, timeout_s)
    search = await _search(at, ends, [(one.partition,) for one in reopened], _queue(at, info.name).retried, timeout_s)
    keys, starts = partition_keys(offsets), None
    if keys and to != "latest" and _queue(at, info.name).context.by_letter:
        starts = dict(zip(keys, await at.offsets(keys, timeout_s / 4, earliest=EarliestOffset()), strict=True))
    change = partial(operations.reset, offsets, forgotten, search, starts=starts, validate_only=request.validate_only)
    await at.operate(info, change)
    return v1.ResetQueueResponse(offsets=offsets)


async def _bound(at: QueueCoordinator, offsets: Sequence[v1.QueueOffset], timeout_s: float) -> None:
    """Raise offsets to the log start, and refuse those above the end."""
    starts = await at.offsets(partition_keys(offsets), timeout_s / 2, earliest=EarliestOffset())
    ends = await at.offsets(partition_keys(offsets), timeout_s / 2, latest=LatestOffset())
    for one, start, end in zip(offsets, starts, ends, strict=True):
        if one.offset > end:
            text = f"partition {one.partition} of {one.topic!r}: offset {one.offset} is above the end {end}"
            raise PenstockError(Reason.OFFSET_ABOVE_END, text)
        one.offset = max(one.offset, start)


async def retry(at: QueueCoordinator, request: v1.RetryJobsRequest, timeout_s: float) -> v1.RetryJobsResponse:
    """See QueueService. Letters that are written meanwhile are left for the next call."""
    info, deadline_s = queue_info(at, request.queue), loop_s() + timeout_s / 2
    if info.settings.dead_letter_topic:
        topic_named(at.dependencies.image(), info.settings.dead_letter_topic)
    operations.check_count("offsets", len(request.below), 2 * MAX_QUEUE_PARTITIONS)
    response, below = v1.RetryJobsResponse(), {(one.topic_id, one.partition): one.offset for one in request.below}
    for dlq, end in (await _letter_ends(at, info, _queue(at, info.name).topics, timeout_s)).items():
        stored = _queue(at, info.name).retried.get(dlq, 0)
        position = first = stored if stored <= end else 0  # an unclean election has truncated the dead-letter topic
        stop = min(end, below.get(dlq, 0)) if below else end
        while position < stop:
            if loop_s() >= deadline_s:
                response.more = True
                break
            with after_write(may_have_written=response.retried > 0 and not request.validate_only):
                letters, next_offset = await read_letters(at.dependencies.reader, dlq, position, stop)
                max_jobs = (request.max_jobs or MAX_OPEN_JOBS) - response.retried
                piece = RetryPiece(dlq, None if request.validate_only else stored, letters, next_offset, max_jobs)
                result = await at.operate(info, partial(operations.retry, piece))
            response.retried += result.retried
            response.skipped += result.skipped
            stored = position = result.position
            if result.is_stopped:
                response.more = True
                break
        if position > first:
            response.below.add(topic_id=dlq[0], partition=dlq[1], offset=position)
    return response


async def change_jobs(at: QueueCoordinator, request: v1.ChangeJobsRequest, timeout_s: float) -> v1.ChangeJobsResponse:
    """See QueueService. Only the last step changes jobs."""
    info, deadline_s = queue_info(at, request.queue), loop_s() + 0.8 * timeout_s
    operations.check_count("jobs", len(request.jobs), MAX_SETTLEMENTS)
    if request.action not in operations.ACTIONS:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"action is {request.action[:20]!r}, not drop, retry or release")
    for job in request.jobs:
        job.topic_id = _resolved(at, [job])[0].topic_id
    job_partitions = await at.operate(
        info, lambda queue: [(job, operations.partition_of(job, queue)) for job in request.jobs]
    )
    if request.action != "release":  # a release is for leased jobs, which are open already
        jobs_of: dict[QueuePartition, list[v1.QueueOffset]] = {}
        for job, partition in sorted(job_partitions, key=lambda pair: -pair[0].offset):
            jobs_of.setdefault(partition, []).append(job)
        for partition, jobs in jobs_of.items():
            await _open_through(at, info, jobs, partition, deadline_s)
    # A job that the cursor has passed, and that is not open, is done or was given up. Only a dead letter tells which.
    closed = {
        (job.partition, job.offset)
        for job, partition in job_partitions
        if partition.cursor > job.offset not in partition.entries  # chained: below the cursor, and without an entry
    }
    letters: dict[TopicPartition, list[Letter]] = {}
    for dlq, end in (
        await _letter_ends(at, info, {job.topic for job in request.jobs}, timeout_s) if closed else {}
    ).items():
        position = _queue(at, info.name).retried.get(dlq, 0)
        while (position := _queue(at, info.name).letter_counts.first_possible(dlq, position, closed)) < end:
            if loop_s() >= deadline_s:
                raise PenstockError(Reason.QUEUE_LIMIT, "the dead letters could not all be searched in time")
            batch, position = await read_letters(at.dependencies.reader, dlq, position, end)
            letters.setdefault(dlq, []).extend(one for one in batch if (one.partition, one.offset) in closed)
    return await at.operate(info, partial(operations.change_jobs, request, letters))


async def _open_through(
    at: QueueCoordinator, info: QueueInfo, jobs: list[v1.QueueOffset], partition: QueuePartition, deadline_s: float
) -> None:
    """Move a partition's cursor past these jobs, because only an open job can be changed. The highest comes first.

    The cursor stays below a job only if that has no committed record, or the queue cannot open all up to it.
    """
    while partition.cursor <= jobs[0].offset and not partition.is_full:
        if loop_s() >= deadline_s:
            text = f"offset {jobs[0].offset} of partition {partition.index} of {jobs[0].topic!r}"
            raise PenstockError(Reason.QUEUE_LIMIT, f"{text} was not reached in time; try again")
        read = QueueRead(
            partition, partition.generation, ReadKind.AHEAD, partition.cursor, partition.cursor_epoch, BACKLOG_BYTES
        )
        found = await at.dependencies.reader.read(read._replace(is_backlog=True))
        first_offset = max(partition.cursor, found.log_start_offset)
        end = min(found.end_offset, first_offset + info.settings.max_open - partition.queue.open_jobs)
        jobs = [job for job in jobs if partition.cursor <= job.offset < end]
        if not jobs:
            return
        if found.next_offset < 0 and jobs[0].offset >= first_offset:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"topic {jobs[0].topic!r} cannot be read now; try again")
        await at.operate(info, partial(operations.open_through, jobs[0], read, found))
