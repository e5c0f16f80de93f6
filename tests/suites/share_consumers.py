"""Our own tests with the share consumers of Java, franz-go and confluent-kafka, which take too long for CI."""

import sys
from pathlib import Path

from tests.suites import results, running
from tests.suites.results import Result

ROOT = Path(__file__).parents[2]
TESTS = "tests/kafka/shares/clients.py"


def run() -> list[Result]:
    """Run the tests. They skip themselves where Java or Go is missing."""
    report, log = running.FOLDER / "share-consumers.xml", running.FOLDER / "share-consumers.log"
    report.unlink(missing_ok=True)
    command = [sys.executable, "-m", "pytest", TESTS, f"--junit-xml={report}"]
    running.run(command, ROOT, log, running.PYTEST_TIMEOUT_S, {})
    return results.of_pytest(report.read_text()) if report.exists() else []
