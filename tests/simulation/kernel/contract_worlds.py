"""The worlds of the contract tests: real gRPC on loopback, by either library, and the look-alike in virtual time.

A scenario is one coroutine that runs as the client. It starts and stops the server through the world.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import grpc
import uvloop

from penstock.node.cluster.peers import CHANNEL_OPTIONS
from penstock.node.network.lookups import in_lookup_thread
from penstock.node.network.loop_grpc.server import LoopServer
from penstock.node.services.rpc.server import SERVER_OPTIONS
from penstock.node.services.rpc.status import ErrorStatusInterceptor
from penstock.protocol.address import Address
from penstock.protocol.loop_grpc.channel import LoopChannel
from tests import waiting
from tests.nghttp2 import http2_by
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.network import Network
from tests.simulation.kernel.rpc import SimChannel, SimServer
from tests.simulation.kernel.scheduler import Scheduler

LIMIT_S = 30.0


until = partial(waiting.until, timeout_s=None, every_s=0.002)


class RealWorld:
    """gRPC on loopback. Each end is by "grpcio", "nghttp2" or "h2"."""

    def __init__(self, client: str = "grpcio", server: str = "grpcio") -> None:
        self._is_channel_on_loop, self._is_server_on_loop = client != "grpcio", server != "grpcio"
        self._client, self._server_library = client, server
        self._port = 0
        self._channels: list[Any] = []
        self._server: Any = None

    def run(self, scenario: Callable[[RealWorld], Awaitable[None]]) -> None:
        async def whole() -> None:
            async with asyncio.timeout(LIMIT_S):
                try:
                    await scenario(self)
                finally:
                    for channel in self._channels:
                        await channel.close()
                    await self.stop(None)

        (uvloop.run if self._is_channel_on_loop or self._is_server_on_loop else asyncio.run)(whole())

    async def start(self, *handlers: Any, with_status: bool = False) -> None:
        interceptors = (ErrorStatusInterceptor(),) if with_status else ()
        with http2_by(self._server_library):
            self._server = (LoopServer if self._is_server_on_loop else grpc.aio.server)(
                interceptors=interceptors, options=SERVER_OPTIONS
            )
        self._server.add_generic_rpc_handlers(handlers)
        self._port = self._server.add_insecure_port(f"127.0.0.1:{self._port}")
        await self._server.start()

    async def stop(self, grace: float | None) -> None:
        if self._server is not None:
            await self._server.stop(grace)

    async def reserve(self) -> None:
        """Know a port that refuses connections."""
        await self.start()
        await self.stop(None)

    def channel(self) -> Any:
        address = Address("127.0.0.1", self._port)
        if self._is_channel_on_loop:
            with http2_by(self._client):
                channel: Any = LoopChannel(address, None, CHANNEL_OPTIONS, in_lookup_thread)
        else:
            channel = grpc.aio.insecure_channel(str(address), CHANNEL_OPTIONS)
        self._channels.append(channel)
        return channel


class SimWorld:
    """The look-alike: a client process "c" and a server process "s"."""

    def __init__(self, seed: int = 1) -> None:
        self.scheduler = Scheduler(seed)
        self.network = Network(self.scheduler, self.scheduler.rng("network"))
        rng = self.scheduler.rng("lag")
        self.client = SimLoop(self.scheduler, "c", lambda: 1e-5 + 1e-4 * rng.random())
        self.served = SimLoop(self.scheduler, "s", lambda: 1e-5 + 1e-4 * rng.random())
        self.server: SimServer | None = None

    def run(self, scenario: Callable[[SimWorld], Awaitable[None]]) -> None:
        async def whole() -> None:
            async with asyncio.timeout(LIMIT_S):
                await scenario(self)

        task = self.client.run(self.client.create_task, whole())
        self.scheduler.run_until(self.scheduler.now + 2 * LIMIT_S, task.done)
        task.result()
        assert not self.client.errors
        assert not self.served.errors
        self.client.close()
        self.served.close()

    async def on_server(self, work: Any) -> None:
        """Run a coroutine as the server's process."""
        task = self.served.create_task(work)
        await until(task.done)
        task.result()

    async def start(self, *handlers: Any, with_status: bool = False) -> None:
        interceptors = (ErrorStatusInterceptor(),) if with_status else ()
        self.server = server = SimServer(self.network, "s", interceptors, SERVER_OPTIONS)
        server.add_generic_rpc_handlers(handlers)
        server.add_insecure_port("0.0.0.0:7000")
        await self.on_server(server.start())

    async def stop(self, grace: float | None) -> None:
        assert self.server is not None
        await self.on_server(self.server.stop(grace))

    async def reserve(self) -> None:
        """Know a port that refuses connections: any."""

    def channel(self) -> Any:
        return SimChannel(self.network, "c", "s:7000", CHANNEL_OPTIONS)
