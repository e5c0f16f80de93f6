"""Transactions of a workload, on a real cluster in health."""

from dataclasses import replace
from pathlib import Path

import pytest

from penstock.chaos.history import Entry
from penstock.chaos.scenario import MOVERS, TRANSACTIONS
from penstock.chaos.workload import Senders, Transactors
from penstock.client.local.cluster import DevCluster
from tests.chaos.workload.running import PATIENCE_MS, check_incarnations, done, running

pytestmark = pytest.mark.nightly

LOAD = replace(
    TRANSACTIONS,
    senders=(Senders(count=1, rate=50.0, delivery_timeout_ms=PATIENCE_MS),),
    transactors=Transactors(count=3, rate=20.0, aborted=0.2, crash_every_s=1.0),
    members=(replace(MOVERS, count=2, at_first=2, every_s=None),),
)


def has_every_outcome(history: list[Entry]) -> bool:
    """Whether transactions were committed, aborted and fenced, and the group has committed."""
    errors = {entry["error"] for entry in history if entry["f"] == "transaction" and entry["type"] == "fail"}
    return {"ABORTED", "PRODUCER_FENCED"} <= errors and {"transaction", "group_commit"} <= done(history).keys()


async def test_they_are_whole_and_each_record_is_copied_once(cluster: DevCluster, tmp_path: Path) -> None:
    async with running(cluster, tmp_path, LOAD) as run:
        await run.until_acked(300)
        await run.until_history(has_every_outcome)
    history = run.entries()
    check_incarnations(history)
    verdict = run.verdict()
    assert verdict.valid, verdict
    assert verdict.counts["transaction"]["ok"]
    assert verdict.counts["group_commit"]["ok"]
    copied = [
        row
        for entry in history
        if entry.get("final") and entry["isolation"] == "read_committed"
        for read in entry["reads"]
        if read["topic"] == "moved"
        for row in read["records"]
    ]
    assert len(copied) == verdict.counts["send"]["ok"]
