"""Reads the transport's settings from a connection of kombu: its URLs, `broker_use_ssl` and the transport options.

A setting that cannot be honoured is refused if ignoring it would be unsafe, and warned of otherwise.
"""

import os
import ssl
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

import grpc
from kombu.transport import TRANSPORT_ALIASES
from kombu.utils.url import url_to_parts

from penstock.client import tls
from penstock.client.celery import apps, timeouts
from penstock.client.celery.log import warn_once
from penstock.client.celery.names import PREFIX
from penstock.client.celery.priorities import DEFAULT_STEPS, read_steps
from penstock.client.celery.shared_warnings import warn_once_for_all

SCHEME = "penstock"
DEFAULT_PORT = 9092
DEFAULT_PREFIX = "celery"
OPTIONS = {"lease_ms": (1_000, 12 * 3_600_000), "max_deliveries": (1, 10_000), "publish_timeout_ms": (1_000, 3_600_000)}
"""The transport's options, with their lowest and highest values."""
_OPTIONS_OF_KOMBU = frozenset(
    {"max_retries", "interval_start", "interval_step", "interval_max", "connect_retries_timeout", "errback", "callback"}
)
_OPTIONS_OF_REDIS = frozenset(
    {"priority_steps", "queue_order_strategy", "sep", "socket_timeout", "socket_connect_timeout"}
)
"""`sep` only spells the names of Redis's lists."""
_SIGNS_OF_REDIS = _OPTIONS_OF_REDIS | {"visibility_timeout", "fanout_prefix", "fanout_patterns", "master_name"}
_STRATEGIES = ("round_robin", "priority", "sorted")
_TIMEOUTS = ("socket_timeout", "socket_connect_timeout", "connect_retries_timeout")
_DEFAULT_CONNECT_TIMEOUTS_S = (4, 5)
"""Celery and kombu pass these as if the program had set them."""
_DEFAULT_RETRIES = 3
"""Celery's, which kombu copies to the transport options."""
FEW_RETRIES_MS = 4_000
"""The time for an attempt if a program has limited only their number. It is Celery's timeout for connecting."""
_SCHEMES_OF_KAFKA = frozenset({"kafka", "confluentkafka"})
"""A URL with one of these may name a node."""
_TLS_KEYS = {"ca_certs": "ca", "certfile": "certificate", "keyfile": "key", "password": "key_password"}
"""The keys of `broker_use_ssl`, and the arguments of `tls` for them. For Redis, the keys begin with `ssl_`."""
_TLS_VARIABLES = {
    "ca": "PENSTOCK_TLS_CA",
    "certificate": "PENSTOCK_TLS_CERTIFICATE",
    "key": "PENSTOCK_TLS_KEY",
    "key_password": "PENSTOCK_TLS_KEY_PASSWORD",
    "token": "PENSTOCK_TOKEN",
    "token_file": "PENSTOCK_TOKEN_FILE",
}


@dataclass(frozen=True, slots=True)
class Settings:
    """What a connection's settings say. Connections with equal settings share their clients."""

    bootstrap: tuple[str, ...]
    prefix: str = DEFAULT_PREFIX
    tls: tuple[tuple[str, str], ...] | None = field(default=None, repr=False)
    """The arguments of `tls`. With None, the environment alone decides."""
    lease_ms: int | None = None
    max_deliveries: int | None = None
    publish_timeout_ms: int | None = None
    priority_steps: tuple[int, ...] = ()
    """Redis's steps, ascending. Empty if the program has configured neither them nor `queue_order_strategy`."""
    queue_order_strategy: str = "round_robin"
    """As with Redis, "priority" prefers the queues that a worker names first, and "sorted" goes by their names."""
    limit_ms: int | None = field(default=None, compare=False)
    """How long an attempt to send may take by the program's limits for other brokers. None if it has set none."""
    has_redis_options: bool = field(default=False, compare=False)
    """The transport options suggest that the program was written for Redis."""

    def attempt_ms(self, *, few_retries: bool = False) -> int | None:
        """Return how long an attempt to send or to connect may take, or None for the clients' own timeouts.

        The limits for other brokers do not bind a worker, where a retry that cannot be sent becomes a dead letter.
        """
        limit_ms = self.limit_ms or (FEW_RETRIES_MS if few_retries else None)
        return self.publish_timeout_ms or (None if limit_ms is None or apps.is_worker() else limit_ms)

    def credentials(self) -> grpc.ChannelCredentials | None:
        """Read the files for TLS. Raises InvalidRequestError."""
        return None if self.tls is None else tls(**dict(self.tls))


