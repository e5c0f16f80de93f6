"""Lazy imports for packages: the module that defines a name is imported when a program first uses the name (PEP 562).

So a program that only produces does not load the admin client and the consumer. The client's own modules import each
other by their full paths. They must not use the lazy names, or they could deadlock: an import would wait for the lock
`_loading`, whose holder waits for that import.

An import is never cut short by a signal handler that raises. grpcio would abort the process at the next attempt, and
other packages would lack their submodules. So the main thread, where handlers run, has another thread import.
"""

# concurrent.futures.thread cannot be imported once the interpreter exits. logging has a fork handler that takes a lock
# which imports need. That handler must run after ours, and Python runs the last registered handler first.
import _imp
import atexit
import concurrent.futures.thread  # noqa: F401 - see above
import logging  # noqa: F401 - see above
import os
import sys
import threading
from collections.abc import Callable, Mapping
from functools import partial
from importlib import import_module
from importlib.machinery import PathFinder
from typing import Any

_loading = threading.RLock()
"""A fork waits for this lock. Otherwise a child would hang on a module that a thread of its parent was importing."""
_importers: set[threading.Thread] = set()
"""The threads that import for the main thread. It may have stopped waiting, so a fork and the exit wait for them."""


def _finish_imports() -> None:
    for thread in _importers - {threading.current_thread()} if _importers else ():
        if thread.is_alive():
            thread.join()


def _before_fork() -> None:
    _finish_imports()
    _loading.acquire()


atexit.register(_finish_imports)
if hasattr(os, "register_at_fork"):  # eventlet replaces the lock when it patches, so the handlers look it up
    _release = lambda: _loading.release()  # noqa: E731, PLW0108 - see above
    os.register_at_fork(before=_before_fork, after_in_parent=_release, after_in_child=_release)
    os.register_at_fork(after_in_child=_importers.clear)


def import_whole(name: str) -> None:
    """Import a module. If a signal handler raises meanwhile, the import goes on.

    The module must import none that the caller is importing: Python cannot see that deadlock.
    """
    _run_import(name, partial(import_module, name))


def _run_import(name: str, load: Callable[[], object]) -> None:
    if name not in sys.modules and _needs_thread():
        _in_thread(load)
    else:
        load()


def _needs_thread() -> bool:
    """Return whether signal handlers run in this thread, and another one could import while it waits."""
    if threading.get_ident() != threading.main_thread().ident or sys.is_finalizing():
        return False
    # Handlers run in any greenlet. `green` imports asyncio, which must not be cut short either.
    if sys.modules.keys() & {"gevent", "eventlet"} and import_module("penstock.client.green").library():
        return False
    # Python holds its own lock while it resolves a `lazy import`.
    return not (_imp.lock_held() or _loading._is_owned())  # type: ignore[attr-defined]  # noqa: SLF001 - as in Condition


def _in_thread(load: Callable[[], object]) -> None:
    errors: list[BaseException] = []

    def run() -> None:
        try:
            load()
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            errors.append(error)
        finally:
            _importers.discard(thread)

    thread = threading.Thread(target=run, name="penstock-import", daemon=True)  # an interrupted start may never run
    _importers.add(thread)
    try:
        thread.start()
    except RuntimeError as error:
        if not str(error).startswith("can't"):  # "start new thread". Any other is a signal handler's
            raise
        run()
    else:
        thread.join()
    if errors:
        raise errors.pop()


def on_demand(package: dict[str, Any], modules: Mapping[str, str]) -> tuple[Callable[..., Any], Callable[..., Any]]:
    """Return `__getattr__` and `__dir__` for the package with these globals. `modules` has the module of each name."""

    def load(module: str, name: str) -> None:
        with _loading:
            package[name] = getattr(import_module(module), name)

    def find(name: str) -> Any:
        if name in modules:
            module = f"{package['__name__']}.{modules[name]}"
            _run_import(module, partial(load, module, name))
            return package[name]
        if name.isidentifier() and name[0] != "_" and PathFinder.find_spec(name, package["__path__"]):
            return import_module(f"{package['__name__']}.{name}")  # as in `penstock.client.errors.TlsError`
        raise AttributeError(f"module {package['__name__']!r} has no attribute {name!r}")

    return find, lambda: sorted({*package, *modules})
