"""Which requests come from the console's own pages. Pure.

A page of another site can make a browser send requests here. Two checks refuse them. The name in `Host` must be one of
this node, or an attacker could give a name of its own this node's address (DNS rebinding); an address in it is no name,
and over TLS the certificate proves the name. And browsers say in `Origin` whose page sends a request.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from urllib.parse import urlsplit

from penstock.node.settings.config import Endpoint

FOREIGN = "the request comes from the page of another site"
MAX_HOST = 300
"""Characters of a name with its port. `urlsplit` remembers what it has read."""
_PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True)
class OriginPolicy:
    """The names under which browsers find the console, against which `Host` and `Origin` are checked."""

    names: frozenset[str]
    """Of this node. Addresses and localhost are always right."""
    advertised: Endpoint | None = None
    """Where a proxy serves it."""

    def refuses(self, headers: Mapping[str, str], *, has_tls: bool) -> str:
        """Return why a request gets no answer, or ""."""
        name = _name_of(headers.get("host", ""))
        if has_tls or _needs_no_dns(name) or name in self.names:
            return ""
        if self.advertised is not None and name == self.advertised.host:
            return ""
        return f"this console is not known as {name[:200]!r}: set advertise.console, or use the node's address"

    def refuses_call(self, headers: Mapping[str, str]) -> str:
        """Return why a request of a script gets no answer, or ""."""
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
        scheme, _, place = origin.lower().partition("://")
        if place and place == host.lower():
            return True
        port = place[:MAX_HOST].rpartition(":")[2]
        return self.advertised == Endpoint(_name_of(place), int(port) if port.isdecimal() else _PORTS.get(scheme, 0))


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
