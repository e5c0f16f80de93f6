"""The address of a listener, and the one parser for it that clients, commands, mirrors and nodes share. Pure."""

import ipaddress
import re
from collections.abc import Iterable
from typing import NamedTuple

_MAPPED = "::ffff:"
_RESOLVER = re.compile(r"^(?:(?:dns|xds)://[^/]*/|(?:dns|ipv[46]):(?![0-9]*$|/))")
"""Matches the resolver prefix of a gRPC target. In `dns:9092`, the first word is a host."""
_PROTOCOL = re.compile(r"^[\w+-]+://(?!.*/)")
"""Matches a protocol prefix, as in `SASL_SSL://host:9092`. Kafka's clients also allow a listener's name there."""


class Address(NamedTuple):
    """A host and a port. An IPv6 host has brackets in the text only."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Address:
        """Parse `host:port`. An IPv6 host is written in brackets. Raises ValueError."""
        if "@" in text:  # the message must not show a password
            raise ValueError("an address is host:port; leave out the user before the @")
        host, separator, port = text.strip().rpartition(":")
        if not separator or not host.strip("[]") or port.endswith("]"):
            raise ValueError(f"{text!r} is not host:port")
        if "://" in host:
            raise ValueError(f"{text!r} is not host:port; leave out {host.partition('://')[0] + '://'!r}")
        if host.startswith("[") != host.endswith("]") or (":" in host and not host.startswith("[")):
            raise ValueError(f"{text!r} is not host:port; write an IPv6 host in brackets, like [::1]:9092")
        if not (port.isascii() and port.isdecimal() and len(port) < 10 and 0 < int(port) < 65536):
            raise ValueError(f"the port of {text!r} is not between 1 and 65535")
        return cls(host.strip("[]"), int(port))

    def __str__(self) -> str:
        return address_text(self.host, self.port)

    @property
    def is_loopback(self) -> bool:
        """Whether the address can be reached from this machine only."""
        try:
            return ipaddress.ip_address(unmapped(self.host)).is_loopback
        except ValueError:
            return self.host.lower() == "localhost"

    @property
    def is_wildcard(self) -> bool:
        """Whether it stands for all addresses of a machine, however it is spelled."""
        try:
            return ipaddress.ip_address(self.host).is_unspecified
        except ValueError:
            return False


def parse_addresses(given: str | Iterable[str]) -> tuple[str, ...]:
    """Return the entries of a list with commas or spaces, once each and with their protocols. Raises ValueError."""
    entries = (given if isinstance(given, str) else ",".join(given)).replace(",", " ").split()
    for entry in entries:
        check_target(without_protocol(entry))
    return tuple(dict.fromkeys(entries))


def check_target(text: str) -> None:
    """Raise ValueError unless this is `host:port`, which a resolver of gRPC may precede, as in `dns:///host:port`."""
    Address.parse(_RESOLVER.sub("", text))
    if has_stray_brackets(text):
        raise ValueError(f"{text!r} is not host:port")


def without_protocol(entry: str) -> str:
    """Return `host:9092` for `SSL://host:9092`. Other texts stay."""
    return _PROTOCOL.sub("", entry)


def agreed_addresses(entries: Iterable[str], *, has_tls: bool, advice: str) -> tuple[str, ...]:
    """Return the entries without their protocols. Raises ValueError if one contradicts `has_tls`.

    A protocol never turns TLS on or off. `advice` says what turns it on.
    """
    addresses = {entry: without_protocol(entry) for entry in entries}
    for entry, address in addresses.items():
        protocol = entry.removesuffix(address)
        if not has_tls and re.search("SSL|TLS|^HTTPS:|^GRPCS:", protocol.upper()):
            raise ValueError(f"{entry!r} asks for TLS, which is not set up. {advice}")
        if has_tls and re.search("PLAINTEXT:|^HTTP:", protocol.upper()):
            raise ValueError(f"{entry!r} asks for no TLS, but TLS is set up. Leave out {protocol!r}, or those settings")
    return tuple(dict.fromkeys(addresses.values()))


def grpc_target(address: str) -> str:
    """Return what gRPC must be given for `host:port`. It would take a host such as `dns` or `unix` for a resolver."""
    return f"dns:///{address}" if re.fullmatch(r"[a-z][a-z0-9-]*:[0-9]+", address) else address


def address_text(host: str, port: int | str) -> str:
    """Return `host:port`, with an IPv6 host in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def canonical(text: str) -> str:
    """Return `host:port` with an IPv6 host in brackets and in its short form. Other texts stay.

    gRPC compares an address with those of a certificate as text, and certificates show the short form.
    """
    host, _, port = text.rpartition(":")
    try:
        return address_text(str(ipaddress.IPv6Address(host.removeprefix("[").removesuffix("]"))), port)
    except ValueError:
        return text


def has_stray_brackets(text: str) -> bool:
    """Whether `host:port` has brackets other than one pair around an IPv6 host. A scheme of gRPC may precede it."""
    before, opened, rest = text.rpartition(":")[0].partition("[")
    if not opened:
        return "]" in before
    return not (before[-1:] in {"", "/", ":"} and rest.endswith("]") and is_ipv6(rest[:-1]))


def host_of(text: str) -> str:
    """Return the host of `host:port`, without brackets."""
    return text.rpartition(":")[0].strip("[]")


def is_ipv6(host: str) -> bool:
    """Whether this is an IPv6 address without brackets."""
    try:
        return ipaddress.ip_address(host).version == 6
    except ValueError:
        return False


def unmapped(host: str) -> str:
    """Return the IPv4 address that a socket for both families shows as `::ffff:10.0.0.1`. Other hosts stay."""
    return host[len(_MAPPED) :] if host.startswith(_MAPPED) and "." in host else host
