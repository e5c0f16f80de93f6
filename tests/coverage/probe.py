"""Measures this process with coverage.py, and appends each new arc to a journal, where it survives kill -9.

An arc is a step from one line to another. All processes of one test file share a journal, whose lines are `MODULE FROM
TO`. coverage.py itself saves only when a process ends in order, and saving from a thread would lose the arcs that come
meanwhile. So this module reads the collector's private sets, and pyproject.toml pins the version.

It measures with sys.monitoring, so an arc is written when it is first taken.

`install` copies this file into the environment, so it imports nothing from the tests.
"""

import functools
import marshal
import os
from collections.abc import Callable
from contextlib import suppress
from os import close, stat, write
from os import open as open_file  # tests replace these in `os`

JOURNAL = "PENSTOCK_COVERAGE_JOURNAL"
"""The variable that names the journal, which must exist. Without it, nothing is measured."""
CHECKOUT = "PENSTOCK_COVERAGE_CHECKOUT"
"""The variable that names the checkout. Code elsewhere, such as an unpacked release, is not measured."""
FOLDERS = (
    *("storage", "raft", "node", "client", "backup", "mirror", "cli", "proto/penstock", "penstock", "testing", "chaos"),
    *("benchmarks", "deploy", "examples", "docs/site"),
)
"""What is measured. coverage.py resolves the links in penstock/, so each file has one name."""
GENERATED = ("*_pb2.py", "*_pb2_grpc.py", "node/kafka/messages/*")
CACHE = "build/coverage/cache"


class _Journal:
    """Appends to the file. It is opened each time, since programs count and close their descriptors."""

    def __init__(self, path: str, checkout: str) -> None:
        self._path, self._prefix = path, f"{checkout}/"
        self._unwritten: list[bytes] = []

    def add(self, file: str, arcs: list[tuple[int, int]]) -> None:
        """Write the arcs. If the process has no descriptor left, they are written with the next ones."""
        module = file.removeprefix(self._prefix)
        self._unwritten.append("".join([f"{module} {start} {end}\n" for start, end in arcs]).encode())
        try:
            descriptor = open_file(self._path, os.O_WRONLY | os.O_APPEND)
        except OSError:
            return
        try:
            while self._unwritten:
                write(descriptor, self._unwritten.pop())
        except OSError, IndexError:  # the latter: another thread has taken the last one
            return
        finally:
            close(descriptor)


class _WrittenArcs(set[tuple[int, int]]):
    """The arcs of a file, each of which is written when it is added."""

    def __init__(self, journal: _Journal, file: str) -> None:
        self._journal, self._file = journal, file

    def add(self, arc: tuple[int, int]) -> None:
        if arc not in self:
            super().add(arc)
            self._journal.add(self._file, [arc])


class _WrittenFiles(dict[str, _WrittenArcs]):
    """The data of a tracer. Each empty set that the tracer puts here becomes one that writes."""

    def __init__(self, journal: _Journal) -> None:
        self._journal = journal

    def __setitem__(self, file: str, _: object) -> None:
        super().__setitem__(file, _WrittenArcs(self._journal, file))


def _kept_in(folder: str, compute: Callable[[str], dict[int, int]]) -> Callable[[str], dict[int, int]]:
    """Keep on disk where the statements of each module begin. Otherwise each node would tokenize its modules again."""

    @functools.cache
    def first_lines(file: str) -> dict[int, int]:
        try:
            status = stat(file)
            path = f"{folder}/{status.st_ino}-{status.st_mtime_ns}"
            with suppress(FileNotFoundError, EOFError), open(path, "rb") as kept:  # EOFError: it is being written
                return marshal.loads(kept.read())
            if found := compute(file):  # it is empty after an error too
                with open(path, "wb") as kept:
                    kept.write(marshal.dumps(found))
        except OSError:
            return compute(file)
        return found

    return first_lines


def start() -> None:
    """Begin to measure, unless this process is being measured."""
    import coverage  # noqa: PLC0415  `install` and the constants do not need it

    if coverage.Coverage.current() is not None:
        return
    checkout = os.environ[CHECKOUT]
    journal = _Journal(os.environ[JOURNAL], checkout)
    measurement = coverage.Coverage(
        data_file=None,
        config_file=False,
        branch=True,
        include=[f"{checkout}/{folder}/*" for folder in FOLDERS],
        omit=[f"*/{pattern}" for pattern in GENERATED],
    )
    measurement.set_option("run:core", "sysmon")
    measurement.set_option("run:disable_warnings", ["trace-changed"])  # some tests have tracers of their own
    measurement.start()
    collector = measurement._collector
    (tracer,) = collector.tracers
    tracer.data = collector.data = _WrittenFiles(journal)
    tracer.get_multiline_map = _kept_in(f"{checkout}/{CACHE}", tracer.get_multiline_map)
    # The tracer joins each line that runs for the first time to the previous such line of its function, whatever
    # ran between them. Such an arc could pass for a branch, or for something that only one test file reaches.
    coverage.sysmon.CodeInfo.last_line = property(lambda _: None, lambda *_: None)


def install(site_packages: str) -> None:
    """Let each Python of an environment call `start` when it begins, if it has the variable JOURNAL."""
    with open(__file__) as source, open(f"{site_packages}/_penstock_coverage.py", "w") as copy:
        copy.write(source.read())
    with open(f"{site_packages}/_penstock_coverage.pth", "w") as hook:
        hook.write(f"import os; {JOURNAL!r} in os.environ and __import__('_penstock_coverage').start()\n")
