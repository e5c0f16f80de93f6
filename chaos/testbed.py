"""The environment of a chaos run: a cluster with its proxies (links) and disks, and how each client host connects.

`local` creates everything below the run's folder and removes it again. `external` uses an existing cluster, which a
cluster file describes, and leaves it as it was.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from penstock.chaos import external as files
from penstock.chaos.cluster import Cluster, ClusterError
from penstock.chaos.disks import DEFAULT_BYTES, DiskKind, Disks
from penstock.chaos.faults.base import Shape, Site
from penstock.chaos.links import Link, Links
from penstock.chaos.local import KAFKA_HOST, LocalCluster, LocalOptions
from penstock.chaos.mounts import MountError
from penstock.chaos.roles import Roles
from penstock.chaos.shims import preload
from penstock.chaos.toxiproxy import ToxiproxyMissingError, ToxiproxyServer
from penstock.chaos.workload import Access
from penstock.client.security.credentials import credentials_from
from penstock.client.security.settings import CredentialSettings, settings_from


@dataclass(frozen=True, slots=True)
class Testbed:
    """A cluster with its links and disks, and the way each client host connects to it."""

    site: Site
    access: Mapping[str, Access]
    """How clients connect, by host."""
    notes: tuple[str, ...] = ()
    """Messages about what differs from the options."""
    administrator: CredentialSettings | None = None
    """The administrator's certificate, if the cluster has logins."""

    @property
    def cluster(self) -> Cluster:
        """The nodes."""
        return self.site.cluster

    @property
    def shape(self) -> Shape:
        """The properties of the cluster from which faults are drawn."""
        return Shape(self.cluster.node_ids, self.cluster.voters, tuple(self.access))


@asynccontextmanager
async def local(
    folder: Path, options: LocalOptions, disk: DiskKind = DiskKind.PLAIN, disk_bytes: int = DEFAULT_BYTES
) -> AsyncIterator[Testbed]:
    """Start a new cluster, and kill it afterwards. Raises ClusterError, ToxiproxyError."""
    server = await asyncio.to_thread(ToxiproxyServer.start, folder / "toxiproxy.log")
    try:
        disks, notes = await asyncio.to_thread(_disks, folder / "disks", options, disk, disk_bytes)
        try:
            cluster, link_plan = LocalCluster.plan(folder / "cluster", options, disks)
            try:
                links = await asyncio.to_thread(link_plan.make, server)
                cluster.route(links)
                await cluster.start()
                site = Site(cluster, Roles(cluster, credentials_from(cluster.administrator)), links, disks, folder)
                access = {
                    host: Access(cluster.advertised(links), cluster.address_map(host, links)) for host in options.hosts
                }
                if options.kafka:
                    access[KAFKA_HOST] = Access(kafka=cluster.kafka)
                yield Testbed(site, access, notes, settings_from(cluster.administrator))
            finally:
                await cluster.end()
        finally:
            await asyncio.to_thread(disks.close)
    finally:
        await asyncio.to_thread(server.close)


@asynccontextmanager
async def on_machines(folder: Path, options: LocalOptions) -> AsyncIterator[Testbed]:
    """Start a new cluster with a machine for each node and no proxies, and kill it afterwards. Raises ClusterError."""
    disks, notes = await asyncio.to_thread(_disks, folder / "disks", options, DiskKind.PLAIN, DEFAULT_BYTES)
    try:
        cluster, _ = LocalCluster.plan(folder / "cluster", options, disks)
        try:
            await cluster.start()
            access = dict.fromkeys(options.hosts, Access(cluster.bootstrap))
            yield Testbed(Site(cluster, Roles(cluster), None, disks, folder), access, notes)
        finally:
            await cluster.end()
    finally:
        await asyncio.to_thread(disks.close)


@asynccontextmanager
async def planned(folder: Path, options: LocalOptions, disk: DiskKind = DiskKind.PLAIN) -> AsyncIterator[Testbed]:
    """Plan a new cluster and start only its links, to find out which faults are possible."""
    disks, notes = await asyncio.to_thread(_disks, folder / "disks", options, disk, DEFAULT_BYTES)
    try:
        cluster, link_plan = LocalCluster.plan(folder / "cluster", options, disks)
        links, server = None, None
        try:
            server = await asyncio.to_thread(ToxiproxyServer.start, folder / "toxiproxy.log")
            links = await asyncio.to_thread(link_plan.make, server)
        except ToxiproxyMissingError as error:
            notes = (*notes, str(error))
        try:
            yield Testbed(Site(cluster, Roles(cluster), links, disks, folder), {}, notes)
        finally:
            if server is not None:
                await asyncio.to_thread(server.close)
    finally:
        await asyncio.to_thread(disks.close)


def _disks(folder: Path, options: LocalOptions, kind: DiskKind, size_bytes: int) -> tuple[Disks, tuple[str, ...]]:
    """Create the disks, or plain folders if this machine does not support them."""
    node_ids = range(1, options.nodes + options.spare + 1)
    preloads = preload.find(folder.parent / "shims")
    disks = Disks(folder, kind, size_bytes, preloads)
    try:
        disks.prepare(node_ids)
    except MountError as error:
        disks.close()
        plain = Disks(folder, DiskKind.PLAIN, size_bytes, preloads)
        plain.prepare(node_ids)
        return plain, (f"disks are plain folders instead of {kind}: {error}",)
    return disks, ()


@asynccontextmanager
async def external(path: Path) -> AsyncIterator[Testbed]:
    """Use the cluster that a file describes. Raises ClusterError, ToxiproxyError."""
    file = files.load(path)
    cluster = files.ExternalCluster(file)
    links = None
    if file.toxiproxy is not None:
        host, _, port = file.toxiproxy.rpartition(":")
        if not port.isdecimal():
            raise ClusterError(f"{path}: toxiproxy: {file.toxiproxy!r} is not host:port")
        server = await asyncio.to_thread(ToxiproxyServer.connect, host, int(port))
        names = {Link(link.source, link.target): link.proxy for link in file.links}
        links = await asyncio.to_thread(Links.adopt, server, names)
    try:
        yield Testbed(Site(cluster, Roles(cluster), links), {host: _access(file, host, links) for host in file.hosts})
    finally:
        if links is not None:
            await links.close()


def _access(file: files.ClusterFile, host: str, links: Links | None) -> Access:
    """Return how a host's clients connect: through its links, if it has any."""
    host_links = [link for link in file.links if link.source == host] if links is not None else []
    proxy_addresses = (
        {} if links is None else {link.target: links.address(Link(host, link.target)) for link in host_links}
    )
    address_map = {node.client: proxy_addresses[node.node_id] for node in file.nodes if node.node_id in proxy_addresses}
    return Access(",".join(node.client for node in file.nodes), address_map)
