"""Lazy imports for packages: the module that defines a name is imported when a program first uses the name (PEP 562).

So a program that only produces does not load the admin client and the consumer. The client's own modules import each
other by their full paths. They must not use the lazy names, or they could deadlock: an import would wait for the lock
`_loading`, whose holder waits for that import.
"""

# The first module cannot be imported once the interpreter exits. The second has a fork handler that takes a lock which
# imports need. That handler must run after ours, and Python runs the last registered handler first.
import concurrent.futures.thread  # noqa: F401 - see above
import logging  # noqa: F401 - see above
import os
import threading
from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.machinery import PathFinder
from typing import Any

from penstock.client.interrupts import postponed

_loading = threading.RLock()
"""A fork waits for this lock. Otherwise a child would hang on a module that a thread of its parent was importing."""
if hasattr(os, "register_at_fork"):  # eventlet replaces the lock when it patches, so the handlers look it up
    _acquire, _release = lambda: _loading.acquire(), lambda: _loading.release()  # noqa: PLW0108 - see above
    os.register_at_fork(before=_acquire, after_in_parent=_release, after_in_child=_release)


def on_demand(package: dict[str, Any], modules: Mapping[str, str]) -> tuple[Callable[..., Any], Callable[..., Any]]:
    """Return `__getattr__` and `__dir__` for the package with these globals. `modules` has the module of each name."""

    def find(name: str) -> Any:
        if name in modules:
            with _loading, postponed():
                package[name] = getattr(import_module(f"{package['__name__']}.{modules[name]}"), name)
            return package[name]
        if name.isidentifier() and name[0] != "_" and PathFinder.find_spec(name, package["__path__"]):
            with postponed():
                return import_module(f"{package['__name__']}.{name}")  # as in `penstock.client.errors.TlsError`
        raise AttributeError(f"module {package['__name__']!r} has no attribute {name!r}")

    return find, lambda: sorted({*package, *modules})
