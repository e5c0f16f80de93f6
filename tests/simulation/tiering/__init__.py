"""Tiered topics in a whole cluster, whose disks keep next to nothing, while nodes, backups and the location fail.

`Tiers` is a part of the worlds `disasters`. `run` is the profile that has it with queues, for tests with set seeds.
One world in four runs on the real store.

Readers must get each committed record with its offset, time and epoch, and no other (`clients`). `invariants` watches
the starts of the logs and the location. When the faults are over, a backup must succeed and health must become green.
`backup_readers` verify and copy backups beside the service. `leftovers` says what pruning must have deleted in the end.

Every third world then gets a fault that stays (`lasting`): one node, all nodes or all hosts lose the location, the
backup never runs again, or a segment is missing or damaged. Or an index loses a copy, or a partition all its replicas
(`lost_partition`).
"""

import contextlib
import os
import random
import tempfile
from pathlib import Path

from tests.simulation.backups.part import Backups
from tests.simulation.cluster.parts import TrueClocks
from tests.simulation.cluster.plan import Action, from_json, to_json
from tests.simulation.cluster.world import STORE_VARIABLE, Result, World
from tests.simulation.queues.queueing.part import Queues
from tests.simulation.store import plan as store_plan
from tests.simulation.store.lmdb_disk import TMPFS
from tests.simulation.tiering.part import Tiers
from tests.simulation.tiering.plan import has_real_store, in_small, options_of, plan_of

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]


def parts():
    """Return those of the profile."""
    return TrueClocks(), Queues(workers_each=1, finish_at_rest=False), Backups(), Tiers()


@contextlib.contextmanager
def store_folder(seed, *, is_real):
    """Yield a folder for real stores, or None for those in memory."""
    if not is_real and os.environ.get(STORE_VARIABLE) != "lmdb":
        yield None
        return
    with (
        tempfile.TemporaryDirectory(prefix="penstock-world-", dir=TMPFS) as folder,
        store_plan.in_small(random.Random(f"{seed} store limits")),
    ):
        yield Path(folder)


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    plan = plan_of(seed) if plan is None else plan
    with in_small(seed), store_folder(seed, is_real=has_real_store(seed)) as folder:
        return World(seed, plan, options=options_of(seed), record=record, folder=folder, parts=parts()).run()
