"""The nodes for floods."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.floods.flooded import FloodedNode, flooded_node


@pytest.fixture(scope="module")
def library(request: pytest.FixtureRequest) -> str:
    """What serves gRPC. A test chooses it by an indirect parameter."""
    return getattr(request, "param", "nghttp2")


@pytest.fixture
def node(tmp_path: Path, library: str) -> Iterator[FloodedNode]:
    """For a flood that comes near its bound: what an earlier one has left would count against it."""
    with flooded_node(tmp_path, library) as running:
        yield running


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory, library: str) -> Iterator[FloodedNode]:
    """For floods that stay within one bound together."""
    with flooded_node(tmp_path_factory.mktemp("floods"), library) as running:
        yield running
