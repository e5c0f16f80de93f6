"""Reads the REST API of a schema registry for a mirror, at whichever of its addresses answers."""

import asyncio
from http import HTTPStatus
from typing import Any

import httpx

from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.http_requests import HttpAnswer, TooLargeError, ask, distrust_of, new_client
from penstock.mirror.schemas.registry_settings import RegistryAddress, RegistrySettings
from penstock.protocol.printable import printable

MAX_ANSWER_BYTES = 128 * 1024 * 1024
ANSWER_S = 50.0
"""The timeout for a whole request."""
_ACCEPT = "application/vnd.schemaregistry.v1+json, application/json"
_ABSENT = {HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED, HTTPStatus.NOT_IMPLEMENTED}
_FOR_NOW = {HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS}


class RegistryDeniedError(MirrorError):
    """The registry knows the mirror's user, and refuses it."""


class RegistryHttpClient:
    """A reader of one registry. It keeps to one address until that fails. Calls may overlap, and be cancelled."""

    def __init__(self, settings: RegistrySettings) -> None:
        self._settings = settings
        self._client = new_client(settings.ssl_context)
        self.address = settings.addresses[0]

    async def get(self, path: str) -> Any:
        """Return the JSON at a path, or None if there is nothing. Raises SourceUnavailableError and MirrorError."""
        addresses = self._settings.addresses
        first = addresses.index(self.address)
        failures = []
        for address in (*addresses[first:], *addresses[:first]):
            try:
                content = _content(address, path, await self._get(address, path))
            except SourceUnavailableError as error:
                failures.append(str(error))
            else:
                self.address = address
                return content
        raise SourceUnavailableError("; ".join(failures))

    async def close(self) -> None:
        """Close the connections."""
        await self._client.aclose()

    async def _get(self, address: RegistryAddress, path: str) -> HttpAnswer:
        headers = {"Accept": _ACCEPT, **self._settings.headers}
        target = (address.path + path).encode()  # in a URL, a subject that is named `..` would leave its folder
        try:
            request = self._client.build_request("GET", str(address), headers=headers, extensions={"target": target})
            async with asyncio.timeout(ANSWER_S):
                return await ask(self._client, request, MAX_ANSWER_BYTES)
        except TooLargeError as error:
            raise MirrorError(f"an answer of the schema registry at {address} {error}") from error
        except (OSError, httpx.HTTPError, httpx.InvalidURL) as error:
            if distrust := distrust_of(error):
                text = f"the certificate of the schema registry at {address} is not accepted: {distrust}"
                raise MirrorError(f"{text}; set schema.registry.ssl.truststore.location to its CA") from error
            why = printable(str(error)[:200]) or type(error).__name__
            raise SourceUnavailableError(f"the schema registry at {address} does not answer: {why}") from error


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
