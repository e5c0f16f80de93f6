"""Chooses the test files for some changed files, and orders them so that a fault shows early.

The map says which test files run a module. Where it cannot tell, the references do, and then too many tests are chosen
rather than too few:

- A file that the map does not know, such as a new module, a helper, C or a page, stands for its users, and those for
  theirs, up to the first modules that the map knows.
- A test file without a record is chosen if any chain of references leads from it to the changed file.
- Reading a constant leaves no trace in the map. So the tests of the files that name one are chosen too, as the last.
"""

import re
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum
from posixpath import basename, dirname, splitext

from tests.coverage.module_map import ModuleMap
from tests.coverage.references import Users, is_test

THROUGH_CONFTEST = 10
"""The distance from a conftest.py to the tests below it. It is long, since most of them need little of it."""
_CONSTANT = re.compile(r"^ *([A-Z][A-Z0-9_]*)(?::.*)? = ", re.MULTILINE)


class Reason(IntEnum):
    """Why a test file is chosen. The closest come first."""

    MATCHES = 0
    USES = 1
    USES_A_USER = 2
    RUNS = 3
    MAY_REACH = 4
    RUNS_A_USER = 5


@dataclass(frozen=True)
class Project:
    """What is known of the checkout."""

    seconds: Mapping[str, float]
    """Of each test file that there is."""
    users: Users
    map: ModuleMap
    read: Callable[[str], str]
    """Gives the text of a file."""


def matches(test: str, file: str) -> bool:
    """Say whether a test file is the file itself, or has its path: tests/a/test_b.py or test_b_*.py for a/b.py."""
    stem, suffix = splitext(basename(file))
    folder = file.removesuffix(basename(file)).removeprefix("proto/penstock/").removeprefix("tests/")
    start = f"tests/{folder}test_{stem.removeprefix('compiled_')}"
    return test == file or (suffix in {".py", ".c"} and test.startswith((f"{start}.", f"{start}_")))


def _distances(project: Project, file: str, is_end: Callable[[str], bool]) -> dict[str, int]:
    """Return how many references lie between a file and each of its users, their users and so on."""
    distances, waiting = {file: 0}, deque([file])
    if basename(file) == "__init__.py":  # it runs before each module of its package
        inside = [other for other in (*project.users, *project.seconds) if other.startswith(f"{dirname(file)}/")]
        distances = dict.fromkeys(inside, THROUGH_CONFTEST) | dict.fromkeys(project.users.get(file, ()), 1) | distances
        waiting += sorted(distances.keys() - {file}, key=distances.__getitem__)
    while waiting:
        used = waiting.popleft()
        for user in () if is_end(used) else project.users.get(used, ()):
            if user not in distances:
                distances[user] = distances[used] + 1
                waiting.append(user)
    for conftest in [other for other in distances if basename(other) == "conftest.py"]:
        for test in project.seconds:
            if test.startswith(f"{dirname(conftest)}/"):
                distances.setdefault(test, distances[conftest] + THROUGH_CONFTEST)
    return distances


def _tests_of_readers(project: Project, module: str) -> set[str]:
    """Return the test files that run the files which name a constant of this module."""
    known, constants = project.map.modules, set(_CONSTANT.findall(project.read(module)))
    tests: set[str] = set()
    for user in project.users.get(module, ()):
        if not constants.isdisjoint(re.findall(r"\w+", project.read(user))):
            for file in _distances(project, user, known.__contains__):
                tests.update(known.get(file, [file]))
    return tests


def reasons_for(project: Project, file: str) -> tuple[dict[str, tuple[Reason, int]], set[str]]:
    """Return the test files for one file, each with its reason and distance, and the modules that stand for it."""
    known = project.map.modules
    near = _distances(project, file, known.__contains__)
    far = _distances(project, file, lambda _: False)
    modules = near.keys() & known.keys()
    runners = {test for module in modules for test in known[module]}
    may_read = _tests_of_readers(project, file) if file in known else set()
    found = {}
    for test in project.seconds:
        has_record = test in project.map.seconds
        may_run = test in runners or not has_record or file not in known
        distance = far.get(test)
        if matches(test, file):
            found[test] = Reason.MATCHES, int(test != file)
        elif distance == 1 and may_run:
            found[test] = Reason.USES, 0
        elif distance == 2 and file not in known and (test in near or test in runners or not has_record):
            found[test] = Reason.USES_A_USER, 0
        elif test in runners:
            found[test] = Reason.RUNS, 0
        elif distance is not None and (distance == 1 or test in near or not has_record):
            found[test] = Reason.MAY_REACH, distance
        elif test in may_read:
            found[test] = Reason.RUNS_A_USER, 0
    return found, modules


def by_gain(tests: Iterable[str], masks: Mapping[str, int], seconds: Mapping[str, float]) -> Iterator[str]:
    """Yield next the test file that runs most functions for its seconds, counting those that no earlier one runs.

    When all functions have had their turn, the count begins again. Files that run none come last, the fastest first.
    """
    ordered = sorted(tests, key=lambda test: (seconds[test], test))
    left, run = [test for test in ordered if masks.get(test)], 0
    while left:
        gains = [(masks[test] & ~run).bit_count() / seconds[test] for test in left]
        if any(gains):
            best = left.pop(gains.index(max(gains)))
            run |= masks[best]
            yield best
        else:
            run = 0
    yield from (test for test in ordered if not masks.get(test))


def _joined_masks(known: ModuleMap, modules: Iterable[str]) -> dict[str, int]:
    """Return one mask for each test file, in which those of the modules lie side by side."""
    masks: dict[str, int] = {}
    shift = 0
    for module in sorted(modules):
        for test, mask in known.modules[module].items():
            masks[test] = masks.get(test, 0) | mask << shift
        shift += max(known.modules[module].values()).bit_length()
    return masks


@dataclass(frozen=True)
class Choice:
    """The tests for some files."""

    tests: dict[str, Reason]
    """In the order in which they run."""
    untested: list[str]
    """The files for which no test was found."""
    of_harness: set[str]
    """The test files that are chosen for a change to themselves or to their helpers."""


def choose(project: Project, files: Collection[str]) -> Choice:
    """Choose the tests for these files."""
    ranks: dict[str, tuple[Reason, int]] = {}
    modules, untested, of_harness = set(), [], set()
    for file in files:
        found, standing_for = reasons_for(project, file)
        modules |= standing_for
        ranks |= {test: min(rank, ranks.get(test, rank)) for test, rank in found.items()}
        if not found and not is_test(file):  # a test file that has been deleted needs none
            untested.append(file)
        if file.startswith("tests/"):
            of_harness |= {test for test, (reason, _) in found.items() if reason <= Reason.USES}
    masks = _joined_masks(project.map, modules)
    tests = {
        test: rank[0]
        for rank in sorted(set(ranks.values()))
        for test in by_gain((test for test in ranks if ranks[test] == rank), masks, project.seconds)
    }
    return Choice(tests, untested, of_harness)
