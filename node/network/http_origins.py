"""Decides whether an HTTP request was sent by the page of another site. Pure.

A page of another site can make a browser send requests here. Two checks refuse them. First, `Host` must be a name of
this node, or an attacker could point its own name at this node's address (DNS rebinding); IP addresses are exempt, and
with TLS the certificate proves the name. Second, `Origin`, which names the sending page, must be the console.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Self
from urllib.parse import urlsplit

from penstock.node.settings.config import Endpoint, NodeConfig

FOREIGN = "the request comes from the page of another site"
MAX_HOST = 300
"""The maximum length of a host name with its port. It is limited because `urlsplit` caches its input."""
_THIS_MACHINE = frozenset({"localhost", "host.docker.internal", "host.containers.internal"})
"""What this machine is called by itself and by its containers. Nobody can register these names."""
_PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True)
class OriginPolicy:
    """The names under which clients find a port, against which `Host` and `Origin` are checked."""

    names: frozenset[str]
    """This node's host names. IP addresses and localhost are always accepted."""
    advertised: Endpoint | None = None
    """The address at which a proxy serves the console."""

    @classmethod
    def of(cls, config: NodeConfig, address: Endpoint) -> Self:
        """Return the policy for a node's port at this address."""
        named = (one for listener in config.listeners.values() for one in listener.advertise.values())
        own = (address, config.client_advertise, config.kafka_advertise, *named)
        return cls(frozenset(one.host.lower() for one in own if one is not None), config.console_advertise)

    @classmethod
    def on_loopback(cls, config: NodeConfig, address: Endpoint) -> Self | None:
        """Return the policy for a port that serves programs, or None if other machines reach it.

        Those use names that the node cannot know, such as that of a service in Kubernetes.
        """
        return cls.of(config, address) if address.is_loopback else None

    def refuses(self, headers: Mapping[str, str], *, has_tls: bool) -> str:
        """Return why a request to the console is refused, or ""."""
        name = _name_of(headers.get("host", ""))
        if has_tls or self._knows(name):
            return ""
        return f"this console is not known as {name[:200]!r}: set advertise.console, or use the node's address"

    def refuses_program(self, headers: Iterable[tuple[bytes, bytes]], *, has_tls: bool) -> str:
        """Return why a request to a port for programs is refused, or "". Unlike a browser, they may send no `Host`."""
        host = dict(headers).get(b"host", b"").decode("latin-1")
        if has_tls or not host or self._knows(_name_of(host)):
            return ""
        return f"this port is not known as {host[:200]!r}: use localhost, or the node's address"

    def _knows(self, name: str) -> bool:
        is_advertised = self.advertised is not None and name == self.advertised.host
        return is_advertised or name in self.names or _needs_no_dns(name)

    def refuses_call(self, headers: Mapping[str, str]) -> str:
        """Return why an API call from a script is refused, or ""."""
        origin = headers.get("origin")
        if origin is not None and not self._is_own(origin, headers.get("host", "")):
            return FOREIGN
        if headers.get("sec-fetch-site", "same-origin") not in {"same-origin", "none"}:
            return FOREIGN
        if headers.get("content-type", "").partition(";")[0].strip().lower() != "application/json":
            return "the content type must be application/json"
        return ""

    def _is_own(self, origin: str, host: str) -> bool:
        """Whether a page is the console's. A proxy may change the host."""
        scheme, _, authority = origin.lower().partition("://")
        if authority and authority == host.lower():
            return True
        port = authority[:MAX_HOST].rpartition(":")[2]
        return self.advertised == Endpoint(
            _name_of(authority), int(port) if port.isdecimal() else _PORTS.get(scheme, 0)
        )


def _name_of(host: str) -> str:
    """Return a Host header without its port."""
    try:
        return (urlsplit(f"//{host}").hostname or "") if len(host) <= MAX_HOST else ""
    except ValueError:
        return ""


def _needs_no_dns(name: str) -> bool:
    if name in _THIS_MACHINE or name.endswith(".localhost"):
        return True
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
