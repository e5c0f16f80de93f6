"""The integration tests that kombu has for all its transports, on three nodes."""

from tests.refusing import REFUSING
from tests.suites import running
from tests.suites.celery_transport.preparing import prepare
from tests.suites.results import Result

CASES = "kombu_cases.py"


def run() -> list[Result]:
    """Run the tests. Raises UnavailableError."""
    python, folder = prepare("kombu", CASES)
    with running.cluster(nodes=3) as cluster:
        settings = {"LIVE_ADDRESS": cluster.bootstrap.partition(",")[0], "DEAD_ADDRESS": REFUSING}
        return running.pytest("kombu", python, folder, [CASES, "--verbose"], settings)
