"""Each fault that replication-rules/faults.md names for the simulation is played, with a script for each row.

Drawn plans skip what the guarantee does not cover at that moment, and hardly ever come to some faults.
"""

import re
from collections import Counter

import pytest

from tests.docs.repository import ROOT
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.plan import WARM_UP_S, Action, Options
from tests.simulation.cluster.world import World

TABLE = re.findall(r"\| simulation \((`[^)]*)\)", (ROOT / "docs/internals/replication-rules/faults.md").read_text())
OWN_WORLDS = {"damage", "lasting", "silence"}
"""These are kinds of worlds, which have their own tests."""
NAMED = [[fault for fault in re.findall(r"`(\w+)`", row) if fault not in OWN_WORLDS] for row in TABLE]
ROWS = [row for row in NAMED if not any(set(row) < set(other) for other in NAMED)]
"""The faults of each row, unless another row has all of them and more."""
LASTS_S, REST_S = 1.3, 0.7
"""A fault lasts longer than a session. Then it is repaired, and the cluster has some time before the next one."""
BEFORE = {"restore": ("copy", "bounce")}
"""Only a copy from before the node's last start is an old one."""
BESIDE = {"power_in_journal": "add_partitions"}
"""The journal must have something to write."""
ENDING = {
    *("crash", "bounce", "crash_all", "power", "power_all", "power_in_commit", "power_in_journal", "fail_commit"),
    *("wipe", "restore", "stop", "new_address", "new_addresses"),
}
"""A world may skip these. One that it plays ends a process."""
ADMINISTERING = {"reassign", "min_isr", "add_partitions", "recreate_topic"}
"""The cluster may refuse these. One that it takes changes the metadata."""


class CountedFaults(Faults):
    """Counts the faults that have found their target and had their effect."""

    def __init__(self, world):
        super().__init__(world)
        self.played = Counter()

    def perform(self, action):
        if self._target(action) is not None:
            self._world.scheduler.after(LASTS_S, self._count, action.kind, self._sign(action.kind))
        super().perform(action)

    def _sign(self, kind):
        checks = self._world.checks
        if kind in ENDING:
            return checks.facts.get("processes lost", 0)
        return checks.image.version if kind in ADMINISTERING else None

    def _count(self, kind, before):
        self.played[kind] += before is None or self._sign(kind) > before


def script_of(faults):
    """Each fault meets a leader, and then the controller. One that needs others before it meets the first node."""
    time = WARM_UP_S + 0.5
    for fault in faults:
        steps = [(kind, 1, "", 0.6) for kind in (*BEFORE[fault], fault)] if fault in BEFORE else []
        for kind, node, who, value in steps or [(fault, 0, "leader", 0.6035), (fault, 0, "controller", 0.1)]:
            yield Action(time, kind, node, who, value)
            if kind in BESIDE:
                yield Action(time, BESIDE[kind], 1, value=value)
            yield Action(time + LASTS_S, "heal", 1)
            yield Action(time + LASTS_S, "start", 1)
            time += LASTS_S + REST_S


def test_the_table_is_understood():
    assert len(TABLE) >= 20
    assert {fault for row in ROWS for fault in row} >= ENDING | ADMINISTERING


@pytest.mark.long
@pytest.mark.parametrize("faults", ROWS, ids="-".join)
def test_the_guarantee_holds_under_the_faults_of_a_row(faults):
    moves = "new_address" in faults
    options = Options(
        nodes=4 if "reassign" in faults else 3,
        partitions=1,
        producers=1,
        records_per_s=10.0,
        members=2,
        commit_s=0.03,
        session_timeout_ms=900,
        replica_lag_max_ms=600,
        real_transport=moves,
        new_addresses=moves,
    )
    world = World(0, tuple(script_of(faults)), options=options)
    world.faults = CountedFaults(world)
    result = world.run()
    assert result.failure is None
    assert [fault for fault in faults if not world.faults.played[fault]] == []
    assert result.facts["group: commits acknowledged"]
