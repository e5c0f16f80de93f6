"""A real node for all files of a folder, whose `conftest.py` imports the fixture.

It serves the tests that need threads or processes, and no second node. Each names its own topics: see `tests.names`.
"""

import pytest

from tests.cluster.conftest import CALM
from tests.nodes import fresh_cluster


@pytest.fixture(scope="package")
def node(request, tmp_path_factory):
    few = {f"{name}_topic_partitions": 2 for name in ("offsets", "queues", "transactions")}
    with fresh_cluster(request, tmp_path_factory, 1, **CALM | few) as cluster:
        yield cluster
