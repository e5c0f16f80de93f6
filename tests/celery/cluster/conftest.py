"""One node that a module's tests share, each with a prefix of its own."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from penstock.client.celery.broker import close_brokers
from penstock.client.celery.log import warn_once
from penstock.client.celery.shared_warnings import LOGGED
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.messaging import Messaging, open_messaging
from tests.celery.cluster.sites import Site, open_site
from tests.cluster.conftest import CALM


@pytest.fixture(scope="module")
def node(start_cluster: Callable[..., DevCluster]) -> DevCluster:
    return start_cluster(1, **CALM)


@pytest.fixture(autouse=True)
def _own_brokers() -> Iterator[None]:
    """The transport keeps its clients until the process ends."""
    warn_once.cache_clear()
    LOGGED[:] = bytes(len(LOGGED))
    yield
    close_brokers()


@pytest.fixture
def make_site(node: DevCluster, tmp_path: Path) -> Iterator[Callable[..., Site]]:
    with ExitStack() as sites:
        yield lambda **settings: sites.enter_context(open_site(node, tmp_path, **settings))


@pytest.fixture
def kombu(node: DevCluster) -> Iterator[Messaging]:
    with open_messaging(node) as messaging:
        yield messaging
