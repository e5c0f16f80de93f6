"""Builds and runs the clients that are written in Go. Their side of the exchange is in `go_harness`.

Go keeps downloaded modules in its own cache, and rebuilds only what has changed.
"""

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.result import Load
from benchmarks.system import UnavailableError
from penstock.cli.bench.histogram import LatencyHistogram

GO_VERSION = "1.27"
"""The oldest version that the programs' go.mod accept."""
HERE = Path(__file__).parent
CACHE = HERE / ".cache"
BUILD_TIMEOUT_S = 600


class ClientError(Exception):
    """A Go program failed; the message is its error output."""


@dataclass(frozen=True, slots=True)
class Program:
    """A client in Go."""

    what: str
    """Its name in messages."""
    source: Path
    built: Path

    def build(self) -> None:
        """Raises UnavailableError with reason and remedy."""
        go(["build", "-buildvcs=false", "-o", str(self.built), "."], self.source, self.built, self.what)

    def drive(self, bootstrap: str, workload: dict[str, Any]) -> Load:
        """Run the workload. Raises ClientError, and UnavailableError if the program is not built."""
        return load_of(run(self.built, [bootstrap], workload))


PUBLISH_CLIENT = Program("the client for single calls of Publish", HERE / "publish_client", CACHE / "publish_client")
TAKE_CLIENT = Program("the client for calls of Take", HERE / "take_client", CACHE / "take_client")
KEY_CLIENT = Program("the client for calls by key", HERE / "key_client", CACHE / "key_client")
KAFKA_CLIENT = Program("the client with franz-go", HERE / "peers" / "kafka_client", CACHE / "kafka_client")


def go(arguments: Sequence[str], folder: Path, built: Path, what: str) -> None:
    """Run a command of Go in `folder` that makes the file `built`. Raises UnavailableError with reason and remedy."""
    found = shutil.which("go")
    if found is None:
        remedy = f"install Go {GO_VERSION} or newer (go.dev/dl) and put it on PATH"
        raise UnavailableError(f"{what} is built with Go, which is missing: {remedy}")
    built.parent.mkdir(parents=True, exist_ok=True)
    command = [found, *arguments]
    environment = {**os.environ, "GOBIN": str(built.parent), "GOWORK": "off", "GOFLAGS": ""}
    try:
        subprocess.run(  # noqa: S603 - Go, with arguments from here
            command, cwd=folder, env=environment, check=True, capture_output=True, text=True, timeout=BUILD_TIMEOUT_S
        )
    except subprocess.TimeoutExpired as error:
        raise UnavailableError(f"{what} was not built within {BUILD_TIMEOUT_S} s: is a Go proxy reachable?") from error
    except subprocess.CalledProcessError as error:
        remedy = f"Go {GO_VERSION} or newer and a Go proxy (GOPROXY) are needed"
        raise UnavailableError(f"{what} was not built; {remedy}. Go said: {error.stderr.strip()}") from error


def load_of(printed: str) -> Load:
    """Read what a program has printed. Its latencies are exact microseconds, which become buckets."""
    content = json.loads(printed)
    return Load.from_json({**content, "latency": LatencyHistogram(map(tuple, content["latency"])).to_json()})


def run(program: Path, arguments: Sequence[str], workload: dict[str, Any]) -> str:
    """Run a program and return its output. It also ends if this process does: its input closes."""
    if not program.exists():
        raise UnavailableError(f"{program.name} is not built: `python -m benchmarks run` prepares it")
    pipe, command = subprocess.PIPE, [str(program), *arguments]
    # Unbuffered: otherwise closing the pipe raises an error if the program failed before it read its input.
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, bufsize=0) as process:  # noqa: S603 - built here
        try:
            printed, said = _talk(process, json.dumps(workload).encode() + b"\n")
        except BaseException:
            process.kill()
            raise
    if process.returncode:
        raise ClientError(said.decode().strip() or f"exit code {process.returncode}")
    return printed.decode()


def _talk(process: subprocess.Popen[bytes], line: bytes) -> tuple[bytes, bytes]:
    """Write the line and keep the input open until the program ends. Return its output and error output."""
    if process.stdin is None or process.stdout is None or process.stderr is None:
        raise ClientError("the program has no pipes")
    with contextlib.suppress(BrokenPipeError):  # the program has failed and reports why
        while line:  # an unbuffered write may take only a part
            line = line[process.stdin.write(line) :]
    # Errors are a single line, which fits into the pipe while the output is read.
    printed, said = process.stdout.read(), process.stderr.read()
    process.wait()
    return printed, said
