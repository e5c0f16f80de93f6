"""Encodes one partition's jobs for a ShareFetch response: uncompressed batches with gaps, and acquired ranges. Pure.

A *job* is a record of a share group. Batches and ranges are in ascending order, or clients would see gaps. A member
gets only the records that are leased to it.
"""

from collections.abc import Iterator, Sequence

from penstock.node.coordinators.queue.messages import Job
from penstock.node.kafka.messages.share_fetch import AcquiredRecords
from penstock.protocol.batch import NOT_STAMPED, BatchHeader
from penstock.protocol.kafka_batch import kafka_prefix, seal_kafka
from penstock.protocol.kafka_records import KafkaRecords, encode_kafka_headers, encode_records
from penstock.v1.record_pb2 import COMPRESSION_NONE

MAX_DELTA = 2**31 - 1
"""The largest offset delta in a batch, and also timestamp delta, of which some clients read only 32 bits."""


def acquired_ranges(jobs: Sequence[Job]) -> list[AcquiredRecords]:
    """Return the runs of offsets with the same delivery count. `jobs` must be sorted by offset."""
    ranges, first = [], 0
    for at, job in enumerate(jobs, 1):
        if at == len(jobs) or jobs[at].offset != job.offset + 1 or jobs[at].deliveries != job.deliveries:
            ranges.append(AcquiredRecords(jobs[first].offset, job.offset, job.deliveries))
            first = at
    return ranges


def record_batches(jobs: Sequence[Job], *, append_time: bool) -> list[bytes]:
    """Return a prefix and a payload for each batch of the sorted `jobs`. `append_time` selects LogAppendTime."""
    buffers: list[bytes] = []
    for run in _runs(jobs, 0 if append_time else MAX_DELTA):
        payload = _payload(run, append_time=append_time)
        buffers += (kafka_prefix(run[0].offset, run[0].leader_epoch, len(payload)), payload)
    return buffers


def _runs(jobs: Sequence[Job], most_ms: int) -> Iterator[Sequence[Job]]:
    begin = 0
    for at, job in enumerate(jobs):
        first = jobs[begin]
        if (
            job.leader_epoch != first.leader_epoch
            or job.offset - first.offset > MAX_DELTA
            or abs(job.timestamp_ms - first.timestamp_ms) > most_ms
        ):
            yield jobs[begin:at]
            begin = at
    if jobs:
        yield jobs[begin:]


def _payload(jobs: Sequence[Job], *, append_time: bool) -> bytes:
    _, _, offsets, _, times, keys, values, headers, *_ = zip(*jobs, strict=True)
    deltas, time_deltas = [offset - offsets[0] for offset in offsets], [time_ms - times[0] for time_ms in times]
    data = encode_records(KafkaRecords(deltas, time_deltas, keys, values, encode_kafka_headers(headers)))
    header = BatchHeader(
        COMPRESSION_NONE, len(jobs), len(data), times[0], max(times), *NOT_STAMPED, transactional=False, control=False
    )
    return seal_kafka(header, deltas[-1], data, append_time=append_time)
