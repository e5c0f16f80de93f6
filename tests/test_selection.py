"""Marks only add, and `make test` and continuous integration keep the tests that they promise."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests import selection, skips
from tests.entries import is_in
from tests.promises import PARTS, PROMISES
from tests.systems import needs

TESTS = Path(__file__).parent
PROOFS = {entry for entries in PARTS.values() for entry in entries}
PROMISED = {entry for entries in PROMISES.values() for entry in entries}
ENTRIES = sorted({*PROOFS, *PROMISED, *(skip.entry for skip in skips.LISTED)})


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


def collected(*arguments: str, folder: Path = TESTS.parent) -> set[str]:
    lines = pytest_says("--collect-only", "-q", *arguments, folder=folder)
    return {line.removeprefix("tests/") for line in lines if line.startswith("tests/")}


def test_no_test_that_needs_linux_is_stale() -> None:
    stale = [entry for entries in needs.LINUX.values() for entry in entries if not exists(entry)]
    assert not stale, "renamed or removed: change tests/systems/needs.py too"


def test_no_entry_is_stale() -> None:
    assert not [entry for entry in ENTRIES if not exists(entry)], "renamed or removed: change the list that names it"
    assert not any(map(exists, ["nowhere/", "test_nothing.py", "test_selection.py::test_no"]))


def test_each_promise_of_the_guarantee_is_listed() -> None:
    sections = (TESTS.parent / "docs/guarantee.md").read_text().split("\n## ")
    text = "\n".join(section for section in sections if not section.startswith("What is not covered"))
    promised = re.findall(r"\*\*(.+?)\*\*", text) + re.findall(r"^\| (.+?) \|", text, re.MULTILINE)[2:]
    assert [[key for key in PROMISES if promise.startswith(key)] for promise in promised] == [[key] for key in PROMISES]


@pytest.mark.long
@pytest.mark.parametrize(("entries", "marks"), [(PROOFS, selection.FAST), (PROMISED, "not nightly")])
def test_no_mark_takes_a_listed_test_out_of_its_run(entries: set[str], marks: str) -> None:
    tests = collected("-m", marks, *sorted({f"tests/{entry.partition('::')[0]}" for entry in entries}))
    assert not [entry for entry in entries if not any(is_in(test, (entry,)) for test in tests)]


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


SAMPLES = {
    "conftest.py": 'pytest_plugins = ["tests.selection"]',
    "pytest.ini": "[pytest]\nmarkers =\n  long\n  nightly",
    "tests/test_plain.py": "import pytest\ndef test_fast(): ...\n@pytest.mark.long\ndef test_long(): ...",
    "tests/test_marked.py": "import pytest\npytestmark = pytest.mark.long\nraise ImportError",
}


@pytest.mark.long
def test_make_test_imports_no_file_that_is_marked_as_a_whole(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    for name, text in SAMPLES.items():
        (tmp_path / name).write_text(text)
    assert f"-m '{selection.FAST}'" in (TESTS.parent / "Makefile").read_text()
    assert collected("-m", selection.FAST, folder=tmp_path) == {"test_plain.py::test_fast"}
    assert "1 error" in pytest_says("-q", "-m", "long", code=2, folder=tmp_path)[-1]
