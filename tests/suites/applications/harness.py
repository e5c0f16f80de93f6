"""What the suites of all applications need: their programs, waits, and a load that goes on while a node is killed.

Owns build/suites/SUITE, with the settings and logs of the last run. Each program ends with the harness that started it.
"""

import hashlib
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil

from benchmarks.peers.kafka import config, jars
from benchmarks.peers.kafka.brokers import tethered
from benchmarks.system import UnavailableError
from penstock.client import blocking
from penstock.client.local import security
from penstock.client.local.cluster import DevCluster
from tests.suites import running
from tests.suites.applications import judge
from tests.suites.results import Result

HERE = Path(__file__).parent
JVM = ("-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData")
COPY_JARS = (
    "mvn", "--batch-mode", "--quiet", "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies",
    "-DincludeScope=runtime",
)  # fmt: skip
WAIT_TIMEOUT_S = 240.0
"""Generous: on a busy machine, an application in Java takes a minute to start."""
STOP_TIMEOUT_S = 60.0
POLL_S = 0.1
RECORDS_PER_POLL = 6
PHASE_RECORDS = 600
"""So many records pass before a fault, and so many after it, at least."""
SHOWN_LOG_LINES = 8
SHOWN_LOG_CHARACTERS = 300


class StalledError(Exception):
    """What a suite waited for has not happened."""

    def __init__(self, test: str, complaints: Sequence[str]) -> None:
        super().__init__(test)
        self.result = judge.result(test, complaints)


class Program:
    """A process whose output goes to a log."""

    def __init__(self, command: Sequence[str], log: Path, end: signal.Signals, **options: Any) -> None:
        """`end` ends it at once, with its children. `options` are those of Popen."""
        self.log = log
        self._end = end
        with log.open("ab") as output:
            options = {"stdin": subprocess.DEVNULL, "cwd": log.parent, **options}
            self.process = subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True, **options)

    def stop(self, how: signal.Signals | None = None) -> None:
        """Send a signal and wait for the end. SIGKILL follows if that takes too long."""
        self.process.send_signal(how or self._end)
        try:
            self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def kill_descendants(self) -> None:
        """Kill the program and all that it has started, also in other sessions."""
        with suppress(psutil.NoSuchProcess):
            for process in psutil.Process(self.process.pid).children(recursive=True):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def last_words(self) -> list[str]:
        """Return the end of the log, without the frames of Java's stack traces."""
        lines = [line for line in self.log.read_text(errors="replace").splitlines() if not line.startswith("\t")]
        return [line[:SHOWN_LOG_CHARACTERS] for line in lines[-SHOWN_LOG_LINES:]]


