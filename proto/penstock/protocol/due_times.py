"""Reads the header `penstock.not-before`, which says when a job of a queue is due. Pure."""

import re
from collections.abc import Sequence

from penstock.protocol.limits import NOT_BEFORE_HEADER

LAST_MS = 253_402_300_799_999
"""The end of the year 9999. A time in microseconds or nanoseconds is beyond it."""
SECONDS = range(10**9, 10**11)
"""Times in seconds, from 2001 to 5138. Read as milliseconds, they would all be before 1974."""
INVALID_DUE_MS = 253_370_764_800_001
"""The due time of a job whose header is invalid, early in the year 9999. Queues store it, so it must never change."""
_NUMBER = re.compile(rb"(-?[0-9]{1,18})(?:\.[0-9]{1,18})?")
_GIVEN_UP = ("penstock.dead-letter.stage", b"queue")


def due_ms_of(headers: Sequence[tuple[str, bytes | None]], written_ms: int) -> int:
    """Return when a record that was written at this time is due: 0 for at once, or INVALID_DUE_MS.

    The last header counts. An invalid one does not hold back the dead letter that a queue has made of its record.
    """
    for index in range(len(headers) - 1, -1, -1):
        name, value = headers[index]
        if name == NOT_BEFORE_HEADER:
            due_ms = 0 if value is None else _parsed(value, written_ms)
            return 0 if due_ms == INVALID_DUE_MS and _GIVEN_UP in headers[index:] else due_ms
    return 0


def _parsed(value: bytes, written_ms: int) -> int:
    """A fraction is cut, as in `time.time() * 1000`."""
    if not (match := _NUMBER.fullmatch(value)) or (number := int(match[1])) > LAST_MS:
        return INVALID_DUE_MS
    if number in SECONDS:  # if that time has passed in both units, it does not matter which was meant
        return INVALID_DUE_MS if number * 1000 > written_ms else 0
    return max(0, number)
