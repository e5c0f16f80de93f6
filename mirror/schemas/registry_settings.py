"""The settings for a mirror's access to a schema registry's REST API. No message and no `repr` shows a secret."""

import base64
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib.util import find_spec
from typing import NamedTuple, Self
from urllib.parse import SplitResult, unquote, urlsplit

from penstock._extras import install_command
from penstock.mirror.errors import MirrorError
lazy from penstock.mirror.kafka.tls import broker_context

MAX_REGISTRY_ADDRESSES = 20
URL_PROPERTY = "schema.registry.url"
_PREFIX = "schema.registry."
_SSL_KEY = re.compile(r"(?<!\S)ssl\.")
_CLOUD_HEADERS = {
    "bearer.auth.logical.cluster": "target-sr-cluster",
    "bearer.auth.identity.pool.id": "Confluent-Identity-Pool-Id",
}


class RegistryAddress(NamedTuple):
    """A URL of a registry, without credentials."""

    is_https: bool
    host: str
    port: int
    path: str
    """The URL's path, without a trailing slash."""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'https' if self.is_https else 'http'}://{host}:{self.port}{self.path}"


@dataclass(frozen=True, slots=True)
class RegistrySettings:
    """The addresses of one registry, and the credentials for it."""

    addresses: tuple[RegistryAddress, ...]
    """The registry's addresses. When one fails, the next is used."""
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    ssl_context: ssl.SSLContext | None = None
    """The TLS context for `https`. With None, the system's CAs are trusted."""

    @classmethod
    def from_url(
        cls,
        url: str,
        *,
        user_info: str | None = None,
        token: str | None = None,
        ssl_context: ssl.SSLContext | None = None,
    ) -> Self:
        """Read URLs, separated by commas. Raises MirrorError.

        `user_info` is `USER:PASSWORD`, and `token` a bearer token. With neither, the first credentials in a URL count.
        """
        urls = [_split(one.strip()) for one in url.split(",") if one.strip()]
        if not 0 < len(urls) <= MAX_REGISTRY_ADDRESSES:
            raise MirrorError(f"a schema registry has 1 to {MAX_REGISTRY_ADDRESSES} URLs, not {len(urls)}")
        if user_info and token:
            raise MirrorError("the schema registry has a password and a token: give one of them")
        in_url = (f"{unquote(one.username)}:{unquote(one.password or '')}" for one in urls if one.username)
        headers = {}
        if token:
            headers["Authorization"] = "Bearer " + _header_value(token, "the schema registry's token")
        elif user_info := user_info or next(in_url, None):
            if ":" not in user_info:
                raise MirrorError("the schema registry's credentials are not USER:PASSWORD")
            headers["Authorization"] = "Basic " + base64.b64encode(user_info.encode(errors="replace")).decode()
        return cls(tuple(map(_address, urls)), headers, ssl_context)

    @classmethod
    def from_properties(cls, properties: Mapping[str, str], url: str | None = None) -> Self | None:
        """Read the properties of Confluent's clients. Return None if they name no registry. Raises MirrorError.

        `url` stands in for `schema.registry.url`.
        """
        url = url or properties.get(URL_PROPERTY, "").strip()
        if not url:
            return None
        own = {key.removeprefix(_PREFIX): value.strip() for key, value in properties.items() if key.startswith(_PREFIX)}
        values = {key: value.strip() for key, value in properties.items()} | own
        _check_sources(values)
        is_from_url = values.get("basic.auth.credentials.source", "").upper() == "URL"
        settings = cls.from_url(
            url,
            user_info=None if is_from_url else values.get("basic.auth.user.info"),
            token=values.get("bearer.auth.token"),
        )
        cloud_headers = {
            name: _header_value(values[key], key) for key, name in _CLOUD_HEADERS.items() if values.get(key)
        }
        is_https = any(address.is_https for address in settings.addresses)
        return cls(settings.addresses, {**settings.headers, **cloud_headers}, _ssl_context(own) if is_https else None)


def _ssl_context(own: Mapping[str, str]) -> ssl.SSLContext | None:
    """Make a TLS context from `own`, the registry's keys without their prefix. The brokers' keys do not count."""
    if not any(key.startswith("ssl.") for key in own):
        return None
    if find_spec("cryptography") is None:
        raise MirrorError(f"{_PREFIX}ssl.* needs a library that is not installed: {install_command('kafka')}")
    try:
        return broker_context(own)
    except ValueError as error:
        raise MirrorError(_SSL_KEY.sub(_PREFIX + "ssl.", str(error))) from None


def _check_sources(values: Mapping[str, str]) -> None:
    for key, known, instead in (
        ("basic.auth.credentials.source", ("URL", "USER_INFO"), "basic.auth.user.info"),
        ("bearer.auth.credentials.source", ("STATIC_TOKEN",), "bearer.auth.token"),
    ):
        source = values.get(key, "").upper()
        if source and source not in known:
            raise MirrorError(f"{key} is {source[:100]!r}, which a mirror lacks: use {known[-1]}, and set {instead}")
        if source == known[-1] and not values.get(instead):
            raise MirrorError(f"{key} is {source}, but {instead} is not set")


def _header_value(text: str, what: str) -> str:
    text = text.strip()
    if not (text.isascii() and text.isprintable()):
        raise MirrorError(f"{what} has a line break, or a character that is not ASCII")
    return text


def _split(url: str) -> SplitResult:
    """Split a URL. Errors do not repeat it, because in a malformed URL any part could be the password."""
    try:
        parts = urlsplit(url)
        is_plain = all(
            part.isascii() and part.isprintable() and " " not in part for part in (parts.hostname or " ", parts.path)
        )
        is_whole = not (parts.query or parts.fragment or "@" in parts.path) and parts.port != 0
        if parts.scheme in {"http", "https"} and is_plain and is_whole and (parts.hostname or "").encode("idna"):
            return parts
    except ValueError:
        pass
    raise MirrorError(
        "a URL of the schema registry is not http[s]://[USER:PASSWORD@]HOST[:PORT][/PATH]; in a password, write "
        "characters such as , / # ? as %2C %2F %23 %3F"
    )


def _address(parts: SplitResult) -> RegistryAddress:
    is_https = parts.scheme == "https"
    return RegistryAddress(
        is_https, parts.hostname or "", parts.port or (443 if is_https else 80), parts.path.rstrip("/")
    )
