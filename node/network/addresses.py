"""The addresses of clients: where a connection really comes from, and how ACLs and quotas name that."""

import ipaddress
from functools import lru_cache
from urllib.parse import unquote

# ---- in ACLs and quotas

REMEMBERED = 10_000
"""Spellings. Reading one takes long enough to count where all rules are compared."""


@lru_cache(REMEMBERED)
def address_of(host: str) -> str | None:
    """Return the one spelling of an IP address. None: it is none, so no client has it.

    An IPv4 address that is mapped into IPv6 is that IPv4 address. A zone, as in `fe80::1%eth0`, is left out: each
    machine has its own names for them.
    """
    try:
        found = ipaddress.ip_address(host[1:-1] if host.startswith("[") and host.endswith("]") else host)
    except ValueError:
        return None
    if isinstance(found, ipaddress.IPv6Address):
        return str(found.ipv4_mapped or ipaddress.IPv6Address(found.packed))
    return str(found)


def is_same_host(one: str, other: str) -> bool:
    """Whether these are the same address, or else the same text."""
    return (address_of(one) or one) == (address_of(other) or other)


# ---- of connections that the node passes on to its gRPC server (see proxy.py)
#
# The gRPC server sees such a connection come from the node itself. Without this table, an ACL for 127.0.0.1 would
# hold for everybody who comes by the proxy, and one against another address for nobody.

_passed_on: dict[int, str] = {}
"""Address of the client, by the port of this machine from which its connection is passed on. Loop thread only."""


def host_of(peer: str) -> str:
    """Return the client's address from gRPC's name of a connection: ipv4:127.0.0.1:5000, ipv6:%5B::1%5D:5000."""
    host, _, port = unquote(peer).partition(":")[2].rpartition(":")
    host = host.strip("[]")
    is_own = host in {"127.0.0.1", "::1"} and port.isdecimal()
    return _passed_on.get(int(port), host) if is_own else host


def begin_passing(port: int, host: str) -> None:
    """A connection of a client at `host` is passed on from this port."""
    _passed_on[port] = host


def end_passing(port: int) -> None:
    """It has ended, but the port is not free yet."""
    _passed_on.pop(port, None)
