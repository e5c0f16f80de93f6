"""The network links of a cluster under test: a Toxiproxy proxy for each ordered pair of nodes, and of host and node.

Owns all disturbances of the links. Several faults can disturb a link at the same time, each as an `owner`; the link
always combines what all of them want, and `heal_all` clears everything. Proxies that others created are never removed.
They are left enabled and without our toxics.
"""

import asyncio
import ipaddress
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from penstock.chaos.cluster import ClusterError
from penstock.chaos.sockets import open_connections
from penstock.chaos.toxics import BOTH, Stream, Toxic
from penstock.chaos.toxiproxy import Proxy, ToxiproxyServer
from penstock.chaos.traffic import Traffic, of_proxy, parse_counters
from penstock.client.local.ports import free_ports


@dataclass(frozen=True, slots=True)
class Link:
    """The connections that the source opens to the target. Data flows in both directions."""

    source: int | str
    """A node, or a client host."""
    target: int

    def __str__(self) -> str:
        return f"{self.source}-{self.target}"

    @property
    def between_nodes(self) -> bool:
        """Whether both ends are nodes."""
        return isinstance(self.source, int)


class Cut(StrEnum):
    """Ways to cut a link."""

    DROP = "drop"
    """Data is lost silently. Connections stay open, and new ones can be opened."""
    REFUSE = "refuse"
    """Open connections end, and new ones are refused."""


@dataclass(frozen=True, slots=True)
class _Disturbance:
    """The disturbance that one owner wants on one link."""

    refuse: bool = False
    toxics: tuple[Toxic, ...] = ()


class Links:
    """The proxied links of a cluster. Use it from one event loop. An awaited change is in effect and verified."""

    def __init__(self, server: ToxiproxyServer, proxies: Mapping[Link, Proxy]) -> None:
        self._server = server
        self._proxies = dict(proxies)
        self._disturbances: dict[Link, dict[str, _Disturbance]] = {link: {} for link in proxies}
        self._is_local_server = _is_loopback(server.api.host)

    @classmethod
    def create(
        cls, server: ToxiproxyServer, upstreams: Mapping[Link, str], listen: Mapping[Link, str] | None = None
    ) -> Links:
        """Create a proxy for each link to its upstream address, by default on a free loopback port.

        Blocks. If one fails, the others end with the server.
        """
        addresses = dict(listen or {})
        missing = [link for link in upstreams if link not in addresses]
        # Not an ephemeral port: the system could give it to a connection while the link refuses connections.
        addresses |= {link: f"127.0.0.1:{port}" for link, port in zip(missing, free_ports(len(missing)), strict=True)}
        return cls(
            server, {link: server.create(str(link), upstream, addresses[link]) for link, upstream in upstreams.items()}
        )

    @classmethod
    def adopt(cls, server: ToxiproxyServer, names: Mapping[Link, str]) -> Links:
        """Use existing proxies with these names. Toxics that an earlier run left on them are removed. Blocks."""
        links = cls(server, {link: server.adopt(name) for link, name in names.items()})
        for proxy in links._proxies.values():
            proxy.settle()
        return links

    async def close(self) -> None:
        """Heal everything and remove the proxies that we created."""
        await self.heal_all()
        ours = [proxy for proxy in self._proxies.values() if proxy.is_ours]
        await asyncio.gather(*(asyncio.to_thread(proxy.destroy) for proxy in ours))

    @property
    def all(self) -> tuple[Link, ...]:
        """All links."""
        return tuple(self._proxies)

    def address(self, link: Link) -> str:
        """Return the address to which the source connects instead of the target's."""
        return self._proxy(link).listen

    def select(self, sources: Iterable[int | str], targets: Iterable[int]) -> tuple[Link, ...]:
        """Return all existing links from any of `sources` to any of `targets`."""
        froms, tos = set(sources), set(targets)
        return tuple(link for link in self._proxies if link.source in froms and link.target in tos)

    async def cut(
        self, links: Iterable[Link], how: Cut = Cut.DROP, streams: Iterable[Stream] = BOTH, owner: str = ""
    ) -> None:
        """Cut the links. With `Cut.DROP` this can be one direction only."""
        toxics = tuple(Toxic("timeout", stream, {"timeout": 0}) for stream in streams)
        disturbance = _Disturbance(refuse=True) if how is Cut.REFUSE else _Disturbance(toxics=toxics)
        await self._set_disturbance(links, owner, disturbance)

    async def degrade(self, links: Iterable[Link], toxics: Iterable[Toxic], owner: str = "") -> None:
        """Apply these toxics. They replace what the owner applied to these links before."""
        await self._set_disturbance(links, owner, _Disturbance(toxics=tuple(toxics)))

    async def restore(self, links: Iterable[Link], owner: str = "") -> None:
        """Remove the owner's disturbances. Connections that were held up by a drop are closed."""
        await self._set_disturbance(links, owner, None)

    async def heal_all(self) -> None:
        """Remove all disturbances, and verify that nothing of ours is left."""
        for disturbances in self._disturbances.values():
            disturbances.clear()
        await self._settle(self.all)

    async def traffic(self, links: Iterable[Link] | None = None) -> dict[Link, Traffic]:
        """Return the traffic of each link (default: all) since its creation."""
        chosen = self.all if links is None else tuple(links)
        counters = parse_counters(await asyncio.to_thread(self._server.api.metrics))
        connections = await asyncio.to_thread(open_connections) if self._is_local_server else None
        proxies = ((link, self._proxy(link)) for link in chosen)
        return {link: of_proxy(proxy.name, proxy.listen, counters, connections) for link, proxy in proxies}

    async def _set_disturbance(self, links: Iterable[Link], owner: str, disturbance: _Disturbance | None) -> None:
        chosen = tuple(links)
        for link in chosen:
            self._proxy(link)
        for link in chosen:
            if disturbance is None:
                self._disturbances[link].pop(owner, None)
            else:
                owned = tuple(replace(toxic, owner=owner) for toxic in disturbance.toxics)
                self._disturbances[link][owner] = replace(disturbance, toxics=owned)
        await self._settle(chosen)

    async def _settle(self, links: Iterable[Link]) -> None:
        """Apply the wanted state. All links are tried before the first error is raised."""
        settling = []
        for link in links:
            disturbances = self._disturbances[link].values()
            proxy = self._proxies[link]
            proxy.want(
                (toxic for disturbance in disturbances for toxic in disturbance.toxics),
                enabled=not any(disturbance.refuse for disturbance in disturbances),
            )
            settling.append(asyncio.to_thread(proxy.settle))
        failed = [error for error in await asyncio.gather(*settling, return_exceptions=True) if error is not None]
        if failed:
            raise failed[0]

    def _proxy(self, link: Link) -> Proxy:
        try:
            return self._proxies[link]
        except KeyError:
            raise ClusterError(f"there is no link {link}") from None


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
