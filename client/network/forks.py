"""Detects forks, and lets clients work after them.

gRPC does not survive a fork: in a process that was forked while gRPC was running, every new connection hangs or crashes
the process. So the first client that opens there loads a second copy of gRPC (see `grpc_copy`). If all clients were
closed before the fork, gRPC had ended, and needs no copy. The parent's connections are never touched.
"""

import gc
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from weakref import WeakSet

from penstock import _system
from penstock.client import green
from penstock.client.clock import real_monotonic_s
from penstock.client.errors import ClientClosedError
from penstock.client.network import grpc_copy
from penstock.protocol.reasons import Reason

GRPC_THREADS = ("event_engine", "grpc_global_tim", "lifeguard")
"""The names of gRPC's own threads, which Python does not know of."""
OWN_THREADS = _system.OWN_THREADS
"""The folder that lists this process's threads on Linux."""
AIO_THREAD = "_poll_wrapper"
"""A part of the name of the thread that grpc.aio has while it runs."""
END_S = 0.5
"""How long a fork waits for gRPC to end."""

FORK_SUPPORT = "GRPC_ENABLE_FORK_SUPPORT"
"""gRPC reads this variable once, when it starts."""


class _ForkState:
    """The state of this process that decides whether gRPC works after a fork."""

    def __init__(self) -> None:
        self.sessions: WeakSet[object] = WeakSet()
        """The open clients."""
        self.pid = os.getpid()
        self.uses_grpc = False
        """Since this process began, a client has made connections."""
        self.has_started_grpc = False
        """The open clients have started gRPC."""
        self.has_closed = False
        """A client has closed since the last fork, so gRPC may be about to end."""
        self.ran_grpc = False
        """Whether gRPC was running at the last fork, or was started since."""
        self.parent: int | None = None
        """The process that ran gRPC when it forked this one, until this one has its own copy of gRPC."""
        self.lock = threading.RLock()
        """Held while that copy is loaded."""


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
                _process.ran_grpc = _process.ran_grpc or bool(_process.sessions)
                _after_fork_in_child()


@contextmanager
def starting_grpc() -> Iterator[None]:
    """Enclose the creation of channels, so that gRPC starts without its own fork handlers.

    Those handlers start gRPC threads in each child process. While a client is open, these threads crash about every
    fifth child, even one that uses no client. If the user has set FORK_SUPPORT, that setting is kept.

    The environment is changed only while gRPC may not run yet: a process that another thread starts at that moment can
    fail with EFAULT.
    """
    _process.uses_grpc = _process.ran_grpc = True  # another thread may be about to fork
    is_unset = not _process.has_started_grpc and FORK_SUPPORT not in os.environ
    if is_unset:
        os.environ[FORK_SUPPORT] = "0"
    try:
        with green.native_grpc_threads():
            yield
        _process.has_started_grpc = bool(_process.sessions)
    finally:
        if is_unset:
            os.environ.pop(FORK_SUPPORT, None)


def check() -> None:
    """Make gRPC usable in this process. Raises ClientClosedError where that is impossible."""
    notice()
    with _process.lock:
        if _process.parent is None:
            return
        try:
            grpc_copy.load()
        except (OSError, ImportError) as error:
            text = (
                f"no client can be opened in this process: process {_process.parent} forked it while a client was open "
                f"there (or another user of gRPC), and a second copy of gRPC cannot be loaded: {error}. Open the first "
                "client after the fork, close all clients before it, or use multiprocessing's 'spawn' or 'forkserver'"
            )
            raise ClientClosedError(Reason.NOT_SERVING, text) from error
        _process.parent = None


def opened(session: object) -> None:
    """Note that a client opens. Raises the error of `check`."""
    check()
    _process.sessions.add(session)


def closed(session: object) -> None:
    """Note that a client has closed."""
    _process.sessions.discard(session)
    _process.has_closed = True
    _process.has_started_grpc &= bool(_process.sessions)


def made_elsewhere(client: str, pid: int) -> ClientClosedError:
    """Make the error of a client that was in use in process `pid` when that forked this one."""
    name = "admin client" if client == "Admin" else client.lower()
    return ClientClosedError(
        Reason.NOT_SERVING, f"the {name} was made in process {pid}; make one in each process, after the fork"
    )


def keep(*left: object) -> None:
    """Keep these objects of the parent's clients, and all that they refer to, until this process ends.

    Deleting them would call gRPC, which crashes here. The list refers to itself, so only the garbage collector could
    delete it, and that ignores what was frozen, also at exit.
    """
    kept: list[object] = [*left]
    kept.append(kept)
    gc.freeze()


def _is_grpc_running() -> bool:
    if any(AIO_THREAD in thread.name for thread in threading.enumerate()):
        return True
    return any(name in GRPC_THREADS for name in _system.thread_names())


def prepare() -> None:
    """Before a fork: let gRPC end if no client is open."""
    if not _process.uses_grpc:
        return
    if not _process.sessions and _process.has_closed and _is_grpc_running():
        gc.collect()  # gRPC ends with its last channel, and a closed channel may be waiting for collection
        until_s = real_monotonic_s() + END_S
        while _is_grpc_running() and real_monotonic_s() < until_s:
            time.sleep(0.001)
    _process.has_closed = False  # if gRPC still runs, another library uses it, and the next fork need not wait
    _process.ran_grpc = False
    if _is_grpc_running():  # no assignment of the result, since another thread may start gRPC meanwhile
        _process.ran_grpc = True


def _after_fork_in_child() -> None:
    if _process.ran_grpc:
        _process.parent = _process.pid
        keep(*_process.sessions)
    for hook in _in_child:
        hook()
    _process.pid, _process.uses_grpc, _process.ran_grpc = os.getpid(), False, False
    _process.sessions, _process.has_started_grpc, _process.lock = WeakSet(), False, threading.RLock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=prepare, after_in_child=_after_fork_in_child)
