"""The cluster of the tests of share groups."""

import pytest

from tests.cluster.conftest import CALM


@pytest.fixture(scope="module")
def kafka_limits():
    """A raw call is made once, at the node that led when the test began."""
    return CALM
