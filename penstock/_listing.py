"""Keeps the lazy imports of the library's modules from tools that read every attribute of every module.

Such a tool would load them all. `help` would then fail for a missing extra, and freezegun would leave its fake classes
in what it has loaded. So each module of the library with a lazy import has `__dir__ = without_lazy_imports(globals())`.
"""

from collections.abc import Callable, Mapping
from types import LazyImportType


def without_lazy_imports(names: Mapping[str, object]) -> Callable[[], list[str]]:
    """Return a `__dir__` for the module with these globals, which leaves out what is not imported yet."""
    return lambda: [name for name, value in list(names.items()) if not isinstance(value, LazyImportType)]
