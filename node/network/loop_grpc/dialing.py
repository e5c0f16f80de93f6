"""Finds the addresses of a host and connects a socket, without the event loop's threads.

The loop has few threads, and a lookup cannot be cancelled: a name for which no server answers would hold up the
connections to all other nodes. So each name has a thread of its own while it is looked up, and concurrent callers share
its answer.
"""

import asyncio
import contextlib
import errno
import os
import socket
import threading
from concurrent.futures import Future
from typing import Any, NamedTuple

from penstock.node.process.clock import wait_with_timeout
from penstock.protocol.address import Address


class ResolvedAddress(NamedTuple):
    """A resolved address to which a socket can connect."""

    family: int
    address: Any


_lookups: dict[Address, Future[list[ResolvedAddress]]] = {}
"""The running lookups: at most one for each node's address."""


async def look_up(address: Address) -> list[ResolvedAddress]:
    """Return the resolved addresses of a name, in the system's order. Raises OSError, UnicodeError."""
    lookup = _lookups.get(address)
    if lookup is None:
        lookup = _lookups[address] = Future()
        lookup.set_running_or_notify_cancel()  # so that a cancelled waiter does not cancel it for the others
        try:
            threading.Thread(target=_look_up, args=(address, lookup), name="grpc-lookup", daemon=True).start()
        except RuntimeError as error:
            del _lookups[address]
            raise OSError(str(error)) from error
    return await asyncio.wrap_future(lookup)


def _look_up(address: Address, lookup: Future[list[ResolvedAddress]]) -> None:
    try:
        try:
            address_infos = socket.getaddrinfo(*address, type=socket.SOCK_STREAM)
        finally:
            del _lookups[address]
    except (OSError, UnicodeError) as error:
        lookup.set_exception(error)
    else:
        lookup.set_result(
            list(dict.fromkeys(ResolvedAddress(family, sockaddr) for family, _, _, _, sockaddr in address_infos))
        )


async def connect(target: ResolvedAddress, timeout_s: float) -> socket.socket:
    """Return a connected socket that does not block. Raises OSError."""
    with contextlib.ExitStack() as unconnected:
        connection = unconnected.enter_context(socket.socket(target.family))
        connection.settimeout(0)
        result = connection.connect_ex(target.address)
        if result == errno.EINPROGRESS:
            await _writable(connection, timeout_s)
            result = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) or _outcome(connection)
        if result:
            raise OSError(result, os.strerror(result))
        unconnected.pop_all()
    return connection


def _outcome(connection: socket.socket) -> int:
    """Return 0 if the socket is connected, else ETIMEDOUT. A stalled process may time out although it connected."""
    try:
        connection.getpeername()
    except OSError:
        return errno.ETIMEDOUT
    return 0


async def _writable(connection: socket.socket, timeout_s: float) -> None:
    """Wait until the connection attempt has ended or timed out."""
    loop, ended = asyncio.get_running_loop(), asyncio.Event()
    loop.add_writer(connection, ended.set)
    try:
        await wait_with_timeout(ended, timeout_s)
    finally:
        loop.remove_writer(connection)
