"""`make test-for` finds the tests of each kind of file, and runs the closest first."""

import os
import shutil
import subprocess
from dataclasses import replace

import pytest

from tests import repeat
from tests.coverage import ROOT, run_for
from tests.coverage.choice import Project, Reason, by_gain, choose
from tests.coverage.module_map import ModuleMap
from tests.coverage.references import is_test, users_of

FILES = {
    "storage/store.py": "from penstock.storage import (\n    limits,  # constants, only\n    new as fresh,\n)",
    "storage/limits.py": "",
    "storage/new.py": "",
    "storage/unused.py": "",
    "storage/loader.py": "from penstock.storage.compiled_sums import add",
    "storage/compiled_sums.c": '#include "parts.h"',
    "storage/compiled_sums.pyi": "def add(a: int) -> int: ...",
    "storage/parts.h": "",
    "node/adding.py": "from penstock.storage import loader\nloader.add(1)\nADVICE = 'docs/client.md'",
    "node/main.py": "import penstock.storage.store\nfrom penstock.v1 import record_pb2",
    "node/static/page.js": "",
    "proto/penstock/v1/record.proto": "",
    "proto/penstock/v1/record_pb2.py": "",
    "docs/client.md": "",
    "tests/docs/test_references.py": "",
    "tests/test_pages.py": "PAGE = ROOT / 'docs' / 'client.md'",
    "tests/storage/test_store.py": "from tests.storage.helper import store",
    "tests/storage/test_model.py": "from penstock.storage.store import Store\nfrom tests.storage.test_store import a",
    "tests/storage/test_types.py": "from penstock.storage.store import Store",
    "tests/storage/helper.py": "from penstock.storage.store import Store\nrun(HERE / 'program.py')",
    "tests/storage/program.py": "",
    "tests/cluster/conftest.py": "COMMAND = ['-m', 'penstock.node.main']",
    "tests/cluster/test_slow.py": "",
    "tests/cluster/test_quick.py": "",
    "tests/cluster/test_unrecorded.py": "",
    "tests/test_unrecorded_elsewhere.py": "",
    "tests/test_sums.py": "",
}
SECONDS = {file: 60.0 if "slow" in file else 3.0 for file in FILES if is_test(file)}
MAP = ModuleMap(
    {test: seconds for test, seconds in SECONDS.items() if "unrecorded" not in test},
    {
        "storage/store.py": {
            "tests/storage/test_store.py": 0b001,
            "tests/storage/test_model.py": 0b011,
            "tests/cluster/test_slow.py": 0b111,
            "tests/cluster/test_quick.py": 0b011,
        },
        "storage/loader.py": {"tests/test_pages.py": 1},
        "node/main.py": {"tests/cluster/test_slow.py": 1, "tests/cluster/test_quick.py": 1},
        "node/adding.py": {"tests/test_sums.py": 1},
    },
)
PROJECT = Project(SECONDS, users_of(set(FILES), FILES.__getitem__), MAP, FILES.__getitem__)


@pytest.mark.parametrize(
    ("file", "tests"),
    [
        ("storage/store.py", "store model quick slow types unrecorded"),
        ("storage/new.py", "model quick slow store unrecorded"),
        ("storage/limits.py", "model quick slow store unrecorded"),
        ("storage/compiled_sums.c", "pages sums"),
        ("storage/parts.h", "pages sums"),
        ("proto/penstock/v1/record.proto", "quick slow unrecorded"),
        ("node/static/page.js", "quick sums slow unrecorded"),
        ("docs/client.md", "references pages"),
        ("tests/storage/test_store.py", "store model"),
        ("tests/storage/helper.py", "store model"),
        ("tests/storage/program.py", "store model"),
        ("tests/cluster/conftest.py", "quick unrecorded slow"),
        ("tests/cluster/test_unrecorded.py", "unrecorded"),
    ],
)
def test_the_tests_of_a_file_and_their_order(file, tests):
    choice = choose(PROJECT, [file])
    assert [test.rpartition("test_")[2].removesuffix(".py") for test in choice.tests] == tests.split()
    assert not choice.untested


def test_a_test_file_takes_its_closest_place_among_several_changes():
    tests = list(choose(PROJECT, ["storage/store.py", "tests/cluster/test_slow.py"]).tests)
    assert tests[:2] == ["tests/cluster/test_slow.py", "tests/storage/test_store.py"]
    assert len(tests) == 6


def test_functions_that_have_run_count_again_only_when_all_have():
    masks = {"most": 0b0111, "same": 0b0111, "less": 0b0001, "rest": 0b1000}
    seconds = {"none": 1, "most": 2, "same": 3, "less": 3, "rest": 50}
    assert list(by_gain(seconds, masks, seconds)) == ["most", "rest", "same", "less", "none"]


@pytest.mark.parametrize(
    ("minutes", "left_out"),
    [(0, ""), (2, ""), (1, "slow"), (0.15, "slow types unrecorded"), (0.01, "model quick slow types unrecorded")],
)
def test_files_that_would_end_too_late_are_left_out_and_named(minutes, left_out):
    choice, now_s = choose(PROJECT, ["storage/store.py"]), 0
    limit = run_for.TimeLimit(PROJECT, choice, minutes, lambda: now_s)
    for test in choice.tests:
        now_s += SECONDS[test] * limit.may_begin(test)
    assert [test.rpartition("test_")[2].removesuffix(".py") for test in limit.left_out] == left_out.split()
    said = "\n".join(limit.report(jobs=1))
    assert [test for test in choice.tests if test in said] == limit.left_out
    assert said.startswith(f"LEFT OUT, to end within {minutes} min: {len(limit.left_out)} test") or not left_out


