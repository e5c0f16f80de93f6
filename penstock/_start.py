"""Shortens the start of the program `penstock`, most of which is imports. A program that uses the client is unaffected.

All imports in Penstock's modules take effect only at their first use (PEP 810). No other program may get that: there a
late import may meet a fork or the exit of the interpreter (see `penstock.client.lazy`).

The garbage collector rests while modules are loaded, and afterwards ignores what they consist of, also at the exit.
"""

import gc
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

_FOR_THEIR_EFFECTS = ("_pb2", ".client.lazy")
"""The ends of the names of modules that import others for what importing does, such as registering messages."""


class _Everything:
    def __contains__(self, name: str) -> bool:
        return True


class _LazyLoader(SourceFileLoader):
    """Runs a module as if each of its imports were written with `lazy`."""

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__lazy_modules__"] = _Everything()
        super().exec_module(module)


class _Finder:
    """Gives that loader to Penstock's modules.

    `sys.set_lazy_imports` cannot be limited to them: its filter would make the lazy imports of other libraries eager.
    """

    is_on = True

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not self.is_on or not name.startswith("penstock.") or name.endswith(_FOR_THEIR_EFFECTS):
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _LazyLoader(name, spec.loader.path)
        return spec


_FINDER = _Finder()


def begin_loading() -> None:
    """Note that this process is the program `penstock`. `end_loading` must follow before a command runs."""
    sys.meta_path.insert(0, _FINDER)
    gc.disable()


def import_eagerly() -> None:
    """Let the modules that are not loaded yet import as in any other program."""
    _FINDER.is_on = False


def end_loading() -> None:
    """Let the garbage collector work again, if `begin_loading` has stopped it."""
    if _FINDER in sys.meta_path and not gc.isenabled():
        gc.freeze()
        gc.enable()