class Harness(ExitStack):
    """The folder, programs and results of one suite. A wait fails as soon as a program ends by itself."""

    def __init__(self, suite: str | Path) -> None:
        """`suite`: its name, or the absolute path of another folder."""
        super().__init__()
        self.folder = running.FOLDER / suite
        self.results: list[Result] = []
        self._programs: list[Program] = []
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True)

    def start(self, name: str, command: Sequence[str], **options: Any) -> Program:
        """Start a program that has no children. On Linux it ends even if this process is killed."""
        return self.watch(Program(tethered(command), self.folder / f"{name}.log", signal.SIGKILL, **options))

    def start_java(self, name: str, libraries: Path, main: str, *arguments: object) -> Program:
        """Start a class or a source file. Its temporary files are in the folder, as a killed program leaves them."""
        jvm = (*JVM, f"-Djava.io.tmpdir={self.folder}")
        logging = HERE / "log4j2.properties"
        return self.start(name, config.java_command(jars.java(), libraries, logging, main, [*map(str, arguments)], jvm))

    def watch(self, program: Program, *, group: bool = False) -> Program:
        """Take over a program that has started. With `group`, all its descendants are killed with it."""
        self._programs.append(program)
        if group:
            self.callback(program.kill_descendants)
            return program
        self.callback(program.stop)
        return program

    def stop(self, program: Program, how: signal.Signals = signal.SIGKILL) -> None:
        """End a program on purpose."""
        self._programs.remove(program)
        program.stop(how)

    def properties(self, name: str, settings: Mapping[str, object]) -> Path:
        """Write a file of settings for Java."""
        path = self.folder / f"{name}.properties"
        path.write_text(config.properties_text({key: str(value) for key, value in settings.items()}))
        return path

    def check(self, test: str, complaints: Sequence[str]) -> None:
        """Note a result, and go on."""
        self.results.append(judge.result(test, complaints))

    def wait(self, test: str, complaints: Callable[[], Sequence[str]]) -> None:
        """Wait until there are no complaints, which passes the test. Raises StalledError."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while left := complaints():
            for program in self._programs:
                if (code := program.process.poll()) is not None:
                    raise StalledError(test, [*program.last_words(), f"ended with {code}; see {program.log}"])
            if time.monotonic() > deadline:
                raise StalledError(test, [*left, f"after {WAIT_TIMEOUT_S:.0f} s; see {self.folder}"])
            time.sleep(POLL_S)
        self.check(test, [])


def play(suite: str | Path, scenario: Callable[[Harness], None]) -> list[Result]:
    """Run a scenario until it ends or stalls, and return its results. Raises UnavailableError."""
    with Harness(suite) as harness:
        try:
            scenario(harness)
        except StalledError as error:
            harness.results.append(error.result)
    return harness.results


class Load:
    """Gives an application the records 0, 1, 2 and so on, and waits for them in its outputs."""

    def __init__(
        self, harness: Harness, write: Callable[[range], None], outputs: Mapping[str, Callable[[], Set[int]]]
    ) -> None:
        """`write` must not wait for the cluster. Each of `outputs` returns the numbers that have arrived there."""
        self.written = 0
        self._harness = harness
        self._write = write
        self._outputs = outputs

    def write(self, count: int) -> None:
        """Write the next records."""
        self._write(range(self.written, self.written + count))
        self.written += count

    def flow(self, test: str) -> None:
        """Write until all former records and PHASE_RECORDS new ones have arrived. Later ones are then on their way."""
        goal = self.written + PHASE_RECORDS

        def step() -> list[str]:
            missing = self._missing(goal)
            self.write(RECORDS_PER_POLL)
            return missing

        self._harness.wait(test, step)

    def drain(self, test: str) -> None:
        """Wait until all records have arrived."""
        self._harness.wait(test, lambda: self._missing(self.written))

    def _missing(self, count: int) -> list[str]:
        missing = {name: sorted(set(range(count)) - arrived()) for name, arrived in self._outputs.items()}
        return [line for name, numbers in missing.items() for line in judge.complaint(f"missing in {name}", numbers)]


def kill_node(cluster: DevCluster, leaders: Iterable[int]) -> None:
    """Kill one of these leaders with SIGKILL, for good: the one that coordinates most open transactions."""
    with _admin(cluster) as admin:
        coordinators = [one.coordinator for one in admin.list_transactions(min_duration_ms=0).transactions]
    cluster.kill(max(leaders, key=coordinators.count))


def kill_coordinator(cluster: DevCluster, group: str) -> None:
    """Kill the coordinator of a group with SIGKILL, for good."""
    with _admin(cluster) as admin:
        coordinator = admin.describe_group(group).coordinator
    assert coordinator is not None
    cluster.kill(coordinator)


def _admin(cluster: DevCluster) -> blocking.Admin:
    credentials = security.credentials(cluster.home) if cluster.plan.secure else None
    return blocking.Admin(cluster.bootstrap, credentials=credentials)


@contextmanager
def _required() -> Iterator[None]:
    try:
        yield
    except UnavailableError as error:
        raise running.UnavailableError(str(error)) from error


def kafka_jars(pom: Path = jars.POM) -> Path:
    """Return the folder with the jars of a part of Kafka. Raises UnavailableError, also if there is no Java."""
    with _required():
        jars.java()
        return jars.fetch(pom=pom)


def fetch_jars(pom: Path) -> Path:
    """Return the folder with the jars that a pom.xml lists. Raises UnavailableError, also if there is no Java."""
    with _required():
        jars.java()
    folder = fetched_folder(pom)
    if not folder.is_dir():
        with tempfile.TemporaryDirectory(dir=running.FOLDER) as part:
            target = Path(part) / "jars"
            running.fetched([*COPY_JARS, f"--file={pom}", f"-DoutputDirectory={target}"])
            jars.keep(target, folder)
    return folder


def fetched_folder(pinned: Path) -> Path:
    """Return the folder for what a file of pinned versions names. Other versions get another one."""
    return running.FOLDER / f"{pinned.stem}-{hashlib.sha256(pinned.read_bytes()).hexdigest()[:12]}"
