"""The messages between a queue's coordinator and its workers, for any protocol, and their encoding. Pure.

A queue is Kafka's share group, a worker its consumer, a job an acquired record, and a settlement an acknowledgement.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import struct
from collections.abc import Sequence
from typing import NamedTuple

from penstock.internal.v1 import queues_pb2 as pb
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.v1 import queue_service_pb2 as v1

DONE, AGAIN, GIVE_UP = v1.SETTLEMENT_ACTION_DONE, v1.SETTLEMENT_ACTION_AGAIN, v1.SETTLEMENT_ACTION_GIVE_UP
EXTEND, UNTOUCHED = v1.SETTLEMENT_ACTION_EXTEND, v1.SETTLEMENT_ACTION_UNTOUCHED
OK, GONE, LOST = v1.SETTLEMENT_RESULT_OK, v1.SETTLEMENT_RESULT_GONE, v1.SETTLEMENT_RESULT_LOST

ANSWER_BYTES = 1024 * 1024
"""The size limit for the jobs of one answer. A single job may exceed it."""
NUMBER = struct.Struct(">IQ")
"""The number of a lease or of a batch of dead letters: leader epoch and counter, so it never repeats (rule 49)."""

type Headers = Sequence[tuple[str, bytes | None]]
type TopicPartition = tuple[bytes, int]


class Settlement(NamedTuple):
    """A worker's report of a job's outcome."""

    topic_id: bytes
    partition: int
    offset: int
    lease: bytes
    """The lease number of the delivery. It may be empty (unknown) only with `by_member`."""
    action: int
    """v1.SettlementAction."""
    delay_ms: int = 0
    reason: str = ""
    by_member: bool = False
    """Whether it came by Kafka's protocol, whose acknowledgements name no delivery (rule 56)."""


class WorkerRequest(NamedTuple):
    """A worker's call: it settles jobs, and then takes new ones."""

    queue: str
    queue_id: int
    worker: str
    settlements: Sequence[Settlement] = ()
    topic_ids: tuple[bytes, ...] = ()
    """Jobs may be from any partition of these topics."""
    partitions: tuple[TopicPartition, ...] = ()
    """Jobs may also be from these partitions. Calls are cheaper if they list the same ones in the same order."""
    max_jobs: int = 0
    """The maximum number of jobs to take. With 0, the call only settles."""
    max_bytes: int = ANSWER_BYTES
    lease_ms: int = 0
    """The lease duration, or 0 for the queue's default."""
    wait_ms: int = 0
    yield_ms: int | None = None
    """After this time, the call stops waiting if partitions of its topics that it did not ask for have jobs."""
    is_busy: bool = False
    """Whether the worker has other jobs, and so must not get one that must run alone."""
    is_watch: bool = False
    """With `max_jobs` 0: the call waits until there may be jobs to take."""
    is_batch: bool = False
    """Whether the worker does its jobs together. See `suspects`."""
    needs_more: bool = False
    """With `is_batch`: it cannot begin without more jobs."""


class Job(NamedTuple):
    """A leased record."""

    topic_id: bytes
    partition: int
    offset: int
    deliveries: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: Headers
    leader_epoch: int
    size: int
    """The job's approximate size in an answer, in bytes."""
    lost: int = 0
    """How many of its deliveries have ended without a settlement."""


class WorkerResponse(NamedTuple):
    """The answer to a WorkerRequest. Everything that it reports is committed."""

    results: Sequence[int] = ()
    """A v1.SettlementResult for each settlement."""
    jobs: Sequence[Job] = ()
    """The leased jobs, in no particular order."""
    lease: bytes = b""
    """The lease number, which all these jobs share."""
    lease_ms: int = 0
    waited_ms: int = 0
    """The leases began no earlier than this long after the call."""
    is_suspect: bool = False
    """The single job must run alone. Without a job: such a job waits for an idle worker."""
    is_repeated: bool = False
    """An earlier attempt went unanswered, so it may have caused the results GONE and LOST."""
    is_paused: bool = False
    """The queue gives no jobs until it is resumed."""


