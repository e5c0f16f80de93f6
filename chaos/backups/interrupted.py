"""Runs the program `penstock`, and interrupts its backup while commits are paused.

The first argument is one of INTERRUPTIONS, and the others are those of `penstock`. The moment is known from the
protocol: when all coordinators have paused, a backup calls ListTransactionalOffsets. A signal from
outside would seldom hit it.
"""

import runpy
import signal
import sys
import time
from typing import Any

from penstock.backup.calls.leaders import BackupLeaders

COMMAND = (sys.executable, "-P", "-m", "penstock.chaos.backups.interrupted")
KILL, STALL, STALL_ALWAYS = INTERRUPTIONS = ("kill-in-pause", "stall-in-pause", "stall-in-each-pause")
"""A stalled backup keeps its connections, and sends nothing. If it always stalls, it gets no restore point."""
STALL_S = 3.0
"""This is longer than a backup may hold commits back."""
INTERRUPTED = "interrupted while commits are paused"
"""The line on standard error that shows that it has happened."""


def main(how: str) -> None:
    """Run `penstock` with the remaining arguments."""
    call, is_due = BackupLeaders.call, True

    async def interrupted_call(leaders: BackupLeaders, node_id: int, method: str, *arguments: Any) -> Any:
        nonlocal is_due
        is_due |= method == "PauseCommits" and how == STALL_ALWAYS
        if is_due and method == "ListTransactionalOffsets":
            is_due = False
            _interrupt(how)
        return await call(leaders, node_id, method, *arguments)

    BackupLeaders.call = interrupted_call  # type: ignore[method-assign,assignment]  # this is the fault
    runpy.run_module("penstock", run_name="__main__")


def _interrupt(how: str) -> None:
    print(INTERRUPTED, file=sys.stderr, flush=True)
    if how == KILL:
        signal.raise_signal(signal.SIGKILL)
    time.sleep(STALL_S)


if __name__ == "__main__":
    main(sys.argv.pop(1))
