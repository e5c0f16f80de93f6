"""Each mutant still fits the code, and the harness counts only the failures that it should. No world runs here.

A mutant that does not fit proves nothing. If it overrides a method that was renamed, it changes nothing. If it uses a
name that is gone, its world fails with an AttributeError, and it seems to be caught.
"""

import ast
import builtins
import dis
import importlib
import inspect
import re
import textwrap
from annotationlib import Format
from functools import cache
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest

from tests.backup.simulated import test_backup_hazards, test_restored_records
from tests.chaos import broken_members, broken_node
from tests.chaos.broken_dropping import put
from tests.deploy import test_chart_hooks
from tests.kafka.listener.groups import test_remaking
from tests.mutation import Edit, Mutant, SourceMutant, applied, caught, failures, raised, undecorated, violations
from tests.simulation import test_early_topics, test_finished_records, test_waiting_tombstones
from tests.simulation.runner.tables import TABLES
from tests.violation import Violation

pytestmark = pytest.mark.long

TESTS = Path(__file__).parent
PRODUCT = ("proto", "storage", "raft", "client", "backup", "mirror", "node", "cli", "chaos")
MODULES = [
    importlib.import_module(".".join(path.relative_to(TESTS.parent).with_suffix("").parts))
    for pattern in ("*mutants.py", "broken*.py", "broken/[a-z]*.py")
    for path in sorted(TESTS.rglob(pattern))
    if not path.name.startswith("test_") and path.parent.name != "runner"
]
"""All modules with tables of mutants, or with broken code for them."""
CHANGES = {
    module.__name__: [change for one in module.MUTANTS for change in one.changes]
    for module in MODULES
    if any(isinstance(one, Mutant) for one in getattr(module, "MUTANTS", ()))
}
BUGS = [*broken_node.BUGS.values(), *broken_members.BUGS.values()]
CHANGES["tests.chaos"] = [bug.apply.args for bug in BUGS if getattr(bug.apply, "func", None) is put]
# These tables stand beside long tests. Those beside the tests of `make test` are applied by their own tests.
CHANGES[test_backup_hazards.__name__] = list(test_backup_hazards.MUTANTS.values())
CHANGES[test_chart_hooks.__name__] = test_chart_hooks.MUTANTS
CHANGES[test_early_topics.__name__] = list(test_early_topics.MUTANTS.values())
CHANGES[test_restored_records.__name__] = list(test_restored_records.MUTANTS.values())
CHANGES[test_waiting_tombstones.__name__] = [Edit(*edit) for _, edit in test_waiting_tombstones.MUTANTS.values()]
CHANGES[test_finished_records.__name__] = [Edit(*edit) for _, edit in test_finished_records.MUTANTS.values()]
CHANGES[test_remaking.__name__] = [row[:3] for row in test_remaking.MUTANTS.values()]

# ---- what makes broken code stale

OWN = ("self", "super()")


def tree_of(thing):
    return ast.parse(textwrap.dedent(inspect.getsource(thing)))


def attributes_in(tree, of=None):
    """Return the nodes `x.name` of a tree; with `of`, only those where x is one of these expressions."""
    found = (node for node in ast.walk(tree) if isinstance(node, ast.Attribute))
    return [node for node in found if of is None or ast.unparse(node.value) in of]


@cache
def attributes_of(kind):
    """Return the names that the instances of a class have: its own, and those that its methods assign."""
    names = set(dir(kind))
    for base in kind.__mro__:
        names |= set(inspect.get_annotations(base, format=Format.STRING))
        if base.__module__.startswith(("penstock", "tests", "pysyncobj")):
            assigned = re.findall(r"\bself\.(\w+)", source_of(base))
            names |= {f"_{base.__name__}{name}" if name.startswith("__") else name for name in assigned}
    return names


def source_of(kind):
    """Return the source of a class. This is much quicker than inspect.getsource, which parses the whole module."""
    text = inspect.getsource(inspect.getmodule(kind))
    found = re.search(rf"^class {kind.__name__}\b.*?(?=^(?:class|def|async def) |\Z)", text, re.M | re.S)
    return found[0] if found else ""


