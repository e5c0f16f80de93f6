"""The workload of the chaos suite that makes a topic again, with real nodes and confluent-kafka."""

from pathlib import Path

import pytest

from penstock.chaos.history import Recorder
from penstock.chaos.scenario import KAFKA
from penstock.chaos.workload import Access, Workload, WorkloadOptions
from penstock.client.local.cluster import DevCluster
from tests.chaos.workload.running import STOP_PATIENCE_S, Run, done, nodes_of

pytestmark = pytest.mark.long


async def test_each_protocol_reads_three_topics_of_the_same_name(kafka: DevCluster, tmp_path: Path) -> None:
    path, options = tmp_path / "history.jsonl", WorkloadOptions(topics=(), remakers=KAFKA.remakers).only()
    access = {"c1": Access(",".join(nodes_of(kafka).values())), "kafka": Access(kafka=kafka.bootstrap)}
    with Recorder(path) as recorder:
        workload = Workload(recorder, access, options, 7)
        run = Run(workload, path, recorder)
        workload.start()
        try:
            await run.until_history(lambda history: done(history)["remade"] >= 3)
        finally:
            await workload.stop(STOP_PATIENCE_S, is_sound=True)
    assert sum(entry["written"] for entry in run.entries() if entry["f"] == "remade") > 0
    assert not run.verdict().found
