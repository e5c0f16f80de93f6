"""A whole cluster is lost, and its programs go on in another one. The seed chooses the features that they use.

Real backups run all the time, while nodes, programs, the location and the backups themselves fail. `audit` checks each
of them. Then the cluster is lost. One of the backups is restored, by copying or by attaching, or a mirror is promoted.
The second cluster has faults too, and may have topics, groups and users of its own.

The programs then work off all inputs. After a restore point or a planned switch, their outputs and totals must be
exact. Otherwise they may have repeated work, and must have skipped none.
"""

from tests.simulation.cluster.plan import Action, from_json, to_json
from tests.simulation.cluster.world import Result
from tests.simulation.disasters.plan import plan_of, traits_of
from tests.simulation.disasters.world import DisasterWorld
from tests.simulation.tiering.plan import in_small

__all__ = ["Action", "Result", "from_json", "plan_of", "run", "to_json"]


def run(seed, plan=None, *, record=False, traits=None):
    """Run a seed's world."""
    traits = traits or traits_of(seed)
    with in_small(seed):
        return DisasterWorld(seed, plan_of(seed, traits) if plan is None else plan, traits, record=record).run()
