"""Output that is only for a terminal: escaping of control characters, and bars for statistics and progress."""

import errno
import io
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, BinaryIO, TextIO, cast
lazy import asyncio
lazy from asyncio import TimerHandle

lazy from rich.console import Console
lazy from rich.progress import BarColumn, Progress, TaskID, TextColumn, TimeElapsedColumn, TimeRemainingColumn

from penstock.protocol.printable import without_controls

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

# ---- Keeps control characters from the terminal, whichever command writes them and in whichever format.
#
# Names, settings and records are chosen by others. With escape codes they could hide lines, set the window's title or
# write to the clipboard. Pipes and files are not touched: programs get every byte.


class _TerminalEscapeFilter(io.BufferedIOBase):
    """A filter for the bytes written to a terminal. It also escapes bytes that are invalid in the encoding."""

    def __init__(self, terminal: TextIO) -> None:
        self.terminal = terminal

    def write(self, data: ReadableBuffer) -> int:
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
    buffer = cast("BinaryIO", _TerminalEscapeFilter(stream))
    return io.TextIOWrapper(buffer, stream.encoding, stream.errors, write_through=True)


def buffer_output() -> None:
    """Give standard output a buffer if it has none, as with PYTHONUNBUFFERED: a raw file may write only a part."""
    stream = sys.stdout
    if isinstance(stream, io.TextIOWrapper) and isinstance(stream.buffer, io.RawIOBase):
        file = io.BufferedWriter(io.FileIO(stream.fileno(), "w", closefd=False))
        sys.stdout = io.TextIOWrapper(file, stream.encoding, stream.errors, line_buffering=True)


def accept_all_characters() -> None:
    """Escape what the encoding of a terminal or pipe lacks. By default Python fails there."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not has_all_characters(stream):
            stream.reconfigure(errors="backslashreplace")


def has_all_characters(stream: TextIO) -> bool:
    """Return whether the stream's encoding can represent every character."""
    return (stream.encoding or "").lower().startswith("utf")


def unguarded(stream: TextIO) -> TextIO:
    """Return the unfiltered stream, for the program's own escape codes."""
    buffer = getattr(stream, "buffer", None)
    return buffer.terminal if isinstance(buffer, _TerminalEscapeFilter) else stream


# ---- Services, which go on when their terminal is closed.


class _ClosableTerminal(io.FileIO):
    """A terminal that discards its output once it is closed."""

    def write(self, data: ReadableBuffer) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return memoryview(data).nbytes


def outlive_terminal() -> None:
    """From now on, writing to the terminals of `guard_terminal` does not fail if they are closed."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(guard := getattr(stream, "buffer", None), _TerminalEscapeFilter):
            file = io.BufferedWriter(_ClosableTerminal(guard.fileno(), "w", closefd=False))
            guard.terminal = io.TextIOWrapper(file, stream.encoding, stream.errors, line_buffering=True)


# ---- Bars for statistics on a terminal: of blocks, or of ASCII characters where the terminal has no others.

_EIGHTHS = " ▏▎▍▌▋▊▉█"
_MIN_BAR_WIDTH = 8
_MAX_BAR_WIDTH = 40


def bars(shares: Sequence[float], width: int, *, ascii_only: bool) -> list[str]:
    """Return a bar for each share, up to `width` characters long. The longest is that of the largest share."""
    width = max(_MIN_BAR_WIDTH, min(_MAX_BAR_WIDTH, width))
    most = max(shares, default=0) or 1
    return [_bar(share / most * width, ascii_only=ascii_only) for share in shares]


def _bar(length: float, *, ascii_only: bool) -> str:
    if ascii_only:
        return "#" * max(round(length), length > 0)
    eighths = max(round(length * 8), length > 0)
    return "█" * (eighths // 8) + _EIGHTHS[eighths % 8].strip()


def terminal() -> tuple[int, bool]:
    """Return the width of the terminal (80 if there is none), and whether it has only ASCII characters."""
    console = Console()
    return console.width, console.options.ascii_only or console.is_dumb_terminal


# ---- The progress of commands that take long.

PROGRESS_INTERVAL_S = 0.2


def _progress(*, shows_times: bool) -> Progress:
    times = (TimeElapsedColumn(), TimeRemainingColumn()) if shows_times else ()
    columns = (BarColumn(), TextColumn("{task.description}"), *times)
    return Progress(*columns, console=Console(file=unguarded(sys.stderr)), transient=True)


class ProgressBar:
    """A progress bar on standard error, shown if that is a terminal and the user is not typing the input."""

    def __init__(self, state: Callable[[], tuple[int, str]], size: int | None, *, shows_times: bool = True) -> None:
        self._state = state
        self.size = size
        """The total, which may change while the bar is shown."""
        is_visible = sys.stderr.isatty() and (size is not None or not sys.stdin.isatty())
        self._bar = _progress(shows_times=shows_times) if is_visible else None
        self._task: TaskID | None = None
        self._timer: TimerHandle | None = None

    def __enter__(self) -> None:
        if self._bar is not None:
            self._bar.start()
            self._task = self._bar.add_task("", total=self.size)
            self._update()

    def _update(self) -> None:
        if self._bar is not None and self._task is not None:
            completed, text = self._state()
            self._bar.update(self._task, total=self.size, completed=completed, description=text)
            self._timer = asyncio.get_running_loop().call_later(PROGRESS_INTERVAL_S, self._update)

    def __exit__(self, *_: object) -> None:
        if self._bar is not None and self._timer is not None:
            self._timer.cancel()
            self._bar.stop()
