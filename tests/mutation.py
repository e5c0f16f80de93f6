"""Mutants: deliberate bugs that are put into the real code for a while, to prove that the tests detect them.

A `Mutant` is searched for in seeded worlds, by `caught`. A `SourceMutant` names the one test that must notice it.
tests/test_mutation.py checks that each still fits the code, and tests/mutants.md says where the tables are.
"""

import inspect
import re
import textwrap
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import KW_ONLY, dataclass
from types import CodeType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any
from unittest import mock

from tests.violation import Violation

if TYPE_CHECKING:  # real nodes import this module, and must start quickly
    import pytest

# ---- changes to the code

Patch = tuple[Any, Any, Any]
"""A class, module or dict, one of its names, and the value that this name gets."""


def before_a_bug() -> None:
    """Do nothing. A run that needs intact code replaces this, to skip the test (tests/coverage/deliberate_bugs.py)."""


class Edit:
    """A change to the source of the function `name` of a class or module.

    `pieces` are pairs of a text and its substitute. Each text must occur exactly `times` times in the function, whose
    `def` counts as not indented. The function object gets new code, so the edit also reaches those who imported it.
    """

    def __init__(self, owner: Any, name: str, *pieces: str, times: int = 1) -> None:
        self.owner, self.name, self.times = owner, name, times
        self.pairs = list(zip(pieces[::2], pieces[1::2], strict=True))

    def __str__(self) -> str:
        return f"{self.name}: " + ", ".join(f"{text} -> {substitute}" for text, substitute in self.pairs)

    @contextmanager
    def apply(self) -> Iterator[None]:
        """Change the function within this context."""
        function, code = self.function, self._code()
        intact, function.__code__ = function.__code__, code
        try:
            yield
        finally:
            function.__code__ = intact

    def apply_with(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Change the function until the test ends."""
        monkeypatch.setattr(self.function, "__code__", self._code())

    @property
    def function(self) -> FunctionType:
        """The function that is changed, without its decorators."""
        return undecorated(getattr(self.owner, self.name))

    def source(self) -> str:
        """Return the changed source. Raises LookupError if the edit does not fit the function."""
        source = textwrap.dedent(inspect.getsource(self.function))
        for text, substitute in self.pairs:
            if (found := source.count(text)) != self.times:
                raise LookupError(f"{self.function.__qualname__} has {text!r} {found} times, not {self.times}")
            source = source.replace(text, substitute)
        return source

    def _code(self) -> CodeType:
        before_a_bug()
        scope: dict[str, Any] = {}
        exec(self.source(), self.function.__globals__, scope)
        return undecorated(scope[self.function.__name__]).__code__


def undecorated(function: Any) -> FunctionType:
    """Return the plain function behind a method or a decorator."""
    return inspect.unwrap(getattr(function, "__func__", function))


Change = Patch | Edit


@contextmanager
def applied(*changes: Change) -> Iterator[None]:
    """Change the code within this context. A name that is patched must exist."""
    with ExitStack() as stack:
        for change in changes:
            if isinstance(change, Edit):
                stack.enter_context(change.apply())
                continue
            owner, name, value = change
            if not isinstance(owner, dict):
                stack.enter_context(mock.patch.object(owner, name, value))
            elif name in owner:
                stack.enter_context(mock.patch.dict(owner, {name: value}))
            else:
                raise KeyError(name)
        yield


def mutant_of(kind: Any, right: str, wrong: str) -> Any:
    """Return a copy of a class or function, as it is when its module says `wrong` in the place of `right`."""
    before_a_bug()
    module = inspect.getmodule(kind)
    assert isinstance(module, ModuleType)
    source = inspect.getsource(module)
    assert source.count(right) == 1
    names: dict[str, Any] = {"__name__": module.__name__}
    exec(source.replace(right, wrong), names)
    return names[kind.__name__]


# ---- mutants that worlds must catch

Worlds = Callable[[int], str | None]
"""Runs the world of a seed, and returns its failure. None means that the world passed, or that it was left out."""


@dataclass(frozen=True, eq=False)
class Mutant:
    """A deliberate bug, and the worlds that must catch it."""

    name: str
    rule: str
    """The rule that it takes away."""
    what: str
    """What is wrong then, in words."""
    changes: tuple[Change, ...] = ()
    _: KW_ONLY
    worlds: Worlds | None = None
    """None in a subclass that overrides `failure_of`."""
    budget: int
    """It must be caught within so many seeds. 0 means that it is too rare for chance, and golden traces show it."""
    first_seed: int = 0
    """The search starts here, since a seed that shows the bug is near."""
    shows: tuple[str, ...] = ("",)
    """A failure counts only if it begins with one of these. By default, any failure counts."""

    @property
    def seeds(self) -> range:
        """The seeds within which it must be caught."""
        return range(self.first_seed, self.first_seed + self.budget)

    def apply(self) -> Any:
        """Return the context within which the code is broken."""
        before_a_bug()
        return applied(*self.changes)

    def failure_of(self, seed: int) -> str | None:
        """Run the world of a seed with whatever code is in place, and return its failure."""
        assert self.worlds is not None
        return self.worlds(seed)


_MISFIT = re.compile(
    r"NameError: |TypeError: .*(positional|keyword|keyword-only) argument"
    r"|AttributeError: (?!'NoneType').* has no attr"
)
"""Failures that show no bug, but that the code of a mutant is out of date."""


def caught(mutant: Mutant, seeds: Iterable[int] | None = None) -> int | None:
    """Return the first seed whose world shows the bug, or None. Without `seeds`, the mutant's own are tried.

    Raises LookupError if a world fails because the mutant does not fit the code.
    """
    with mutant.apply():
        for seed in mutant.seeds if seeds is None else seeds:
            failure = mutant.failure_of(seed)
            if failure is not None and _MISFIT.search(failure):
                raise LookupError(f"{mutant.name!r} does not fit the code: {failure}")
            if failure is not None and failure.startswith(mutant.shows):
                return seed
    return None


def failures(run: Callable[[int], Any]) -> Worlds:
    """Adapt worlds that return a result with a `failure`. An exception in the world counts too."""
    return lambda seed: run(seed).failure


def violations(run: Callable[[int], Any]) -> Worlds:
    """Adapt worlds that return a result with a `failure`. A mere exception in the world does not count."""

    def violation_of(seed: int) -> str | None:
        failure = run(seed).failure
        return None if failure is None or failure.startswith("Traceback") else failure

    return violation_of


def raised(run: Callable[[int], object], *also: type[Exception]) -> Worlds:
    """Adapt worlds that raise a Violation, or one of the exceptions in `also`. Other exceptions end the search."""

    def violation_of(seed: int) -> str | None:
        try:
            run(seed)
        except (Violation, *also) as violation:
            return str(violation)
        return None

    return violation_of


# ---- mutants that one test must notice


class SourceMutant(Edit):
    """An edit, and the test that must fail with it."""

    def __init__(self, test: Callable[..., Any], owner: Any, name: str, text: str, substitute: str) -> None:
        super().__init__(owner, name, text, substitute)
        self.test = test

    def check(self, *arguments: Any) -> None:
        """Run the test with the edit in place, and fail if it passes."""
        with self.apply():
            try:
                self.test(*arguments)
            except AssertionError, ValueError:  # the latter: a test unpacks another number of problems
                return
        raise AssertionError(f"the test does not notice this: {self}")
