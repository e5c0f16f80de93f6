"""Seeded, deterministic lives of a consumer group: the real coordinator, and members of four of Kafka's libraries."""

import traceback
from unittest import mock

from tests.simulation.cluster.clocks import ProcessTime
from tests.simulation.members.plan import from_json, plan_of, to_json
from tests.simulation.members.process import seeded_uuids
from tests.simulation.members.world import World
from tests.simulation.transactions import Result
from tests.violation import Violation

__all__ = ["Result", "from_json", "plan_of", "run", "to_json"]


def run(seed, plan=None, *, record=False):
    """Run the world of a seed."""
    failure = None
    with mock.patch("penstock.node.process.clock.time", ProcessTime()):
        world = World(seed, record=record)
        scheduler = world.scheduler
        try:
            with mock.patch("uuid.uuid4", seeded_uuids(scheduler.rng("ids"))):
                world.play(plan_of(seed) if plan is None else plan)
        except Violation as violation:
            failure = str(violation)
        except Exception:  # noqa: BLE001  what the product raises is a failure too
            failure = traceback.format_exc()
        finally:
            world.close()
    return Result(seed, scheduler.hash, failure, scheduler.lines, scheduler.events, dict(world.facts))
