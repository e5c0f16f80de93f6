"""Validates and encodes the messages of Take and Settle, by which a queue's workers lease and acknowledge jobs. Pure.

A job is a record. Its receipt identifies one delivery, and the worker sends it back in its settlement.
"""

import struct
from collections.abc import Mapping, Sequence

from google.protobuf.duration_pb2 import Duration

from penstock.node.coordinators.queue.messages import AGAIN, DONE, NUMBER, UNTOUCHED, Settlement, WorkerResponse
from penstock.node.coordinators.queue.operations import check_count, shortened
from penstock.node.requests.queues.settings import ms_of
from penstock.node.services.rpc.record_fields import (
    KEY,
    KEY_TEXT,
    LOW_OFFSETS,
    SMALL_OFFSETS,
    VALUE,
    VALUE_TEXT,
    VARINTS,
    encode_headers,
    encode_time,
    is_text,
    length_delimited,
)
from penstock.protocol import limits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.record_set import TABLE_SIZE, varint
from penstock.protocol.tuples import new
from penstock.raft.metadata.queues import QueueSettings
from penstock.v1 import queue_service_pb2 as pb

RECEIPT = struct.Struct(f">Q16sI{NUMBER.size}sq")
"""Queue id, topic id, partition, lease number, offset."""
DEFAULT_WAIT_MS = 5_000
LONGEST_WAIT_MS = 45_000
"""A Take that may wait longer is answered after this time. Proxies usually give up after 50 or 60 s."""
# The Protobuf tags of TakeResponse.jobs, Job.receipt (with its length) and the job's count of deliveries.
_JOBS, _RECEIPT, _DELIVERIES = b"\x0a", b"\x52" + varint(RECEIPT.size), b"\x58"
_FIRST = _DELIVERIES + varint(1)
_OFFSET_BYTES = 8


def _invalid(text: str) -> PenstockError:
    return PenstockError(Reason.INVALID_ARGUMENT, text)


def _within(name: str, duration: Duration, least_ms: int, most_ms: int) -> int:
    duration_ms = ms_of(duration)
    if not least_ms <= duration_ms <= most_ms:
        raise _invalid(f"{name} is {duration_ms / 1000:g} s, not between {least_ms // 1000} and {most_ms // 1000} s")
    return duration_ms


def check_take(request: pb.TakeRequest) -> tuple[int, int]:
    """Check all of a request but its queue and its settlements. Return the lease, or 0, and the wait, in ms."""
    if not request.topics:
        raise _invalid("topics is empty: name at least one topic to take jobs from")
    check_count("topics", len(request.topics), limits.MAX_QUEUE_TOPICS)
    check_count("characters in worker", len(request.worker), limits.MAX_WORKER_NAME)
    check_count("as its max_jobs", request.max_jobs, limits.MAX_TAKEN_JOBS)
    has = request.HasField
    lease_ms = _within("lease", request.lease, limits.MIN_LEASE_MS, limits.MAX_LEASE_MS) if has("lease") else 0
    wait_ms = _within("wait", request.wait, 0, limits.MAX_TAKE_WAIT_MS) if has("wait") else DEFAULT_WAIT_MS
    return lease_ms, min(wait_ms, LONGEST_WAIT_MS)


def settlements_of(messages: Sequence[pb.Settlement]) -> tuple[list[int], list[Settlement]]:
    """Return the queue id and the content of each settlement. Raises INVALID_ARGUMENT."""
    check_count("settlements", len(messages), limits.MAX_SETTLEMENTS)
    queue_ids, settlements = list[int](), list[Settlement]()
    for message in messages:
        receipt, action, delay_ms, reason = message.receipt, message.action, 0, ""
        if len(receipt) != RECEIPT.size:
            raise _invalid(f"the receipt of settlement {len(settlements)} is not one of a job: send it as it came")
        if action != DONE:
            if not DONE < action <= UNTOUCHED:
                text = "DONE, AGAIN, GIVE_UP, EXTEND or UNTOUCHED"
                raise _invalid(f"settlement {len(settlements)} has no action: set {text}")
            delay_ms = (
                _within("delay", message.delay, 0, limits.MAX_JOB_DELAY_MS) if action in {AGAIN, UNTOUCHED} else 0
            )
            reason = shortened(message.reason)
        queue_id, topic_id, partition, lease, offset = RECEIPT.unpack(receipt)
        queue_ids.append(queue_id)
        settlements.append(new(Settlement, (topic_id, partition, offset, lease, action, delay_ms, reason, False)))
    return queue_ids, settlements


def take_response(
    queue_id: int,
    response: WorkerResponse,
    names: Mapping[bytes, str],
    *,
    as_text: bool,
    settings: QueueSettings | None = None,
) -> bytes:
    """Return a serialized TakeResponse. Jobs are encoded by hand, as the records of Subscribe are, and as fast."""
    other_fields = pb.TakeResponse(results=response.results)  # type: ignore[arg-type]  # plain ints of the enum
    other_fields.suspect, other_fields.queue_id = response.is_suspect, queue_id
    if settings is not None:
        other_fields.max_deliveries, other_fields.has_dead_letter_topic = (
            settings.max_deliveries,
            bool(settings.dead_letter_topic),
        )
    other_fields.lease.FromMilliseconds(response.lease_ms)
    other_fields.waited.FromMilliseconds(response.waited_ms)
    parts: list[bytes] = []
    current, stamp_ms, offset_high_bits = None, None, -1
    partition_fields = time_field = receipt = offset_end = b""
    for topic_id, partition, offset, deliveries, time_ms, key, value, headers, _, _ in response.jobs:  # keep it short
        if (topic_id, partition) != current:
            current = topic_id, partition
            partition_fields = pb.Job(topic=names[topic_id], partition=partition).SerializeToString()
            receipt = _RECEIPT + RECEIPT.pack(queue_id, topic_id, partition, response.lease, 0)[:-_OFFSET_BYTES]
        if time_ms != stamp_ms:
            stamp_ms, time_field = time_ms, encode_time(time_ms)
        # A varint begins with its low 7 bits. The bytes after these are the same for 128 offsets, and are reused.
        if offset >> 7 != offset_high_bits:
            offset_high_bits = offset >> 7
            offset_end = varint(offset_high_bits)
        body = (
            partition_fields
            + (LOW_OFFSETS[offset & 0x7F] + offset_end if offset_high_bits else SMALL_OFFSETS[offset])
            + time_field
        )
        if key is not None:
            body += length_delimited(KEY_TEXT if as_text and is_text(key) else KEY, key)
        if value is not None:
            body += length_delimited(VALUE_TEXT if as_text and is_text(value) else VALUE, value)
        if headers:
            body += encode_headers(headers, as_text=as_text)
        end = (
            receipt + offset.to_bytes(_OFFSET_BYTES) + (_FIRST if deliveries == 1 else _DELIVERIES + varint(deliveries))
        )
        size = len(body) + len(end)
        parts += (_JOBS, VARINTS[size] if size < TABLE_SIZE else varint(size), body, end)
    parts.append(other_fields.SerializeToString())
    return b"".join(parts)
