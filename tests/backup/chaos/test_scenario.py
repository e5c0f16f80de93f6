"""Backups that were made under faults come back right on real nodes, and the programs go on from each."""

import pytest

from penstock.chaos.run import VALID, Run, RunOptions
from penstock.chaos.scenario import SCENARIOS
from tests.chaos.test_scenarios import SEED, _proxies  # noqa: F401  a fixture

pytestmark = pytest.mark.long


@pytest.mark.nightly
@pytest.mark.timeout(1800)
def test_each_backup_comes_back_right(tmp_path):
    scenario = SCENARIOS["quick-backups"]
    if scenario.missing is not None:
        pytest.skip(scenario.missing)
    document = Run(RunOptions(scenario, SEED, tmp_path, say=print)).perform()
    assert document["verdict"] == VALID, (tmp_path, document["reasons"], document["anomalies"])