def settings_of(connection: Any) -> Settings:
    """Return the settings of a `kombu.Connection`, whichever of its URLs it is at. Raises ValueError."""
    urls = [url_to_parts(url if "://" in url else f"{SCHEME}://{url}") for url in connection.alt]
    if others := sorted({url.scheme for url in urls} - {SCHEME}):
        raise ValueError(f"all broker URLs must begin with {SCHEME}://, and one begins with {others[0]}://")
    _refuse_other_broker(connection)
    addresses = {_address(url.hostname, url.port) for url in urls} or {_address(connection.hostname, connection.port)}
    prefix = _prefix([connection.virtual_host, *(url.path for url in urls)])
    token = next((url.password for url in urls if url.password), connection.password)
    options = _options(connection.transport_options)
    order = _order(connection.transport_options)
    limit_ms = _limit_ms(connection, apps_of(addresses, prefix))
    arguments = _tls_arguments(connection.ssl, token)
    options["has_redis_options"] = not _SIGNS_OF_REDIS.isdisjoint(connection.transport_options)
    return Settings(tuple(sorted(addresses)), prefix, arguments, **options, **order, limit_ms=limit_ms)


def apps_of(addresses: Collection[str], prefix: str) -> list[Any]:
    """Return this process's apps of Celery that have one of these addresses as their broker, with this prefix."""

    def is_meant(app: Any) -> bool:
        urls = [url for url in apps.urls_of(app) if _address(url.hostname, url.port) in addresses]
        paths = {(path or "").strip("/") for path in [app.conf.broker_vhost, *(url.path for url in urls)]} - {""}
        return bool(urls) and prefix in (paths or {DEFAULT_PREFIX})

    return list(filter(is_meant, apps.configured()))


def has_few_retries(options: Mapping[str, Any]) -> bool:
    """Return whether transport options allow fewer retries than Celery does by default."""
    return isinstance(retries := options.get("max_retries"), int) and retries < _DEFAULT_RETRIES


def _refuse_other_broker(connection: Any) -> None:
    """Refuse a leftover URL beside `broker_transport`. kombu drops the scheme of a single URL, but its app has it."""
    address = _address(connection.hostname, connection.port)
    urls = [url for app in apps.configured() if app.conf.broker_transport for url in apps.urls_of(app)]
    schemes = {url.scheme for url in urls if _address(url.hostname, url.port) == address}
    others = TRANSPORT_ALIASES.keys() - _SCHEMES_OF_KAFKA - {SCHEME}
    if schemes and schemes <= others and connection.port != DEFAULT_PORT:  # with that port, it has always worked
        raise ValueError(
            f"the broker URL begins with {min(schemes)}://, but broker_transport is Penstock's. Let the URL begin with "
            f"{SCHEME}://, or remove broker_transport. The environment variable CELERY_BROKER_URL overrides the setting"
        )


def _limit_ms(connection: Any, own_apps: list[Any]) -> int | None:
    """Return the shortest timeout that the program has set, or FEW_RETRIES_MS if it has limited only the retries."""
    seconds = [connection.transport_options.get(name) for name in _TIMEOUTS]
    is_set = any(apps.is_set(app, "broker_connection_timeout") for app in own_apps)
    if is_set or connection.connect_timeout not in _DEFAULT_CONNECT_TIMEOUTS_S:
        seconds.append(connection.connect_timeout)
    limits_retries = any(map(_limits_retries, own_apps))
    return min(filter(None, map(timeouts.ms_of, seconds)), default=FEW_RETRIES_MS if limits_retries else None)


