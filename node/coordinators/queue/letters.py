"""The headers of a queue's dead letters: where a record came from, and why it was given up. Pure.

They have the same names as in the dead letters of consumer groups, and come after the record's own headers.
"""

from typing import NamedTuple

from penstock.node.coordinators.queue.contents import JobContent
from penstock.v1.producer_service_pb2 import PublishRecord

PREFIX = "penstock.dead-letter."
_DIGITS = 18
"""The digit limit that makes a partition number or an offset fit into 64 bits."""


class DyingJob(NamedTuple):
    """A job that was given up, and whose dead letter is not written yet."""

    offset: int
    deliveries: int
    reason: str
    content: JobContent | None
    """The job's content, or None if it is not in memory."""


class LetterOrigin(NamedTuple):
    """The queue and the partition that a batch of dead letters comes from."""

    queue: str
    topic: str
    source: bytes
    """An id of this topic in this queue. It stays the same when a restore gives both new ids."""
    partition: int


def letter_of(origin: LetterOrigin, job: DyingJob) -> PublishRecord:
    """Return the dead letter of a job. Without content it has only these headers."""
    content = job.content
    letter = PublishRecord() if content is None else PublishRecord(key=content.key, value=content.value)
    origin_headers = {
        "topic": origin.topic,
        "partition": str(origin.partition),
        "offset": str(job.offset),
        "timestamp-ms": str(-1 if content is None else content.timestamp_ms),
        "group": origin.queue,
        "stage": "queue",
        "attempts": str(job.deliveries),
        "message": job.reason,
        "source": origin.source.hex(),
    }
    for name, value in () if content is None else content.headers:
        letter.headers.add(key=name, value=value)
    for name, text in origin_headers.items():
        letter.headers.add(key=PREFIX + name, value=text.encode())
    return letter


def origin_of(letter: JobContent) -> tuple[bytes, int, int] | None:
    """Return the source, partition and offset that a dead letter names, or None if no queue wrote it."""
    headers = dict(letter.headers)  # a record that has failed twice has them twice, and the last ones count
    source, partition, offset = (headers.get(PREFIX + name) or b"" for name in ("source", "partition", "offset"))
    are_numbers = all(one.isdigit() and len(one) <= _DIGITS for one in (partition, offset))
    if headers.get(PREFIX + "stage") != b"queue" or not are_numbers:
        return None
    try:
        return bytes.fromhex(source.decode()), int(partition), int(offset)
    except ValueError:
        return None
