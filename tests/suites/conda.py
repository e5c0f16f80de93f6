"""The client of 0.22 on conda-forge's Python and grpcio, with that release's tests of forks, timers and installations.

conda-forge has no grpcio for Python 3.15, so its users keep that client. Its Python lacks `os.memfd_create`, and its
grpcio links gRPC and abseil as shared libraries. pip installs the client there, and must leave conda's grpcio alone.
The tests run on this Python, and start their programs on that one. Where they need nodes, those are today's.
"""

import shutil
import sys
from pathlib import Path

from tests.suites import running
from tests.suites.applications import judge
from tests.suites.released_client import COMMIT, ROOT
from tests.suites.results import Result, of_pytest, with_exit_code

PACKAGES = ("python=3.14.8", "grpcio=1.80.0", "pip")
HOME = running.FOLDER / "conda"
SOURCES = HOME / "penstock"
"""The sources of 0.22, with their tests."""
TESTS = (
    "tests/client/test_forks.py",
    "tests/client/test_installations.py",
    "tests/client/test_interrupts.py",
    "tests/cluster/celery/test_timers.py",
    "tests/cluster/celery/test_replaced_children.py",
)
PLUGIN = Path(__file__).with_name("conda_plugin.py")
TIMEOUT_S = 2_400.0
INSTALLER = "from importlib.metadata import distribution; print(distribution('grpcio').read_text('INSTALLER'))"


def run() -> list[Result]:
    """Run the tests. Raises UnavailableError."""
    python, report, log = _environment(), running.FOLDER / "conda.xml", running.FOLDER / "conda.log"
    installer = running.fetched([str(python), "-c", INSTALLER]).strip()
    kept = judge.result("keeps-grpcio", [] if installer == "conda" else [f"{installer} has replaced conda's grpcio"])
    report.unlink(missing_ok=True)
    shutil.copy(PLUGIN, SOURCES)
    command = [sys.executable, "-m", "pytest", "-p", PLUGIN.stem, "--verbose", f"--junit-xml={report}", *TESTS]
    variables = {"PYTHONPATH": str(SOURCES), "PENSTOCK_TEST_PYTHON": str(python), "PENSTOCK_TEST_NODES": str(ROOT)}
    code = running.run(command, SOURCES, log, TIMEOUT_S, variables)
    return with_exit_code([kept, *(of_pytest(report.read_text()) if report.exists() else [])], code)


def _environment() -> Path:
    """Make the environment and unpack the sources, unless they are newer than this file. Return its Python."""
    prefix, done, pins = HOME / "environment", HOME / "complete", HOME / "constraints.txt"
    python = prefix / "bin" / "python"
    if not done.exists() or done.stat().st_mtime < Path(__file__).stat().st_mtime:
        shutil.rmtree(HOME, ignore_errors=True)
        SOURCES.mkdir(parents=True)
        running.fetched(["git", "archive", f"--output={HOME}/penstock.tar", COMMIT], ROOT)
        running.fetched(["tar", "--extract", f"--file={HOME}/penstock.tar"], SOURCES)
        running.fetched(
            ["micromamba", "create", "--yes", "--quiet", f"--prefix={prefix}", "-c", "conda-forge", *PACKAGES]
        )
        lines = (SOURCES / running.LOCK.name).read_text().splitlines(keepends=True)
        pins.write_text("".join(line for line in lines if not line.startswith("grpcio")))
        pip = [str(python), "-m", "pip", "install", "--quiet", f"--constraint={pins}"]
        running.fetched([*pip, f"--editable={SOURCES}[celery]", "psutil"])
        done.touch()
    return python
