"""The pages and the nightly tests that follow them fit together. This needs no node, so each change is checked."""

import importlib
from pathlib import Path

import pytest

from tests.cluster.remedies.operating import FOLLOWED
from tests.cluster.remedies.pages import cut, passage, passages
from tests.docs.repository import ROOT

pytestmark = pytest.mark.long

LAST_RESORT = "cluster/membership/test_last_resort.py::test_one_voter_and_an_observer_become_a_whole_cluster_again"
RUN_ELSEWHERE = {"On each other survivor": LAST_RESORT, "A survivor whose journal": LAST_RESORT}
"""Passages whose commands another test runs on real nodes."""
WARNINGS = ("**Never use",)
"""Passages whose commands must not be run."""


@pytest.fixture(scope="module", autouse=True)
def _import_tests() -> None:
    for file in Path(__file__).parent.glob("test_*.py"):
        importlib.import_module(f"{__package__}.{file.stem}")


def test_each_command_of_the_pages_is_run() -> None:
    known = {passage(beginning) for beginning in (*FOLLOWED, *RUN_ELSEWHERE, *WARNINGS)}
    assert not [one.text for one in passages() if one.commands and one not in known]


@pytest.mark.parametrize("test", sorted(set(RUN_ELSEWHERE.values())))
def test_the_other_tests_exist(test: str) -> None:
    file, name = test.split("::")
    assert f"def {name}(" in (ROOT / "tests" / file).read_text()


def test_a_page_is_cut_into_rows_items_and_paragraphs() -> None:
    text = (
        "# Title\n\nAsk `penstock whoami`.\n\n| a | b |\n| --- | --- |\n| slow | wait |\n\n"
        "1. Run this:\n\n   ```\n   penstockd check-store  # first\n   ```\n"
    )
    found = [(one.text.partition("\n")[0], one.commands) for one in cut(Path("page"), text)]
    assert found == [
        ("Ask `penstock whoami`.", ["penstock whoami"]),
        ("slow | wait |", []),
        ("Run this:", ["penstockd check-store"]),
    ]