def test_changed_test_files_run_however_long_they_take():
    choice = choose(PROJECT, ["tests/cluster/test_slow.py", "tests/cluster/test_quick.py"])
    assert list(map(run_for.TimeLimit(PROJECT, choice, 0.01).may_begin, choice.tests)) == [True, True]


def test_what_the_map_lacks_is_said():
    changed = ["storage/store.py", "storage/unused.py", "tests/test_deleted.py"]
    said = "\n".join(run_for.warnings(PROJECT, changed, choose(PROJECT, changed)))
    assert "a function of storage/unused.py," in said
    assert "lacks records of 2 of 10 test files" in said


def test_code_without_a_test_and_c_that_is_not_compiled_are_gaps(tmp_path):
    changed = ["storage/store.py", "storage/unused.py", "storage/compiled_sums.c", "storage/deleted.py"]
    (tmp_path / "storage").mkdir()
    for file in (*changed[:3], "storage/compiled_sums.pyi"):
        (tmp_path / file).touch()
    untested, not_compiled = run_for.gaps(changed, choose(PROJECT, changed), tmp_path)
    assert "no test is known for storage/unused.py." in untested
    assert "compiled_sums.c is not compiled" in not_compiled
    (tmp_path / "storage/compiled_sums.abi3.so").touch()
    assert list(run_for.gaps(changed, choose(PROJECT, changed), tmp_path)) == [untested]


@pytest.mark.parametrize(
    ("built_at", "pure", "is_required"), [(None, "", False), (3, "", False), (1, "0", True), (1, "1", False)]
)
def test_c_must_compile_only_if_an_older_module_would_stay(tmp_path, built_at, pure, is_required):
    shutil.copy(ROOT / "Makefile", tmp_path)
    (tmp_path / "client").mkdir()
    times = dict.fromkeys(("pyproject.toml", "requirements.lock", "setup.py", "client/sums.c"), 2)
    for file, time in (times | ({"client/sums.abi3.so": built_at} if built_at else {})).items():
        (tmp_path / file).touch()
        os.utime(tmp_path / file, (time, time))
    environment = {"PATH": os.environ["PATH"], "PENSTOCK_PURE": pure}
    commands = subprocess.check_output(["make", "-n", ".venv/.installed-test"], cwd=tmp_path, env=environment)
    assert (b"PENSTOCK_REQUIRE_COMPILED=1" in commands) == is_required


def test_the_tests_of_code_that_reads_a_constant_come_last():
    assert list(choose(PROJECT, ["storage/loader.py"]).tests) == ["tests/test_pages.py"]
    texts = FILES | {"storage/loader.py": "MOST: int = 1", "node/adding.py": "loader.MOST"}
    tests = choose(replace(PROJECT, read=texts.__getitem__), ["storage/loader.py"]).tests
    assert list(tests.items()) == [("tests/test_pages.py", Reason.RUNS), ("tests/test_sums.py", Reason.RUNS_A_USER)]


@pytest.mark.parametrize(
    ("user", "text", "file"),
    [
        ("cli/nouns.py", 'A = "a.b groups.group"', "cli/groups/group.py"),
        ("tests/a/test_a.py", 'run("program")', "tests/a/program.py"),
        ("tests/a/test_a.py", 'start("--include tests.b.program")', "tests/b/program.py"),
        ("tests/a/test_a.py", 'HERE / "program.py"', "tests/b/program.py"),
        ("tests/a/test_a.py", 'Path(__file__).with_name("programs")', "tests/a/programs/one.py"),
    ],
)
def test_a_file_that_is_loaded_by_name_has_its_user(user, text, file):
    assert users_of({user, file}, {user: text, file: ""}.__getitem__)[file] == {user}


def test_a_path_may_be_a_folder_or_lead_through_a_link():
    assert run_for.named_files("penstock/storage/store.py", FILES) == ["storage/store.py"]
    assert run_for.named_files("node/", FILES) == ["node/adding.py", "node/main.py", "node/static/page.js"]


@pytest.mark.parametrize("path", ["storage/stor.py", "store.py", "/elsewhere/store.py"])
def test_a_wrong_path_is_refused_with_similar_ones(path):
    with pytest.raises(SystemExit, match=r"is no file of the project; similar: storage/store\.py"):
        run_for.named_files(path, FILES)


def test_the_changes_are_all_that_this_branch_has_made(tmp_path, monkeypatch):
    def git(*arguments):
        identity = ["-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *identity, *arguments], cwd=tmp_path, check=True, capture_output=True)

    def commit(*files):
        for file in files:
            (tmp_path / file).write_text(file)
        git("add", ".")
        git("commit", "-m", "files")

    git("init", "--initial-branch=main")
    commit("kept", "edited", "deleted")
    git("branch", "work")
    commit("later on main")
    git("switch", "work")
    commit("committed")
    (tmp_path / "edited").write_text("other")
    (tmp_path / "deleted").unlink()
    (tmp_path / "untracked").touch()
    assert run_for.changed_files("main", tmp_path) == ["committed", "deleted", "edited", "untracked"]
    monkeypatch.chdir(tmp_path)
    assert repeat.usual_base() == "main"
    git("switch", "main")
    git("branch", "--set-upstream-to=work")
    assert repeat.usual_base() == "work"
