"""Worlds that failed once, kept as scripts or as plans in `regressions/`: they must not fail again."""

from pathlib import Path

import pytest

from tests.mutation import Mutant, caught
from tests.simulation.kept_mutants import OF_PLANS, OF_SCRIPTS
from tests.simulation.runner.found import REGRESSIONS, read
from tests.simulation.runner.worlds import NAMED

pytestmark = pytest.mark.long

FILES = sorted(REGRESSIONS.glob("*.json"))
SLOW = (
    "an-outage-soon-after-slow-threads",
    "records-that-expire-before-each-backup",
    "two-needed-nodes-flap",
)


@pytest.mark.parametrize("mutant", OF_SCRIPTS, ids=lambda mutant: mutant.name)
def test_a_script_passes_and_fails_with_its_bug_put_back(mutant: Mutant) -> None:
    assert mutant.failure_of(mutant.first_seed) is None
    assert caught(mutant) is not None


@pytest.mark.parametrize(
    "path", [pytest.param(path, id=path.stem, marks=pytest.mark.nightly if path.stem in SLOW else ()) for path in FILES]
)
def test_what_failed_once_fails_no_more(path: Path) -> None:
    found = read(path)
    assert found.run().failure is None, f"{found.shows}; replay: make replay PLAN={path}"


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", OF_PLANS, ids=lambda mutant: mutant.name)
def test_a_regression_fails_with_its_bug_put_back(mutant: Mutant) -> None:
    assert caught(mutant) is not None, "it proves nothing any more: replace it by a script or a direct test"


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_a_regression_says_what_it_is(path: Path) -> None:
    found = read(path)
    assert found.name == path.stem
    assert found.world in NAMED
    assert found.shows, "say in `shows` what it showed"
    assert path.stem in {mutant.name for mutant in OF_PLANS}, "put its bug back in kept_mutants.py"
