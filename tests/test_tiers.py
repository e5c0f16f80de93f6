"""Each test is in exactly one tier, the lists name only tests that there are, and CI keeps to promises and time."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests import durations, selection, skips, subjects, tiers
from tests.promises import PROMISES
from tests.systems import needs

TESTS = Path(__file__).parent
ENTRIES = sorted(
    {*tiers.PROOFS, *tiers.LONG, *tiers.QUICK, *tiers.NIGHTLY, *tiers.COMPUTING}
    | {entry for entries in PROMISES.values() for entry in entries}
    | {skip.entry for skip in skips.LISTED}
)


def exists(entry: str) -> bool:
    """Say whether the folder, the file or the test is there. Its cases are known only when it is collected."""
    file, _, test = entry.partition("::")
    path = TESTS / file
    if file.endswith("/"):
        return any(path.rglob("test_*.py"))
    defined = rf"^((async )?def |class )?{test.partition('[')[0]}\b"
    return path.is_file() and (not test or re.search(defined, path.read_text(), re.MULTILINE) is not None)


def pytest_says(*arguments: str, code: int = 0, folder: Path = TESTS.parent) -> list[str]:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments]
    environment = os.environ | {"PYTHONPATH": str(TESTS.parent)}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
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
    ("test", "mark", "tier"),
    [
        ("test_new.py::test_a", "", "first"),
        ("test_new.py::test_a", "long", "long"),
        ("test_new.py::test_a", "nightly", "nightly"),
        ("slow/test_other.py::test_a", "", "long"),
        ("slow/test_other.py::test_slowest[2]", "long", "nightly"),
        ("slowest/test_other.py::test_a", "", "first"),
        ("slow/test_file.py::test_a", "", "first"),
        ("slow/test_file.py::test_a", "long", "long"),
        ("slow/test_some.py::test_a[1]", "long", "first"),
        ("slow/test_some.py::test_also", "", "long"),
    ],
)
def test_the_tier_of_a_test(monkeypatch: pytest.MonkeyPatch, test: str, mark: str, tier: str) -> None:
    monkeypatch.setattr(tiers, "LONG", ("slow/",))
    monkeypatch.setattr(tiers, "NIGHTLY", ("slow/test_other.py::test_slowest",))
    monkeypatch.setattr(tiers, "PROOFS", ("slow/test_file.py", "slow/test_some.py::test_a"))
    assert tiers.tier_of(test, {mark}) == tier
    assert tier != "first" or tiers.is_needed(test.partition("::")[0], quick=False)


def test_each_promise_of_the_guarantee_is_listed() -> None:
    sections = (TESTS.parent / "docs/guarantee.md").read_text().split("\n## ")
    text = "\n".join(section for section in sections if not section.startswith("What is not covered"))
    promised = re.findall(r"\*\*(.+?)\*\*", text) + re.findall(r"^\| (.+?) \|", text, re.MULTILINE)[2:]
    assert [[key for key in PROMISES if promise.startswith(key)] for promise in promised] == [[key] for key in PROMISES]


@pytest.mark.long
def test_the_lists_hold_for_all_tests_of_this_run(request: pytest.FixtureRequest) -> None:
    """It uses the collection of the run that it is in, if that was whole: another one would take half a minute."""
    found = request.config.stash.get(selection.WHOLE_COLLECTION, None)
    if found is None:
        assert "1 passed" in pytest_says("--long", "-q", "-k", request.node.name)[-1]
        return
    first, in_ci = ({test for test, tier in found.items() if tier in some} for some in ({"first"}, {"first", "long"}))

    def unmatched(entries, tests):
        return [entry for entry in entries if not any(tiers.is_in(test, (entry,)) for test in tests)]

    assert not unmatched((*tiers.PROOFS, *tiers.QUICK), first)
    assert not unmatched(tiers.NIGHTLY, found)
    assert not unmatched({entry for entries in PROMISES.values() for entry in entries}, in_ci)
    assert not [test for test in first if not tiers.is_needed(test.partition("::")[0], quick=False)]
    assert not [test for test, tier in found.items() if not (subjects.of(test, tier) or subjects.is_search(test, tier))]


def test_the_recorded_durations_fit_into_continuous_integration() -> None:
    totals = {tier: sum(files.values()) for tier, files in durations.recorded().items() if tier in durations.BUDGETS_S}
    assert all(0 < totals[tier] <= budget for tier, budget in durations.BUDGETS_S.items()), totals


def test_each_file_is_in_one_shard_and_the_shards_take_equally_long() -> None:
    files = sorted(path.relative_to(TESTS).as_posix() for path in TESTS.rglob("test_*.py"))
    seconds = durations.expected(files, ["long"])
    shards = durations.shards(seconds, 3)
    assert sorted(file for shard in shards for file in shard) == files
    totals = [sum(map(seconds.get, shard)) for shard in shards]
    assert max(totals) <= 1.1 * min(totals)


@pytest.mark.long
def test_the_shards_of_a_run_have_each_of_its_tests_once() -> None:
    (whole, _), *shards = (collected("tests/raft/metadata", f"--shard={shard}") for shard in ("1/1", "1/2", "2/2"))
    assert sorted(test for tests, _ in shards for test in tests) == sorted(whole)


SKIPPING = """
import pytest

@pytest.fixture
def tool():
    pytest.skip("a tool is missing")

def test_in_its_fixture(tool): ...
def test_in_its_body(): pytest.skip("a tool is missing")
@pytest.mark.skip(reason="a tool is missing")
def test_by_its_mark(): ...
def test_listed(): pytest.skip("a tool is missing")
def test_listed_for_another_reason(): pytest.skip("another one is missing")
@pytest.mark.xfail
def test_known_to_fail(): assert False
"""
LISTING = """
import pytest
pytest.register_assert_rewrite("tests.skips")
from tests import skips
pytest_plugins = ["tests.skips"]
names = "test_listed", "test_listed_for_another_reason"
skips.LISTED = [skips.Skip(f"test_some.py::{name}", "a tool is", "") for name in names]
"""


@pytest.mark.long
def test_a_skip_that_is_not_listed_fails(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(LISTING)
    (tmp_path / "test_some.py").write_text(SKIPPING)
    (tmp_path / "test_whole.py").write_text("import pytest; pytest.importorskip('no_such_library')")
    options = "-q", "--continue-on-collection-errors"
    assert pytest_says(*options, folder=tmp_path)[-1].startswith("6 skipped, 1 xfailed in")
    last = pytest_says(*options, "--strict-skips", code=1, folder=tmp_path)[-1]
    assert last.startswith("2 failed, 1 skipped, 1 xfailed, 3 errors in")


@pytest.mark.long
def test_a_file_that_is_named_runs_whatever_its_tier() -> None:
    assert tiers.is_in("storage/test_compactor.py", tiers.LONG)
    tests, _ = collected("tests/storage/test_compactor.py", "tests/test_tiers.py")
    assert not [test for test in tests if "whatever_its_tier" in test]  # it is marked
    assert {test.partition("::")[0] for test in tests} == {"storage/test_compactor.py", "test_tiers.py"}


@pytest.mark.long
def test_the_long_run_keeps_one_process_for_tests_that_compute() -> None:
    computing, other = "tests/raft/test_machine_mutants.py", "tests/benchmarks/test_pace.py"
    lines = pytest_says("--long", "-v", "-n2", "--dist=loadfile", computing, other, "-k", "not simulator_catches")
    passed = {found for line in lines for found in re.findall(r"^\[(gw\d)\].* PASSED (\S+?)::", line)}
    assert passed - {("gw1", computing)} == {("gw0", computing), ("gw1", other)}
