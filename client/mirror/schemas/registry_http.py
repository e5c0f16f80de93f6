"""The HTTP client by which a mirror reads a schema registry. It makes GET requests with `http.client`, in threads.

It connects to the given addresses alone: it follows no redirect and uses no proxy, so credentials go nowhere else.
"""

import asyncio
import http.client
import json
import ssl
import time
from collections import deque
from http import HTTPStatus
from typing import Any, NamedTuple

from penstock.client.mirror.errors import MirrorError, SourceUnavailableError
from penstock.client.mirror.schemas.registry_settings import RegistryAddress, RegistrySettings
from penstock.protocol.printable import printable

MAX_ANSWER_BYTES = 128 * 1024 * 1024
SILENCE_S = 10.0
"""The timeout for connecting, and between two parts of an answer."""
ANSWER_S = 30.0
"""The timeout for the body of an answer."""
_READ_BYTES = 256 * 1024
_ACCEPT = "application/vnd.schemaregistry.v1+json, application/json"
_ABSENT = {HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED, HTTPStatus.NOT_IMPLEMENTED}
_FOR_NOW = {HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS}


class RegistryDeniedError(MirrorError):
    """The registry knows the mirror's user, and refuses it."""


class HttpAnswer(NamedTuple):
    """An HTTP answer. `content` is its JSON value, or None if it has none."""

    status: int
    content: Any


class RegistryHttpClient:
    """A reader of one registry. It keeps to one address until that fails. Calls may overlap, and be cancelled."""

    def __init__(self, settings: RegistrySettings) -> None:
        self._settings = settings
        self._context = settings.ssl_context
        self._idle: dict[RegistryAddress, deque[http.client.HTTPConnection]] = {
            address: deque() for address in settings.addresses
        }
        """The idle connections. Threads take and return them without a lock, as each operation of a deque is atomic."""
        self._is_closed = False
        self.address = settings.addresses[0]

    async def get(self, path: str) -> Any:
        """Return the JSON at a path, or None if there is nothing. Raises SourceUnavailableError and MirrorError."""
        addresses = self._settings.addresses
        first = addresses.index(self.address)
        failures = []
        for address in (*addresses[first:], *addresses[:first]):
            try:
                content = _content(address, path, await asyncio.to_thread(self._get, address, path))
            except SourceUnavailableError as error:
                failures.append(str(error))
            else:
                self.address = address
                return content
        raise SourceUnavailableError("; ".join(failures))

    def close(self) -> None:
        """Close the connections. One that is in use is closed when its request ends."""
        self._is_closed = True
        for address in self._idle:
            while (connection := self._take(address)) is not None:
                connection.close()

    def _take(self, address: RegistryAddress) -> http.client.HTTPConnection | None:
        try:
            return self._idle[address].pop()
        except IndexError:
            return None

    def _get(self, address: RegistryAddress, path: str) -> HttpAnswer:
        try:
            if (idle_connection := self._take(address)) is not None:
                try:
                    return self._request(idle_connection, address, path)
                except (ConnectionError, ssl.SSLError):
                    pass  # the registry has closed it meanwhile
            return self._request(self._connection(address), address, path)
        except ssl.SSLCertVerificationError as error:
            text = f"the certificate of the schema registry at {address} is not accepted: {error.verify_message}"
            raise MirrorError(f"{text}; set schema.registry.ssl.truststore.location to its CA") from error
        except (OSError, http.client.HTTPException) as error:
            why = printable(str(error)[:200]) or type(error).__name__
            raise SourceUnavailableError(f"the schema registry at {address} does not answer: {why}") from error

    def _connection(self, address: RegistryAddress) -> http.client.HTTPConnection:
        if not address.is_https:
            return http.client.HTTPConnection(address.host, address.port, timeout=SILENCE_S)
        self._context = self._context or ssl.create_default_context()
        return http.client.HTTPSConnection(address.host, address.port, timeout=SILENCE_S, context=self._context)

    def _request(self, connection: http.client.HTTPConnection, address: RegistryAddress, path: str) -> HttpAnswer:
        try:
            connection.request("GET", address.path + path, headers={"Accept": _ACCEPT, **self._settings.headers})
            with connection.getresponse() as response:
                body = _body(response, address)
        except BaseException:
            connection.close()
            raise
        self._idle[address].append(connection)
        if self._is_closed:
            self.close()
        try:
            return HttpAnswer(response.status, json.loads(body))
        except (ValueError, RecursionError):
            return HttpAnswer(response.status, None)


def _body(response: http.client.HTTPResponse, address: RegistryAddress) -> bytearray:
    body, deadline = bytearray(), time.monotonic() + ANSWER_S
    while part := response.read1(_READ_BYTES):
        body += part
        if len(body) > MAX_ANSWER_BYTES:
            raise MirrorError(f"an answer of the schema registry at {address} is above {MAX_ANSWER_BYTES >> 20} MiB")
        if time.monotonic() > deadline:
            raise TimeoutError(f"an answer took more than {ANSWER_S:g} s")
    if response.length:
        raise ConnectionError("an answer broke off")
    return body


def _content(address: RegistryAddress, path: str, answer: HttpAnswer) -> Any:
    status, content = answer
    if status == HTTPStatus.OK and content is not None:
        return content
    if status in _ABSENT:
        return None
    text = f"the schema registry at {address} answers GET {path[:200]} with status {status}"
    if status == HTTPStatus.UNAUTHORIZED:  # its message might repeat the credentials
        raise MirrorError(f"{text}: check basic.auth.user.info or bearer.auth.token")
    if status == HTTPStatus.FORBIDDEN:
        raise RegistryDeniedError(f"{text}: allow the mirror's user to read all subjects")
    if HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST:
        raise MirrorError(f"{text}, a redirect, which a mirror does not follow: give it the final URL")
    if status == HTTPStatus.OK:
        raise MirrorError(f"{text}, but not with JSON: check the URL")
    detail = f": {printable(str(content.get('message'))[:200])}" if isinstance(content, dict) else ""
    is_temporary = status in _FOR_NOW or status >= HTTPStatus.INTERNAL_SERVER_ERROR
    raise (SourceUnavailableError if is_temporary else MirrorError)(text + detail)
