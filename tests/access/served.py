"""What the gRPC servers of a node really serve: the handlers that it registers when it starts."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import grpc

from penstock.node.broker import Broker
from penstock.node.parts.platform import HostPlatform
from penstock.node.settings.config import load


class _Recording(HostPlatform):
    """Remembers what is registered, and says when all of it is."""

    def __init__(self) -> None:
        super().__init__()
        self.served: list[set[str]] = []
        self.is_complete = asyncio.Event()

    def catch_signals(self, stop: Any) -> None:
        """Leave the signals to the tests."""

    def server(self, interceptors: Sequence[grpc.aio.ServerInterceptor] = (), overrides: Any = ()) -> grpc.aio.Server:
        """Return a server that does not listen yet."""
        server, methods = super().server(interceptors, overrides), set[str]()
        add, start = server.add_generic_rpc_handlers, server.start
        self.served.append(methods)

        def remember(handlers: Sequence[Any]) -> None:
            methods.update(name for handler in handlers for name in getattr(handler, "_method_handlers", ()))
            add(handlers)

        async def started() -> None:
            await start()
            self.is_complete.set()

        server.add_generic_rpc_handlers, server.start = remember, started  # type: ignore[method-assign]
        return server


async def served_methods(config_file: Path) -> list[set[str]]:
    """Start a node in this process, and end it. Return the methods of its servers: for other nodes, for clients."""
    platform = _Recording()
    node = asyncio.create_task(Broker(load(config_file), platform).run())
    complete = asyncio.create_task(platform.is_complete.wait())
    await asyncio.wait({node, complete}, return_when=asyncio.FIRST_COMPLETED)
    node.cancel()
    await asyncio.gather(node, return_exceptions=True)
    assert complete.done()
    return platform.served
