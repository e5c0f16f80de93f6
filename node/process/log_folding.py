"""Keeps one cause from filling the log with a warning for each partition.

A full disk fails the same write in a thousand partitions. The first warning is written at once. Those of the same kind
in the next seconds are counted, and then one line says how many there were.
"""

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

FOLD_S = 5.0
ABOUT_A_PARTITION = ("partition %s", "reading partition %s")
"""How the templates of such warnings begin."""

Later = Callable[[float, Callable[[], None]], None]
"""Calls a function after so many seconds."""


def _in_a_thread(seconds: float, call: Callable[[], None]) -> None:
    timer = threading.Timer(seconds, call)
    timer.daemon = True
    timer.start()


@dataclass(slots=True)
class _LeftOut:
    count: int = 0
    partitions: set[str] = field(default_factory=set)
    last: str = ""


class Folding(logging.Filter):
    """The filter of a handler. Any thread may log."""

    def __init__(self, later: Later = _in_a_thread) -> None:
        super().__init__()
        self._later = later
        self._lock = threading.Lock()
        self._left_out: dict[tuple[str, str], _LeftOut] = {}
        """By logger and template, for the kinds that were written lately."""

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
            self._left_out[kind] = _LeftOut()
        self._later(FOLD_S, partial(self._sum_up, kind))
        return True

    def _sum_up(self, kind: tuple[str, str]) -> None:
        with self._lock:
            left_out = self._left_out.pop(kind, _LeftOut())
        log = logging.getLogger(kind[0])
        if left_out.count == 1:
            log.warning("%s", left_out.last)
        elif left_out.count:
            partitions = len(left_out.partitions)
            about = f"{partitions} partition{'s' * (partitions != 1)}"
            log.warning("%d more warnings of one kind, about %s; the last: %s", left_out.count, about, left_out.last)
