"""A mirror's pools of connections to the brokers of a Kafka cluster, by address.

Kafka answers the requests of a connection in order. So each request has a connection to itself while it lasts, and the
connections for fetches, which the broker may throttle, are never used for anything else.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.kafka.connection import Connection, ConnectionLostError
from penstock.mirror.kafka.login import Login
from penstock.mirror.kafka.messages import Api, Fields, Response
from penstock.mirror.kafka.settings import ConnectionSettings
from penstock.protocol.address import Address

MAX_CONNECTIONS = 8
"""The most connections to one broker, besides those for fetches."""
RECONNECT_PAUSE_S = 0.25
"""The pause between a failure to connect and the next attempt."""
REFUSAL_PAUSE_S = 10.0
"""A refused login or certificate is not tried again for this long, because the user might get locked out."""


class _Pool:
    def __init__(self) -> None:
        self.idle: list[Connection] = []
        self.turns = asyncio.Semaphore(MAX_CONNECTIONS)
        self.next_attempt_s = 0.0


class Brokers:
    """Sends requests to brokers over pooled connections. Methods raise SourceUnavailableError and MirrorError."""

    def __init__(self, settings: ConnectionSettings) -> None:
        self.login = Login(settings)
        self._pools: dict[tuple[Address, bool], _Pool] = {}
        """The pools, by address and by whether they are for fetches."""
        self._open: set[Connection] = set()
        self._is_closed = False
        self._refusals: dict[Address, tuple[float, MirrorError]] = {}
        """The last refusal of each broker, with the time until which it is not tried again."""

    async def call(self, address: Address, api: Api, fields: Fields) -> Response:
        """Return the broker's response. All requests only read, so one is repeated if its connection was lost."""
        with contextlib.suppress(ConnectionLostError):
            async with self.connection(address) as connection:
                return await connection.call(api, fields)
        self._drop_idle(self._pools.get((address, False), _Pool()))
        async with self.connection(address) as connection:
            return await connection.call(api, fields)

    async def version(self, address: Address, api: Api) -> int | None:
        """Return the version in which a request would be sent, or None if the broker supports none."""
        async with self.connection(address) as connection:
            return connection.version(api)

    @contextlib.asynccontextmanager
    async def connection(self, address: Address, *, fetches: bool = False) -> AsyncIterator[Connection]:
        """Lend a connection."""
        pool = self._pools.get((address, fetches)) or self._pools.setdefault((address, fetches), _Pool())
        async with pool.turns:
            while pool.idle and not pool.idle[-1].is_usable:
                self._drop(pool.idle.pop())
            connection = pool.idle.pop() if pool.idle else await self._connect(address, pool)
            try:
                yield connection
            finally:
                if connection.is_usable and self._pools.get((address, fetches)) is pool:
                    pool.idle.append(connection)
                else:
                    self._drop(connection)

    async def _connect(self, address: Address, pool: _Pool) -> Connection:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(max(0.0, pool.next_attempt_s - loop.time()))
        if not self._is_closed:
            self._refusals = {key: one for key, one in self._refusals.items() if loop.time() < one[0]}
            if address in self._refusals:
                refusal = self._refusals[address][1]
                raise type(refusal)(*refusal.args)
            try:
                connection = await self.login.connect(address)
            except Exception as error:
                pool.next_attempt_s = loop.time() + RECONNECT_PAUSE_S
                if isinstance(error, MirrorError) and not isinstance(error, SourceUnavailableError):
                    self._refusals[address] = loop.time() + REFUSAL_PAUSE_S, error
                raise
            self._open.add(connection)
            if self._keeps(connection):
                return connection
        raise SourceUnavailableError("the mirror has closed its connections")

    def _keeps(self, connection: Connection) -> bool:
        if self._is_closed:
            self._drop(connection)
        return not self._is_closed

    def keep_only(self, addresses: set[Address]) -> None:
        """Close the idle connections to other addresses, and the busy ones when they are given back."""
        for key in [key for key in self._pools if key[0] not in addresses]:
            self._drop_idle(self._pools.pop(key))

    def close(self) -> None:
        """Close all connections. Requests on them fail."""
        self._is_closed = True
        for connection in list(self._open):
            self._drop(connection)

    def _drop_idle(self, pool: _Pool) -> None:
        while pool.idle:
            self._drop(pool.idle.pop())

    def _drop(self, connection: Connection) -> None:
        connection.close()
        self._open.discard(connection)
