"""Writes the process's log to standard error, one line for each event: time, level, node, logger, message.

Tokens are hidden, because a client may give one as any name.
"""

import asyncio
import json
import logging
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from penstock.node.process.threads import call_later_in_thread
from penstock.protocol.bearer import without_tokens
from penstock.protocol.printable import without_controls

# ---- repeated warnings
#
# Keeps one cause from filling the log with a warning for each partition.
#
# A full disk fails the same write in a thousand partitions. The first warning is written at once. Those of the same
# kind in the next seconds are counted, and then one line says how many there were.

FOLD_S = 5.0
ABOUT_A_PARTITION = ("partition %s", "reading partition %s")
"""The prefixes of the message templates of such warnings."""

type Later = Callable[[float, Callable[[], None]], None]
"""Calls a function after a delay in seconds."""


@dataclass(slots=True)
class _SuppressedWarnings:
    """The warnings of one kind that were counted instead of written."""

    count: int = 0
    partitions: set[str] = field(default_factory=set)
    last: str = ""


class RepeatedWarningFilter(logging.Filter):
    """A handler's filter that folds repeated warnings into one line. Any thread may log."""

    def __init__(self, later: Later = call_later_in_thread) -> None:
        super().__init__()
        self._later = later
        self._lock = threading.Lock()
        self._left_out: dict[tuple[str, str], _SuppressedWarnings] = {}
        """The suppressed warnings by logger and template, for the kinds that were written recently."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether the record is written."""
        template, args = str(record.msg), record.args
        if record.levelno != logging.WARNING or not template.startswith(ABOUT_A_PARTITION):
            return True
        kind = record.name, template
        with self._lock:
            left_out = self._left_out.get(kind)
            if left_out is not None and isinstance(args, tuple) and args:
                left_out.count += 1
                left_out.partitions.add(str(args[0]))
                left_out.last = record.getMessage()
                return False
            self._left_out[kind] = _SuppressedWarnings()
        self._later(FOLD_S, partial(self._sum_up, kind))
        return True

    def _sum_up(self, kind: tuple[str, str]) -> None:
        with self._lock:
            left_out = self._left_out.pop(kind, _SuppressedWarnings())
        log = logging.getLogger(kind[0])
        if left_out.count == 1:
            log.warning("%s", left_out.last)
        elif left_out.count:
            partitions = len(left_out.partitions)
            about = f"{partitions} partition{'s' * (partitions != 1)}"
            log.warning("%d more warnings of one kind, about %s; the last: %s", left_out.count, about, left_out.last)


# ---- formats

_TIME = "%Y-%m-%dT%H:%M:%S"


def _time(record: logging.LogRecord) -> str:
    return f"{time.strftime(_TIME, time.gmtime(record.created))}.{int(record.msecs):03d}Z"


class _LogfmtFormatter(logging.Formatter):
    """The formatter of logfmt. Tracebacks follow in lines of their own."""

    def __init__(self, node_id: int) -> None:
        super().__init__(
            f'time=%(asctime)s level=%(levelname)s node={node_id} logger=%(name)s msg="%(message)s"',
        )

    def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:  # noqa: N802  the base's name
        del datefmt
        return _time(record)

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802  the base class's name
        record.message = record.message.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
        return super().formatMessage(record)

    def format(self, record: logging.LogRecord) -> str:
        return without_controls(without_tokens(super().format(record)))


class _JsonLogFormatter(logging.Formatter):
    """The formatter of JSON: an object in each line, with the traceback, if there is one, as `exception`."""

    def __init__(self, node_id: int) -> None:
        super().__init__()
        self._node_id = node_id

    def format(self, record: logging.LogRecord) -> str:
        event = {
            "time": _time(record),
            "level": record.levelname,
            "node": self._node_id,
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            event["exception"] = self.formatException(record.exc_info)
        return without_controls(without_tokens(json.dumps(event, ensure_ascii=False)))


def configure_logging(level: str, node_id: int, log_format: str = "logfmt") -> None:
    """Send all logging of the process to standard error at `level`. `log_format`: see config.LOG_FORMATS."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_JsonLogFormatter(node_id) if log_format == "json" else _LogfmtFormatter(node_id))
    handler.addFilter(RepeatedWarningFilter())
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)


# ---- messages about clients

SILENT_S = 1.0


class RateLimitedLogger:
    """A log of messages about clients, at most one a second: a client that is refused comes again at once.

    Loop thread only.
    """

    def __init__(self, log: logging.Logger, silent_s: float | None = None) -> None:
        """`silent_s` overrides the minimum pause between two messages."""
        self._log = log
        self._silent_s = silent_s
        self._silent_until_s = 0.0
        self._unsaid = 0  # the number of messages left out since the last one

    def say(self, text: str) -> None:
        """Log what is wrong with a client, or only count it."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._silent_until_s:
            self._unsaid += 1
            return
        self._log.warning("%s%s", text, f"; {self._unsaid} more such messages were left out" if self._unsaid else "")
        self._silent_until_s, self._unsaid = now_s + (self._silent_s or SILENT_S), 0
