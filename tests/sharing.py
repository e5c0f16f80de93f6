"""Keeps tests from disturbing a cluster that other tests use.

A cluster is shared if a fixture that outlives one test has started a node of it. A test fails if it signals such a
node to end or to freeze, and the signal is not sent. It also fails if the log of such a node shows that it has moved
replicas, or drained or removed a node.

A test with the mark `own_cluster` may do all this. The fixtures of its module are made anew for it, and end with it.
A cluster that a test or a fixture of one test starts needs no mark.
"""

import re
import signal
from collections.abc import Generator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

MARK = "own_cluster"
DISTURBING = frozenset({signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGSTOP})
MOVE = re.compile(
    r"moving replicas of partition \d+ of '(?!__)[^']*'|node \d+ (is drained|was removed from the cluster)"
)
"""Lines of a controller. It moves the replicas of internal topics unasked."""


@dataclass
class _Sharing:
    """What this process knows of its clusters. Each is named by its folder."""

    fixtures: list[Any] = field(default_factory=list)
    """The requests of the fixtures that are being set up, the innermost last."""
    shared: dict[Path, Any] = field(default_factory=dict)
    """The shared clusters, with the request of the fixture that has started each."""
    homes: dict[int, Path] = field(default_factory=dict)
    """The cluster of each node, by its pid."""
    test: pytest.Item | None = None
    """The test that is being set up or run. In a teardown there is none: shared clusters end there."""
    refused: list[str] = field(default_factory=list)

    @property
    def lasting_fixture(self) -> Any:
        """The request of the fixture that is being set up, if that serves more than the present test."""
        own = {"function", "class", "module"} if has_own_cluster(self.test) else {"function"}
        return next((request for request in reversed(self.fixtures) if request.scope not in own), None)


_state = _Sharing()


def has_own_cluster(test: pytest.Item | None) -> bool:
    """Say whether a test has the mark."""
    return test is not None and test.get_closest_marker(MARK) is not None


def note_start(pid: int, home: Path) -> None:
    """Note that a node of the cluster in this folder has been started."""
    _state.homes[pid] = home
    request = _state.lasting_fixture
    if request is not None:
        _state.shared.setdefault(home, request)


def check_signal(pid: int, number: signal.Signals) -> None:
    """Fail the test if this signal would disturb a shared cluster."""
    home = _state.homes.get(pid)
    if number in DISTURBING and home in _state.shared and _state.test is not None and _state.lasting_fixture is None:
        _state.refused.append(_refusal(f"sends {signal.Signals(number).name} to a node of", home))
        pytest.fail(_state.refused[-1])


def _refusal(what: str, home: Path) -> str:
    fixture = _state.shared[home]
    remedy = "start a cluster in the test" if fixture.scope == "package" else f"mark it with @pytest.mark.{MARK}"
    return f"this test {what} the cluster of the fixture `{fixture.fixturename}`, which other tests share; {remedy}"


def _log_ends() -> dict[Path, int]:
    """A single node is left out: nothing can move there, although it accepts a move to itself."""
    clusters = [list(home.glob("node-*/node.log")) for home in _state.shared]
    return {log: log.stat().st_size for logs in clusters if len(logs) > 1 for log in logs}


def _check_logs(ends: dict[Path, int]) -> None:
    for log, end in ends.items():
        with log.open("rb") as file:
            file.seek(end)
            if found := MOVE.search(file.read().decode(errors="replace")):
                pytest.fail(_refusal(f"has caused {found[0]!r} in", log.parents[1]), pytrace=False)


def pytest_configure(config: pytest.Config) -> None:
    """Declare the mark."""
    config.addinivalue_line("markers", f"{MARK}: stops, freezes or moves something: its module's fixtures are its own")


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, object]:
    """Note which fixture is being set up. Its clusters are shared until its teardown begins."""

    def release() -> None:
        _state.shared = {home: owner for home, owner in _state.shared.items() if owner is not request}

    _state.fixtures.append(request)
    try:
        return (yield)
    finally:
        _state.fixtures.pop()
        if any(owner is request for owner in _state.shared.values()):
            request.addfinalizer(release)  # the last one runs first


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, object, object]:
    """Begin to protect the shared clusters."""
    _state.test, _state.refused = item, []
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None, object, object]:
    """Fail a test that has moved something, or whose refusal got lost in a task or a thread."""
    ends = _log_ends()
    result = yield
    if _state.refused:
        pytest.fail(_state.refused[0], pytrace=False)
    _check_logs(ends)
    return result


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    """End the fixtures of the module before and after a marked test, as pytest does at the end of a file."""
    _state.test = None
    try:
        return (yield)
    finally:
        module = item.getparent(pytest.Module)
        is_within = module is not None and nextitem is not None and nextitem.getparent(pytest.Module) is module
        if module is not None and is_within and (has_own_cluster(item) or has_own_cluster(nextitem)):
            item.session._setupstate.teardown_exact(module.parent)  # type: ignore[arg-type]  # any node will do
