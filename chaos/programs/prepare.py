"""Builds the chaos suite's Java and Go programs with Kafka's clients: fetches their dependencies and compiles, once.

The results are kept in the user's cache folder, under a hash of the sources.
"""

import functools
import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from importlib.util import find_spec
from pathlib import Path

HERE = Path(__file__).parent
TIMEOUT_S = 900.0
SHOWN_CHARACTERS = 2_000
JVM = ("-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
"""JVM options that suit many small programs on one machine."""
_COMMANDS = {"java": ("java", "javac", "mvn"), "franz-go": ("go",)}
_PACKAGES = {"librdkafka": "confluent_kafka", "aiokafka": "aiokafka"}


class ProgramError(Exception):
    """A program could not be made ready; the message says why."""


def missing(client: str) -> str | None:
    """Say what a client's program needs and this machine lacks, or return None. Packages to fetch do not count."""
    package = _PACKAGES.get(client)
    if package is not None:
        return None if find_spec(package) else f"it needs the Python package {package.replace('_', '-')}"
    absent = [command for command in _COMMANDS[client] if shutil.which(command) is None]
    return f"it needs the command {absent[0]}" if absent else None


@functools.cache
def command(client: str) -> tuple[str, ...]:
    """Return the command that runs a client's program, or () for one that a member's own process can run.

    The first call may take minutes. Raises ProgramError.
    """
    if client in _PACKAGES:
        return ()
    if client == "franz-go":
        return (str(_built("go", _build_go) / "program"),)
    folder = _built("java", _build_java)
    return ("java", *JVM, "-cp", f"{folder}/classes:{folder}/jars/*", "KafkaProgram")


def _built(language: str, build: Callable[[Path, Path], None]) -> Path:
    """Return the folder with what was built of these sources. Several processes may build at the same time."""
    sources = HERE / language
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in sorted(sources.iterdir()))).hexdigest()[:16]
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "penstock"
    folder = cache / f"chaos-{language}-{digest}"
    if folder.is_dir():
        return folder
    cache.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache) as part:
        target = Path(part) / "made"
        target.mkdir()
        build(sources, target)
        try:
            target.rename(folder)
        except OSError:
            if not folder.is_dir():  # another process was first
                raise
    return folder


def _build_go(sources: Path, target: Path) -> None:
    _run(["go", "build", "-C", str(sources), "-o", str(target / "program"), "."])


def _build_java(sources: Path, target: Path) -> None:
    goal = ["dependency:copy-dependencies", "-DincludeScope=runtime", f"-DoutputDirectory={target / 'jars'}"]
    _run(["mvn", "--batch-mode", "--quiet", "--file", str(sources / "pom.xml"), *goal])
    paths = ["-cp", f"{target}/jars/*", "-d", str(target / "classes")]
    _run(["javac", "--release", "25", *paths, str(sources / "KafkaProgram.java")])


def _run(arguments: Sequence[str]) -> None:
    try:
        result = subprocess.run(  # noqa: S603  fixed commands, no shell
            arguments, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ProgramError(f"{arguments[0]} did not run: {error}") from error
    if result.returncode != 0:
        raise ProgramError(f"{' '.join(arguments)} failed:\n{result.stdout[-SHOWN_CHARACTERS:]}")
