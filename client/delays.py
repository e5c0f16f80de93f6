"""The header with which a producer delays a job of a queue."""

from datetime import datetime, timedelta
from math import ceil

from penstock.client.checks import between, invalid
from penstock.client.clock import SystemClock
from penstock.client.errors import WrongTypeError
from penstock.client.records import Timestamp
from penstock.protocol.due_times import LAST_MS, SECONDS
from penstock.protocol.limits import NOT_BEFORE_HEADER
from penstock.protocol.reasons import Reason


def not_before(when: timedelta | datetime | Timestamp) -> tuple[str, bytes]:
    """Return a header that keeps queues from giving a record out before this time. A `timedelta` counts from now.

        await producer.send("mails", b"...", headers=[not_before(timedelta(minutes=5))])

    Consumers without a queue get the record at once.
    """
    if isinstance(when, timedelta):
        due_ms = SystemClock().wall_ms() + ceil(when / timedelta(milliseconds=1))
    elif isinstance(when, datetime):
        if when.utcoffset() is None:
            raise invalid(f"{when} has no time zone: give it a tzinfo, or pass a timedelta")
        due_ms = ceil(when.timestamp() * 1000)
    elif isinstance(when, Timestamp):
        due_ms = when.ms
        if SECONDS.start <= due_ms < SECONDS.stop:
            raise invalid(f"{when} looks like a time in seconds: a Timestamp has milliseconds since 1970")
    else:
        raise WrongTypeError(Reason.INVALID_ARGUMENT, f"{when!r} is no timedelta, datetime or Timestamp")
    between("the time in ms since 1970", due_ms, 0, LAST_MS)
    return NOT_BEFORE_HEADER, b"%d" % (0 if due_ms in SECONDS else due_ms)  # a queue would take that for seconds
