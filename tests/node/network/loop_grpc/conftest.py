"""These tests run on a node's event loop: its transports buffer and close otherwise than asyncio's."""

from collections.abc import Iterator
from typing import Any

import pytest

from penstock.node.process.event_loop import NodeEventLoop
from tests.nghttp2 import OF_LOOP_CHANNELS, http2_by


def pytest_asyncio_loop_factories(config: Any, item: Any) -> dict[str, Any]:
    return {"node": NodeEventLoop}


@pytest.fixture(params=OF_LOOP_CHANNELS)
def each_library(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run the test with each library for HTTP/2, in the servers and channels for which it names none."""
    with http2_by(request.param):
        yield
