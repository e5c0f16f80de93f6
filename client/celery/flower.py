"""Gives Flower the lengths of queues, for its page Broker and for /api/queues/length.

Flower chooses a class by the scheme of the broker's URL, from a list that has no setting. This adds one for the URLs of
this transport, and leaves all others to Flower.
"""

import asyncio
import sys
from collections.abc import Iterable
from functools import cache, partial
from typing import Any
from urllib.parse import unquote, urlsplit

from kombu.exceptions import ChannelError

from penstock.client.celery.settings import DEFAULT_PORT, SCHEME

_connections: dict[tuple[str, int, str], Any] = {}
"""The latest connection to each host, port and prefix. Flower passes on only the first of several URLs."""


def adapt(connection: Any) -> None:
    """Adapt Flower, if this process has loaded it. Each new transport calls this, with its connection."""
    if (factory := getattr(sys.modules.get("flower.utils.broker"), "Broker", None)) is not None:
        _connections[_place(connection.hostname, connection.port, connection.virtual_host)] = connection
        _extend(factory)


class Lengths:
    """What Flower calls a broker: it counts the tasks that wait in queues."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    async def queues(self, names: Iterable[str]) -> list[dict[str, Any]]:
        """Return a row for each queue. As with Redis, its messages are those that are due and that no worker has."""
        lengths = await asyncio.to_thread(self._count, list(names))
        return [{"name": name, "messages": length, "messages_ready": length} for name, length in lengths.items()]

    def _count(self, names: list[str]) -> dict[str, int]:
        with self._connection.clone() as connection:
            connection.connect()  # otherwise kombu tries for as long as the cluster is down
            channel = connection.channel()
            return {name: _length(channel, name) for name in names}


def _length(channel: Any, queue: str) -> int:
    try:
        return int(channel.queue_declare(queue, passive=True).message_count)
    except ChannelError:  # it is deleted, or it is a broadcast queue, which only its worker has
        return 0


def _place(host: str | None, port: int | None, path: str | None) -> tuple[str, int, str]:
    return (host or "localhost").lower(), int(port or DEFAULT_PORT), (path or "").strip("/")


@cache
def _extend(factory: Any) -> None:
    factory.__new__ = staticmethod(partial(_choose, factory.__new__))


def _choose(of_flower: Any, factory: Any, broker_url: str, *arguments: Any, **options: Any) -> Any:
    scheme, _, rest = broker_url.partition("://")
    if scheme.partition(".")[0] == SCHEME:  # with `broker_transport`, kombu writes the class in place of the scheme
        url = urlsplit(f"//{rest}")
        if (connection := _connections.get(_place(unquote(url.hostname or ""), url.port, url.path))) is not None:
            return Lengths(connection)
    return of_flower(factory, broker_url, *arguments, **options)
