"""Runs commands for the rows, and makes their input. Each writes its output to a file, whose path is returned."""

import io
import subprocess
import sys
from collections.abc import Callable, Collection, Iterable
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

from benchmarks.features.checks import WAIT_S, NotDoneError, expect
from benchmarks.features.site import Site
from penstock import cli

PENSTOCK = (sys.executable, "-m", "penstock")
KCAT = "kcat"
TO_END = ("--from-beginning", "--exit-at-end")
_SHOWN = 500
"""Characters of a failed command's messages."""


def penstock(site: Site, *words: object, codes: Collection[int] = (0,)) -> Path:
    """Run a command of `penstock` against the cluster, in this process: the start of Python has rows of its own."""
    return offline(site, *words, "-b", site.address, "--timeout", int(WAIT_S), codes=codes)


def offline(site: Site, *words: object, codes: Collection[int] = (0,)) -> Path:
    """Run a command of `penstock` in this process, without the cluster's address. Raises NotDoneError."""
    output = site.path("output")
    with output.open("w", encoding="utf-8") as file, redirect_stdout(file), redirect_stderr(io.StringIO()) as said:
        code = cli.run([str(word) for word in words])
    if code not in codes:
        raise NotDoneError(f"penstock {words[0]} has exited with {code}: {said.getvalue()[-_SHOWN:]}")
    return output


def program(site: Site, *words: object, given: bytes = b"") -> Path:
    """Run a program with this standard input. Raises NotDoneError."""
    output, command = site.path("output"), [str(word) for word in words]
    with output.open("wb") as file:
        ran = subprocess.run(command, input=given, stdout=file, stderr=subprocess.PIPE, timeout=WAIT_S, check=False)  # noqa: S603 - the rows' own
    if ran.returncode:
        said = (ran.stderr or output.read_bytes()).decode(errors="replace")[-_SHOWN:]
        raise NotDoneError(f"{command[0]} has exited with {ran.returncode}: {said}")
    return output


def kcat(site: Site, *words: object, given: bytes = b"") -> Path:
    """Run kcat against the cluster."""
    return program(site, KCAT, "-b", site.address, "-q", *words, given=given)


def expect_lines(output: Path, n: int) -> None:
    """Raise NotDoneError unless a file has so many lines."""
    expect("lines of output", output.read_bytes().count(b"\n"), n)


def lines_file(site: Site, name: str, n: int, lines: Callable[[], Iterable[bytes]]) -> Path:
    """Return a file with these lines, which is written once for each name and size."""

    def write() -> Path:
        path = site.path(name)
        path.write_bytes(b"\n".join(lines()) + b"\n")
        return path

    return site.shared(("file", name, n), write)
