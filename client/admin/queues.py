"""The part of `Admin` for queues: its types, and its requests, which any broker can answer.

A queue leases single records of topics, its jobs, to workers, much like a Kafka share group. A job is "open" while it
is leased, put back, delayed or waiting for its key, and "settled" once it is done or given up. A job that is given up
is written to a dead-letter topic as a "dead letter". See docs/queue-concepts.md.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields
from typing import Any, Literal, NamedTuple

from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.client.checks import MAX_OFFSET, between, invalid, one_of
from penstock.client.errors import UnknownPartitionError, error_of
from penstock.client.places import Place, named
from penstock.client.records import BeforeEnd, Timestamp, TopicPartition
from penstock.protocol import limits
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.priority_settings import has_priorities, without_priorities
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb

# ---- What `Admin` returns about queues. Immutable.

type QueueStart = Literal["earliest", "latest", "by_duration"]
"""Where a queue begins in a topic that it reads for the first time."""
type QueueResetPoint = int | Literal["earliest", "latest", "forget"] | Timestamp | BeforeEnd | str
"""Where a queue starts over: an offset, an end of the log, the first record at or after a time, or the text of a
position, like "-100", "-2h" or "2026-01-31". "forget" drops the queue's state in the topics altogether."""


@dataclass(frozen=True, slots=True)
class QueueSettings:
    """The settings of a queue."""

    lease_ms: int
    """How long a worker holds a job, unless it asks for another time."""
    max_deliveries: int
    """A job is given up after this many deliveries, unless it holds its key: see `ordered`."""
    dead_letter_topic: str | None
    """None: the cluster creates `QUEUE.__dead__.TOPIC` for each topic that has a dead letter."""
    ordered: bool
    """A job waits until those before it in its partition with the same key are settled. One that keeps failing holds
    its key, unless `dead_letter_topic` or `max_deliveries` was named."""
    start: QueueStart | str
    start_duration_ms: int | None
    """With "by_duration": the queue begins at the first record that is not older than this."""
    max_open: int
    """While this many jobs are open, the queue turns no further records into jobs."""
    priorities: Mapping[str, int] = field(default_factory=dict, hash=False)
    """By topic: the jobs of a higher priority go first. Other topics have 0."""
    lower_priority_percent: int = 0
    """The least share of the jobs that goes to lower priorities while they wait."""
    include_priority_topics: bool = False
    """Workers also get the jobs of topics in `priorities` that they have not named, if they may read them."""
    default_deliveries_named: bool = False
    """`max_deliveries` was named although it has its default value."""


def settings_fields(settings: QueueSettings) -> dict[str, Any]:
    """Return settings as output and backups have them: with the newer ones only if the queue uses them."""
    values = asdict(settings)
    if not settings.default_deliveries_named:
        del values["default_deliveries_named"]
    return values if has_priorities(values) else without_priorities(values)


@dataclass(frozen=True, slots=True)
class QueueCounts:
    """The jobs of a queue, or of one of its partitions. Totals count since its creation, reset or restore."""

    waiting: int
    """Jobs that are neither leased nor given up. Records that the queue has not read yet are counted by offsets."""
    put_back: int
    """The waiting jobs that were delivered before."""
    delayed: int
    """The waiting jobs that the queue has read, and whose delay has not ended yet."""
    leased: int
    dying: int
    """Jobs that were given up, and whose dead letters are not written yet."""
    open: int
    """Jobs that count towards `max_open`."""
    oldest_age_ms: int | None
    """The time since the oldest unsettled job was appended. None if there is no such job, or the time is unknown."""
    done: int
    given_up: int
    expired: int
    """Leases that ran out."""
    purged: int
    vanished: int
    """Jobs that retention, a trim or compaction deleted before they were settled."""
    dead: int = 0
    """Dead letters that were neither retried nor dropped, a few seconds ago."""


