"""Detects forks, and keeps a child from disturbing its parent's clients (ADR 105).

A child shares its parent's sockets, and what its event loops wait on. So it gives up its descriptors of those sockets
at once, and never frees the parent's clients. Its own clients are like those of any process.
"""

import contextlib
import gc
import os
import socket
import threading
from collections.abc import Callable
from weakref import WeakSet

from penstock.client.errors import ClientClosedError
from penstock.protocol.loop_grpc import dialing
from penstock.protocol.reasons import Reason


class _ForkState:
    """What a fork of this process must know."""

    def __init__(self) -> None:
        self.sessions: WeakSet[object] = WeakSet()
        """The open clients."""
        self.pid = os.getpid()
        self.grpcio_pid: int | None = None
        """The process, this one or an ancestor, in which a client has made a channel of grpcio."""


_process = _ForkState()
_in_child: list[Callable[[], object]] = []
_noticing = threading.RLock()


def in_child(hook: Callable[[], object]) -> None:
    """Register a hook for each forked child. It runs at once, or at the first `notice` if Python missed the fork."""
    _in_child.append(hook)


def notice() -> None:
    """Run the fork hooks if the process was forked without Python's knowledge, as by uWSGI."""
    if _process.pid != os.getpid():
        with _noticing:
            if _process.pid != os.getpid():
                _after_fork_in_child()


def note_grpcio() -> None:
    """Note that a client makes a channel of grpcio."""
    _process.grpcio_pid = os.getpid()


def check_grpcio() -> None:
    """Raise ClientClosedError if an ancestor's client has used grpc.aio, which does not survive a fork."""
    if _process.grpcio_pid not in (None, os.getpid()):
        text = (
            f"process {_process.grpcio_pid} has used grpcio's own credentials or resolvers before it forked this one, "
            "so they do not work here: pass what `penstock.client.tls` returns, open the first client after the fork, "
            "or use multiprocessing's 'spawn' or 'forkserver'"
        )
        raise ClientClosedError(Reason.NOT_SERVING, text)


def opened(session: object) -> None:
    """Note that a client opens."""
    notice()
    _process.sessions.add(session)


def closed(session: object) -> None:
    """Note that a client has closed."""
    _process.sessions.discard(session)


def made_elsewhere(client: str, pid: int) -> ClientClosedError:
    """Make the error of a client that was in use in process `pid` when that forked this one."""
    name = "admin client" if client == "Admin" else client.lower()
    return ClientClosedError(
        Reason.NOT_SERVING, f"the {name} was made in process {pid}; make one in each process, after the fork"
    )


def keep(*left: object) -> None:
    """Keep these objects of the parent's clients, and all that they refer to, until this process ends.

    An event loop that is freed unregisters its descriptors, and the parent shares that registry. The list refers to
    itself, so only the garbage collector could delete it, and that ignores what was frozen, also at exit.
    """
    kept: list[object] = [*left]
    kept.append(kept)
    gc.freeze()


def give_up(descriptor: int, inode: int) -> None:
    """Let a descriptor of the parent's socket stand for one that is not connected.

    Nothing that the child does with it reaches the parent's, whose connection ends when the parent closes it. Its
    number stays taken, because its object may still use and close it.
    """
    with contextlib.suppress(OSError):  # it was closed
        if os.fstat(descriptor).st_ino == inode:
            with socket.socket() as unconnected:
                os.dup2(unconnected.fileno(), descriptor, inheritable=False)


def _after_fork_in_child() -> None:
    for connection, inode in list(dialing.sockets.items()):
        give_up(connection.fileno(), inode)
    if _process.sessions:
        keep(*_process.sessions)
    for hook in _in_child:
        hook()
    _process.pid, _process.sessions = os.getpid(), WeakSet()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
