"""Shows on a terminal how far `penstock produce` is."""

import asyncio
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from penstock.client.cli.terminal import unguarded

if TYPE_CHECKING:
    from rich.progress import TaskID

INTERVAL_S = 0.2


class SendingProgress:
    """A progress bar on standard error, if that is a terminal and nobody types the input. Rich redraws it."""

    def __init__(self, state: Callable[[], tuple[int, str]], size: int | None) -> None:
        # rich takes longer to import than most commands need
        from rich.console import Console  # noqa: PLC0415
        from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn, TimeRemainingColumn  # noqa: PLC0415

        self._state = state
        self._size = size
        shown = sys.stderr.isatty() and (size is not None or not sys.stdin.isatty())
        columns = (BarColumn(), TextColumn("{task.description}"), TimeElapsedColumn(), TimeRemainingColumn())
        self._bar = Progress(*columns, console=Console(file=unguarded(sys.stderr)), transient=True, disable=not shown)
        self._task: TaskID | None = None
        self._timer: asyncio.TimerHandle | None = None

    def __enter__(self) -> None:
        if not self._bar.disable:
            self._bar.start()
            self._task = self._bar.add_task("", total=self._size)
            self._update()

    def _update(self) -> None:
        if self._task is not None:
            completed, text = self._state()
            self._bar.update(self._task, completed=completed, description=text)
            self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._update)

    def __exit__(self, *_: object) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._bar.stop()