@dataclass(frozen=True, slots=True)
class QueueSummary:
    """A queue in a list."""

    name: str
    settings: QueueSettings
    topics: tuple[str, ...]
    """The queue's topics that the user may describe."""
    counts: QueueCounts | None
    """None if there is an `error`."""
    workers: int
    coordinator: int | None
    """The coordinator's node id, or None if the queue has no coordinator now."""
    full: bool
    """No further jobs are begun, because too many are open."""
    dead_letter_error: PenstockError | None = None
    """Why dead letters cannot be written."""
    write_error: PenstockError | None = None
    """Why the queue cannot write its state. Nobody takes or settles jobs meanwhile."""
    error: PenstockError | None = None
    """The coordinator did not answer, and only the name, the settings and the pause are known."""
    warnings: tuple[str, ...] = ()
    """Other things that an operator should know. Each text completes a sentence that begins with "the queue"."""
    is_counting_dead: bool = False
    """The coordinator is still reading the dead letters, so `counts.dead` may be far off."""
    full_cause: Literal["max_open", "node_limit", "dead_letters"] | None = None
    """The limit that makes it full: its own, `queue_open_jobs` of its node, or that of unwritten dead letters."""
    paused: bool = False
    """No worker gets jobs until the queue is resumed."""
    is_pause_copied: bool = False
    """A mirror has paused the queue, and resumes it with its source."""


@dataclass(frozen=True, slots=True)
class PausedQueue:
    """The result of `Admin.pause_queue`."""

    was_paused: bool
    """The queue was paused before. A call that had to be repeated may find its own pause."""
    leased: int
    """The jobs that workers still hold."""


@dataclass(frozen=True, slots=True)
class QueuePartitionDescription:
    """A partition whose records are jobs of a queue."""

    topic: str
    partition: int
    start_offset: int | None
    """All jobs below this offset are settled. This and the following fields are None until they are known."""
    end_offset: int | None
    """The end of the committed records, as of at most a second ago."""
    counts: QueueCounts
    error: PenstockError | None = None
    """Why the partition cannot be read."""
    full: bool = False
    """No further jobs are begun here, because it or its queue has too many open ones."""


@dataclass(frozen=True, slots=True)
class QueueWorker:
    """A worker that holds jobs, waits for some, or has called within 10 s."""

    worker: str
    leased: int
    idle_ms: int | None
    """The time since the worker's last call. None if that was over 10 s ago, or went to a former coordinator."""


@dataclass(frozen=True, slots=True)
class QueuePriority:
    """The topics of a queue that have one priority, with the sums of their counts."""

    priority: int
    topics: tuple[str, ...]
    counts: QueueCounts


@dataclass(frozen=True, slots=True)
class QueueDescription:
    """A queue with its partitions and workers."""

    summary: QueueSummary
    partitions: tuple[QueuePartitionDescription, ...]
    """Sorted by topic and partition."""
    workers: tuple[QueueWorker, ...]
    """Sorted by name."""
    knows_workers: bool = True
    """False for 10 s after the coordinator has changed: workers without jobs may be missing."""
    priorities: tuple[QueuePriority, ...] = ()
    """The highest first. A queue without priorities has none."""

    @property
    def dead_letter_topics(self) -> tuple[str, ...]:
        """The topics that have the letters which `counts.dead` counts."""
        queue, named = self.summary.name, self.summary.settings.dead_letter_topic
        return tuple(
            sorted({dead_letter_topic_of(queue, named, one.topic) for one in self.partitions if one.counts.dead})
        )


@dataclass(frozen=True, slots=True)
class JobLease:
    """An open job. Unless a worker holds it, `worker` is empty and `remaining_ms` is 0."""

    topic: str
    partition: int
    offset: int
    worker: str
    deliveries: int
    """The number of deliveries so far, 1 for the first."""
    remaining_ms: int
    state: str = "leased"
    """One of "leased", "waiting", "delayed" (until `due_ms`), "blocked" by its key, "dying" while its dead letter is
    written, "oversized" if that is too large for its topic, or "refused" if it has no room."""
    due_ms: int | None = None


