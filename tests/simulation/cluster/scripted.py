"""Worlds with a fixed plan, for orders of events that drawn plans rarely come to. The seed decides all the rest."""

from tests.simulation.cluster.plan import WARM_UP_S, Action, Options
from tests.simulation.cluster.world import World


def with_briefly_full_leaders(seed: int) -> World:
    """A leader's commit fails after its batches were pushed, and there is room again before the leader gives way."""
    options = Options(seconds=4.0, partitions=1, producers=3, records_per_s=60.0, commit_s=0.03)
    plan = tuple(Action(WARM_UP_S + 0.5 + 0.7 * turn, "full_briefly", who="leader") for turn in range(5))
    return World(seed, plan, options=options)


def with_a_late_wipe(seed: int) -> World:
    """A node loses its disk after compaction has had time to remove tombstones."""
    options = Options(cleanup=True, compaction_interval_ms=100)
    return World(seed, (Action(WARM_UP_S + 4.0, "wipe", 1, value=0.1),), options=options)


def with_a_topic_made_again(seed: int) -> World:
    """A topic is deleted and made again while requests for it are on their way."""
    options = Options(seconds=3.0, partitions=1, producers=3, records_per_s=60.0)
    plan = (Action(WARM_UP_S + 0.5, "delay_clients", 1, value=0.9), Action(WARM_UP_S + 0.7, "recreate_topic", 1))
    return World(seed, plan, options=options)