@cache
def source_of_the_product():
    return "".join(path.read_text() for folder in PRODUCT for path in (TESTS.parent / folder).rglob("*.py"))


def unknown_of_self(tree, kinds):
    """Yield the attributes of `self` that the code uses, although neither it nor one of the classes defines them."""
    used = attributes_in(tree, of=OWN)
    own = {one.attr for one in used if isinstance(one.ctx, ast.Store)}
    own &= {one.attr for one in used if isinstance(one.ctx, ast.Load)}
    own |= {getattr(one, "name", None) or getattr(one, "id", None) for one in ast.walk(tree) if is_definition(one)}
    known = own.union(*map(attributes_of, kinds))
    yield from (f"{kinds[0].__name__} has no {one.attr}" for one in used if one.attr not in known)


def is_definition(node):
    is_assigned = isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
    return is_assigned or isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)


def misfit_of_signature(intact, broken):
    """Yield a complaint if a function cannot be called with the arguments of the one that it replaces."""
    if not (inspect.isfunction(intact) and inspect.isfunction(broken)):
        return
    parameters = inspect.signature(intact, annotation_format=Format.STRING).parameters.values()
    positional = [one for one in parameters if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD)]
    keywords = {one.name: None for one in parameters if one.kind is one.KEYWORD_ONLY}
    try:
        inspect.signature(broken, annotation_format=Format.STRING).bind(*positional, **keywords)
    except TypeError as error:
        yield f"{broken.__qualname__} does not fit {intact.__qualname__}: {error}"


def misfits_of_change(change):
    if isinstance(change, Edit):
        owner, tree = change.owner, ast.parse(change.source())
        with change.apply():
            loads = {one.argval for one in dis.get_instructions(change.function) if one.opname == "LOAD_GLOBAL"}
        yield from (f"{name} is not defined" for name in loads - {*change.function.__globals__, *vars(builtins)})
    else:
        owner, name, value = change
        with applied(change):
            pass
        if not isinstance(owner, dict):
            yield from misfit_of_signature(getattr(owner, name), value)
        function = value.fget if isinstance(value, property) else value
        if not inspect.isfunction(function) or function.__name__ == "<lambda>":
            return
        tree = tree_of(undecorated(function))
    if inspect.isclass(owner):
        yield from unknown_of_self(tree, [owner])


def misfits_of_subclass(kind, tree, used):
    """Yield what a broken subclass overrides or uses in vain. `used` has all attributes that its module names."""
    bases = kind.__mro__[1:]
    for name, value in vars(kind).items():
        if inspect.isfunction(value) or isinstance(value, property):
            if intact := next((getattr(base, name) for base in bases if hasattr(base, name)), None):
                yield from misfit_of_signature(intact, value)
            elif name not in used:
                yield f"{kind.__name__}.{name} overrides nothing"
    yield from unknown_of_self(tree, bases)


def misfits_of_module(module):
    tree = tree_of(module)
    used = attributes_in(tree)
    called = {one.attr for one in used if not ast.unparse(one.value).startswith("super(")}
    for one in used:
        owner = vars(module).get(getattr(one.value, "id", None))
        if isinstance(owner, ModuleType) and owner.__name__.startswith("penstock") and not hasattr(owner, one.attr):
            yield f"{owner.__name__} has no {one.attr}"
    for node in tree.body:
        kind = vars(module)[node.name] if isinstance(node, ast.ClassDef) else object
        if any(base.__module__.startswith(("penstock", "tests")) and base is not Mutant for base in kind.__mro__[1:]):
            yield from misfits_of_subclass(kind, node, called)


# ---- the tables


def test_the_tables_of_make_mutants_are_among_those_that_are_checked():
    assert set(TABLES.values()) <= set(CHANGES)


@pytest.mark.parametrize("table", CHANGES)
def test_each_change_fits_the_code(table):
    assert not [misfit for change in CHANGES[table] for misfit in misfits_of_change(change)]