class JobOutcome(NamedTuple):
    """What `Admin.change_jobs` did to a job.

    `state` is its former state: as in JobLease, or "dead" (a dead letter), "finished", or "unread" by the queue.
    """

    job: QueueOffset
    state: str
    changed: bool


class QueueOffset(NamedTuple):
    """An offset in a partition of a queue. If `topic_id` is not empty, the topic must still have this id."""

    topic: str
    partition: int
    offset: int
    topic_id: bytes = b""


@dataclass(frozen=True, slots=True)
class PurgedJobs:
    """The result of `Admin.purge_queue`."""

    purged: int
    below: tuple[QueueOffset, ...]
    """The waiting jobs below these offsets are dropped."""


@dataclass(frozen=True, slots=True)
class RetriedJobs:
    """The result of `Admin.retry_jobs`."""

    retried: int
    skipped: int
    """Dead letters whose jobs were retried, dropped or reset already."""
    more: bool
    """Dead letters are left for another call: because of `max_jobs`, or because the queue is full."""


# ---- Turns messages into descriptions, and settings into messages.

_STARTS = {
    "earliest": pb.QUEUE_START_EARLIEST,
    "latest": pb.QUEUE_START_LATEST,
    "by_duration": pb.QUEUE_START_BY_DURATION,
}
_START_NAMES = {int(number): name for name, number in _STARTS.items()}
_RANGES = {
    "lease_ms": (limits.MIN_LEASE_MS, limits.MAX_LEASE_MS),
    "max_deliveries": (1, limits.MAX_DELIVERIES),
    "start_duration_ms": (0, limits.MAX_DURATION_MS),
    "max_open": (1, limits.MAX_OPEN_JOBS),
    "lower_priority_percent": (0, limits.MAX_LOWER_PRIORITY_PERCENT),
}
_COUNTED = tuple(one.name for one in fields(QueueCounts) if one.name != "oldest_age_ms")
_MAX_UINT32 = (1 << 32) - 1


def settings_message(**settings: Any) -> pb.QueueSettings:
    """Make a message of those fields of QueueSettings that are not None. Raises InvalidRequestError."""
    given = {name: value for name, value in settings.items() if value is not None}
    for name, (least, most) in _RANGES.items():
        if name in given:
            _check_number(name, given[name], least, most)
    if "priorities" in given:
        given["priorities"] = _checked_priorities(given["priorities"])
    if not isinstance(includes := given.get("include_priority_topics", False), bool):
        raise invalid(f"include_priority_topics is {includes!r}, not True or False")
    if "start" in given:
        one_of("start", given["start"], _STARTS)
        if (given["start"] == "by_duration") != ("start_duration_ms" in given):
            raise invalid('start_duration_ms goes with start="by_duration", and with no other')
        given["start"] = _STARTS[given["start"]]
    durations = {name: given.pop(f"{name}_ms") for name in ("lease", "start_duration") if f"{name}_ms" in given}
    message = pb.QueueSettings(**given)
    for name, ms in durations.items():
        getattr(message, name).FromMilliseconds(ms)
    return message


def deliveries_fields(max_deliveries: int | None, *, is_reset: bool) -> dict[str, Any]:
    """Return the fields for `settings_message` that name a number of deliveries, or none any more."""
    if not is_reset:
        return {"max_deliveries": max_deliveries}
    if max_deliveries is not None:
        raise invalid("give max_deliveries or reset_max_deliveries, not both")
    return {"max_deliveries": limits.DEFAULT_MAX_DELIVERIES, "default_deliveries_named": False}


def _checked_priorities(priorities: object) -> dict[str, int]:
    if not isinstance(priorities, Mapping):
        raise invalid(f"priorities is a {type(priorities).__name__}, not a mapping like {{'resets': 10}}")
    for topic, priority in priorities.items():
        if not isinstance(topic, str):
            raise invalid(f"priorities has the key {topic!r:.100}, not the name of a topic as in {{'resets': 10}}")
        if problem := limits.topic_name_problem(topic):
            raise invalid(f"a priority needs the name of a topic: {problem}")
        _check_number(f"the priority of topic {topic!r}", priority, -limits.MAX_PRIORITY, limits.MAX_PRIORITY)
    return dict(priorities)


