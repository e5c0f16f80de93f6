"""One short run on real nodes. `python -m tests.suites.second_site` has other seeds."""

import sys

import pytest

pytest.importorskip("confluent_kafka")

from tests.suites.results import Outcome
from tests.suites.running import UnavailableError
from tests.suites.second_site.sites import Loss
from tests.suites.second_site.suite import Plan, Switch, run

pytestmark = pytest.mark.nightly

LATEST_REPORT_S = 10.0
"""On a busy machine, a mirror's report may be so old when it arrives."""


@pytest.mark.timeout(1_500)
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux: Java and Python must read the same clock")
def test_a_site_is_lost_behind_an_open_transaction_and_programs_go_there_and_back(tmp_path):
    plan = Plan(Switch(Loss.KILL, behind_transaction=True, frozen_s=0.5), Switch(None), slack_s=LATEST_REPORT_S)
    try:
        results = run(plan, tmp_path / "run")
    except UnavailableError as error:
        pytest.skip(str(error))
    assert [one for one in results if one.outcome is not Outcome.PASSED] == [], tmp_path
    assert "acknowledged.is-there-or-reported" in {one.test for one in results}