@pytest.mark.parametrize("module", MODULES, ids=lambda module: module.__name__)
def test_broken_code_names_only_what_exists(module):
    assert not list(misfits_of_module(module))


@pytest.mark.parametrize("module", MODULES, ids=lambda module: module.__name__)
def test_broken_code_uses_no_private_name_that_is_gone(module):
    tree = tree_of(module)
    private = {one.attr for one in attributes_in(tree) if re.match("_[a-z]", one.attr)}
    of_others = private - {one.attr for one in attributes_in(tree, of=OWN)}
    assert not [name for name in of_others if not re.search(rf"{name}\b", source_of_the_product())]


def test_each_bug_for_real_nodes_can_be_built_in():
    for build_in in [*broken_node.BREAKS.values(), *(bug.apply for bug in broken_members.BUGS.values())]:
        with build_in():
            pass


# ---- the harness


class Counter:
    def __init__(self):
        self._count = 0

    def add(self, step):
        self._count += step
        return self._count


def adds_to_the_total(self, step):
    self._total += step


class StaleCounter(Counter):
    def increase(self, step):
        return self._total


@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        ((Counter, "add", adds_to_the_total), "Counter has no _total"),
        ((Counter, "add", lambda self: None), "does not fit Counter.add"),
        (Edit(Counter, "add", "+= step", "+= self._step"), "Counter has no _step"),
        (Edit(Counter, "add", "+= step", "+= STEP"), "STEP is not defined"),
    ],
)
def test_a_stale_change_is_found(change, complaint):
    assert complaint in "".join(misfits_of_change(change))


def test_a_stale_subclass_is_found():
    found = list(misfits_of_subclass(StaleCounter, tree_of(StaleCounter), set()))
    assert found == ["StaleCounter.increase overrides nothing", "Counter has no _total"]


@pytest.mark.parametrize(
    "change",
    [(Counter, "gone", None), ({}, "gone", None), Edit(Counter, "add", "gone", ""), Edit(Counter, "add", "step", "by")],
)
def test_a_change_that_does_not_fit_is_refused(change):
    with pytest.raises((AttributeError, LookupError)), applied(change):
        pass


def test_an_edit_reaches_those_who_hold_the_function_and_is_undone():
    add = Counter().add
    with Edit(Counter, "add", "+=", "-=").apply():
        assert add(2) == -2
    assert add(2) == 0


def test_only_the_expected_failure_catches_a_mutant():
    def world(seed):
        if seed and Counter().add(1) < 0:
            raise Violation(f"I{seed} the count is negative")

    edit = Edit(Counter, "add", "+=", "-=")
    mutant = Mutant("subtracts", "1", "it counts down", (edit,), worlds=raised(world), budget=5, shows=("I3",))
    assert caught(mutant) == 3
    assert caught(mutant, [0, 1, 2, 4]) is None
    assert mutant.failure_of(3) is None


@pytest.mark.parametrize(
    "failure",
    [
        "TypeError: lost() takes 3 positional arguments but 4 were given",
        "Traceback (most recent call last):\nAttributeError: 'Counter' object has no attribute '_total'",
        "NameError: name 'STEP' is not defined",
    ],
)
def test_a_mutant_whose_own_code_fails_is_not_caught(failure):
    with pytest.raises(LookupError, match="does not fit"):
        caught(Mutant("stale", "1", "it names what is gone", worlds=lambda _: failure, budget=1))


def test_an_exception_is_a_failure_but_no_violation():
    def run(_):
        return SimpleNamespace(failure="Traceback (most recent call last):")

    assert failures(run)(0) is not None
    assert violations(run)(0) is None


def test_a_source_mutant_that_its_test_does_not_notice_fails():
    def counts():
        assert Counter().add(1) == 1

    SourceMutant(counts, Counter, "add", "+=", "-=").check()
    with pytest.raises(AssertionError, match="does not notice"):
        SourceMutant(counts, Counter, "add", "+=", "=").check()
