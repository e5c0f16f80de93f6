"""The headers of a queue's dead letters: where a record came from, and why it was given up. Pure.

They have the same names as in the dead letters of consumer groups, and come after the record's own headers.
"""

import re
from typing import NamedTuple

from penstock.node.coordinators.queue.contents import OVERHEAD_BYTES, JobContent
from penstock.protocol.batch import NO_TIMESTAMP
from penstock.v1.producer_service_pb2 import PublishRecord

PREFIX = "penstock.dead-letter."
_DIGITS = 18
"""The digit limit that makes a partition number or an offset fit into 64 bits."""
_TIME = re.compile(rb"-?[0-9]{1,18}")


class LetterPlace(NamedTuple):
    """Where a dead letter is."""

    topic_id: bytes
    partition: int
    offset: int


class DyingJob(NamedTuple):
    """A job that was given up, and whose dead letter is not written yet."""

    offset: int
    deliveries: int
    reason: str
    content: JobContent | None
    """The job's content, or None if it is not in memory."""
    letter: LetterPlace | None = None
    """An earlier dead letter of the job, which has the content too."""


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


def content_in(letter: JobContent, partition: int, offset: int) -> JobContent | None:
    """Return the record at this place as a dead letter has it, or None if the letter is another's or has no content."""
    origin, names = origin_of(letter), [name for name, _ in letter.headers]
    if origin is None or origin[1:] != (partition, offset) or PREFIX + "topic" not in names:
        return None
    count = len(names) - 1 - names[::-1].index(PREFIX + "topic")
    own, added = letter.headers[:count], letter.headers[count:]
    time = dict(added).get(PREFIX + "timestamp-ms") or b""
    time_ms = int(time) if _TIME.fullmatch(time) else NO_TIMESTAMP
    if time_ms == NO_TIMESTAMP and letter.key is None and letter.value is None and not own:
        return None
    size = letter.size - sum(OVERHEAD_BYTES + len(name) + len(value or b"") for name, value in added)
    return letter._replace(offset=offset, timestamp_ms=time_ms, headers=own, size=size, due_ms=0)