def putting_back(request: WorkerRequest, response: WorkerResponse) -> WorkerRequest:
    """Return the request that puts back the jobs of an answer which has reached nobody."""
    settlements = [
        Settlement(job.topic_id, job.partition, job.offset, response.lease, UNTOUCHED) for job in response.jobs
    ]
    return WorkerRequest(request.queue, request.queue_id, "", settlements)


def unknown_queue(name: str) -> PenstockError:
    """Make the error for a queue that does not exist."""
    return PenstockError(Reason.UNKNOWN_QUEUE, f"no queue is named {name!r}", {"queue": name})


# ---- between nodes


def encode_request(request: WorkerRequest) -> bytes:
    """Return a serialized WorkerCall."""
    queue, queue_id, worker, settlements, topic_ids, partitions, max_jobs, max_bytes, lease_ms, wait_ms, *_ = request
    call = pb.WorkerCall(queue=queue, queue_id=queue_id, worker=worker, topic_ids=topic_ids, max_jobs=max_jobs)
    call.max_bytes, call.lease_ms, call.wait_ms, call.busy = max_bytes, lease_ms, wait_ms, request.is_busy
    call.watch, call.batch, call.needs_more = request.is_watch, request.is_batch, request.needs_more
    if request.yield_ms is not None:
        call.yield_ms = request.yield_ms
    for topic_id, partition in partitions:
        call.partitions.add(topic_id=topic_id, partition=partition)
    add = call.settlements.add
    for topic_id, partition, offset, lease, action, delay_ms, reason, by_member in settlements:
        one = add(topic_id=topic_id, partition=partition, offset=offset, lease=lease, action=action)
        if delay_ms or reason or by_member:
            one.delay_ms, one.reason, one.by_member = delay_ms, reason, by_member
    return call.SerializeToString()


def decode_request(data: bytes) -> WorkerRequest:
    """Read a serialized WorkerCall."""
    call = pb.WorkerCall.FromString(data)
    return WorkerRequest(
        call.queue,
        call.queue_id,
        call.worker,
        [
            Settlement(s.topic_id, s.partition, s.offset, s.lease, s.action, s.delay_ms, s.reason, s.by_member)
            for s in call.settlements
        ],
        tuple(call.topic_ids),
        tuple((one.topic_id, one.partition) for one in call.partitions),
        call.max_jobs,
        call.max_bytes,
        call.lease_ms,
        call.wait_ms,
        call.yield_ms if call.HasField("yield_ms") else None,
        call.busy,
        call.watch,
        call.batch,
        call.needs_more,
    )


def encode_response(response: WorkerResponse) -> bytes:
    """Return a serialized WorkerAnswer."""
    results, jobs, lease, lease_ms, waited_ms, is_suspect, _, is_paused = response
    answer = pb.WorkerAnswer(results=results, lease=lease, lease_ms=lease_ms, waited_ms=waited_ms, suspect=is_suspect)
    answer.paused = is_paused
    for topic_id, partition, offset, deliveries, timestamp_ms, key, value, headers, leader_epoch, size, lost in jobs:
        job = answer.jobs.add(
            topic_id=topic_id,
            partition=partition,
            offset=offset,
            deliveries=deliveries,
            timestamp_ms=timestamp_ms,
            key=key,
            value=value,
            leader_epoch=leader_epoch,
            size=size,
            lost_deliveries=lost,
        )
        for name, content in headers:
            job.headers.add(key=name, value=content)
    return answer.SerializeToString()


def decode_response(data: bytes) -> WorkerResponse:
    """Read a serialized WorkerAnswer."""
    answer = pb.WorkerAnswer.FromString(data)
    jobs = [_job_of(job) for job in answer.jobs]
    lease = answer.lease, answer.lease_ms, answer.waited_ms
    return WorkerResponse(answer.results[:], jobs, *lease, answer.suspect, is_paused=answer.paused)


def _job_of(job: pb.LeasedJob) -> Job:
    key = job.key or (b"" if job.HasField("key") else None)
    value = job.value or (b"" if job.HasField("value") else None)
    headers: Headers = ()
    if job.headers:
        headers = [(one.key, one.value if one.HasField("value") else None) for one in job.headers]
    position = job.topic_id, job.partition, job.offset
    content = job.timestamp_ms, key, value, headers, job.leader_epoch, job.size
    return new(Job, (*position, job.deliveries, *content, job.lost_deliveries))
