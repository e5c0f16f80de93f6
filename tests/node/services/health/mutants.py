"""Deliberate bugs in the rules of health. Each is a piece of source that is replaced, and the test that must notice."""

import inspect
import textwrap
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest


class Mutant(NamedTuple):
    """In the function `name` of `owner`, `text` becomes `substitute`."""

    test: Callable[..., Any]
    owner: Any
    name: str
    text: str
    substitute: str

    def __str__(self) -> str:
        return f"{self.name}: {self.text} -> {self.substitute}"

    def apply(self, monkeypatch: pytest.MonkeyPatch) -> None:
        function = getattr(self.owner, self.name)
        source, scope = textwrap.dedent(inspect.getsource(function)), dict[str, Any]()
        if source.count(self.text) != 1:
            raise LookupError(f"{function.__qualname__} does not have {self.text!r} once")
        exec(source.replace(self.text, self.substitute), function.__globals__, scope)
        monkeypatch.setattr(function, "__code__", scope[self.name].__code__)

    def check(self, monkeypatch: pytest.MonkeyPatch, *arguments: Any) -> None:
        self.apply(monkeypatch)
        with pytest.raises((AssertionError, ValueError)):  # the latter: a test unpacks another number of problems
            self.test(*arguments)