def _check_number(name: str, value: object, least: int, most: int) -> None:
    if not isinstance(value, int) or isinstance(value, bool):
        raise invalid(f"{name} is {value!r}, not an integer")
    between(name, value, least, most)


def _names(topics: Iterable[str]) -> list[str]:
    if isinstance(topics, str):
        raise invalid(f"topics is a list of names, as in [{topics!r}]")
    return list(dict.fromkeys(topics))


def _ms(message: Any, name: str) -> int | None:
    return getattr(message, name).ToMilliseconds() if message.HasField(name) else None


def _number(message: Any, name: str) -> int | None:
    return getattr(message, name) if message.HasField(name) else None


def _error(message: Any, name: str) -> PenstockError | None:
    return error_of(getattr(message, name)) if message.HasField(name) else None


def _settings(message: pb.QueueSettings) -> QueueSettings:
    return QueueSettings(
        lease_ms=message.lease.ToMilliseconds(),
        max_deliveries=message.max_deliveries,
        dead_letter_topic=message.dead_letter_topic or None,
        ordered=message.ordered,
        start=_START_NAMES.get(message.start, str(message.start)),
        start_duration_ms=_ms(message, "start_duration"),
        max_open=message.max_open,
        priorities=dict(sorted(message.priorities.items())),
        lower_priority_percent=message.lower_priority_percent,
        include_priority_topics=message.include_priority_topics,
        default_deliveries_named=message.default_deliveries_named,
    )


def _counts(message: pb.QueueCounts) -> QueueCounts:
    return QueueCounts(**{name: getattr(message, name) for name in _COUNTED}, oldest_age_ms=_ms(message, "oldest_age"))


_FULL_CAUSES: Mapping[int, Literal["max_open", "node_limit", "dead_letters"]] = {
    pb.QUEUE_FULL_CAUSE_MAX_OPEN: "max_open",
    pb.QUEUE_FULL_CAUSE_NODE_LIMIT: "node_limit",
    pb.QUEUE_FULL_CAUSE_DEAD_LETTERS: "dead_letters",
}


def _summary(message: pb.QueueSummary) -> QueueSummary:
    return QueueSummary(
        name=message.queue,
        settings=_settings(message.settings),
        topics=tuple(message.topics),
        counts=None if message.HasField("error") else _counts(message.counts),
        workers=message.workers,
        coordinator=_number(message, "coordinator"),
        full=message.full,
        dead_letter_error=_error(message, "dead_letter_error"),
        write_error=_error(message, "write_error"),
        warnings=tuple(message.warnings),
        is_counting_dead=message.is_counting_dead,
        full_cause=_FULL_CAUSES.get(message.full_cause),
        error=_error(message, "error"),
        paused=message.paused,
        is_pause_copied=message.is_pause_copied,
    )


def _partition(message: pb.QueuePartition) -> QueuePartitionDescription:
    start, end = _number(message, "start_offset"), _number(message, "end_offset")
    counts, error = _counts(message.counts), _error(message, "error")
    return QueuePartitionDescription(message.topic, message.partition, start, end, counts, error, message.full)


def _offsets(messages: Iterable[pb.QueueOffset]) -> list[QueueOffset]:
    return [QueueOffset(one.topic, one.partition, one.offset, one.topic_id) for one in messages]


def _offset_messages(offsets: Iterable[QueueOffset]) -> list[pb.QueueOffset]:
    wanted = [QueueOffset(*one) for one in offsets]
    for one in wanted:
        _check_number("a partition", one.partition, 0, _MAX_UINT32)
        _check_number("an offset", one.offset, 0, MAX_OFFSET)
    return [pb.QueueOffset(**one._asdict()) for one in wanted]


