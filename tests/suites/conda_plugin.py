"""A plugin for the tests of 0.22, whose clusters then have today's nodes. It imports the Penstock of 0.22."""

import os
from collections.abc import Iterator
from functools import partial

import pytest

from penstock.client.local.cluster import PENSTOCKD, DevCluster


@pytest.fixture(scope="session", autouse=True)
def _todays_nodes() -> Iterator[None]:
    program = ("env", f"PYTHONPATH={os.environ['PENSTOCK_TEST_NODES']}", *PENSTOCKD)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(DevCluster, "create", partial(DevCluster.create, program=program))
        yield