def _limits_retries(app: Any) -> bool:
    policy = app.conf.task_publish_retry_policy if apps.is_set(app, "task_publish_retry_policy") else None
    limits = [(options or {}).get("max_retries") for options in (policy, app.conf.broker_transport_options)]
    return not app.conf.task_publish_retry or any(limit is not None for limit in limits)


def _address(host: str | None, port: int | None) -> str:
    host = host or "localhost"
    return f"{f'[{host}]' if ':' in host else host}:{port or DEFAULT_PORT}"


def _prefix(paths: list[str | None]) -> str:
    prefix, *others = sorted({(path or "").strip("/") for path in paths} - {""}) or [DEFAULT_PREFIX]
    if others:
        raise ValueError(f"the broker URLs have different prefixes as their paths: {prefix!r} and {others[0]!r}")
    if not PREFIX.fullmatch(prefix):
        raise ValueError(
            f"the broker URL's path is {prefix!r}, not a prefix of up to 64 letters, digits, - and _"
            " that begins with a letter or a digit"
        )
    return prefix


def _order(given: Mapping[str, Any]) -> dict[str, Any]:
    """Read Redis's options for the order. A wrong one is only warned of, since programs that run may have one."""
    steps, strategy = given.get("priority_steps"), given.get("queue_order_strategy")
    if steps is None and strategy is None:
        return {}
    if strategy not in (None, *_STRATEGIES):
        warn_once_for_all(f"queue_order_strategy is {strategy!r:.100}, not one of {', '.join(_STRATEGIES)}")
        strategy = None
    try:
        steps = DEFAULT_STEPS if steps is None else read_steps(steps)
    except ValueError as error:
        warn_once_for_all(f"{error}: using the default steps")
        steps = DEFAULT_STEPS
    return {"priority_steps": steps, "queue_order_strategy": strategy or "round_robin"}


def _options(given: Mapping[str, Any]) -> dict[str, Any]:
    if given.get("global_keyprefix"):  # without it, applications would take each other's tasks
        raise ValueError(f"global_keyprefix is for Redis: put the prefix in the URL, as in {SCHEME}://host:9092/shop")
    if ignored := sorted(given.keys() - OPTIONS.keys() - _OPTIONS_OF_KOMBU - _OPTIONS_OF_REDIS):
        warn_once(f"these broker_transport_options have no effect with Penstock: {', '.join(ignored)}")
    options = {name: given[name] for name in OPTIONS if given.get(name) is not None}
    for name, value in options.items():
        lowest, highest = OPTIONS[name]
        if type(value) is not int or not lowest <= value <= highest:
            raise ValueError(f"the transport option {name} is {value!r}, not an integer from {lowest:,} to {highest:,}")
    return options


def _tls_arguments(use_ssl: object, token: str | None) -> tuple[tuple[str, str], ...] | None:
    """Return the arguments of `tls`. The environment gives those that the settings leave out."""
    if not use_ssl and not token:
        return None
    arguments = {name: os.environ[variable] for name, variable in _TLS_VARIABLES.items() if os.environ.get(variable)}
    if token:
        arguments.pop("token_file", None)
        arguments["token"] = token
    if isinstance(use_ssl, Mapping):
        arguments |= _tls_files({key.removeprefix("ssl_"): value for key, value in use_ssl.items()})
    elif use_ssl and use_ssl is not True:
        raise ValueError(f"broker_use_ssl is a {type(use_ssl).__name__}, not True or a dict")
    return tuple(sorted(arguments.items()))


def _tls_files(given: dict[str, Any]) -> dict[str, str]:
    is_required = given.pop("cert_reqs", "required") in {ssl.CERT_REQUIRED, "required", "CERT_REQUIRED"}
    if not (given.pop("check_hostname", True) and is_required):
        warn_once("broker_use_ssl cannot turn checks off: the certificates of Penstock's nodes are always checked")
    if unknown := sorted(given.keys() - _TLS_KEYS.keys()):
        raise ValueError(f"broker_use_ssl has {', '.join(unknown)}, and Penstock takes only {', '.join(_TLS_KEYS)}")
    return {_TLS_KEYS[key]: os.fspath(value) for key, value in given.items() if value}
