"""Penstock's programs for tests, without the second of processor time that importing one takes.

The tests start nodes and command lines hundreds of times. Each is a process of its own as ever, but it is forked from
`server`, a process that has imported everything and done nothing else. Every process that runs tests has such a server,
which ends with it, and so do the programs.

- `start` starts a program in the background. The test signals it by its pid.
- `program` gives a command for `subprocess`. It runs `run`, a Python that imports next to nothing: that hands its
  arguments, environment and files to the server, forwards signals, and ends as the program did.
"""

import atexit
import functools
import os
import select
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from io import TextIOWrapper
from pathlib import Path

from tests.forks import run

HERE = Path(__file__).parent
IS_POSSIBLE = sys.platform == "linux"
_running: list[TextIOWrapper] = []


@functools.cache
def _server() -> subprocess.Popen[str]:
    command = [sys.executable, "-P", str(HERE / "server.py")]
    server = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True)
    atexit.register(_end, server, os.getpid())
    return server


def _end(server: subprocess.Popen[str], owner: int) -> None:
    """Close the programs' connections and the server's input, which ends them, and wait for the server."""
    if os.getpid() == owner:
        for file in (*_running, server.stdin, server.stdout):
            file.close()
        with suppress(subprocess.TimeoutExpired):  # a child of this process may have inherited the pipe
            server.wait(10)


@functools.cache
def _address() -> str:
    """Start the server, and wait until it says where its socket is."""
    stdout = _server().stdout
    assert stdout is not None
    address = stdout.readline().strip()
    assert address, "the server of forks has ended"
    return address


def start(command: Sequence[str], log: Path, **variables: str) -> int:
    """Run a module with arguments, its output appended to `log`, and these variables in its environment; its pid."""
    poll = select.poll()  # `select` fails if a test has had a thousand connections
    for one in _running:
        poll.register(one, select.POLLIN)
    ready = dict(poll.poll(0))
    for ended in [one for one in _running if one.fileno() in ready]:
        _running.remove(ended)
        ended.close()
    with log.open("ab") as output, Path(os.devnull).open("rb") as nothing:
        pid, answers = run.start(_address(), command, [nothing.fileno(), output.fileno(), output.fileno()], **variables)
    _running.append(answers)
    return pid


def program(module: str) -> list[str]:
    """Give the command that does what `python -P -m module` does; arguments may follow."""
    if not IS_POSSIBLE:
        return [sys.executable, "-P", "-m", module]
    return [sys.executable, "-I", "-S", str(HERE / "run.py"), _address(), module]
