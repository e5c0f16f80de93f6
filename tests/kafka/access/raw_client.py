"""A client that sends requests of any API and version, and shows the whole response."""

import socket
import ssl
import struct
from collections.abc import Mapping, Sequence
from typing import Any, Self

from penstock.node.kafka.server.versions import API_VERSIONS, APIS
from penstock.node.kafka.wire import WriteBuffer
from tests.kafka.listener.generated import both_ways

TIMEOUT_S = 60.0
BY_NAME = {api.name: api for api in APIS.values()}


class RawClient:
    """One connection. Without a user it does not log in."""

    def __init__(self, port: int, user: str = "", password: str = "", tls: ssl.SSLContext | None = None) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname="127.0.0.1")
        if user:
            assert self.call("SaslHandshake", mechanism="PLAIN").error_code == 0
            answer = self.call("SaslAuthenticate", auth_bytes=f"\0{user}\0{password}".encode())
            assert answer.error_code == 0, answer

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self._socket.close()

    def call(self, name: str, version: int | None = None, *, client_id: str | None = None, **fields: Any) -> Any:
        """Send a request, by default of the last version, and return its response. Raises ConnectionError."""
        return self.together(name, version, [fields], client_id)[0]

    def together(
        self, name: str, version: int | None, requests: Sequence[Mapping[str, Any]], client_id: str | None = None
    ) -> list[Any]:
        """Send requests in one piece, and then read their responses."""
        api = BY_NAME[name]
        version = api.last if version is None else version
        layouts, answer = both_ways(f"{name}Request"), both_ways(f"{name}Response")
        named = (client_id or "").encode()
        header = struct.pack(">hhih", api.key, version, 7, -1 if client_id is None else len(named)) + named
        header += b"\0" if version >= layouts.flexible else b""
        sent = b""
        for fields in requests:
            out = WriteBuffer()
            layouts.writers[version](out, layouts.message(**fields))
            body = header + b"".join(out.buffers())
            sent += struct.pack(">i", len(body)) + body
        self._socket.sendall(sent)
        frames = [self._received(struct.unpack(">i", self._received(4))[0]) for _ in requests]
        has_tags = version >= answer.flexible and api.key != API_VERSIONS
        return [answer.read(version, memoryview(frame), 5 if has_tags else 4) for frame in frames]

    def bare(self, token: bytes) -> bytes:
        """Send a frame without a header, and return the one that answers it. Raises ConnectionError."""
        self._socket.sendall(struct.pack(">i", len(token)) + token)
        return self._received(struct.unpack(">i", self._received(4))[0])

    def _received(self, count: int) -> bytes:
        found = b""
        while len(found) < count:
            part = self._socket.recv(count - len(found))
            if not part:
                raise ConnectionResetError("the node has closed the connection")
            found += part
        return found


def part(request: str, name: str, *values: Any, **fields: Any) -> Any:
    """Make a part of a request, such as a topic."""
    layouts = both_ways(f"{request}Request")
    return next(iter(layouts.writers.values())).__globals__[name](*values, **fields)
