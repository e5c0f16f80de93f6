"""The faults of a tier's location do what they say, and a run in which nothing leaves the disks proves nothing."""

import os
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest

from penstock.chaos.faults.tier import HangLocation
from penstock.chaos.plan import Profile
from penstock.chaos.run import UNKNOWN, Run, RunError, RunOptions
from penstock.chaos.scenario import SCENARIOS, TIERS
from penstock.chaos.toxiproxy import ToxiproxyMissingError, find_binary
from penstock.chaos.workload import ORDERS, Senders, TopicPlan

pytestmark = pytest.mark.long


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has leases")
def test_opening_an_object_would_wait_until_the_location_is_healed(tmp_path):
    (tmp_path / "tier").mkdir()
    (path := tmp_path / "tier" / "segment").write_bytes(b"records")
    heal = HangLocation().begin(SimpleNamespace(objects=tmp_path))
    with pytest.raises(BlockingIOError):
        os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    assert heal().hit
    assert path.read_bytes() == b"records"
    assert not HangLocation().begin(SimpleNamespace(objects=tmp_path))().hit


def test_tiers_need_a_cluster_of_their_own(tmp_path):
    with pytest.raises(RunError, match="needs a cluster of its own"):
        Run(RunOptions(SCENARIOS["tiers"], 1, tmp_path, cluster_file=tmp_path / "cluster.toml")).perform()


@pytest.mark.timeout(900)
def test_a_run_whose_records_stay_on_the_disks_is_not_valid(tmp_path):
    try:
        find_binary()
    except ToxiproxyMissingError as error:
        pytest.skip(str(error))
    topics = (TopicPlan(ORDERS, 1, 1, {"remote_storage": True}),)
    workload = replace(TIERS.only("senders"), topics=topics, senders=(Senders(count=1, rate=20.0),))
    scenario = replace(SCENARIOS["tiers"], profile=Profile({}), workload=workload, nodes=1, tail_s=0.0)
    document = Run(RunOptions(scenario, 1, tmp_path, duration_s=2.0)).perform()
    assert document["verdict"] == UNKNOWN
    assert "no record was read from the tier of orders-0: a disk has them all" in document["reasons"]
