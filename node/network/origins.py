"""Finds where a gRPC connection comes from, also if the node has proxied it to its own gRPC server (see proxy.py).

The gRPC server sees a proxied connection come from the node itself. So this module owns a table of their real origins.
Without it, an ACL for 127.0.0.1 would apply to every proxied client, and an ACL that denies another address would apply
to none of them. Loop thread only.
"""

from functools import lru_cache
from typing import NamedTuple
from urllib.parse import unquote

from penstock.protocol.address import Address

REMEMBERED_PEERS = 10_000
"""How many parsed names of connections are cached, since each call on a connection asks again."""


class _Origin(NamedTuple):
    """Where a proxied connection really comes from."""

    client_host: str
    node_port: int
    """The node's port that the client connected to."""


_origins: dict[Address, _Origin] = {}
"""The origins of the proxied connections, by the source address that the gRPC server sees."""


@lru_cache(REMEMBERED_PEERS)
def _address_in(peer: str) -> Address:
    """Return the address in gRPC's name of a connection: ipv4:127.0.0.1:5000, ipv6:%5B::1%5D:5000."""
    _scheme, _, address = unquote(peer).partition(":")
    host, _, port = address.rpartition(":")
    return Address(host.strip("[]"), int(port) if port.isdecimal() else 0)


def host_of(peer: str) -> str:
    """Return the client's host from gRPC's name of a connection."""
    address = _address_in(peer)
    origin = _origins.get(address)
    return address.host if origin is None else origin.client_host


def passed_on_from(peer: str) -> int:
    """Return the port from which a connection was proxied to the gRPC server, or 0 if it was not proxied."""
    origin = _origins.get(_address_in(peer))
    return 0 if origin is None else origin.node_port


def begin_passing(own: Address, client: Address, port: int) -> None:
    """Register that a client's connection to `port` is proxied from `own`. It may have been proxied before."""
    _origins[own] = _origins.get(client, _Origin(client.host, port))


def end_passing(own: Address) -> None:
    """Unregister a proxied connection that has ended. Call it before its address is free again."""
    _origins.pop(own, None)
