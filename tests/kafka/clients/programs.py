"""The test programs in other languages, made ready once a module."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from benchmarks.peers.kafka import jars
from benchmarks.system import UnavailableError
from tests import waiting

HERE = Path(__file__).parent
CACHE = Path.home() / ".cache" / "penstock"
RUN_TIMEOUT_S = 120.0
FETCH_TIMEOUT_S = 600.0
FETCHES = pytest.mark.timeout(FETCH_TIMEOUT_S + 300)
"""For tests that may be the first to need packages. A registry that is too slow skips them, and fails none."""
WAIT_TIMEOUT_S = 120.0
LOG_TAIL = 20_000
"""Characters of a program's log that a failed test shows."""


def run(command: list[str], timeout_s: float = RUN_TIMEOUT_S, **environment: str) -> str:
    """Return what a command printed. If it fails or takes too long, the test fails with the end of its output."""
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as log:
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=log, env=os.environ | environment
        ) as process:
            try:
                end = f"ended with {process.wait(timeout_s)}"
            except subprocess.TimeoutExpired:
                end = f"ran for more than {timeout_s} s"
                process.kill()
        printed, logged = (file.seek(0) or file.read() for file in (output, log))
    assert end == "ended with 0", f"{command} {end}\n{printed[-2000:]}\n{logged[-LOG_TAIL:]}"
    return printed


until = partial(waiting.wait_until, timeout_s=WAIT_TIMEOUT_S, every_s=0.2)


@contextmanager
def running(command: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command beside the test, and kill it at the end. After a failure its log is printed."""
    with log.open("ab") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        yield process
    except BaseException:
        print(log.read_text()[-8000:])
        raise
    finally:
        process.kill()
        process.wait()


def fetched(command: list[str], folder: Path) -> None:
    """Fetch packages from a registry. Skips the test where the tool is missing or the registry is out of reach."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"there is no {command[0]} command")
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=FETCH_TIMEOUT_S, check=False,
            cwd=folder,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        pytest.skip(f"{' '.join(command)} took too long")
    if done.returncode:
        pytest.skip(f"{' '.join(command)}: {done.stderr[-500:]}")


def go_program(name: str, folder: Path) -> list[str]:
    """Build a program of the Go module beside this file, and return the command that runs it."""
    fetched(["go", "mod", "download"], HERE / "go")
    run(["go", "build", "-C", str(HERE / "go"), "-o", str(folder / name), f"./{name}"], FETCH_TIMEOUT_S)
    return [str(folder / name)]


def node_program(folder: Path) -> list[str]:
    """Install what client.js needs beside a copy of it, and return the command that runs it."""
    shutil.copytree(HERE / "js", folder, dirs_exist_ok=True)
    fetched(["npm", "install", "--no-package-lock", "--no-audit", "--no-fund"], folder)
    return ["node", str(folder / "client.js")]


def java() -> list[str]:
    """Return the command that runs a class of Kafka's programs. Their jars, 126 MB, are fetched once and kept."""
    try:
        folder = jars.fetch(CACHE, HERE / "kafka-programs.xml")
        return [jars.java(), "-Xmx256m", "-cp", f"{folder}/*"]
    except UnavailableError as error:
        pytest.skip(str(error))


def settings(path: Path, **values: object) -> str:
    """Write a file of settings, in whose names an underscore stands for a dot."""
    path.write_text("".join(f"{name.replace('_', '.')}={value}\n" for name, value in values.items()))
    return str(path)
