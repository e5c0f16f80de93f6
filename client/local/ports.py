"""Checks whether TCP ports on loopback are in use, and finds free ones."""

import os
import secrets
from collections.abc import Collection

from penstock import _system

type Port = int

_FIRST, _LAST = 20_000, 32_000
"""This range is below Linux's ports for outgoing connections, so none of those can take a port that was found free."""
_ATTEMPTS = 1_000
SEARCHED_PORTS = 1_000
"""How many ports `ports_from` looks at."""
_MOST_RESERVED = 200
_reserved: dict[Port, int] = {}
"""Descriptors of the sockets that reserve ports, oldest first. At most _MOST_RESERVED are kept open."""


def port_in_use(port: Port) -> bool:
    """Return whether a program listens on the port. gRPC servers do not notice it: they share ports."""
    return _system.is_listened_on("127.0.0.1", port)


def free_ports(count: int, besides: Collection[Port] = ()) -> list[Port]:
    """Find `count` different free ports that are not in `besides`. Raises OSError if there are not enough.

    The ports are reserved until this program ends or has found _MOST_RESERVED more: no other program gets them from
    this function, although nothing listens on them yet.
    """
    ports: set[Port] = set()
    for _ in range(_ATTEMPTS):
        if len(ports) == count:
            return sorted(ports)
        port = _FIRST + secrets.randbelow(_LAST - _FIRST)
        if port not in besides and not port_in_use(port) and _reserve(port):
            ports.add(port)
    raise OSError(f"cannot find {count} free ports between {_FIRST} and {_LAST}")


def ports_from(first: Port, count: int, besides: Collection[Port] = ()) -> list[Port]:
    """Find the first `count` free ports from `first` on, and reserve them as `free_ports` does. Raises OSError.

    Those in `besides` are not free.
    """
    ports: list[Port] = []
    for port in range(first, first + SEARCHED_PORTS):
        if len(ports) == count:
            return ports
        if port not in besides and not port_in_use(port) and _reserve(port):
            ports.append(port)
    raise OSError(f"cannot find {count} free ports from {first} on")


def claim(port: Port) -> bool:
    """Reserve one port as `free_ports` does. Returns False if it is in use, or if another program has reserved it."""
    return not port_in_use(port) and (port in _reserved or _reserve(port))


def _reserve(port: Port) -> bool:
    """Reserve a port. Returns False if another program has reserved it, or this one has before."""
    if port in _reserved or (descriptor := _system.reserve_port(port)) is None:
        return False
    _reserved[port] = descriptor
    if len(_reserved) > _MOST_RESERVED:
        os.close(_reserved.pop(next(iter(_reserved))))
    return True
