"""Whole clusters in which faults stay. A core of the nodes is sound: it must serve, come to rest, and tell the truth.

The nodes have the product's default timeouts. `demands` lists what is asked of them, `plan` what is done to them.
"""

from tests.simulation.cluster.world import Result
from tests.simulation.lasting.plan import from_json, plan_of, shape_of, to_json
from tests.simulation.lasting.world import LastingWorld

__all__ = ["Result", "from_json", "plan_of", "run", "to_json"]


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    return LastingWorld(seed, plan_of(seed) if plan is None else plan, shape_of(seed), record=record).run()
