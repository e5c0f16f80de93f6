"""Real nodes for tests: clusters of penstockd processes on free ports, ended with the tests that use them.

The report of a failed test shows the ends of the nodes' logs. After a failure the nodes' files are kept.
"""

import shutil
import signal
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Self

import pytest

from penstock import _system
from penstock.client.local.cluster import PENSTOCKD, DetachedProcess, DevCluster
from penstock.client.local.plan import ClusterPlan, make_plan
from penstock.client.local.ports import free_ports
from penstock.raft.journal import RaftJournal
from penstock.storage import Store
from tests import forks, sharing
from tests.refusing import REFUSING

BEHIND_A_DEAD_PROXY = {"http_proxy": f"http://{REFUSING}", "no_proxy": ""}
"""The environment of all nodes. They work only if none of their connections to each other uses the proxy."""

_running: list[DevCluster] = []


class _NodeProcess(DetachedProcess):
    """A process that starts in a moment if it is a node's (see tests.forks)."""

    @classmethod
    def spawn(cls, command: Sequence[str], log: Path) -> Self:
        """See DetachedProcess."""
        if tuple(command[: len(PENSTOCKD)]) != PENSTOCKD or not forks.IS_POSSIBLE:
            process = super().spawn(command, log)
        else:
            pid = forks.start(command[len(PENSTOCKD) - 1 :], log, **BEHIND_A_DEAD_PROXY)
            process = cls(pid, _system.process_start(pid) or "")
        sharing.note_start(process.pid, log.parents[1])
        return process

    def send(self, number: signal.Signals) -> bool:
        """See DetachedProcess. Fails a test that would disturb a shared cluster (see tests.sharing)."""
        if self.is_alive():
            sharing.check_signal(self.pid, number)
        return super().send(number)


@pytest.fixture(scope="session", autouse=True)
def _quick_starts() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("penstock.client.local.cluster.DetachedProcess", _NodeProcess)
        yield


def formatted(home: Path, plan: ClusterPlan) -> DevCluster:
    """Plan a cluster and format its nodes, as `penstockd format` does; a process for each would take a second."""
    cluster = DevCluster.create(home, plan)
    for node in plan.nodes:
        data_dir = cluster.data_dir(node.node_id)
        Store.format(data_dir / "store", cluster_id=plan.cluster_id, node_id=node.node_id)
        RaftJournal.format(data_dir / "raft", plan.cluster_id, node.node_id, founding=node in plan.voters)
        cluster.node_dir(node.node_id).mkdir(exist_ok=True)
        (cluster.node_dir(node.node_id) / "formatted").touch()
    return cluster


@contextmanager
def running(cluster: DevCluster, *node_ids: int) -> Iterator[DevCluster]:
    """Start these nodes (default: all) and wait until they serve. At the end, kill all nodes."""
    _running.append(cluster)
    try:
        cluster.start(node_ids or None)
        cluster.wait_serving(node_ids or None)
        yield cluster
    finally:
        _running.remove(cluster)
        for node_id in cluster.node_ids:  # first a signal to each, then wait: the end of a node takes a while
            cluster.signal(node_id, signal.SIGKILL)
        for node_id in cluster.node_ids:
            cluster.kill(node_id)


@contextmanager
def fresh_cluster(
    request: pytest.FixtureRequest, folders: pytest.TempPathFactory, nodes: int = 3, **limits: int
) -> Iterator[DevCluster]:
    """Run a new cluster. Its files, 128 MB a node, are removed unless a test has failed while it ran."""
    cluster = formatted(folders.mktemp("cluster"), make_plan(free_ports(2 * nodes), limits=limits))
    failures = request.session.testsfailed
    with running(cluster):
        yield cluster
    if request.session.testsfailed == failures:
        shutil.rmtree(cluster.home)


@pytest.fixture(scope="module")
def start_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[..., DevCluster]]:
    """Start clusters that live as long as the module's tests: `start_cluster(nodes=3, **limits)`."""
    with ExitStack() as clusters:

        def start(nodes: int = 3, **limits: int) -> DevCluster:
            return clusters.enter_context(fresh_cluster(request, tmp_path_factory, nodes, **limits))

        yield start


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, object]:
    """Remove the files of a shared fixture's clusters when it has ended, unless a test has failed meanwhile."""
    if request.scope == "function":  # pytest removes `tmp_path` itself
        return (yield)
    before, failures, started = list(_running), request.session.testsfailed, []

    def remove() -> None:
        for cluster in started:
            if request.session.testsfailed == failures and cluster not in _running:
                shutil.rmtree(cluster.home, ignore_errors=True)  # the fixture may have removed it

    request.addfinalizer(remove)  # the first one runs last
    result = yield
    started += [cluster for cluster in _running if cluster not in before]
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the ends of the nodes' logs to the report of a failure."""
    report = yield
    if report.failed:
        for cluster in _running:
            report.sections += [(f"node {node_id}", cluster.log_tail(node_id)) for node_id in cluster.node_ids]
    return report
