"""Mutants of a pure module, made by a change of its text."""

import inspect
from types import ModuleType
from typing import Any


def mutant_of(kind: type[Any], right: str, wrong: str) -> Any:
    """Return the class as it is when its module says `wrong` in the place of `right`."""
    module = inspect.getmodule(kind)
    assert isinstance(module, ModuleType)
    source = inspect.getsource(module)
    assert source.count(right) == 1
    names: dict[str, Any] = {"__name__": module.__name__}
    exec(source.replace(right, wrong), names)
    return names[kind.__name__]
