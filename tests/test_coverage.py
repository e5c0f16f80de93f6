"""`make coverage` sees what a process has run however it ends, and reports what is left."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.coverage import ROOT, measure, probe, processes, records, reports
from tests.coverage.processes import Result
from tests.waiting import wait_until

MODULE = """\
def table():
    return {}


TABLE = table()


def sign(number):
    if number < 0:
        number = 0
    return number


def unused(number):
    number += 1
    return number
"""
PROGRAM = """
import os, sys
from tests.coverage import probe
probe.start()
from linked.signs import sign
import release
release.sign(1)
mutant = {}
exec(open(release.__file__).read(), vars(sys.modules["linked.signs"]), mutant)
mutant["unused"](1)
"""


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    """A checkout with one module, which is imported through a link, and a copy of that module beside it."""
    root = tmp_path.resolve()
    (root / "storage").mkdir()
    (root / "storage" / "signs.py").write_text(MODULE)
    (root / "release.py").write_text(MODULE)
    (root / "linked").symlink_to("storage")
    monkeypatch.setattr(records, "ROOT", root)
    monkeypatch.setattr(reports, "ROOT", root)
    return root


def started(checkout, statements):
    (checkout / "journal").write_text("")
    variables = {probe.JOURNAL: str(checkout / "journal"), probe.CHECKOUT: str(checkout), "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-c", PROGRAM + statements]
    return subprocess.Popen(command, cwd=checkout, env=os.environ | variables, stdin=subprocess.PIPE)


def journal(checkout):
    return records.read_journal((checkout / "journal").read_text().splitlines(keepends=True))


def arcs_of(checkout, statements):
    with started(checkout, statements) as program:
        assert program.wait() == 0
    return journal(checkout)


def left_out(checkout, arcs):
    (analysis,) = reports.analyse(arcs, ["storage/signs.py"], checkout / "all.coverage").values()
    return [line.rstrip() for line in reports.unreached("signs.py", MODULE, analysis)], analysis


@pytest.mark.parametrize(
    "statements", ["sign(-1)", "sign(-1); os._exit(0)", "os.wait() if os.fork() else (sign(-1), os._exit(0))"]
)
def test_what_a_process_has_run_is_known_and_neither_a_copy_nor_a_mutant_counts(checkout, statements):
    arcs = arcs_of(checkout, statements)
    assert list(arcs) == ["storage/signs.py"]
    lines, analysis = left_out(checkout, arcs)
    assert lines == [
        "signs.py:9: sign: never goes to line 11: if number < 0:",
        "signs.py:15: unused: never runs, to line 16: number += 1",
    ]
    row = reports.figures({"storage/signs.py": analysis}).splitlines()[1]
    assert row.split() == ["storage", "10", "2", "80.0%", "2", "1", "50.0%"]


def test_a_process_that_is_killed_has_left_its_arcs(checkout):
    with started(checkout, "sign(1); sys.stdin.read()") as program:
        wait_until(lambda: "11 -8" in journal(checkout).get("storage/signs.py", ()))
        program.kill()
    lines, _ = left_out(checkout, journal(checkout))
    assert lines[0] == "signs.py:10: sign: never runs: number = 0"
    assert len(lines) == 2


def record_of(file, arcs, on_import=None, *, is_whole=True, began_ns=2**63):
    return records.make(Result(file, 1.0, 1, 0, [], Path(), began_ns), arcs, on_import or {}, is_whole=is_whole)


def test_importing_a_module_is_no_use_of_it(checkout):
    on_import = arcs_of(checkout, "")
    assert record_of("tests/test_a.py", on_import, on_import).used == []
    assert record_of("tests/test_a.py", arcs_of(checkout, "sign(1)"), on_import).used == ["storage/signs.py"]


def test_a_torn_line_of_the_journal_is_left_out():
    assert records.read_journal(["a.py 1 2\n", "a.py 3a.py 4 5\n", "a.py 1 2\n", "a.py 6 7"]) == {"a.py": {"1 2"}}


def test_a_whole_run_replaces_the_records_of_its_file_and_a_part_adds_to_them(checkout):
    def after(arc, *, is_whole):
        records.save(checkout, record_of("tests/test_a.py", {"storage/signs.py": {arc}}, is_whole=is_whole))
        return [record.arcs["storage/signs.py"] for record in records.load(checkout, "tests/test_a.py")]

    assert after("9 10", is_whole=True) == ["9 10"]
    assert after("9 11", is_whole=False) == ["9 10", "9 11"]
    assert after("15 16", is_whole=True) == ["15 16"]


def test_the_totals_tell_simulations_apart_and_what_one_file_alone_reaches(checkout):
    totals = reports.Totals()
    for file, arcs in {"tests/test_a.py": {"9 10", "9 11"}, "tests/simulation/test_b.py": {"9 10"}}.items():
        totals.add(file, [record_of(file, {"storage/signs.py": arcs})], records.checksum)
    assert totals.reached == {"storage/signs.py": {"9 10", "9 11"}}
    assert totals.simulated == {"storage/signs.py": {"9 10"}}
    assert totals.only_by("tests/test_a.py") == {"storage/signs.py": 1}
    assert totals.only_by("tests/simulation/test_b.py") == {}


def test_arcs_of_a_module_that_has_changed_do_not_count(checkout):
    record, totals = record_of("tests/test_a.py", {"storage/signs.py": {"9 10"}}), reports.Totals()
    (checkout / "storage" / "signs.py").write_text(f"\n{MODULE}")
    totals.add(record.file, [record], records.checksum)
    assert not totals.reached
    assert totals.outdated == {record.file}


def test_arcs_of_a_module_that_was_edited_during_the_run_do_not_count(checkout):
    began_ns, totals = (checkout / "release.py").stat().st_mtime_ns, reports.Totals()
    (checkout / "storage" / "signs.py").write_text(f"{MODULE}def (")
    record = record_of("tests/test_a.py", {"storage/signs.py": {"9 10"}}, began_ns=began_ns)
    totals.add(record.file, [record], records.checksum)
    assert not totals.reached
    assert totals.outdated == {record.file}


def test_the_cores_are_those_of_the_import_rules():
    core, in_package = "node/partitions/replication/leader.py", "node/schemas/avro/format.py"
    assert reports.cores([core, "storage/store.py", in_package]) == [core, in_package]


def test_folders_and_files_select_whole_test_files():
    tests = ["tests/raft/test_a.py", "tests/storage/test_b.py", "tests/test_coverage.py"]
    assert list(measure.selected([], tests)) == tests
    paths = [str(ROOT / "tests" / "raft"), str(ROOT / tests[2])]
    assert measure.selected(paths, tests) == {tests[0]: [tests[0]], tests[2]: [tests[2]]}


def results_of(folder, sources, *options):
    (folder / "pytest.ini").write_text("[pytest]\nmarkers =\n  deliberate_bug\n  nightly\n  timeout")
    for name, source in sources.items():
        (folder / f"test_{name}.py").write_text(source)
    runs = {name: [f"--rootdir={folder}", *options, str(folder / f"test_{name}.py")] for name in sources}
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "pytest_reportlog.plugin,tests.selection"}
    return list(processes.results(runs, 1, lambda _: plugins))


WITH_BUGS = """
import pytest
from tests.mutation import Edit, Mutant, mutant_of
def one(): return 1
def test_mutant_in_name_only(): pass
@pytest.mark.deliberate_bug
def test_marked(): pass
def test_edit():
    with Edit(pytest.importorskip(__name__), "one", "1", "2").apply(): pass
