"""Whole clusters with tiered topics. Real backups save and prune all the time, while nodes and the location fail.

These are the worlds `queueing` with tiered topics, whose disks keep next to nothing. One in four
runs on the real store. A backup is killed or frozen at any of its requests, and a second one runs beside it. For some
hosts or for all, the location hangs, fails, is slow, garbles a read, or confirms a write of which it has kept half.

Readers must get each committed record with its offset, time and epoch, and no other (`clients`). `invariants` watches
the starts of the logs and the location. When the faults are over, a backup must succeed and health must become green.

Every third world then gets a fault that stays (`lasting`): one node, all nodes or all hosts lose the location, the
backup never runs again, or a segment is missing.
"""

import contextlib
import os
import random
import tempfile
from pathlib import Path

from tests.simulation.cluster.plan import Action, from_json, to_json
from tests.simulation.cluster.world import STORE_VARIABLE, Result
from tests.simulation.store import plan as store_plan
from tests.simulation.store.lmdb_disk import TMPFS
from tests.simulation.tiering.plan import has_real_store, in_small, options_of, plan_of
from tests.simulation.tiering.world import TierWorld

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    plan, folder = plan_of(seed) if plan is None else plan, None
    with in_small(seed), contextlib.ExitStack() as stack:
        if has_real_store(seed) or os.environ.get(STORE_VARIABLE) == "lmdb":
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="penstock-world-", dir=TMPFS)))
            stack.enter_context(store_plan.in_small(random.Random(f"{seed} store limits")))
        return TierWorld(seed, plan, options=options_of(seed), record=record, folder=folder).run()
