"""Worlds that failed once, kept as scripts: steps that bring the situation about, whatever the seed.

A script takes the place of a world's plan, so the invariants watch it, and the usual checks follow it. Each step waits
for its effect. If that does not come, the world fails with an AssertionError, which counts for no mutant.
"""

import tempfile
from dataclasses import replace
from functools import partial
from pathlib import Path

from penstock.storage import PartitionKey
from tests.simulation.cluster import cleaning
from tests.simulation.cluster.plan import Options
from tests.simulation.cluster.workload import TOPICS
from tests.simulation.cluster.world import World
from tests.simulation.damage import harm
from tests.simulation.damage import plan as damage_plan
from tests.simulation.damage.world import DamageWorld
from tests.simulation.store.lmdb_disk import TMPFS
from tests.violation import Violation

QUIET = Options(partitions=1, producers=1, consumers=0)
STEP_S = 10.0
"""The time that a step may take to have its effect."""


def _failure_of(world, script):
    world.workload._min_isr = (2,)
    world._run_plan = partial(script, world)
    return world.run().failure


def _comes_within(world, seconds, holds):
    """Run the world up to the event after which a condition holds. Return whether it does."""
    if not holds():
        world.scheduler.run_until(world.scheduler.now + seconds, holds)
    return holds()


def _until(world, what, holds):
    assert _comes_within(world, STEP_S, holds), f"it has not come about that {what}"


def _replica(machine, key):
    return machine.broker and machine.broker.replicas.find(key)


def _partition_with_records(world, count):
    """Wait until a partition has so many records, and all replicas in sync. Return its key, leader and followers."""
    checks = world.checks
    _until(world, "the topic exists", lambda: TOPICS[0] in checks.image.topic_ids)
    key = PartitionKey(checks.image.topic_ids[TOPICS[0]], 0)
    _until(world, "it has records", lambda: checks.truth(key).end >= count and len(checks.partition(key).isr) == 3)
    leader = world.leader_of(key)
    return key, leader, [machine for machine in world.machines.values() if machine is not leader]


# ---- the last intact copy is on a follower that is told to start anew (rule 75)


def last_copy_dropped_for_a_seed(seed):
    """A former leader returns with a higher log start than its successor's. Only it can still read a record."""
    options = replace(QUIET, cleanup=True, records_per_s=40.0, tail_cache_bytes=1)
    with tempfile.TemporaryDirectory(prefix="penstock-world-", dir=TMPFS) as folder, damage_plan.in_small(seed):
        world = DamageWorld(seed, (), options=options, folder=Path(folder).resolve())
        world.workload._draw_cleanup = lambda _: cleaning.WHOLE
        world._checks_always = False
        return _failure_of(world, _return_with_the_last_copy)


def _return_with_the_last_copy(world):
    key, former, others = _partition_with_records(world, 30)
    start, damaged = 1, 20
    _trim_only_the_leader(world, key, former, others, start)
    world.lose(former, silently=False)
    for machine in others:
        world.network.cut(former.host, machine.host, reset=True)  # What was held must not arrive later.
    world.network.heal_all()

    def is_replaced():
        info = world.checks.partition(key)
        return set(info.isr) == {one.node_id for one in others} and info.leader in info.isr and not info.elr

    _until(world, "the others go on without their leader", is_replaced)
    for machine in others:
        assert _replica(machine, key).log_start_offset < start, "a follower has heard of the trim"
        world.faults._flush(machine, key)
        _until(world, "the record is in a block", partial(_is_in_a_block, machine, key, damaged))
        world.faults.harm(machine, key, damaged, world.fault_rng, ways=[harm.bit_in_heads], is_fair=False)
        assert damaged in machine.disk.survey(key).damaged, "the record is not damaged"
    world.start(former)
    _until(world, "the former leader starts anew", lambda: world.checks.facts.get("resets"))
    if not any(machine.disk.batches_at(key, damaged) for machine in world.machines.values()):
        raise Violation(f"LastCopyStays: node {former.node_id} has dropped the last intact copy of offset {damaged}")


def _trim_only_the_leader(world, key, leader, followers, start):
    """The followers accept a new log start, and never hear that it is agreed."""
    for follower in followers:
        world.network.delays[follower.host, leader.host] = 0.1
    world.checks.truth(key).trim_asked = start
    leader.process.loop.call_soon(_replica(leader, key).shell.run, lambda core: core.leader.move_start(start))
    for follower in followers:
        core = _replica(follower, key).shell.core
        _until(world, "a follower accepts the start", lambda core=core: core.follower._accepted_start == start)
    for follower in followers:
        world.network.cut(leader.host, follower.host)
    _until(world, "the leader's log start moves", lambda: leader.durable(key).log_start_offset == start)


def _is_in_a_block(machine, key, offset):
    return any(machine.broker.store.log(key).look(lambda snapshot: list(snapshot.batches.blocks(offset, offset + 1))))


# ---- a connection that only its other end has given up


def a_stream_that_the_leader_gave_up(seed):
    """A leader's machine takes a follower's ping. The answer is lost until the leader gives the connection up.

    Two things end the follower's wait, and each is enough: its request every 2 s, and the timeout of its ping.
    """
    options = replace(QUIET, records_per_s=2.0, session_timeout_ms=60_000)
    return _failure_of(World(seed, (), options=options), _lose_the_answer_to_a_ping)


def _lose_the_answer_to_a_ping(world):
    key, leader, (follower, _) = _partition_with_records(world, 1)
    began, network = world.scheduler.now, world.network
    leader.process.loop.pause(began + 3.0)
    world.pass_time(2.9)  # The follower pings after 2 s.
    connections = network.connections(follower.host, leader.host)
    network.cut(leader.host, follower.host)
    _until(world, "the leader gives its connections up", lambda: all(one.served.is_gone for one in connections))
    network.heal_all()
    replica, end = _replica(follower, key), _replica(leader, key).log_end_offset
    assert connections, "the follower had no connection"
    assert replica.log_end_offset < end, "the follower has missed nothing"
    if not _comes_within(world, began + 16.0 - world.scheduler.now, lambda: replica.log_end_offset >= end):
        raise Violation(f"liveness: node {follower.node_id} still waits, 14 s after its ping")
