"""A mirror's settings for connecting to Kafka, read from the keys of Java's client and of librdkafka.

Keys that do not concern security are ignored. A security key that is not supported causes an error that names it.
docs/reference/kafka-properties.md lists the keys.
"""

import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka.properties import JaasEntry, parse_jaas
from penstock.mirror.kafka.properties_file import PropertiesFile
from penstock.mirror.kafka.tls import broker_context, provider_context
from penstock.protocol.address import Address, agreed_addresses, parse_addresses, without_protocol

MAX_CLIENT_ID = 1_000
CLIENT_ID = "penstock-mirror"
PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
_TRIMMED = "".join(map(chr, range(33)))
"""The characters that Kafka trims around each value."""
_MODULES = ("PlainLoginModule", "ScramLoginModule", "OAuthBearerLoginModule")
_OAUTH = "org.apache.kafka.common.security.oauthbearer."
_CLASSES = {
    "sasl.login.class": (),
    "sasl.client.callback.handler.class": (),
    "sasl.login.callback.handler.class": (
        f"{_OAUTH}OAuthBearerLoginCallbackHandler",
        f"{_OAUTH}secured.OAuthBearerLoginCallbackHandler",
    ),
    "sasl.oauthbearer.jwt.retriever.class": (f"{_OAUTH}DefaultJwtRetriever", f"{_OAUTH}ClientCredentialsJwtRetriever"),
}
"""The keys that name Java classes, each with the classes whose behaviour the mirror implements."""


@dataclass(frozen=True, slots=True)
class Password:
    """The credentials for PLAIN and SCRAM."""

    mechanism: str
    user: str
    password: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class ClientCredentials:
    """The credentials for OAUTHBEARER."""

    url: str = field(repr=False)
    tls: ssl.SSLContext | None
    client_id: str
    secret: str = field(repr=False)
    scope: str
    extensions: Mapping[str, str]
    is_url_encoded: bool


@dataclass(frozen=True, slots=True)
class ConnectionSettings:
    """All that a connection needs."""

    bootstrap: tuple[Address, ...]
    client_id: str = CLIENT_ID
    tls: ssl.SSLContext | None = None
    sasl: Password | ClientCredentials | None = None


def read_settings(bootstrap: str, properties: Path | PropertiesFile | None) -> ConnectionSettings:
    """Return the settings of a properties file, with the files that it names. Raises MirrorError."""
    try:
        given = parse_addresses(bootstrap)
    except ValueError as error:
        raise MirrorError(f"the address of the source is wrong: {error}") from error
    file = PropertiesFile.read(properties) if isinstance(properties, Path) else properties
    try:
        return _settings(given, {key: value.strip(_TRIMMED) for key, value in file.values.items()} if file else {})
    except ValueError as error:
        raise MirrorError(str(error) if file is None else f"{file.path}: {error}") from None


def _settings(given: tuple[str, ...], values: Mapping[str, str]) -> ConnectionSettings:
    entries = given or parse_addresses(_first(values, "bootstrap.servers", "metadata.broker.list"))
    if not entries:
        raise ValueError("the source has no address: give one, or set bootstrap.servers in a properties file")
    protocol = values.get("security.protocol", "").upper() or "PLAINTEXT"
    if protocol not in PROTOCOLS:
        raise ValueError(f"security.protocol must be one of {', '.join(PROTOCOLS)}")
    has_tls, advice = protocol.endswith("SSL"), "Set security.protocol to SSL or SASL_SSL in a properties file"
    # With TLS, any name of a listener may precede an address. Kafka's clients ignore it too.
    bare = map(without_protocol, entries) if has_tls else entries
    addresses = tuple(map(Address.parse, agreed_addresses(bare, has_tls=has_tls, advice=advice)))
    client_id = values.get("client.id") or CLIENT_ID
    if len(client_id) > MAX_CLIENT_ID:
        raise ValueError(f"client.id has more than {MAX_CLIENT_ID} characters")
    for key, value in values.items() if values.get("config.providers") else ():
        if key.startswith(("ssl.", "sasl.")) and re.search(r"\$\{[^:}]{1,100}:", value):
            raise ValueError(f"config.providers is not supported: write the value of {key[:100]!r} into the file")
    sasl = _sasl(values) if protocol.startswith("SASL") else None
    return ConnectionSettings(addresses, client_id, broker_context(values) if has_tls else None, sasl)