@pytest.mark.nightly
def test_copy(): mutant_of(Edit, "class Edit:", "class  Edit:")
@pytest.mark.nightly
def test_search(): Mutant("a", "1", "b", budget=1).apply()
"""


@pytest.mark.long
def test_deliberate_bugs_are_left_out_whatever_else_is_selected(tmp_path):
    (result,) = results_of(tmp_path, {"bugs": WITH_BUGS}, "-k", "not slow")
    assert (result.passed, result.skipped, result.failed) == (1, 0, [])


@pytest.mark.long
def test_each_file_has_its_own_result_whatever_the_others_do(tmp_path):
    sources = {
        "failing": "def test_a(): assert 1 == 2\ndef test_b(): pass",
        "dying": "import os\ndef test_a(): pass\ndef test_b(): os._exit(0)",
        "aborting": "import pytest\ndef test_a(): pass\ndef test_b(): pytest.exit('enough')",
        "empty": "",
    }
    results = results_of(tmp_path, sources)
    found = [(result.passed, [name.rpartition("::")[2] for name in result.failed]) for result in results]
    assert found == [(1, ["test_a"]), (1, ["dying"]), (1, ["aborting"]), (0, [])]
    assert [result.is_whole for result in results] == [True, False, False, True]
    assert not any(result.folder.exists() for result in results)
