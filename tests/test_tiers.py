"""Each test is in exactly one of `make test` and `make test-long`, and tiers.py names only tests that there are."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests import tiers
from tests.systems import needs

TESTS = Path(__file__).parent
ENTRIES = sorted(
    {*tiers.PROOFS, *tiers.LONG, *tiers.QUICK, *tiers.SEARCHES, *tiers.COMPUTING, *tiers.FIRST, *tiers.SECOND}
)


def exists(entry: str) -> bool:
    """Say whether the folder, the file or the test is there. Its cases are known only when it is collected."""
    file, _, test = entry.partition("::")
    path = TESTS / file
    if file.endswith("/"):
        return any(path.rglob("test_*.py"))
    defined = rf"^((async )?def |class )?{test.partition('[')[0]}\b"
    return path.is_file() and (not test or re.search(defined, path.read_text(), re.MULTILINE) is not None)


def pytest_says(*arguments: str) -> list[str]:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments]
    done = subprocess.run(command, cwd=TESTS.parent, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


def collected(*arguments: str) -> tuple[set[str], int]:
    """Return the tests that would run, and how many were found."""
    lines = pytest_says("--collect-only", "-q", *arguments)
    (found,) = re.findall(r"^(?:\d+/)?(\d+) tests? collected", lines[-1])
    return {line.removeprefix("tests/") for line in lines if line.startswith("tests/")}, int(found)


def test_no_test_that_needs_linux_is_stale() -> None:
    stale = [entry for entries in needs.LINUX.values() for entry in entries if not exists(entry)]
    assert not stale, "renamed or removed: change tests/systems/needs.py too"


def test_no_entry_is_stale() -> None:
    assert not [entry for entry in ENTRIES if not exists(entry)], "renamed or removed: change tests/tiers.py too"
    assert not any(map(exists, ["nowhere/", "test_nothing.py", "test_tiers.py::test_no"]))


@pytest.mark.parametrize(
    ("test", "is_marked", "is_long"),
    [
        ("test_new.py::test_a", False, False),
        ("test_new.py::test_a", True, True),
        ("slow/test_other.py::test_a", False, True),
        ("slowest/test_other.py::test_a", False, False),
        ("slow/test_file.py::test_a", False, False),
        ("slow/test_file.py::test_a", True, True),
        ("slow/test_some.py::test_a[1]", True, False),
        ("slow/test_some.py::test_also", False, True),
    ],
)
def test_which_tests_are_long(monkeypatch: pytest.MonkeyPatch, test: str, *, is_marked: bool, is_long: bool) -> None:
    monkeypatch.setattr(tiers, "LONG", ("slow/",))
    monkeypatch.setattr(tiers, "PROOFS", ("slow/test_file.py", "slow/test_some.py::test_a"))
    assert tiers.is_long(test, is_marked=is_marked) == is_long
    assert is_long or tiers.is_needed(test.partition("::")[0], quick=False)


@pytest.mark.long
def test_each_test_is_in_one_tier_and_each_part_has_its_proof() -> None:
    (quick, _), (first, _), (long, everything) = collected("--quick"), collected(), collected("--long")
    assert not first & long
    assert len(first) + len(long) == everything  # the long run imports every file
    assert quick < first
    assert not [entry for entry in tiers.PROOFS if not any(tiers.is_in(test, (entry,)) for test in first)]
    assert not [entry for entry in tiers.QUICK if not any(tiers.is_in(test, (entry,)) for test in quick)]


@pytest.mark.long
def test_a_file_that_is_named_runs_whatever_its_tier() -> None:
    assert tiers.is_in("storage/test_compactor.py", tiers.LONG)
    files = ("tests/storage/test_compactor.py", "tests/test_tiers.py")
    tests, found = collected(*files)
    assert len(tests) == found - 3  # those of this file that are marked
    assert {test.partition("::")[0] for test in tests} == {"storage/test_compactor.py", "test_tiers.py"}


@pytest.mark.long
def test_the_long_run_keeps_one_process_for_tests_that_compute() -> None:
    computing, other = "tests/raft/test_machine_mutants.py", "tests/benchmarks/test_pace.py"
    lines = pytest_says("--long", "-v", "-n2", "--dist=loadfile", computing, other, "-k", "not simulator_catches")
    passed = {found for line in lines for found in re.findall(r"^\[(gw\d)\].* PASSED (\S+?)::", line)}
    assert passed - {("gw1", computing)} == {("gw0", computing), ("gw1", other)}
