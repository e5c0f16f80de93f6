"""The subprocess that parses schemas: `python -m penstock.node.schemas.checker_process`, with tasks on stdin.

It is a process and not a thread, because a schema comes from a client: parsing one can take long and much memory, and
nothing in Python can stop a thread. Its memory is limited, and so is the processor time of each task. Beyond that it
ends, and the node starts another one.
"""

import contextlib
import os
import resource
import signal
import struct
import sys
import traceback
from typing import BinaryIO

from penstock import _system
from penstock.internal.v1 import schemas_pb2 as pb
from penstock.node.schemas.checking import SchemaCheckWorker

LENGTH = struct.Struct(">I")
TASK_CPU_S = 10.0
"""The limit on a task's processor time. Large schemas take less than a second."""
MEMORY_BYTES = 768 * 1024 * 1024
NICENESS = 5


def main(source: BinaryIO, target: BinaryIO) -> None:
    """Answer tasks until the input ends."""
    checker = SchemaCheckWorker()
    while len(head := source.read(LENGTH.size)) == LENGTH.size:
        task = pb.SchemaTask.FromString(source.read(LENGTH.unpack(head)[0]))
        signal.setitimer(signal.ITIMER_PROF, TASK_CPU_S)  # SIGPROF ends the process, whatever it is doing
        try:
            answer = checker.answer(task)
        except Exception as error:  # noqa: BLE001  the boundary: every error is answered and logged
            traceback.print_exc()
            answer = pb.SchemaAnswer(failure=f"{type(error).__name__} while a schema was read; see the node's log")
        data = answer.SerializeToString()
        signal.setitimer(signal.ITIMER_PROF, 0)
        target.write(LENGTH.pack(len(data)) + data)
        target.flush()


def _limit() -> None:
    """End this process with its parent, and limit what it uses."""
    _system.end_with_parent()
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with contextlib.suppress(OSError):
        os.nice(NICENESS)


if __name__ == "__main__":
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # like the node: it may be sent to all processes of the service
    _limit()
    with contextlib.suppress(BrokenPipeError, KeyboardInterrupt):
        main(sys.stdin.buffer, sys.stdout.buffer)
