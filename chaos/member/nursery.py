"""The fork server for a chaos run's group members: `python -m penstock.chaos.member.nursery FD`.

FD is a listening Unix socket. For each connection the nursery forks a child, which reads a plan from the connection and
becomes a member. Everything is imported before, so a member starts within milliseconds. The nursery opens no gRPC
channel and starts no thread, since neither works after a fork. When its standard input is closed, because the runner
has ended or was killed, it ends with all members, including frozen ones.
"""

import ctypes
import os
import select
import signal
import socket
import sys
import traceback

from penstock.chaos.member.program import live

PR_SET_PDEATHSIG = 1
"""prctl(2): sets the signal that a process gets when its parent thread ends."""


def main() -> None:
    """Run the nursery."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # at Ctrl-C the runner stops first, and then this
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # no zombies: nobody waits for children
    with socket.socket(fileno=int(sys.argv[1])) as listener:
        while True:
            ready, _, _ = select.select([listener, sys.stdin], [], [])
            if sys.stdin in ready:
                return
            connection, _ = listener.accept()
            with connection:
                if os.fork() == 0:
                    listener.close()
                    _be_a_member(connection)


def _be_a_member(connection: socket.socket) -> None:
    """Run a member in this process. Never returns."""
    status = 1
    try:
        _die_with_parent()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        connection.sendall(b'{"pid":%d}\n' % os.getpid())
        live(connection)
        status = 0
    except Exception:  # noqa: BLE001  whatever it is: this process ends here
        traceback.print_exc()
    finally:
        os._exit(status)


def _die_with_parent() -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


if __name__ == "__main__":
    main()
