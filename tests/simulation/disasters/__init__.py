"""A whole cluster lives through everything, is lost, and its programs go on in another one.

The seed chooses the features. Each world has the workload of `cluster`, with retention, compaction and changes of
topics, and real backups that run all the time. It may have a group, publishers, copiers, `Queues`, `Tiers`, and the
programs of `programs`. Their faults and operations are mixed.

Half of the clusters are lost under load. The others heal first, and must pass the checks of all their parts. Then a
backup is restored, by copying or by attaching, or a mirror is promoted. The second cluster has faults too, and may have
topics, groups, schemas and users of its own, and a backup service that prunes the location beside the restore.

The programs then work off all inputs. After a restore point or a planned switch, their outputs and totals must be
exact. Otherwise they may have repeated work, and must have skipped none.
"""

import contextlib

from tests.simulation import tiering
from tests.simulation.backups.part import Backups
from tests.simulation.cluster.parts import TrueClocks
from tests.simulation.cluster.plan import Action, from_json, to_json
from tests.simulation.cluster.world import Result, World
from tests.simulation.disasters.part import Disaster
from tests.simulation.disasters.plan import options_of, plan_of, traits_of
from tests.simulation.queues import plan as queue_plan
from tests.simulation.queues.queueing.part import Queues
from tests.simulation.tiering import plan as tier_plan
from tests.simulation.tiering.part import Tiers

__all__ = ["Action", "Result", "from_json", "plan_of", "run", "to_json"]


def parts_of(traits):
    features, disaster = traits.features, Disaster(traits)
    queues = Queues(workers_each=1, finish_at_rest=False, deletes_finished="finished records" in features)
    return (
        TrueClocks(),
        *([queues] if "workers" in features else []),
        Backups(disaster.backup_service),
        *([Tiers()] if "tiers" in features else []),
        disaster,
    )


def run(seed, plan=None, *, record=False, traits=None):
    """Run a seed's world."""
    traits = traits or traits_of(seed)
    plan, options = plan_of(seed, traits) if plan is None else plan, options_of(seed, traits)
    with (
        tier_plan.in_small(seed),
        queue_plan.in_small(seed) if "workers" in traits.features else contextlib.nullcontext(),
        tiering.store_folder(seed, is_real="real store" in traits.features) as folder,
    ):
        return World(seed, plan, options=options, record=record, folder=folder, parts=parts_of(traits)).run()
