"""Keeps control characters from the terminal, whichever command writes them and in whichever format.

Names, settings and records are chosen by others. With escape codes they could hide lines, set the window's title or
write to the clipboard. Pipes and files are not touched: programs get every byte.
"""

import io
import sys
from typing import TYPE_CHECKING, BinaryIO, TextIO, cast

from penstock.protocol.printable import without_controls

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


class _EscapingBuffer(io.BufferedIOBase):
    """The bytes on their way to a terminal. What is no text in its encoding is escaped too."""

    def __init__(self, terminal: TextIO) -> None:
        self.terminal = terminal

    def write(self, data: "ReadableBuffer") -> int:
        written = bytes(data)
        self.terminal.write(without_controls(written.decode(self.terminal.encoding, "backslashreplace")))
        self.terminal.flush()
        return len(written)

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.terminal.fileno()


def guard_terminal() -> None:
    """From now on, escape the control characters of standard output and standard error, where they are terminals."""
    sys.stdout, sys.stderr = _guarded(sys.stdout), _guarded(sys.stderr)


def _guarded(stream: TextIO) -> TextIO:
    if not isinstance(stream, io.TextIOWrapper) or not stream.isatty():
        return stream
    buffer = cast("BinaryIO", _EscapingBuffer(stream))
    return io.TextIOWrapper(buffer, stream.encoding, stream.errors, write_through=True)


def unguarded(stream: TextIO) -> TextIO:
    """Return the way to a terminal for the program's own escape codes."""
    buffer = getattr(stream, "buffer", None)
    return buffer.terminal if isinstance(buffer, _EscapingBuffer) else stream
