"""Each test has a node of its own: memory that an earlier flood has left would hide what a later one takes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.floods.flooded import FloodedNode, flooded_node


@pytest.fixture
def node(tmp_path: Path) -> Iterator[FloodedNode]:
    with flooded_node(tmp_path) as running:
        yield running
