"""`PENSTOCK_COMPAT=0.12`, which gives programs for version 0.12 their former behavior (ADR 78).

`Former` has every case in which a program for 0.12 and one for 0.18 cannot both get what they expect.
docs/reference/versions.md shows the same table. The variable never gets a later version: a new behavior needs an
option. An explicit argument wins over the variable. Only clients and the command line read it.
"""

import os
from enum import Enum

from penstock.client.checks import invalid

VARIABLE, VERSION = "PENSTOCK_COMPAT", "0.12"


def is_requested() -> bool:
    """Return whether the variable is set. Raises InvalidRequestError if it names another version."""
    value = os.environ.get(VARIABLE, "")
    if value not in {"", VERSION, f"{VERSION}.0"}:
        raise invalid(f"{VARIABLE} is {value[:100]!r}, but its only value is {VERSION}: later programs need none")
    return bool(value)


class Former(Enum):
    """A behavior of version 0.12. Its value has the subject, what it does today, and what it does with the variable."""

    RAISES = "`process` of a queue without `on_failure`", "retries a failed job, and goes on", "raises `HandlerError`"
    UNCOUNTED = "a job at which `process` stops", "loses a delivery", "goes back at once, and loses no delivery"
    SHORT_WAITS = "`Retry()` in a queue", "waits 20 s at first, and 10 minutes at most", "waits 0.1 s at first"
    FINISHES = "a job's handler after `stop()`", "has 25 s, and a plain one runs in a daemon thread", "may finish"
    LETS_GO = "a plain handler that outlasts `max_poll_interval_ms`", "keeps its job", "lets its job run again"
    FORGETS_STOP = "`stop()`", "can end the next `process`", "ends only a `process` that is running"
    ONLY_LOOKS = "`cluster restart-check`", "reserves the restart", "reserves nothing"
    ONLY_WARNS = "`cluster health`", "fails if some nodes cannot be reached from here", "only warns of such nodes"
    ASKS_NOTHING = "`topic alter` or `queue alter`", "asks if it was typed, or has a terminal of its own", "never asks"
    FEWER_COLUMNS = "`broker list`", "has the column `checked` before `commit`", "leaves `checked` out"

    @property
    def applies(self) -> bool:
        """Whether the program has asked for this behavior. Raises InvalidRequestError for a wrong value."""
        return is_requested()

    @property
    def hint(self) -> str:
        """The sentence for a message that a program for 0.12 meets without the variable."""
        subject, _, former = self.value
        return f"With {VARIABLE}={VERSION}, {subject} {former}"