def _first(values: Mapping[str, str], *keys: str) -> str:
    return next((values[key] for key in keys if values.get(key)), "")


def _sasl(values: Mapping[str, str]) -> Password | ClientCredentials:
    mechanism, choices = _first(values, "sasl.mechanism", "sasl.mechanisms").upper(), ", ".join(MECHANISMS)
    if not mechanism:
        raise ValueError(f"sasl.mechanism is not set, and its default GSSAPI is not supported: set one of {choices}")
    if mechanism not in MECHANISMS:
        raise ValueError(f"sasl.mechanism {mechanism[:40]!r} is not supported: use one of {choices}")
    for key, supported_classes in _CLASSES.items():
        if values.get(key) and values[key] not in supported_classes:
            raise ValueError(f"{key} is not supported with this class: the mirror runs no Java")
    options = _jaas(values).options
    if mechanism == "OAUTHBEARER":
        return _client_credentials(values, options)
    if options.get("tokenauth", "").lower() == "true":
        raise ValueError("tokenauth in sasl.jaas.config is not supported: use a user's password, no delegation token")
    user = options.get("username") or values.get("sasl.username")
    password = options.get("password") or values.get("sasl.password")
    if not user or not password:
        keys = "username and password in sasl.jaas.config, or sasl.username and sasl.password"
        raise ValueError(f"{mechanism} needs {keys}")
    return Password(mechanism, user, password)


def _jaas(values: Mapping[str, str]) -> JaasEntry:
    if not values.get("sasl.jaas.config"):
        return JaasEntry("", {})
    try:
        entry = parse_jaas(values["sasl.jaas.config"])
    except ValueError as error:
        raise ValueError(f"sasl.jaas.config is not readable: {error}") from None
    if entry.module.rpartition(".")[2] not in _MODULES:
        raise ValueError(f"the login module of sasl.jaas.config is not supported: use one of {', '.join(_MODULES)}")
    return entry


def _client_credentials(values: Mapping[str, str], options: Mapping[str, str]) -> ClientCredentials:
    oauth = {key.removeprefix("sasl.oauthbearer."): one for key, one in values.items() if key.startswith("sasl.oauthb")}
    if unsupported := next((key for key in oauth if key.startswith(("assertion.", "metadata.")) and oauth[key]), None):
        raise ValueError(f"{'sasl.oauthbearer.' + unsupported[:100]!r} is not supported: only client id and secret are")
    client_id = _first(oauth, "client.credentials.client.id", "client.id") or options.get("clientId")
    secret = _first(oauth, "client.credentials.client.secret", "client.secret") or options.get("clientSecret")
    url = oauth.get("token.endpoint.url", "")
    if not _is_http(url):
        raise ValueError("OAUTHBEARER needs sasl.oauthbearer.token.endpoint.url, with https:// or http://")
    if not client_id or not secret:
        keys = "clientId and clientSecret in sasl.jaas.config, or sasl.oauthbearer.client.id and .client.secret"
        raise ValueError(f"OAUTHBEARER needs {keys}")
    extensions = {key.removeprefix("extension_"): one for key, one in options.items() if key.startswith("extension_")}
    extensions |= {
        key.strip(): one for key, one in re.findall(r"([^,=]+)=([^,]*)", oauth.get("extensions", "")[:10_000])
    }
    trust = {"ssl.ca.location": values.get("https.ca.location", ""), "ssl.ca.pem": values.get("https.ca.pem", "")}
    tls = provider_context(trust | dict(options)) if urlsplit(url).scheme == "https" else None
    scope = oauth.get("scope") or options.get("scope", "")
    return ClientCredentials(url, tls, client_id, secret, scope, extensions, oauth.get("header.urlencode") == "true")


def _is_http(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
