"""The names in a peer's certificate: for which hosts it is valid, and whether it is a node's. Pure."""

from collections.abc import Iterable, Mapping
from typing import Any

from penstock.protocol.ip_addresses import address_of

WILDCARD = "*."


def is_named(names: Iterable[str], patterns: Iterable[str]) -> bool:
    """Whether one of the names is allowed. `*.nodes.example` stands for one label before the rest, as in RFC 6125."""
    allowed = {pattern.lower() for pattern in patterns}
    return any(name in allowed or WILDCARD + name.partition(".")[2] in allowed for name in map(str.lower, names))


def is_valid_for(certificate: Mapping[str, Any], host: str) -> bool:
    """Whether a certificate, as `getpeercert` returns it, names a host, by the rules of grpcio.

    Nodes call each other with both libraries, so one certificate must do for both. OpenSSL's rules are narrower: they
    refuse a dot at the end, underscores in a label that a wildcard matches, `*.example`, and an address written as a
    name. The common name counts if no alternative name is that of a host, whatever other kinds there are.
    """
    alternatives = certificate.get("subjectAltName", ())
    common = [name for part in certificate.get("subject", ()) for kind, name in part if kind == "commonName"]
    names = [name for kind, name in alternatives if kind == "DNS"] or common[:1]
    if (address := address_of(host)) is not None:
        names += [name for kind, name in alternatives if kind == "IP Address"]
        return any(address_of(name.strip()) == address for name in names)
    return is_named([host.removesuffix(".")], [name.removesuffix(".") for name in names])
