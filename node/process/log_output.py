"""Writes the process's log to standard error, one line for each event: time, level, node, logger, message."""

import json
import logging
import sys
import time

from penstock.node.process.log_folding import Folding
from penstock.protocol.printable import without_controls

_TIME = "%Y-%m-%dT%H:%M:%S"


def _time(record: logging.LogRecord) -> str:
    return f"{time.strftime(_TIME, time.gmtime(record.created))}.{int(record.msecs):03d}Z"


class _Logfmt(logging.Formatter):
    """Tracebacks follow in lines of their own."""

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
        return without_controls(super().format(record))


class _Json(logging.Formatter):
    """An object in each line, with the traceback, if there is one, as `exception`."""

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
        return without_controls(json.dumps(event, ensure_ascii=False))


def configure_logging(level: str, node_id: int, log_format: str = "logfmt") -> None:
    """Send all logging of the process to standard error at `level`. `log_format`: see config.LOG_FORMATS."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_Json(node_id) if log_format == "json" else _Logfmt(node_id))
    handler.addFilter(Folding())
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
