"""Validates and encodes the messages of Take and Settle, by which a queue's workers lease and acknowledge jobs. Pure.

A job is a record. Its receipt identifies one delivery, and the worker sends it back in its settlement.
"""

import struct
from collections.abc import Mapping, Sequence
from functools import lru_cache

from google.protobuf.duration_pb2 import Duration

from penstock.node.coordinators.queue.messages import AGAIN, DONE, NUMBER, UNTOUCHED, Settlement, WorkerResponse
from penstock.node.coordinators.queue.operations import check_count, shortened
from penstock.node.requests.queues.settings import ms_of
from penstock.node.services.rpc.record_fields import LOW_OFFSETS, SMALL_OFFSETS, encode_contents, encode_time
from penstock.protocol import limits
from penstock.protocol.errors import PenstockError
from penstock.protocol.number_table import tagged
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.protocol.varints import varint
from penstock.v1 import queue_service_pb2 as pb

RECEIPT = struct.Struct(f">Q16sI{NUMBER.size}sq")
"""Queue id, topic id, partition, lease number, offset."""
DEFAULT_WAIT_MS = 5_000
LONGEST_WAIT_MS = 45_000
"""A Take that may wait longer is answered after this time. Proxies usually give up after 50 or 60 s."""
# The Protobuf tags of TakeResponse.jobs, Job.receipt (with its length) and the job's count of deliveries.
_JOBS, _RECEIPT, _DELIVERIES = tagged(b"\x0a"), b"\x52" + varint(RECEIPT.size), b"\x58"
_RESULTS = tagged(b"\x12")  # the tag of TakeResponse.results, which are packed, and each below 128
_FIRST = _DELIVERIES + varint(1)
_LOST = b"\x60"  # the tag of Job.lost_deliveries
_OFFSET_BYTES = 8
ENCODINGS_KEPT = 1_024
"""The size of the caches of fields that most responses have in common."""


def _invalid(text: str) -> PenstockError:
    return PenstockError(Reason.INVALID_ARGUMENT, text)


def _within(name: str, duration: Duration, least_ms: int, most_ms: int) -> int:
    duration_ms = ms_of(duration)
    if not least_ms <= duration_ms <= most_ms:
        raise _invalid(f"{name} is {duration_ms / 1000:g} s, not between {least_ms // 1000} and {most_ms // 1000} s")
    return duration_ms


def check_take(request: pb.TakeRequest) -> tuple[int, int]:
    """Check all of a request but its queue and its settlements. Return the lease, or 0, and the wait, in ms."""
    if not (topic_count := len(request.topics)):
        raise _invalid("topics is empty: name at least one topic to take jobs from")
    check_count("topics", topic_count, limits.MAX_QUEUE_TOPICS)
    check_count("characters in worker", len(request.worker), limits.MAX_WORKER_NAME)
    check_count("as its max_jobs", request.max_jobs, limits.MAX_TAKEN_JOBS)
    has = request.HasField
    lease_ms = _within("lease", request.lease, limits.MIN_LEASE_MS, limits.MAX_LEASE_MS) if has("lease") else 0
    wait_ms = _within("wait", request.wait, 0, limits.MAX_TAKE_WAIT_MS) if has("wait") else DEFAULT_WAIT_MS
    return lease_ms, min(wait_ms, LONGEST_WAIT_MS)


def settlements_of(messages: Sequence[pb.Settlement]) -> tuple[list[int], list[Settlement]]:
    """Return the queue id and the content of each settlement. Raises INVALID_ARGUMENT."""
    check_count("settlements", len(messages), limits.MAX_SETTLEMENTS)
    queue_ids: list[int] = []
    settlements: list[Settlement] = []
    for message in messages[:]:  # protobuf's own iteration ends with an exception, which is slow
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


@lru_cache(ENCODINGS_KEPT)
def _partition_fields(topic: str, partition: int) -> bytes:
    return pb.Job(topic=topic, partition=partition).SerializeToString()


@lru_cache(ENCODINGS_KEPT)
def _other_fields(
    queue_id: int, lease_ms: int, waited_ms: int, is_suspect: bool, state: tuple[int, bool, bool]
) -> bytes:
    """Encode all of a TakeResponse but its jobs and results."""
    max_deliveries, holds_keys, is_paused = state
    message = pb.TakeResponse(
        suspect=is_suspect,
        can_watch=True,
        queue_id=queue_id,
        max_deliveries=max_deliveries,
        has_dead_letter_topic=True,
        paused=is_paused,
        holds_keys=holds_keys,
    )
    message.lease.FromMilliseconds(lease_ms)
    message.waited.FromMilliseconds(waited_ms)
    return message.SerializeToString()


def take_response(
    queue_id: int,
    response: WorkerResponse,
    names: Mapping[bytes, str],
    *,
    as_text: bool,
    max_deliveries: int = 0,
    holds_keys: bool = False,
) -> bytes:
    """Return a serialized TakeResponse. Jobs are encoded by hand, as the records of Subscribe are, and as fast."""
    parts: list[bytes] = []
    current, stamp_ms, offset_high_bits = None, None, -1
    partition_fields = time_field = receipt = offset_end = b""
    for topic_id, partition, offset, deliveries, time_ms, key, value, headers, _, _, lost in response.jobs:
        if (topic_id, partition) != current:
            current = topic_id, partition
            partition_fields = _partition_fields(names[topic_id], partition)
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
            + encode_contents(key, value, headers, as_text)
        )
        counts = (
            _FIRST if deliveries == 1 else _DELIVERIES + varint(deliveries) + (_LOST + varint(lost) if lost else b"")
        )
        end = receipt + offset.to_bytes(_OFFSET_BYTES) + counts
        parts += (_JOBS[len(body) + len(end)], body, end)
    if response.results:
        parts += (_RESULTS[len(response.results)], bytes(response.results))
    state = max_deliveries, holds_keys, response.is_paused
    parts.append(_other_fields(queue_id, response.lease_ms, response.waited_ms, response.is_suspect, state))
    return b"".join(parts)
