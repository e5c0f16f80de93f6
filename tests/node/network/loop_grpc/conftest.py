"""These tests run on a node's event loop: its transports buffer and close otherwise than asyncio's."""

from typing import Any

from penstock.node.process.event_loop import NodeEventLoop


def pytest_asyncio_loop_factories(config: Any, item: Any) -> dict[str, Any]:
    return {"node": NodeEventLoop}
