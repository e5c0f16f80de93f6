"""Each class of faults against real nodes, behind real proxies, for some seconds: valid, and the faults hit.

Every run prints its seed and leaves its folder: pytest keeps the temporary folders of its last runs.
"""

import os
import re
from pathlib import Path

import pytest

from penstock.chaos.run import HISTORY, VALID, Run, RunOptions
from penstock.chaos.scenario import CHANGES, SCENARIOS
from penstock.chaos.toxiproxy import ToxiproxyMissingError, find_binary
from tests.chaos.waits import leads_again, longest_wait_after_return_s

SEED = int(os.environ.get("CHAOS_SEED", "1"))
LONGER_S = 120.0
ALIKE = (
    "addresses", "changes", "clocks", "control", "damage", "disks", "dropping", "full", "keys", "kills", "links",
    "membership", "pauses", "restarts", "silence",
)  # fmt: skip
"""Scenarios whose faults other tests play on real nodes too."""
MARKS = {"quick-cuts": ()} | {f"quick-{name}": pytest.mark.nightly for name in ALIKE}


def has_met_a_segment(document: dict) -> bool:
    """Whether a loss of power has struck a disk with segments on it."""
    return any(re.search(r"[1-9]\d* were segments", one["evidence"] or "") for one in document["measures"]["faults"])


@pytest.fixture(autouse=True)
def _proxies() -> None:
    try:
        find_binary()
    except ToxiproxyMissingError as error:
        pytest.skip(str(error))


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=MARKS.get(name, pytest.mark.long))
        for name, scenario in SCENARIOS.items()
        if scenario.quick
    ],
)
def test_valid(name: str, tmp_path: Path) -> None:
    if (missing := SCENARIOS[name].missing) is not None:
        pytest.skip(missing)
    print(f"{name}, seed {SEED}, in {tmp_path}")
    document = Run(RunOptions(SCENARIOS[name], SEED, tmp_path, say=print)).perform()
    assert document["verdict"] == VALID, (tmp_path, document["reasons"], document["anomalies"])
    if name == "quick-dropping":
        assert document["allowed"]["dropped"] > 0
        assert any(": compacted up to offset" in log.read_text() for log in (tmp_path / "logs").iterdir())
    if name == "quick-silence":
        assert leads_again(tmp_path / HISTORY)
        assert longest_wait_after_return_s(tmp_path / HISTORY) < 5.0
    if name == "quick-groups":
        counts = document["counts"]
        assert all(counts[f]["ok"] for f in ("group_commit", "handed", "group_released", "group_offset")), counts
    if name == "quick-queues":
        (queue,) = document["measures"]["queues"]
        assert queue["settlements"]["done"]["ok"] > queue["dead_letters"] > 0, queue
        assert queue["clients"].keys() == set(SCENARIOS[name].workload.workers[0].clients), queue
    faults = document["measures"]["faults"]
    assert not [fault for fault in faults if fault["status"] == "failed"], tmp_path
    if name == "quick-power" and any(fault["hit"] for fault in faults) and not has_met_a_segment(document):
        # On a slow machine the nodes spend the short run starting, and write no segment between its faults.
        longer = Run(RunOptions(SCENARIOS[name], SEED, tmp_path / "longer", LONGER_S, say=print)).perform()
        assert longer["verdict"] == VALID, (tmp_path, longer["reasons"], longer["anomalies"])
        assert has_met_a_segment(longer), longer["measures"]["faults"]
    if name in {"quick-control", "quick-changes"}:
        records = document["measures"]["records"]
        assert records["unknown"] == records["failed"] == 0, records
        assert records["acked"] > 0
    if name == "quick-changes":
        assert {fault["fault"] for fault in faults if fault["hit"]} == set(CHANGES), faults
    elif name != "quick-control":
        if all(fault["status"] == "skipped" for fault in faults):
            pytest.skip(f"no fault can be done here: {faults[0]['detail']}")
        assert any(fault["hit"] for fault in faults), (tmp_path, faults)
