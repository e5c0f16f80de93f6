"""Whole clusters on the real store, in which blocks of all nodes are damaged while everything else fails too.

Blocks of any topic are damaged on any node, running or stopped, often on all at once (`harm`). Kills, power losses,
elections and moves come between, some just as a repair is written. The world undoes damage that would cost a record or
a tombstone its last copy (`fairness`).

All usual invariants hold; they read the blocks as they were written. No node may end, no reader may get RECORDS_LOST,
and health may not say `healthy` while a repair has failed. When the faults are over, scrubbers and repairs alone must
make every store whole.

One world in eight also destroys all copies of some records (`loss`). Readers must get what is before them, then
RECORDS_LOST with their range, then the rest. Writes go on, and nothing is given up until the operator does it. Then
exactly those records are missing.
"""

import tempfile
from pathlib import Path

from tests.simulation.cluster.plan import Action, from_json, to_json
from tests.simulation.cluster.world import Result
from tests.simulation.damage.loss import LossWorld
from tests.simulation.damage.plan import in_small, options_of, plan_of, theme_of
from tests.simulation.damage.world import DamageWorld
from tests.simulation.store.lmdb_disk import TMPFS

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    kind, plan = LossWorld if theme_of(seed) == "loss" else DamageWorld, plan_of(seed) if plan is None else plan
    with (
        tempfile.TemporaryDirectory(prefix="penstock-world-", dir=TMPFS) as folder,
        in_small(seed),
    ):
        return kind(seed, plan, options=options_of(seed), record=record, folder=Path(folder).resolve()).run()
