"""Whole clusters into which a model of Kafka, or another cluster, is mirrored, while everything fails that can fail.

The real `run`, `move-group`, `promote` and `promote --force` work against one, three or four nodes. Their processes are
killed, frozen or cut off at any write, run twice, and race each other. Producers and consumers move meanwhile.

The source is a model of three Kafka brokers. It has transactions, compaction, retention, clean and unclean elections,
deposed brokers that go on answering, topics that are new or created again, groups and schemas. In every fifth world the
source is a second cluster of real nodes instead (`sites`).

`audit` compares all that the cluster commits with every history that the source has had. When the faults are over, each
partition must catch up or be stopped for a true cause, and each topic must be promoted and written to.
"""

from tests.simulation.cluster.plan import Action, from_json, to_json
from tests.simulation.cluster.world import Result
from tests.simulation.mirror.plan import draw, options_of, traits_of
from tests.simulation.mirror.scripts import SCRIPTS
from tests.simulation.mirror.sites import plan as sites
from tests.simulation.mirror.sites.world import SitesWorld
from tests.simulation.mirror.world import MirrorWorld

__all__ = ["Action", "Result", "from_json", "plan_of", "run", "to_json"]


def has_two_sites(seed):
    """Whether the source of a seed's world is a Penstock cluster."""
    return SCRIPTS[seed].traits is None if seed < len(SCRIPTS) else seed % 5 == 3


def plan_of(seed):
    """Draw the seed's faults. The first seeds are those of the scripts."""
    if seed < len(SCRIPTS):
        return SCRIPTS[seed].plan
    return sites.draw(seed) if has_two_sites(seed) else draw(seed)


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    plan = plan_of(seed) if plan is None else plan
    script = SCRIPTS[seed] if seed < len(SCRIPTS) else None
    if has_two_sites(seed):
        options = (sites.site_of(script.nodes),) * 2 if script else sites.options_of(seed)
        return SitesWorld(seed, plan, options=options, record=record).run()
    options, traits = (script.options, script.traits) if script else (options_of(seed), traits_of(seed))
    return MirrorWorld(seed, plan, options=options, traits=traits, record=record).run()
