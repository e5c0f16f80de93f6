"""Whole clusters into which a model of Kafka is mirrored, while everything fails that can fail."""

from tests.simulation.cluster.plan import Action, from_json, to_json
from tests.simulation.cluster.world import Result
from tests.simulation.mirror.plan import draw, options_of, traits_of
from tests.simulation.mirror.scripts import SCRIPTS
from tests.simulation.mirror.world import MirrorWorld

__all__ = ["Action", "Result", "from_json", "plan_of", "run", "to_json"]


def plan_of(seed):
    """Draw the seed's faults. The first seeds are those of the scripts."""
    return SCRIPTS[seed].plan if seed < len(SCRIPTS) else draw(seed)


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    plan = plan_of(seed) if plan is None else plan
    script = SCRIPTS[seed] if seed < len(SCRIPTS) else None
    options, traits = (script.options, script.traits) if script else (options_of(seed), traits_of(seed))
    return MirrorWorld(seed, plan, options=options, traits=traits, record=record).run()
