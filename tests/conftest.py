"""Settings for all tests."""

import fcntl
import gc
import os
import signal
from collections.abc import Generator
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

from penstock import _system, raft  # noqa: F401 - raft must see `socket` before a test imports pysyncobj
from tests.refusing import REFUSING

pytest_plugins = ["tests.sharing", "tests.garbage", "tests.nodes", "tests.selection", "tests.skips"]

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A job that a script starts in the background ignores SIGINT, and so would every program that the tests interrupt.
    signal.signal(signal.SIGINT, signal.default_int_handler)

_system.raise_open_files_limit()  # reserved ports alone nearly use up that of macOS

os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # its news of servers that tests stop are noise

# The tests' own calls to servers on this machine use no HTTP proxy. Nodes always have one, which is dead: tests.nodes.
os.environ.pop("no_grpc_proxy", None)
os.environ["no_proxy"] = "localhost,127.0.0.1,::1"

# A command that is given no address asks nobody, and never a cluster that happens to run on this machine.
os.environ["PENSTOCK_BOOTSTRAP"] = REFUSING

# The examples are the same each time, as all else here. The nightly run draws others: make test-properties.
# Where the process is not scheduled for a second, neither example nor strategy is slow.
settings.register_profile("penstock", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("explore", settings.get_profile("penstock"), derandomize=False)
settings.register_profile("nightly", settings.get_profile("explore"), max_examples=1_000)
settings.register_profile("fuzz", settings.get_profile("explore"), max_examples=10_000)
settings.load_profile("penstock")

# Hypothesis also draws constants that it finds in the modules imported so far: other tests would choose the examples.
_constants_of_modules = providers._get_local_constants
providers._get_local_constants = lambda: Constants() if settings.default.derandomize else _constants_of_modules()


class TimedOutError(pytest.fail.Exception, SystemExit):
    """A test's timeout. asyncio keeps other exceptions that are raised inside a task, and the test would go on."""


AGAIN_S = 60


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(settings: Any) -> Generator[None, object, object]:
    """Let the timeout end tests on an event loop too, and come again should it get lost elsewhere."""
    result = yield
    if settings.method == "signal":
        fail: Any = signal.getsignal(signal.SIGALRM)

        def end(number: int, frame: object) -> None:
            try:
                fail(number, frame)
            except pytest.fail.Exception as failure:
                raise TimedOutError(str(failure)) from None

        signal.signal(signal.SIGALRM, end)
        signal.setitimer(signal.ITIMER_REAL, settings.timeout, AGAIN_S)
    return result


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep what is imported and collected from the garbage collector, which would walk through it again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Let one process at a time import a file of tests: the others then find its bytecode, and need not compile."""
    if not (isinstance(collector, pytest.Module) and hasattr(collector.config, "workerinput")):
        return (yield)
    with collector.path.open("rb") as file:
        with suppress(OSError):  # a file system without locks
            fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)
