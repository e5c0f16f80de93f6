"""Seeded, deterministic schedules of transactions: real coordinators, partitions and staged offsets, under faults."""

import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import penstock.node.process.clock
from tests.simulation.cluster.clocks import ProcessTime
from tests.simulation.transactions.kafka_world import KafkaWorld
from tests.simulation.transactions.plan import Plan, from_json, plan_of, to_json
from tests.simulation.transactions.world import World
from tests.violation import Violation

__all__ = ["Result", "from_json", "new_world", "plan_of", "run", "to_json"]

KAFKA_EVERY = 4
"""One of so many worlds has a producer of Kafka's."""
Kinds = tuple[type[World], type[KafkaWorld]]


@dataclass(frozen=True)
class Result:
    """How a world ended. See runner.worlds.Result."""

    seed: int
    hash: int
    failure: str | None
    lines: list[str] | None
    steps: int
    facts: dict[str, int]


@contextmanager
def new_world(seed: int, *, record: bool = False, kinds: Kinds = (World, KafkaWorld)) -> Iterator[World]:
    """Make a world. While this lasts the product reads its clock."""
    clock: Any = penstock.node.process.clock
    former, clock.time = clock.time, ProcessTime()
    world = kinds[seed % KAFKA_EVERY == KAFKA_EVERY - 1](seed, record=record)
    try:
        yield world
    finally:
        world.loop.close()
        clock.time = former


def run(seed: int, plan: Plan | None = None, *, record: bool = False, kinds: Kinds = (World, KafkaWorld)) -> Result:
    """Run the world of a seed."""
    failure = None
    with new_world(seed, record=record, kinds=kinds) as world:
        try:
            world.play(plan_of(seed) if plan is None else plan)
        except Violation as violation:
            failure = str(violation)
        except Exception:  # noqa: BLE001  what the product raises is a failure too
            failure = traceback.format_exc()
    scheduler = world.scheduler
    return Result(seed, scheduler.hash, failure, scheduler.lines, world.steps, world.facts())
