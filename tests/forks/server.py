"""Forks a process for each program that is asked for (see the package): `python server.py`."""

import gc
import importlib
import json
import os
import runpy
import select
import shutil
import signal
import socket
import sys
import tempfile
import threading
from contextlib import suppress
from pathlib import Path

PRELOADED = (
    *("penstock.cli", "penstock.node.broker", "penstock.node.parts.store_compaction", "uvloop"),
    "penstock.chaos.cli",
    *("pydantic", "pydantic.type_adapter", "pydantic.types", "typer._adapters"),
)
"""The last are what Typer imports when it parses a command line; not each of its releases has them."""


def serve() -> None:
    """Say where the socket is, and fork until standard input ends."""
    for module in PRELOADED:
        with suppress(ImportError):
            importlib.import_module(module)
    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody waits for supervisors
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # as of a terminal
    with socket.socket(socket.AF_UNIX) as listener:
        folder = Path(tempfile.mkdtemp(prefix="forks-"))
        address = str(folder / "socket")
        listener.bind(address)
        listener.listen(64)
        print(address, flush=True)
        while listener in select.select([listener, sys.stdin], [], [])[0]:
            connection, _ = listener.accept()
            if os.fork() == 0:
                listener.close()
                supervise(connection)
            connection.close()
    shutil.rmtree(folder)  # by nobody else: the programs end by way of this function too


def supervise(connection: socket.socket) -> None:
    """Run one program, and say how it ended. It is killed if nobody is there to hear it."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    _, files, _, _ = socket.recv_fds(connection, 1, 3)
    with connection.makefile() as request:
        command, environment, folder = json.loads(request.readline())
    pid = os.fork()
    if pid == 0:
        connection.close()
        become(command, environment, folder, files)
    for file in (*files, 0):
        os.close(file)
    connection.sendall(b"%d\n" % pid)
    threading.Thread(target=kill_when_closed, args=(connection, pid), daemon=True).start()
    _, status = os.waitpid(pid, 0)
    try:
        connection.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))
    finally:
        os._exit(0)


def kill_when_closed(connection: socket.socket, pid: int) -> None:
    """Wait without a pidfd, which conda-forge's builds of Python lack."""
    select.select([connection], [], [])
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


def become(command: list[str], environment: dict[str, str], folder: str, files: list[int]) -> None:
    """Turn this process into the program."""
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = command
    signal.signal(signal.SIGINT, signal.default_int_handler)
    runpy.run_module(command[0], run_name="__main__", alter_sys=True)
    sys.exit()


if __name__ == "__main__":
    serve()
