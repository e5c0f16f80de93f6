"""Run a command of `penstock`, and return its `Result`.

- `run_command` runs it in this process, which is the fastest way. `Commands` does so for one cluster.
- `run_process` and `run_process_async` run it as a process of its own, for tests of its input, its environment or its
  end. `command_line` is for a test that starts the process itself.

Each asserts that the exit code is `code`, which is 0 unless given. `code=None` accepts any. Arguments may be paths and
numbers too.
"""

import asyncio
import json
import subprocess
from collections.abc import Mapping, Sequence
from subprocess import DEVNULL, PIPE
from typing import Any, NamedTuple

import pytest

from penstock import cli
from tests import forks

Capture = pytest.CaptureFixture[str]
"""The fixture `capsys` or `capfd`."""


class Result(NamedTuple):
    """The exit code, standard output and standard error of a command. Both are text, or bytes with `text=False`."""

    code: int
    out: Any
    err: Any

    @property
    def output(self) -> Any:
        """Standard output, followed by standard error."""
        return self.out + self.err

    @property
    def json(self) -> Any:
        """The document on standard output."""
        return json.loads(self.out)

    @property
    def lines(self) -> list[list[Any]]:
        """The words of each line of standard output."""
        return [line.split() for line in self.out.splitlines()]


def exit_code(*arguments: object, variables: Mapping[str, str] | None = None) -> int:
    """Run a command in this process, with `variables` added to the environment. Its output stays with pytest."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in (variables or {}).items():
            patch.setenv(name, value)
        return cli.run([*map(str, arguments)])


def run_command(
    capture: Capture, *arguments: object, code: int | None = 0, variables: Mapping[str, str] | None = None
) -> Result:
    """Run a command in this process. The result also has what the test has printed before and not read yet."""
    return _checked(Result(exit_code(*arguments, variables=variables), *capture.readouterr()), arguments, code)


def command_line(*arguments: object) -> list[str]:
    """Return the words that start `penstock` with these arguments as a process, quickly: see `tests.forks`."""
    return [*forks.program("penstock"), *map(str, arguments)]


def run_process(
    *arguments: object,
    code: int | None = 0,
    program: Sequence[str] = (),
    stdin: bytes | None = None,
    env: Mapping[str, str] | None = None,
    timeout_s: float | None = None,
    text: bool = True,
) -> Result:
    """Run a command as a process. `program` has the words that start it, and `env` its whole environment."""
    command = [*(program or command_line()), *map(str, arguments)]
    source = DEVNULL if stdin is None else None
    done = subprocess.run(
        command, stdin=source, input=stdin, capture_output=True, env=env, timeout=timeout_s, check=False
    )
    return _checked(_result(done.returncode, done.stdout, done.stderr, text=text), arguments, code)


async def run_process_async(
    *arguments: object,
    code: int | None = 0,
    program: Sequence[str] = (),
    stdin: bytes | None = None,
    env: Mapping[str, str] | None = None,
    timeout_s: float | None = None,
    text: bool = True,
) -> Result:
    """Do what `run_process` does while the event loop goes on. Cancelling the call kills the process."""
    command = [*(program or command_line()), *map(str, arguments)]
    source = DEVNULL if stdin is None else PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=source, stdout=PIPE, stderr=PIPE, env=env)
    try:
        out, err = await asyncio.wait_for(process.communicate(stdin), timeout_s)
    finally:
        if process.returncode is None:
            process.kill()
            await process.communicate()
    return _checked(_result(process.returncode, out, err, text=text), arguments, code)


def penstockd(*arguments: object) -> Result:
    """Run a command of `penstockd` as a process, and accept any exit code."""
    return run_process(*arguments, code=None, program=forks.program("penstock.node.main"), timeout_s=200)


def _result(code: int, out: bytes, err: bytes, *, text: bool) -> Result:
    return Result(code, out.decode(), err.decode()) if text else Result(code, out, err)


def _checked(result: Result, arguments: Sequence[object], code: int | None) -> Result:
    assert code in {None, result.code}, f"{arguments} ended with {result.code}, not {code}:\n{result.output}"
    return result


class Commands:
    """The command line for the cluster at `bootstrap`. Without that, the commands or the environment name a cluster."""

    def __init__(self, capture: Capture, bootstrap: str | None = None) -> None:
        self._capture = capture
        self._options = () if bootstrap is None else ("-b", bootstrap)
        self._started: list[subprocess.Popen[str]] = []

    def run(self, *arguments: object, code: int | None = 0) -> Result:
        """Run a command in this process."""
        return run_command(self._capture, *arguments, *self._options, code=code)

    def text(self, *arguments: object, code: int = 0) -> str:
        """Run a command. Return its standard output, followed by its standard error if it is to fail."""
        result = self.run(*arguments, code=code)
        return result.out if code == 0 else result.output

    def __call__(self, *arguments: object, code: int = 0) -> Any:
        """Run a command with `--format json`, and return the document. If it is to fail, it may print nothing else."""
        return json.loads(self.text(*arguments, "--format", "json", code=code))

    def refusal(self, *arguments: object, code: int = 1) -> str:
        """Run a command that must fail. Return the message of its error."""
        return self.run(*arguments, "--format", "json", code=code).json["error"]["message"]

    def start(self, *arguments: object) -> subprocess.Popen[str]:
        """Start a command as a process, for the test to read or signal. The test's fixture must call `end`."""
        command = command_line(*arguments, *self._options)
        self._started.append(subprocess.Popen(command, text=True, stdin=DEVNULL, stdout=PIPE, stderr=PIPE))
        return self._started[-1]

    def end(self) -> None:
        """Kill the processes of `start` that still run, as after a test that failed."""
        for process in self._started:
            if process.poll() is None:
                process.kill()
            with process:  # closes its pipes
                pass
