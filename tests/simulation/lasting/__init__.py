"""Whole clusters in which faults stay. A core of the nodes is sound: it must serve, come to rest, and tell the truth.

The nodes have the product's default timeouts. `demands` lists what is asked of them, `plan` what is done to them.

After some usual faults, the world repairs the core: two of three nodes, or three of five. Each other node may get a
fault that stays for 45 s, or in a few worlds for 270 s. Clients reach all nodes. `plan` also has the variables of the
environment that choose a fault.
"""

from tests.simulation.cluster.world import Result
from tests.simulation.lasting.plan import from_json, plan_of, shape_of, to_json
from tests.simulation.lasting.world import LastingWorld

__all__ = ["Result", "from_json", "plan_of", "run", "to_json"]


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    return LastingWorld(seed, plan_of(seed) if plan is None else plan, shape_of(seed), record=record).run()
