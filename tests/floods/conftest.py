"""The nodes for floods."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.floods.flooded import FloodedNode, flooded_node


@pytest.fixture
def node(tmp_path: Path) -> Iterator[FloodedNode]:
    """For a flood that comes near its bound: what an earlier one has left would count against it."""
    with flooded_node(tmp_path) as running:
        yield running


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FloodedNode]:
    """For floods that stay within one bound together."""
    with flooded_node(tmp_path_factory.mktemp("floods")) as running:
        yield running