# ---- Requests that create, alter, pause, delete, list and describe queues.


async def create_queue(
    caller: AdminCaller, name: str, topics: Iterable[str], settings: pb.QueueSettings, *, validate_only: bool
) -> QueueSettings:
    """See `Admin.create_queue`."""
    request = pb.CreateQueueRequest(queue=name, settings=settings, topics=_names(topics), validate_only=validate_only)
    return await submit_settings(caller, request)


async def alter_queue(
    caller: AdminCaller, name: str, settings: pb.QueueSettings, *, validate_only: bool
) -> QueueSettings:
    """See `Admin.alter_queue`."""
    request = pb.AlterQueueRequest(queue=name, settings=settings, validate_only=validate_only)
    return await submit_settings(caller, request)


async def submit_settings(caller: AdminCaller, request: pb.CreateQueueRequest | pb.AlterQueueRequest) -> QueueSettings:
    """Create or alter a queue."""
    method = type(request).__name__.removesuffix("Request")
    answer = await operate(caller, method, request, repeatable=method == "AlterQueue")
    return _settings(answer.settings)


async def pause_queue(caller: AdminCaller, request: pb.PauseQueueRequest) -> PausedQueue:
    """See `Admin.pause_queue`."""
    answer = await operate(caller, "PauseQueue", request, repeatable=True)
    return PausedQueue(answer.was_paused, answer.leased)


async def resume_queue(caller: AdminCaller, request: pb.ResumeQueueRequest) -> bool:
    """See `Admin.resume_queue`."""
    return bool((await operate(caller, "ResumeQueue", request, repeatable=True)).was_paused)


async def delete_queue(caller: AdminCaller, name: str, *, force: bool, validate_only: bool) -> None:
    """See `Admin.delete_queue`."""
    await operate(caller, "DeleteQueue", pb.DeleteQueueRequest(queue=name, force=force, validate_only=validate_only))


async def list_queues(caller: AdminCaller) -> list[QueueSummary]:
    """See `Admin.list_queues`."""
    queues: list[QueueSummary] = []
    request = pb.ListQueuesRequest(page_size=PAGE_SIZE, min_metadata_version=caller.version)
    while True:
        answer = await caller.read(lambda c: c.queues.ListQueues, request, pb.ListQueuesResponse)
        queues += map(_summary, answer.queues)
        request.page_token = answer.next_page_token
        if not request.page_token:
            return queues


async def describe_queue(caller: AdminCaller, name: str) -> QueueDescription:
    """See `Admin.describe_queue`."""
    request = pb.DescribeQueueRequest(queue=name)
    answer = await caller.read(lambda c: c.queues.DescribeQueue, request, pb.DescribeQueueResponse)
    workers = tuple(QueueWorker(one.worker, one.leased, _ms(one, "idle")) for one in answer.workers)
    priorities = tuple(QueuePriority(one.priority, tuple(one.topics), _counts(one.counts)) for one in answer.priorities)
    return QueueDescription(
        _summary(answer.summary), tuple(map(_partition, answer.partitions)), workers, answer.knows_workers, priorities
    )


async def list_leases(caller: AdminCaller, request: pb.ListLeasesRequest, limit: int | None) -> list[JobLease]:
    """See `Admin.list_leases`."""
    max_leases = limits.MAX_OPEN_JOBS if limit is None else limit
    _check_number("limit", max_leases, 1, MAX_OFFSET)
    leases: list[JobLease] = []
    while True:
        request.page_size = min(PAGE_SIZE, max_leases - len(leases))
        answer = await caller.read(lambda c: c.queues.ListLeases, request, pb.ListLeasesResponse)
        for one in answer.leases:
            lease_fields = (
                one.worker,
                one.deliveries,
                one.remaining.ToMilliseconds(),
                one.state or "leased",
                one.due_ms or None,
            )
            leases.append(JobLease(one.topic, one.partition, one.offset, *lease_fields))
        request.page_token = answer.next_page_token
        if not request.page_token or len(leases) >= max_leases:
            return leases


