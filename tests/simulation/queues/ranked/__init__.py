"""Worlds of queues whose topics have priorities, which change. The seeds of the plain worlds know nothing of them."""

from tests.simulation import queues
from tests.simulation.queues import Result, from_json, to_json
from tests.simulation.queues.ranked.order import watched
from tests.simulation.queues.ranked.world import RankedWorld, plan_of, short_holds

__all__ = ["Result", "from_json", "plan_of", "run", "to_json"]


def run(seed, plan=None, *, record=False):
    """Run the world of a seed."""
    with short_holds(seed), watched() as facts:
        result = queues.run(seed, plan_of(seed) if plan is None else plan, record=record, make_world=RankedWorld)
    result.facts.update(+facts)
    return result
