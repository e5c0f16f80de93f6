"""replication-rules.md is whole: each rule that is cited is there, and what it names as code and guards exists."""

import re
from pathlib import Path

import pytest

from tests.docs.repository import ROOT, texts

pytestmark = pytest.mark.long

PAGE = (ROOT / "docs" / "internals" / "replication-rules.md").read_text()
SECTIONS = {
    int(rule): text
    for path in ROOT.glob("docs/internals/replication-rules/*.md")
    for rule, text in re.findall(r"^## Rule (\d+): [^\n]+\n(.*?)(?=^## |\Z)", path.read_text(), re.M | re.S)
}
PARTS = ["Rule", "Why", "Code", "Tests", "Mutants"]
CORES = [
    ROOT / "tests" / "node" / name / "mutants.py"
    for name in ("partitions/replication", "coordinators/group/membership", "coordinators/group/offsets", "partitions")
]
"""Mutants of the pure cores; the page lists all of them."""
OF_KAFKA = ROOT / "tests" / "kafka" / "listener" / "groups" / "mutants.py"
MUTANTS = [*CORES, OF_KAFKA, *(ROOT / "tests" / "simulation").rglob("*mutants.py")]

NUMBERS = r"\d+(?:(?:, | and |, and | to )\d+)*"
CITATION = re.compile(rf"(CONTRIBUTING\S* )?(?<![a-z])rules?[ _-]({NUMBERS})", re.IGNORECASE)


def parts_of(rule: int) -> dict[str, str]:
    return dict(re.findall(r"^\*\*(\w+)\.\*\*\s(.*?)(?=^\*\*|\Z)", SECTIONS[rule], re.M | re.S))


def test_the_overview_lists_every_rule_once_in_order() -> None:
    rows = re.findall(r"^\| \[(\d+)\]\(\S+#rule-(\d+)-\S+\) \|", PAGE, re.MULTILINE)
    assert rows == [(str(rule), str(rule)) for rule in sorted(SECTIONS)]
    assert sorted(SECTIONS) == list(range(1, 134))


@pytest.mark.parametrize("rule", sorted(SECTIONS))
def test_every_rule_has_the_same_parts(rule: int) -> None:
    parts = parts_of(rule)
    assert list(parts) == PARTS
    assert re.search(r"`test_\w+`", parts["Tests"])
    assert '"' in parts["Mutants"] or parts["Mutants"].strip() == "None."


@pytest.mark.parametrize("rule", sorted(SECTIONS))
def test_the_code_that_a_rule_names_exists(rule: int) -> None:
    missing = []
    for place in parts_of(rule)["Code"].split(";"):
        path, *names = re.findall(r"`([^`]+)`", place)
        text = (ROOT / path).read_text()
        pieces = [piece for name in names for piece in name.split(".")]
        assert pieces
        missing += [f"{path}: {piece}" for piece in pieces if not re.search(rf"(def|class) {piece}\b", text)]
    assert not missing


def test_the_tests_and_mutants_that_rules_name_exist() -> None:
    tests = "".join(text for path, text in texts().items() if path.name.startswith("test_"))
    beside_tests = [*ROOT.glob("tests/node/partitions/repair/*.py"), *ROOT.glob("tests/node/coordinators/*/*.py")]
    beside_tests.append(ROOT / "tests/backup/simulated/test_backup_hazards.py")
    beside_tests.append(ROOT / "tests/simulation/test_finished_records.py")
    beside_tests.append(ROOT / "tests/simulation/test_move_goals.py")
    beside_tests.append(ROOT / "tests/simulation/test_waiting_tombstones.py")
    beside_tests.append(ROOT / "tests/node/cluster/controller/test_restarts.py")
    beside_tests.append(ROOT / "tests/node/partitions/followers/mutants.py")
    beside_tests.append(ROOT / "tests/node/partitions/keys/test_index.py")
    beside_tests.append(ROOT / "tests/node/requests/keys/test_mutants.py")
    beside_tests.append(ROOT / "tests/backup/tiered_partitions/test_mutants.py")
    beside_tests.append(ROOT / "tests/backup/plans/test_expiry.py")
    beside_tests.append(ROOT / "tests/backup/create/test_pruning_safety.py")
    mutants = "".join(path.read_text() for path in [*MUTANTS, *beside_tests])
    missing = []
    for rule in SECTIONS:
        parts = parts_of(rule)
        missing += [name for name in re.findall(r"`(\w+)`", parts["Tests"]) if f"def {name}(" not in tests]
        names = re.findall(r'"([^"]+)"', parts["Mutants"])  # consensus mutants are called as their classes
        missing += [name for name in names if f'"{name}"' not in mutants and f"broken.{name}," not in mutants]
    assert not missing


@pytest.mark.parametrize("path", MUTANTS, ids=lambda path: str(path.relative_to(ROOT / "tests")))
def test_every_mutant_is_of_a_rule_that_exists(path: Path) -> None:
    table = re.findall(r'[mM]utant\(\s*"([^"]+)",\s*"([\d, ]+)"', path.read_text())
    rules = [(name, int(rule)) for name, cited in table for rule in cited.split(",")]
    assert not [(name, rule) for name, rule in rules if rule not in SECTIONS]
    if path in CORES:
        assert rules
        assert not [(name, rule) for name, rule in rules if f'"{name}"' not in parts_of(rule)["Mutants"]]


# ---- citations


def cited(text: str) -> set[tuple[bool, int]]:
    """Return the rules that a text cites: whether they are those of CONTRIBUTING.md, and their numbers."""
    found = set()
    for contributing, numbers in CITATION.findall(re.sub(r"\s*\n[\s#/|*>-]*", " ", text)):
        for first, last in re.findall(r"(\d+)(?: to (\d+))?", numbers):
            found |= {(bool(contributing), rule) for rule in range(int(first), int(last or first) + 1)}
    return found


@pytest.mark.parametrize(
    ("text", "rules"),
    [
        ("see rule 7.", {7}),
        ("Rules 5, 7, 9: three of them", {5, 7, 9}),
        ("(rules 9, 26 and 27)", {9, 26, 27}),
        ("rules 1 to 3, 12", {1, 2, 3, 12}),
        ("    # as the rules 17\n    # and 20 say", {17, 20}),
        ("def test_rule_22_the_log_start_travels()", {22}),
        ("rule-05-no-compare-and-set.json", {5}),
        ("the rules of 3 tables, overrule 4", set()),
    ],
)
def test_citations_are_found(text: str, rules: set[int]) -> None:
    assert cited(text) == {(False, rule) for rule in rules}


def test_the_rules_of_contributing_are_told_apart() -> None:
    assert cited("CONTRIBUTING.md, rule 5, and rule 7") == {(True, 5), (False, 7)}


def test_every_rule_that_is_cited_exists() -> None:
    own = {int(rule) for rule in re.findall(r"^(\d+)\. ", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)}
    known = {(False, rule) for rule in SECTIONS} | {(True, rule) for rule in own}
    unknown = {path: cited(text) - known for path, text in texts().items() if path != Path(__file__)}
    assert not {str(path.relative_to(ROOT)): rules for path, rules in unknown.items() if rules}
