"""Runs a process that must end with the program that started it, even if that program is killed.

`python guard.py COMMAND…` runs the command as its child. It kills the child at SIGTERM and when its own standard input
is closed, which happens when the program at the other end of the pipe ends. If the child ends first, the guard ends
with its exit status. The file is run by itself, without the package: it must start quickly, on any Python, and imports
only the standard library.
"""

import ctypes
import os
import select
import signal
import subprocess
import sys
import threading
from types import FrameType

PR_SET_PDEATHSIG = 1
"""prctl(2): sets the signal that a process gets when its parent thread ends."""


def main(command: list[str]) -> int:
    """Run the command and return its exit status, 128 or more if a signal ended it."""
    signal.signal(signal.SIGTERM, _end)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # at Ctrl-C the main program stops first
    child = subprocess.Popen(  # noqa: S603  the caller's own command line, no shell
        command,
        stdin=subprocess.DEVNULL,
        preexec_fn=_die_with_parent,  # noqa: PLW1509  there are no threads yet
    )
    threading.Thread(target=_kill_at_end_of_input, args=(child,), daemon=True).start()
    try:
        status = child.wait()
    except SystemExit:
        child.kill()
        status = child.wait()
    return status if status >= 0 else 128 - status


def _die_with_parent() -> None:
    """Make the child end even if the guard is killed, where the system supports it."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def _kill_at_end_of_input(child: subprocess.Popen[bytes]) -> None:
    while True:
        select.select([0], [], [])
        if not os.read(0, 4096):
            child.kill()
            return


def _end(number: int, _frame: FrameType | None) -> None:
    sys.exit(128 + number)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