# ---- Purge, reset and retry.


async def purge_queue(
    caller: AdminCaller,
    name: str,
    topics: Iterable[str] | None,
    below: Iterable[QueueOffset] | None,
    *,
    validate_only: bool,
) -> PurgedJobs:
    """See `Admin.purge_queue`. The call that drops jobs names its offsets, so that a repetition spares newer ones."""
    if topics is not None and below is not None:
        raise invalid("give topics or below, not both")
    offsets = await _ends(caller, name, topics) if below is None else below
    request = pb.PurgeQueueRequest(queue=name, below=_offset_messages(offsets), validate_only=validate_only)
    if not request.below:  # an empty list in the request would mean all
        return PurgedJobs(0, ())
    answer = await operate(caller, "PurgeQueue", request, repeatable=True)
    return PurgedJobs(answer.purged, tuple(_offsets(answer.below)))


async def _ends(caller: AdminCaller, name: str, topics: Iterable[str] | None) -> list[QueueOffset]:
    """Return the present ends of a queue's partitions, in these topics or in all that the user may describe."""
    wanted = None if topics is None else _names(topics)
    answer = await operate(caller, "PurgeQueue", pb.PurgeQueueRequest(queue=name, validate_only=True))
    if answer.purged and not answer.below:
        raise invalid(f"queue {name!r} has waiting jobs, but this user may not describe any of its topics")
    present = {one.topic for one in answer.below}
    for topic in wanted or ():
        if topic not in present:
            raise invalid(f"queue {name!r} takes no jobs from a topic {topic!r}")
    return [one for one in _offsets(answer.below) if wanted is None or one.topic in wanted]


async def operate(caller: AdminCaller, method: str, request: Any, *, repeatable: bool = False) -> Any:
    """Make a call. If it only validates, it changes nothing, so its outcome is never unknown."""
    returns = getattr(pb, f"{method}Response")
    if request.validate_only:
        return await caller.read(lambda c: getattr(c.queues, method), request, returns)
    return await caller.change(lambda c: getattr(c.queues, method), request, returns, repeatable=repeatable)


class ResetScope(NamedTuple):
    """The topics and partitions in which a queue is reset. If both are None, it is reset in all of its topics."""

    topics: Iterable[str] | None
    partitions: Iterable[TopicPartition] | None


async def reset_queue(
    caller: AdminCaller,
    name: str,
    to: QueueResetPoint | Mapping[TopicPartition, int],
    scope: ResetScope,
    *,
    validate_only: bool,
) -> list[QueueOffset]:
    """See `Admin.reset_queue`."""
    topics, partitions = _names(scope.topics or ()), [TopicPartition(*one) for one in scope.partitions or ()]
    request = pb.ResetQueueRequest(queue=name, validate_only=validate_only)
    if isinstance(to, Mapping):
        if scope != (None, None):
            raise invalid("a mapping of offsets names its partitions itself: give neither topics nor partitions")
        offsets = [QueueOffset(topic, partition, offset) for (topic, partition), offset in to.items()]
    elif scope != (None, None) and not (topics or partitions):  # an empty list in the request would mean all
        offsets = []
    elif to == "forget":
        if partitions:
            raise invalid("a queue forgets whole topics, not partitions")
        request.MergeFrom(pb.ResetQueueRequest(topics=topics, forget=True))
        return await _reset(caller, request)
    else:
        position = named(to, caller.open_session().clock.wall_ms()) if isinstance(to, str) else to
        if not partitions and not isinstance(position, int | BeforeEnd):
            return await _reset(caller, _at(request, topics, position))
        offsets = await _offsets_at(caller, name, position, topics, partitions)
    request.offsets.extend(_offset_messages(offsets))
    return await _reset(caller, request) if offsets else []


