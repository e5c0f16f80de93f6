"""The messages of a group member's process to the runner, the main process of a chaos run, which writes the history.

They are lines of JSON, written before the member continues, so they arrive even if it is killed right afterwards:

- `{"f": …, …}`: an entry of the history, as penstock.chaos.history has it, without time, process and type.
- `{"commit": number, "fields": {…}}`, `{"commit": number, "end": ok, fail or info, …}`: both ends of a `group_commit`.
- `{"sent": value, …}`: the outcome of a record; see penstock.chaos.programs.
- `{"error": class, "message": …}`: an error, only for people. With `"fatal": true`, the program ends by it.
"""

import json
import socket
import time
from collections.abc import Mapping
from typing import Any

MESSAGE_CHARS = 240
_encode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode


class Voice:
    """Sends a member's messages to the runner. Use it from one thread."""

    def __init__(self, connection: socket.socket, clock_zero: float) -> None:
        self._connection = connection
        self._zero = clock_zero
        self._commits = 0

    def now(self) -> float:
        """Return the time by the history's clock."""
        return round(time.monotonic() - self._zero, 6)

    def did(self, f: str, began: float, **fields: Any) -> None:
        """Report a completed operation."""
        self._send_line({"f": f, "began": began, **fields})

    def commits(self, fields: Mapping[str, Any]) -> int:
        """Report the start of a commit and return its number."""
        self._commits += 1
        self._send_line({"commit": self._commits, "fields": {"at": self.now(), **fields}})
        return self._commits

    def committed(self, number: int) -> None:
        """Report that a commit has succeeded completely."""
        self._send_line({"commit": number, "end": "ok"})

    def not_committed(self, number: int, kind: str, error: Exception) -> None:
        """Report that a commit has failed, or that its outcome is unknown."""
        self._send_line({"commit": number, "end": kind, **_error_fields(error)})

    def ready(self) -> None:
        """Report that a sender has made its producer."""
        self._send_line({"ready": True})

    def sent(self, value: int, offset: int) -> None:
        """Report that a record was acknowledged."""
        self._send_line({"sent": value, "offset": offset})

    def not_sent(self, value: int, error: Exception) -> None:
        """Report that the outcome of a record is unknown."""
        self._send_line({"sent": value, **_error_fields(error)})

    def failed(self, error: Exception) -> None:
        """Report an error."""
        self._send_line(_error_fields(error))

    def ended(self, error: Exception) -> None:
        """Report the error with which the member's program ends."""
        self._send_line({**_error_fields(error), "fatal": True})

    def _send_line(self, line: Mapping[str, Any]) -> None:
        self._connection.sendall(_encode(line).encode() + b"\n")


def _error_fields(error: Exception) -> dict[str, str]:
    return {"error": type(error).__name__, "message": str(error)[:MESSAGE_CHARS]}
