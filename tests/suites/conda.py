"""Our own tests of forks, timers and installations, whose programs run on conda-forge's Python and grpcio.

That Python lacks `os.memfd_create`, and that grpcio links gRPC and abseil as shared libraries. The nodes and the tests
themselves run on this Python. pip installs Penstock there, and must leave conda's grpcio alone.
"""

import shutil
import sys
from pathlib import Path

from tests import interpreter
from tests.suites import running
from tests.suites.applications import judge
from tests.suites.results import Result, of_pytest, with_exit_code

PACKAGES = ("python=3.14.8", "grpcio=1.80.0", "pip")
PROJECT = running.LOCK.parent
TESTS = (
    "tests/client/test_forks.py",
    "tests/client/test_installations.py",
    "tests/client/test_interrupts.py",
    "tests/celery/cluster/test_timers.py",
    "tests/celery/cluster/test_replaced_children.py",
)
TIMEOUT_S = 2_400.0
INSTALLER = "from importlib.metadata import distribution; print(distribution('grpcio').read_text('INSTALLER'))"


def run() -> list[Result]:
    """Run the tests. Raises UnavailableError."""
    python, report, log = _environment(), running.FOLDER / "conda.xml", running.FOLDER / "conda.log"
    installer = running.fetched([str(python), "-c", INSTALLER]).strip()
    kept = judge.result("keeps-grpcio", [] if installer == "conda" else [f"{installer} has replaced conda's grpcio"])
    report.unlink(missing_ok=True)
    command = [sys.executable, "-m", "pytest", "--verbose", f"--junit-xml={report}", *TESTS]
    code = running.run(command, PROJECT, log, TIMEOUT_S, {interpreter.VARIABLE: str(python)})
    return with_exit_code([kept, *(of_pytest(report.read_text()) if report.exists() else [])], code)


def _environment() -> Path:
    """Make the environment, unless it is newer than the requirements, and return its Python."""
    folder = running.FOLDER / "conda"
    done, python, pins = folder / "complete", folder / "bin" / "python", folder / "constraints.txt"
    sources = Path(__file__), running.LOCK, PROJECT / "pyproject.toml"
    if not done.exists() or any(done.stat().st_mtime < source.stat().st_mtime for source in sources):
        shutil.rmtree(folder, ignore_errors=True)
        running.fetched(
            ["micromamba", "create", "--yes", "--quiet", f"--prefix={folder}", "-c", "conda-forge", *PACKAGES]
        )
        lines = running.LOCK.read_text().splitlines(keepends=True)
        pins.write_text("".join(line for line in lines if not line.startswith("grpcio")))
        pip = [str(python), "-m", "pip", "install", "--quiet", f"--constraint={pins}"]
        running.fetched([*pip, f"--editable={PROJECT}[celery]", "psutil"])
        done.touch()
    return python
