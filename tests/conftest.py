"""Settings for all tests, and the choice among them.

A run of all tests takes one of the tiers (tiers.py): that of `make test`, or `--long`, or `--quick`. Where tests are
selected, by path, -k, -m or --last-failed, all of them run but those marked `long`. If only such are selected, they run
too: no command silently runs nothing.
"""

import fcntl
import gc
import os
import signal
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

from penstock import _system
from tests import scheduling, tiers
from tests.refusing import REFUSING
from tests.systems import needs

pytest_plugins = ["tests.garbage", "tests.nodes"]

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

# The same examples each time, as all else here; others: pytest --hypothesis-profile explore. Where the process is not
# scheduled for a second, neither example nor strategy is slow.
settings.register_profile("penstock", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("explore", settings.get_profile("penstock"), derandomize=False)
settings.register_profile("nightly", settings.get_profile("explore"), max_examples=1_000)
settings.register_profile("fuzz", settings.get_profile("explore"), max_examples=10_000)
settings.load_profile("penstock")

# Hypothesis also draws constants that it finds in the modules imported so far: other tests would choose the examples.
_constants_of_modules = providers._get_local_constants
providers._get_local_constants = lambda: Constants() if settings.default.derandomize else _constants_of_modules()


TESTS = Path(__file__).parent


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add --long, --quick and --no-searches."""
    parser.addoption("--no-searches", action="store_true", help="with --long: leave out tiers.SEARCHES (.ci/run)")
    parser.addoption("--long", action="store_true", help="run the long tests, and only those (make test-long)")
    parser.addoption("--quick", action="store_true", help="run only a few tests of each layer (make test-quick)")


def pytest_configure(config: pytest.Config) -> None:
    """Refuse two tiers at once, and lower the priority of the process that only computes."""
    if config.option.long and config.option.quick:
        raise pytest.UsageError("use either --long or --quick")
    if config.option.long and getattr(config, "workerinput", {}).get("workerid") == scheduling.BACKGROUND:
        os.nice(scheduling.NICENESS)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> scheduling.LongScheduling | None:
    """See tests.scheduling."""
    return scheduling.LongScheduling(config, log) if config.option.long and config.option.dist == "loadfile" else None


def pytest_report_header(config: pytest.Config) -> str:
    """Say which tests run."""
    if config.option.long or config.option.quick:
        return f"tests: only the {'long' if config.option.long else 'quick'} ones"
    if _is_selection(config):
        return "tests: those marked `long` are left out where others are selected (--long)"
    return "tests: a first proof of each part; `make test-long` runs all others"


def _is_selection(config: pytest.Config) -> bool:
    """Say whether the command asks for certain tests."""
    paths = {(config.invocation_params.dir / argument).resolve() for argument in config.args}
    filters = (config.getoption(name, None) for name in ("keyword", "markexpr", "lf"))
    return any(filters) or not paths <= {TESTS.resolve(), TESTS.resolve().parent}


FRESH_SUMMARY = "FRESH_SUMMARY"
"""Names a file with what a run of fresh simulated worlds found (.ci/run): it is repeated where people look."""


@pytest.hookimpl(wrapper=True, tryfirst=True)  # around pytest's own summary, so that this comes behind it
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> Generator[None, object, object]:
    """Tell which fresh simulated worlds failed before, if any."""
    result = yield
    path = Path(os.environ.get(FRESH_SUMMARY) or os.devnull)
    text = path.read_text() if path.exists() else ""
    if text:
        terminalreporter.section("fresh simulated worlds", yellow=True)
        terminalreporter.write(text)
    return result


class TimedOutError(pytest.fail.Exception, SystemExit):
    """A test's timeout. asyncio keeps other exceptions that are raised inside a task, and the test would go on."""


AGAIN_S = 60
LONG_TIMEOUT_S = 900
"""Of a long test without one of its own. A busy machine takes ten times as long as an idle one."""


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


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import files of which no test will run."""
    if config.option.long or not collection_path.match("test_*.py") or _is_selection(config):
        return None
    return None if tiers.is_needed(_file(collection_path), quick=config.option.quick) else True


@pytest.hookimpl(trylast=True)  # after -k and -m have made their choice
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep the tests of one tier, and put the files that take longest first."""
    files = {path: _file(path) for path in {item.path for item in items}}
    is_selection = _is_selection(config)
    chosen, left_out = [], []
    for item in items:
        name, is_marked = f"{files[item.path]}::{item.nodeid.partition('::')[2]}", bool(item.get_closest_marker("long"))
        is_long = tiers.is_long(name, is_marked=is_marked)
        if (is_long or is_marked) and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(LONG_TIMEOUT_S))
        if why := needs.why_not_here(name):
            item.add_marker(pytest.mark.skip(reason=why))
        if config.option.long:
            is_search = config.option.no_searches and tiers.is_in(name, tiers.SEARCHES)
            is_wanted = (is_long or (is_selection and is_marked)) and not is_search
        elif config.option.quick:
            is_wanted = not is_long and tiers.is_in(name, tiers.QUICK)
        else:
            is_wanted = not (is_marked if is_selection else is_long)
        (chosen if is_wanted else left_out).append(item)
    if not chosen and not (config.option.long or config.option.quick):
        chosen, left_out = left_out, chosen
    turns = {path: tiers.turn(file) for path, file in files.items()}
    items[:] = sorted(chosen, key=lambda item: turns[item.path])
    config.hook.pytest_deselected(items=left_out)


def _file(path: Path) -> str:
    """Name a file as the entries of tests.tiers do."""
    return path.relative_to(TESTS).as_posix() if path.is_relative_to(TESTS) else ""
