"""Finds the addresses of a host and connects to them.

A lookup cannot be cancelled, and the event loop has only a few threads for its own: a name for which no server answers
would hold up the connections to all other nodes. So the loop is never given a name. Each name has one thread while
it is looked up, and concurrent callers share its answer.
"""

import asyncio
import contextlib
import errno
import os
import socket
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, NamedTuple

from penstock.protocol.address import Address
from penstock.protocol.tasks import spawn

NEXT_ADDRESS_S = 0.25
"""How long an address has to itself before the next one is tried beside it, as RFC 8305 recommends."""


class ResolvedAddress(NamedTuple):
    """A resolved address to which a socket can connect."""

    family: int
    address: Any


type InThread = Callable[[Callable[[], list[ResolvedAddress]]], Coroutine[Any, Any, list[ResolvedAddress]]]
"""Runs a lookup in a thread."""
sockets: weakref.WeakKeyDictionary[socket.socket, int] = weakref.WeakKeyDictionary()
"""The sockets that `connect` has made, with their inodes. A forked child must let go of them."""
_lookups: dict[tuple[asyncio.AbstractEventLoop, Address], asyncio.Task[list[ResolvedAddress]]] = {}
"""The running lookups: at most one for each node's address."""


async def look_up(address: Address, in_thread: InThread) -> list[ResolvedAddress]:
    """Return the resolved addresses of a name, in the system's order. Raises OSError, UnicodeError."""
    key = (asyncio.get_running_loop(), address)
    lookup = _lookups.get(key)
    if lookup is None:
        lookup = _lookups[key] = spawn(in_thread(partial(_look_up, address)))
        lookup.add_done_callback(partial(_forget, key))
    await asyncio.wait([lookup])
    try:
        return lookup.result()
    except RuntimeError as error:  # the system gives the process no further thread
        raise OSError(str(error)) from error


def _forget(key: tuple[asyncio.AbstractEventLoop, Address], lookup: asyncio.Task[list[ResolvedAddress]]) -> None:
    del _lookups[key]
    if not lookup.cancelled():
        lookup.exception()  # asyncio would log an error if all callers have left


def _look_up(address: Address) -> list[ResolvedAddress]:
    address_infos = socket.getaddrinfo(*address, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(ResolvedAddress(family, sockaddr) for family, _, _, _, sockaddr in address_infos))


async def ended_attempts[Connected](
    targets: Sequence[ResolvedAddress],
    timeout_s: float,
    greet: Callable[[socket.socket], Awaitable[Connected]],
    discard: Callable[[Connected], None],
) -> AsyncGenerator[tuple[ResolvedAddress, asyncio.Task[Connected]]]:
    """Connect to each address and greet it, and yield each attempt when it has ended. The caller closes the generator.

    The next attempt begins when one has ended or after NEXT_ADDRESS_S, so silent addresses hold up the others little,
    whether or not they accept connections. `discard` closes a connection that was made but not yielded.
    """

    async def reach(target: ResolvedAddress) -> Connected:
        return await greet(await connect(target, timeout_s))

    untried, attempts = list(targets), dict[asyncio.Task[Connected], ResolvedAddress]()
    try:
        while untried or attempts:
            if untried:
                target = untried.pop(0)
                attempts[spawn(reach(target))] = target
            patience_s = NEXT_ADDRESS_S if untried else None
            await asyncio.wait(attempts, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED)
            for attempt in [attempt for attempt in attempts if attempt.done()]:
                yield attempts.pop(attempt), attempt
    finally:
        # Nothing is awaited here: the caller's new connection could close before the caller has begun to watch it.
        for attempt in attempts:
            if not attempt.cancel() and not attempt.cancelled() and attempt.exception() is None:
                discard(attempt.result())


async def connect(target: ResolvedAddress, timeout_s: float) -> socket.socket:
    """Return a connected socket that does not block. Raises OSError."""
    with contextlib.ExitStack() as unconnected:
        connection = unconnected.enter_context(socket.socket(target.family))
        sockets[connection] = os.fstat(connection.fileno()).st_ino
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
    timer = loop.call_later(timeout_s, ended.set)
    try:
        await ended.wait()
    finally:
        timer.cancel()
        loop.remove_writer(connection)
