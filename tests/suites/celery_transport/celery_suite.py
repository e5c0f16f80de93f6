"""Celery's integration tests of a broker, with their prefork worker. Redis stores the results.

They expect one worker and one queue, so each part that runs side by side has a node and a Redis of its own.
"""

from contextlib import ExitStack

from benchmarks.peers.redis_server import HOST, NoRedisError, find_program, redis_server
from tests.suites import running
from tests.suites.celery_transport.preparing import prepare
from tests.suites.results import Outcome, Result

PARTS = 3
CHOSEN = (
    "test_beat.py",
    "test_canvas.py",
    "test_group_chains.py",
    "test_inspect.py",
    "test_loader.py",
    "test_security.py",
    "test_tasks.py",
    "test_worker.py::test_concurrency_auto_sizes_prefork_pool",
    "test_worker.py::test_pidbox_reset_after_repeated_control_errors",
)
"""The others test result backends, Redis as a broker, or no broker at all. Some of them call fixed addresses."""
OPTIONS = (
    *(f"t/integration/{one}" for one in CHOSEN),
    "--deselect=t/integration/test_inspect.py::test_Inspect::test_report_with_multiserver_result_backend",  # likewise
    "--override-ini=python_classes=test_*",
    "--verbose",
    *("-p", "celery.contrib.pytest", "-p", "celery_plugin"),
)
OVERRIDING = ("CELERY_BROKER_URL", "CELERY_BROKER_READ_URL", "CELERY_BROKER_WRITE_URL", "CELERY_RESULT_BACKEND")
"""Celery prefers these variables to all settings, and the tests purge the queue that they find."""


def run() -> list[Result]:
    """Run the tests. Raises UnavailableError."""
    try:
        find_program()
    except NoRedisError as error:
        raise running.UnavailableError(str(error)) from error
    python, folder = prepare("celery", "celery_plugin.py", "celery_settings.py")
    with ExitStack() as stack:
        parts = {}
        for part in range(1, PARTS + 1):
            name, options = f"celery-{part}", [*OPTIONS, f"--part={part}/{PARTS}"]
            settings = _start_servers(stack, name)
            parts[name] = stack.enter_context(running.started_pytest(name, python, folder, options, settings))
        return [result for name, results in parts.items() for result in results() or [_unfinished(name)]]


def _unfinished(name: str) -> Result:
    return Result(name, Outcome.FAILED, f"it did not finish: see {name}.log")


def _start_servers(servers: ExitStack, name: str) -> dict[str, str]:
    """Return the variables that lead the tests to them."""
    cluster = servers.enter_context(running.cluster(nodes=1, name=name))
    redis = servers.enter_context(redis_server(cluster.home))
    return {
        "TEST_BROKER": f"penstock://{cluster.bootstrap}",
        "TEST_BACKEND": redis.url,
        "REDIS_HOST": HOST,
        "REDIS_PORT": str(redis.port),
        "CELERY_CONFIG_MODULE": "celery_settings",
        "WORKER_LOGLEVEL": "INFO",  # some tests read the log
    } | dict.fromkeys(OVERRIDING, "")
