"""Decides whether an HTTP request comes from the web console's own pages. Pure.

A page of another site can make a browser send requests here. Two checks refuse them. First, `Host` must be a name of
this node, or an attacker could point its own name at this node's address (DNS rebinding); IP addresses are exempt, and
with TLS the certificate proves the name. Second, `Origin`, which names the sending page, must be the console.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from urllib.parse import urlsplit

from penstock.node.settings.config import Endpoint

FOREIGN = "the request comes from the page of another site"
MAX_HOST = 300
"""The maximum length of a host name with its port. It is limited because `urlsplit` caches its input."""
_PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True)
class OriginPolicy:
    """The names under which browsers find the console, against which `Host` and `Origin` are checked."""

    names: frozenset[str]
    """This node's host names. IP addresses and localhost are always accepted."""
    advertised: Endpoint | None = None
    """The address at which a proxy serves the console."""

    def refuses(self, headers: Mapping[str, str], *, has_tls: bool) -> str:
        """Return why a request is refused, or ""."""
        name = _name_of(headers.get("host", ""))
        if has_tls or _needs_no_dns(name) or name in self.names:
            return ""
        if self.advertised is not None and name == self.advertised.host:
            return ""
        return f"this console is not known as {name[:200]!r}: set advertise.console, or use the node's address"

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
    if name == "localhost" or name.endswith(".localhost"):
        return True
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
