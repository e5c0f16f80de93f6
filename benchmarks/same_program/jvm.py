"""The JVM that runs all programs in Java, one after the other (Programs.java).

A new JVM would spend a short turn on compiling the client, which hides the difference between the servers.
"""

import subprocess
import threading
from pathlib import Path

from benchmarks.common.procfs import usage
from benchmarks.peers.kafka import config, jars
from benchmarks.peers.kafka.brokers import tethered
from benchmarks.same_program.work import TIMEOUT_S, TurnError
from benchmarks.system import UnavailableError

HERE = Path(__file__).parent
POM = HERE / "programs.xml"
SOURCE = HERE / "Programs.java"
OPTIONS = ("-Xmx512M", *config.PERFORMANCE)
"""Those of kafka-producer-perf-test.sh."""
_FAILED = "#failed "


def prepare() -> None:
    """Find Java with its compiler, and download the jars. Raises UnavailableError."""
    if not jars.has_compiler():
        raise UnavailableError(f"the programs in Java need a JDK (Debian: openjdk-{jars.OLDEST_JAVA}-jdk-headless)")
    jars.fetch(pom=POM)


class Jvm:
    """It starts with the first program, and again after one has failed. Call `close` at the end."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._process: subprocess.Popen[str] | None = None

    def run(self, program: str, *arguments: object) -> list[str]:
        """Run a program, and return the lines of its output. Raises TurnError."""
        process = self._process = self._process or self._start()
        watchdog = threading.Timer(2 * TIMEOUT_S, process.kill)
        watchdog.start()
        lines: list[str] = []
        reason = f"it did not end within {2 * TIMEOUT_S:g} s, or the JVM ended"
        try:
            print(program, *arguments, sep="\t", file=process.stdin, flush=True)
            for line in process.stdout or ():
                if line == "#done\n":
                    return lines
                if line.startswith(_FAILED):
                    reason = line.removeprefix(_FAILED).strip()
                    break
                lines.append(line.strip())
        except BrokenPipeError:
            pass
        finally:
            watchdog.cancel()
        self.close()  # a tool that fails leaves its clients running
        raise TurnError(f"{program} failed: {reason}")

    def cpu_s(self) -> float:
        """Return the CPU time of the present JVM so far."""
        return usage(self._process.pid).cpu_s if self._process else 0.0

    def close(self) -> None:
        """End the JVM."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.communicate()

    def _start(self) -> subprocess.Popen[str]:
        log4j = HERE / "log4j2.properties"
        options = (*OPTIONS, f"-Djava.io.tmpdir={self._folder}", "-Duser.language=en", "-Duser.country=US")
        state = str(self._folder / "streams")
        command = config.java_command(jars.java(), jars.fetch(pom=POM), log4j, str(SOURCE), [state], options)
        pipe = subprocess.PIPE
        return subprocess.Popen(  # noqa: S603  Java of this machine, no shell
            tethered(command), stdin=pipe, stdout=pipe, text=True, start_new_session=True
        )
