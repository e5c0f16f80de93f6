"""Shortens the start of the program `penstock`, most of which is imports. A program that uses the client is unaffected.

All imports in Penstock's modules take effect only at their first use (PEP 810). No other program may get that: there a
late import may meet a fork or the exit of the interpreter (see `penstock.client.lazy`).

The garbage collector rests while modules are loaded, and afterwards ignores what they consist of, also at the exit.
"""

import gc
import sys

_FOR_THEIR_EFFECTS = ("_pb2", ".client.lazy")
"""The ends of the names of modules that import others for what importing does, such as registering messages."""
_LAZY_IN_PYTHON = {"_colorize", "concurrent.futures.interpreter", "concurrent.futures.process"}
"""The standard library imports these lazily, and they are large. The filter is asked about such imports too."""


def _may_be_lazy(importer: str | None, imported: str, _names: object) -> bool:
    if importer is None or not importer.startswith("penstock."):
        return imported in _LAZY_IN_PYTHON
    return not importer.endswith(_FOR_THEIR_EFFECTS)


def _has_begun() -> bool:
    return sys.get_lazy_imports_filter() is _may_be_lazy


def begin_loading() -> None:
    """Note that this process is the program `penstock`. `end_loading` must follow before a command runs."""
    sys.set_lazy_imports_filter(_may_be_lazy)
    sys.set_lazy_imports("all")
    gc.disable()


def import_eagerly() -> None:
    """Undo the lazy imports of `begin_loading` for the modules that are not loaded yet."""
    if _has_begun():
        sys.set_lazy_imports("normal")


def end_loading() -> None:
    """Let the garbage collector work again, if `begin_loading` has stopped it."""
    if _has_begun() and not gc.isenabled():
        gc.freeze()
        gc.enable()
