"""The servers' CPU time is taken in the measured time only."""

import pytest

from benchmarks.common import procfs
from benchmarks.lanes import Lanes
from tests.benchmarks.fakes import workload

pytestmark = pytest.mark.long


def test_the_warm_up_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    used = {11: 100.0, 12: 200.0}
    monkeypatch.setenv(procfs.SERVERS_VARIABLE, "11 12")
    monkeypatch.setattr(procfs, "usage", lambda pid: procfs.Usage(used[pid], 0, 0, 0, 0))
    lanes = Lanes(workload("parallel", "parallel", records=4, warm_records=3), lambda _partition: None)
    lanes.begin()
    while not lanes.is_finished:
        used[11] += 1.0
        used[12] += 0.5
        lanes.settle(0)
    load = lanes.load()
    assert (load.records, load.server_cpu_s) == (4, 6.0)
