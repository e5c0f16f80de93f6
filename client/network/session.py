"""What each client has: connections, metadata, and a way to call any broker."""

from collections.abc import Mapping, Sequence

import grpc

from penstock.client.network import forks
from penstock.client.network.addressee import KnownCluster
from penstock.client.network.connection import Connections, parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.metadata import Metadata
from penstock.client.network.retry import Caller
from penstock.client.security.credentials import credentials_from


class ClientSession:
    """Made inside a running event loop. `start` is needed only by clients that follow leaders."""

    def __init__(
        self,
        bootstrap: str | Sequence[str],
        credentials: grpc.ChannelCredentials | None,
        dependencies: ClientDependencies,
        address_map: Mapping[str, str] | None = None,
        *,
        waits_for_start: bool = False,
    ) -> None:
        """Without credentials, the environment decides. `waits_for_start`: see Connections.

        Raises ClientClosedError where a fork made clients impossible, and InvalidRequestError if the environment names
        certificates that cannot be used.
        """
        if credentials is None:
            credentials = credentials_from(dependencies.environment)
        forks.opened(self)
        self.clock = dependencies.clock
        self.rng = dependencies.rng
        self.unique = dependencies.unique
        self.connections = Connections(credentials, dependencies.dial, address_map, waits_for_start=waits_for_start)
        self.connections.uses_tls = dependencies.uses_tls
        addresses = parse_bootstrap(bootstrap)
        self.connections.cluster = KnownCluster(addresses)
        self.metadata = Metadata(addresses, self.connections, self.clock, self.rng)
        self.connections.advertised_by = self.metadata.catalog.advertiser
        self.connections.addressee_at = self.metadata.catalog.addressee_at
        self.caller = Caller(self.connections, self.metadata.addresses, self.clock, self.rng)

    def start(self) -> None:
        """Start to keep the metadata up to date."""
        self.metadata.start()

    async def close(self) -> None:
        """End the tasks and close the connections."""
        await self.metadata.close()
        await self.connections.close()
        forks.closed(self)
