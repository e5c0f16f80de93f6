"""Normalizes IP addresses, so that ACLs, quotas and certificates can compare them however they are spelled."""

import ipaddress
from functools import lru_cache
from urllib.parse import quote

from penstock.protocol.address import unmapped

REMEMBERED = 10_000
"""How many parsed addresses are cached. Parsing is slow enough to matter where all rules are compared."""


@lru_cache(REMEMBERED)
def address_of(host: str) -> str | None:
    """Return the canonical spelling of an IP address, or None if `host` is not an IP address.

    An IPv4 address that is mapped into IPv6 is that IPv4 address. A zone, as in `fe80::1%eth0`, is left out: each
    machine has its own names for them.
    """
    try:
        address = ipaddress.ip_address(host[1:-1] if host.startswith("[") and host.endswith("]") else host)
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv6Address):
        return str(address.ipv4_mapped or ipaddress.IPv6Address(address.packed))
    return str(address)


def is_same_host(one: str, other: str) -> bool:
    """Whether these are the same address, or else the same text."""
    return (address_of(one) or one) == (address_of(other) or other)


def address_uri(host: str, port: int) -> str:
    """Return gRPC's name of an IP address with a port: ipv4:127.0.0.1:5000, ipv6:%5B::1%5D:5000."""
    host = unmapped(host)
    return f"ipv6:{quote(f'[{host}]', ':')}:{port}" if ":" in host else f"ipv4:{host}:{port}"
