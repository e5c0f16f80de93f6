"""The state that every kind of client has while it is open: connections, metadata, and a way to call any broker."""

import asyncio
import os
from collections.abc import Mapping, Sequence

import grpc

from penstock.client import clock
from penstock.client.checks import invalid
from penstock.client.errors import ClientClosedError
from penstock.client.network import forks
from penstock.client.network.callee import ClusterIdentityGuard
from penstock.client.network.channels import check_channels
from penstock.client.network.connection import BrokerConnectionPool, parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.metadata import MetadataUpdater
from penstock.client.network.retry import RetryingCaller
from penstock.client.security.credentials import credentials_from
from penstock.client.security.failures import NAME_THE_CA
from penstock.client.tasks import TaskRestarter
from penstock.protocol.address import agreed_addresses
from penstock.protocol.reasons import Reason


def resolve_settings(
    bootstrap: str | Sequence[str], credentials: object, address_map: object, environment: Mapping[str, str]
) -> tuple[tuple[str, ...], grpc.ChannelCredentials | None]:
    """Return the addresses and credentials for a session. Raises InvalidRequestError, and as `check_channels`."""
    pairs = address_map.items() if isinstance(address_map, Mapping) else [(None, None)] if address_map else []
    if not all(isinstance(one, str) for pair in pairs for one in pair):
        raise invalid(f'address_map is {address_map!r:.100}, not a dict like {{"node-1:9092": "localhost:9001"}}')
    if not isinstance(credentials, grpc.ChannelCredentials | None):
        raise invalid(f"credentials is a {type(credentials).__name__}: pass what `penstock.client.tls` returns")
    if credentials is None:
        credentials = credentials_from(environment)
    try:
        addresses = agreed_addresses(parse_bootstrap(bootstrap), has_tls=credentials is not None, advice=NAME_THE_CA)
    except ValueError as error:
        raise invalid(str(error)) from None
    check_channels(addresses, credentials)
    return addresses, credentials


class ClientSession:
    """The connections, the metadata and the caller of one open client.

    Made inside a running event loop. `start` is needed only by clients that follow leaders.
    """

    def __init__(
        self,
        bootstrap: str | Sequence[str],
        credentials: grpc.ChannelCredentials | None,
        dependencies: ClientDependencies,
        address_map: Mapping[str, str] | None = None,
        *,
        waits_for_start: bool = False,
    ) -> None:
        """Without credentials, the environment decides. For `waits_for_start`, see BrokerConnectionPool.

        Raises as `check_channels`, and InvalidRequestError if the environment names
        certificates that cannot be used, or if an address and the credentials disagree about TLS.
        """
        addresses, credentials = resolve_settings(bootstrap, credentials, address_map, dependencies.environment)
        forks.opened(self)
        self.loop, self._pid = asyncio.get_running_loop(), os.getpid()
        if clock.may_be_frozen():
            clock.keep_running(self.loop)
        self.restarts = TaskRestarter()
        self.clock = dependencies.clock
        self.rng = dependencies.rng
        self.unique = dependencies.unique
        self.connections = BrokerConnectionPool(
            credentials, dependencies.dial, address_map, waits_for_start=waits_for_start
        )
        self.connections.uses_tls = dependencies.uses_tls
        self.connections.cluster = ClusterIdentityGuard(addresses, dependencies.address_of)
        self.metadata = MetadataUpdater(addresses, self.connections, self.clock, self.rng)
        self.connections.advertised_by = self.metadata.catalog.advertiser
        self.connections.callee_at = self.metadata.catalog.callee_at
        self.caller = RetryingCaller(self.connections, self.metadata.addresses, self.clock, self.rng)

    def start(self) -> None:
        """Start to keep the metadata up to date."""
        self.metadata.start(self.restarts)

    @property
    def is_orphaned(self) -> bool:
        """Whether the client cannot be closed: it is a parent's, or its event loop has stopped and another calls."""
        return self._pid != os.getpid() or (not self.loop.is_running() and asyncio.get_running_loop() is not self.loop)

    def check_loop(self, client: str) -> None:
        """Raise ClientClosedError in another event loop than the client's own. `client` is what the error calls it."""
        running = asyncio._get_running_loop()  # noqa: SLF001 - asyncio exports it; None is no error here
        if running is not self.loop and (running is not None or self.loop.is_closed()):
            raise other_loop(client, has_ended=not self.loop.is_running())

    async def close(self) -> None:
        """End the tasks and close the connections."""
        self.restarts.close()
        await self.metadata.close()
        await self.connections.close()
        forks.closed(self)


def other_loop(client: str, *, has_ended: bool) -> ClientClosedError:
    """Make the error of an asyncio client that is used in another event loop than the one that opened it."""
    which = "which has ended (each asyncio.run has its own, and so has each request to Django under WSGI)"
    text = (
        f"the {client} was opened in another event loop, {which if has_ended else 'which runs in another thread'}. "
        "Open it in the loop that uses it, or use penstock.client.blocking, which works everywhere"
    )
    return ClientClosedError(Reason.NOT_SERVING, text)