async def _offsets_at(
    caller: AdminCaller, name: str, position: Place, topics: Sequence[str], partitions: Sequence[TopicPartition]
) -> list[QueueOffset]:
    """Resolve a position that the coordinator accepts only as offsets. The coordinator clamps them to the log start."""
    request = pb.ResetQueueRequest(queue=name, validate_only=True)
    names = _names([*topics, *(one.topic for one in partitions)])
    offsets = await _reset(caller, _at(request, names, "latest" if isinstance(position, int | BeforeEnd) else position))
    wanted = set(partitions)
    for topic, partition in sorted(wanted - {TopicPartition(one.topic, one.partition) for one in offsets}):
        raise UnknownPartitionError(Reason.UNKNOWN_PARTITION, f"topic {topic!r} has no partition {partition}")
    offsets = [one for one in offsets if not wanted or one.topic in topics or (one.topic, one.partition) in wanted]
    if isinstance(position, BeforeEnd):
        return [one._replace(offset=max(0, one.offset - position.offsets)) for one in offsets]
    return [one._replace(offset=position) for one in offsets] if isinstance(position, int) else offsets


def _at(request: pb.ResetQueueRequest, topics: Sequence[str], position: object) -> pb.ResetQueueRequest:
    """Fill in a request that resets whole topics to a time, to "earliest" or to "latest"."""
    request.topics.extend(topics)
    if isinstance(position, Timestamp):
        _check_number("a time in ms", position.ms, -MAX_OFFSET, MAX_OFFSET)
        request.timestamp_ms = position.ms
    else:
        one_of("to", position, ("earliest", "latest"))
        getattr(request, str(position)).SetInParent()
    return request


async def _reset(caller: AdminCaller, request: pb.ResetQueueRequest) -> list[QueueOffset]:
    """Send a reset. It is never retried, because a second reset would undo what workers did since the first."""
    return _offsets((await operate(caller, "ResetQueue", request)).offsets)


async def retry_jobs(caller: AdminCaller, name: str, max_jobs: int | None, *, validate_only: bool) -> RetriedJobs:
    """See `Admin.retry_jobs`. Dead letters are counted first, so jobs that fail again cannot make it loop forever."""
    job_limit = limits.MAX_OPEN_JOBS if max_jobs is None else max_jobs
    _check_number("max_jobs", job_limit, 1, _MAX_UINT32)
    answer = await operate(caller, "RetryJobs", pb.RetryJobsRequest(queue=name, max_jobs=job_limit, validate_only=True))
    if validate_only:
        return RetriedJobs(answer.retried, answer.skipped, answer.more)
    if not answer.more:
        # The dry run has seen all dead letters, so retry no more than that. A limit of 0 would mean all.
        job_limit = min(job_limit, max(1, answer.retried + answer.skipped))
    retried = skipped = 0
    while True:
        answer = await operate(caller, "RetryJobs", pb.RetryJobsRequest(queue=name, max_jobs=job_limit - retried))
        retried, skipped = retried + answer.retried, skipped + answer.skipped
        # Go on only while letters are left, the last call made progress, and the limit is not reached.
        if not (answer.more and (answer.retried or answer.skipped) and retried < job_limit):
            return RetriedJobs(retried, skipped, answer.more)


async def change_jobs(
    caller: AdminCaller, request: pb.ChangeJobsRequest, jobs: Iterable[QueueOffset | tuple[str, int, int]] | None
) -> list[JobOutcome]:
    """See `Admin.change_jobs`. The call is never retried, because a retry could end the next lease of a job."""
    if not request.worker and (jobs is None or request.action == "release"):
        raise invalid("name the worker that holds the jobs" if request.action == "release" else "name the jobs")
    if jobs is None:
        held = await list_leases(caller, pb.ListLeasesRequest(queue=request.queue, worker=request.worker), None)
        jobs = [(one.topic, one.partition, one.offset) for one in held]
    request.jobs.extend(_offset_messages(wanted := list(dict.fromkeys(QueueOffset(*one) for one in jobs))))
    answer = await operate(caller, "ChangeJobs", request)
    return list(map(JobOutcome, wanted, answer.states, answer.changed, strict=False))
