"""HTTP proxies between a client and its brokers: whether there is one, the tunnel, and the error that names it.

The variables are read as gRPC's own library reads them (`http_proxy_mapper.cc` in its source). Penstock adds one rule:
brokers on this machine are always reached directly.
"""

import asyncio
import base64
import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from urllib.parse import unquote_to_bytes

from penstock.protocol.address import Address, host_of
from penstock.protocol.loop_grpc.channel import ConnectError

DEFAULT_PORT = 443
"""As in gRPC."""
TUNNEL_S = 5.0
"""How long a proxy may take to answer. It looks up the broker's name and connects to it first."""
MAX_ANSWER_BYTES = 16 << 10
VARIABLES = ("grpc_proxy", "https_proxy", "http_proxy")
"""The variables that name a proxy. The first that is set counts; if it is empty, there is no proxy."""
EXCEPTIONS = ("no_grpc_proxy", "no_proxy")
"""The variables that list hosts, domains and networks without a proxy. Only the first that is set counts."""
DIRECT = ("grpc.enable_http_proxy", 0)
"""The channel option that forbids a proxy."""


@dataclass(frozen=True, slots=True)
class HttpProxy:
    """The proxy that stands between this client and a broker."""

    broker: str
    address: str
    variable: str
    """The environment variable that names it."""
    exceptions: str
    """The environment variable that lists hosts without a proxy."""
    login: bytes = field(default=b"", repr=False)
    """The user and the password, with a colon between them."""

    @property
    def listener(self) -> Address:
        """Where the proxy listens. Raises ValueError."""
        return Address.parse(self.address if re.search(r":[^]]*$", self.address) else f"{self.address}:{DEFAULT_PORT}")

    def explain(self, why: str) -> str:
        """Name the proxy, and say how to connect directly. `why` may be empty."""
        proxy = f"the HTTP proxy {self.address}, which {self.variable} names"
        return (
            f"cannot connect to {self.broker} through {proxy}{why and f': {why}'}; "
            f"to connect directly, add {host_of(self.broker)} to {self.exceptions}"
        )


def is_local(address: str) -> bool:
    """Whether "host:port" is a loopback address."""
    return Address(host_of(address), 0).is_loopback


def proxy_for(address: str, environment: Mapping[str, str]) -> HttpProxy | None:
    """Return the proxy through which a client connects to "host:port", or None if it connects directly."""
    variable = next((name for name in VARIABLES if name in environment), None)
    if variable is None or is_local(address):
        return None
    scheme, _, rest = environment[variable].partition("://")
    login, _, proxy = rest.partition("/")[0].rpartition("@")
    if scheme.lower() != "http" or not proxy:  # gRPC ignores others
        return None
    exceptions = next((name for name in EXCEPTIONS if name in environment), "no_proxy")
    host = host_of(address)
    if any(_matches(host, entry.strip()) for entry in environment.get(exceptions, "").split(",") if entry.strip()):
        return None
    return HttpProxy(address, proxy, variable, exceptions, unquote_to_bytes(login))


def _matches(host: str, entry: str) -> bool:
    if host.lower().endswith(entry.lower()):
        return True
    try:
        return "/" in entry and ip_address(host) in ip_network(entry, strict=False)
    except ValueError:
        return False


async def open_tunnel(connected: socket.socket, proxy: HttpProxy, broker: Address) -> None:
    """Have the proxy connect the socket to a broker (RFC 9110, 9.3.6). Raises ConnectError."""
    loop, answer = asyncio.get_running_loop(), b""
    login = b"Proxy-Authorization: Basic %b\r\n" % base64.b64encode(proxy.login) if proxy.login else b""
    target = str(broker).encode()
    try:
        async with asyncio.timeout(TUNNEL_S):
            await loop.sock_sendall(connected, b"CONNECT %b HTTP/1.1\r\nHost: %b\r\n%b\r\n" % (target, target, login))
            while not answer.endswith((b"\n\r\n", b"\n\n")):
                if len(answer) >= MAX_ANSWER_BYTES:
                    raise ConnectError(f"the answer of the HTTP proxy has more than {MAX_ANSWER_BYTES} bytes")
                if not (byte := await loop.sock_recv(connected, 1)):  # what follows the answer is the broker's
                    raise ConnectError("Socket closed")
                answer += byte
    except TimeoutError:
        raise ConnectError("the HTTP proxy does not answer") from None
    except OSError as error:
        raise ConnectError("Socket closed") from error
    if (status := re.match(rb"HTTP/1\.\d (\d{3})\b", answer)) is None:
        raise ConnectError("the answer of the HTTP proxy is not HTTP")
    if not status[1].startswith(b"2"):
        raise ConnectError(f"HTTP proxy returned response code {status[1].decode()}")
