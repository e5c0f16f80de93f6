"""Worlds with fixed settings and plans, in which a tolerance is put to the test.

Each function runs the world of a seed and returns its failure. Times and sizes are of the scale that seeds draw.
"""

import itertools
import random
import tempfile
from dataclasses import replace
from pathlib import Path
from unittest import mock

from penstock.node.partitions import replicas
from tests.simulation import members, queues, tiering, transactions
from tests.simulation.cluster import producing
from tests.simulation.cluster.parts import TrueClocks
from tests.simulation.cluster.plan import WARM_UP_S, Action, Options
from tests.simulation.cluster.world import World
from tests.simulation.consensus import options as consensus_options
from tests.simulation.consensus import plan as consensus_plan
from tests.simulation.consensus import worlds as consensus
from tests.simulation.damage import plan as damage_plan
from tests.simulation.damage.loss import LossWorld
from tests.simulation.lasting.plan import LastingFault, Shape
from tests.simulation.lasting.world import LastingWorld
from tests.simulation.members import plan as members_plan
from tests.simulation.queues import plan as queues_plan
from tests.simulation.queues import world as queues_world
from tests.simulation.queues.queueing.part import Queues
from tests.simulation.store.lmdb_disk import TMPFS
from tests.simulation.tiering import plan as tier_plan
from tests.simulation.transactions import plan as transactions_plan
from tests.simulation.transactions.kafka_world import KafkaWorld
from tests.simulation.transactions.world import World as TransactionWorld
from tests.violation import Violation

QUIET = Options(producers=1, consumers=0, partitions=1, session_timeout_ms=900)
CLEANING = replace(QUIET, partitions=3, cleanup=True, compaction_interval_ms=100, records_per_s=60.0)
FAR_AHEAD = Action(WARM_UP_S, "clock_jump", 1, value=0.9)
"""Node 1's clock jumps ahead by most of an hour. No node may trust it."""


OVER = "the scene is over"


def _until_healing(world):
    """Run a world only up to the repair of its faults: its usual end takes most of the time."""

    def end():
        raise Violation(OVER)

    world.faults.heal = end
    return None if (failure := world.run().failure).startswith(OVER) else failure


def _lasting(seconds):
    """Return an action that does nothing, and until which the world goes on."""
    return Action(WARM_UP_S + seconds, "heal", 1)


# ---- cleanup


def _cleaning(seed, plan, config, later=None):
    """Both topics begin with `config`. An `alter_cleanup` of the plan gives one the settings `later`.

    Compaction goes up to the high watermark on the disk, so that is written often.
    """
    world = World(seed, plan, options=CLEANING)
    configs = itertools.chain((config, config), itertools.repeat(later))
    world.workload._draw_cleanup = lambda _: next(configs)
    world.workload.clients[0]._given = {"linger_ms": 0}
    with mock.patch.object(replicas, "CHECKPOINT_TICKS", 1):
        return _until_healing(world)


def retention_beside_a_wrong_clock(seed):
    return _cleaning(seed, (FAR_AHEAD, _lasting(1.5)), {"retention_ms": 1_500})


def retention_by_trusted_clocks(seed):
    """Each clock is 28 s ahead, which nodes must believe: all records go at once."""
    jumps = (Action(WARM_UP_S, "clock_jump", node, value=0.504) for node in (1, 2, 3))
    return _cleaning(seed, tuple(jumps), {"retention_ms": 4_000})


def compaction_and_retention_by_age(seed):
    config = {"cleanup_policy": "compact,delete", "retention_ms": 1_500, "min_dirty_ratio": 0}
    return _cleaning(seed, (_lasting(1.5),), config)


def compaction_and_retention_by_size(seed):
    config = {"cleanup_policy": "compact,delete", "retention_bytes": 1_000, "min_dirty_ratio": 0}
    return _cleaning(seed, (_lasting(1.0),), config)


def retention_that_is_lifted(seed):
    plan = (Action(WARM_UP_S, "alter_cleanup", 1), _lasting(1.0))
    return _cleaning(seed, plan, {"retention_ms": 600}, {"retention_ms": "none"})


def compaction_beside_a_wrong_clock(seed):
    config = {"cleanup_policy": "compact", "min_dirty_ratio": 0, "min_compaction_lag_ms": 400}
    return _cleaning(seed, (FAR_AHEAD, _lasting(1.0)), config)


def tombstones_beside_a_wrong_clock(seed):
    config = {"cleanup_policy": "compact", "min_dirty_ratio": 0, "delete_retention_ms": 1_500}
    with mock.patch.object(producing, "KEY_LIFE", 1):  # most tombstones stay the latest of their keys
        return _cleaning(seed, (replace(FAR_AHEAD, time=0.0), _lasting(1.5)), config)


# ---- sessions, lags and timeouts


def a_producer_that_is_cut_off(seed):
    cuts = (Action(WARM_UP_S + 0.3, "cut_clients", node, value=0.5) for node in (1, 2, 3))
    world = World(seed, (*cuts, _lasting(1.5)), options=QUIET)
    world.workload.clients[0]._given = {"delivery_timeout_ms": 600}
    return world.run().failure


def a_node_that_is_cut_off(seed):
    plan = (Action(WARM_UP_S, "isolate", who="leader", value=0.6), _lasting(2.5))
    return World(seed, plan, options=replace(QUIET, session_timeout_ms=1_500)).run().failure


def _outage(seed, *, hangs, **options):
    world = World(seed, (), options=replace(QUIET, partitions=3, outage=True, **options))
    world.workload._min_isr = (2,)
    world.workload.outage.choose = lambda: (
        next(one for one in world.machines.values() if one is not world.controller()),
        hangs,
    )
    return world.run().failure


def a_node_without_power(seed):
    return _outage(seed, hangs=False)


def a_follower_whose_disk_hangs(seed):
    return _outage(seed, hangs=True, replica_lag_max_ms=1_200)


def a_leader_of_consensus_that_is_cut_off(seed):
    plan = (consensus_plan.Action(3.0, "isolate", 1, leads=True, arguments=(2, True, False)),)
    options = consensus_options.Options.of(seed, reaction_s=0.001)
    return consensus.run(seed, (*plan, consensus_plan.Action(7.0, "heal", 1)), options=options).failure


# ---- groups and transactions

CUT_FOR_15_S, CRASH_FOR_GOOD = ("cut", 3), ("crash", 2)


def _members(seed, *words):
    """Each word is the kind of an action, and its pick."""
    return members.run(seed, tuple(members_plan.Action(kind, pick, 0.1) for kind, pick in words)).failure


def a_member_that_is_cut_off_briefly(seed):
    return _members(seed, ("start", 0), ("calm", 0), CUT_FOR_15_S, ("calm", 0))


def a_member_that_dies(seed):
    return _members(seed, ("start", 0), ("start", 0), ("calm", 0), CRASH_FOR_GOOD, ("calm", 0))


class _EvenTime(KafkaWorld):
    def do_tick(self, _):
        self.wait(1.1)
        return True


def _transactions(seed, kinds):
    rng = random.Random(seed)
    plan = tuple(transactions_plan.Action(kind, rng.getrandbits(32)) for kind in kinds)
    return transactions.run(seed, plan, kinds=(TransactionWorld, _EvenTime)).failure


_PROGRESS = ("go", "ask", "tell", "replicate", "replicate", "replicate")


def a_slow_transaction(seed):
    """A producer of Kafka's pauses for 16.5 s of its 20, at several of its steps in turn."""
    plans = ((*rounds * _PROGRESS, *15 * ("tick",), *30 * _PROGRESS) for rounds in range(7, 37, 6))
    failures = (_transactions(transactions.KAFKA_EVERY * (seed + 1) - 1, kinds) for kinds in plans)
    return next(filter(None, failures), None)


def transactions_that_are_left_open(seed):
    """The programs stop at several of their steps in turn."""
    failures = (_transactions(transactions.KAFKA_EVERY * seed, rounds * _PROGRESS) for rounds in range(10, 40, 3))
    return next(filter(None, failures), None)


# ---- queues and tiers


def workers_that_overrun_their_leases(seed):
    options = replace(queues_plan.options_of(seed), queues=1, workers=2, lag_s=0.002, slow_share=0.0, member_share=1.0)
    plan = tuple(Action(0.5 + 0.25 * turn, "produce", value=turn) for turn in range(12))
    with mock.patch.object(queues_world, "options_of", return_value=options):
        return queues.run(seed, plan).failure


def delays_beside_a_wrong_clock(seed):
    with queues_plan.in_small(seed):
        plan = (FAR_AHEAD, _lasting(2.5))
        options = replace(QUIET, records_per_s=5.0)
        return _until_healing(World(seed, plan, options=options, parts=(TrueClocks(), Queues())))


def _tiers(seed, plan, config, run):
    with tier_plan.in_small(seed):
        world = World(seed, plan, options=replace(QUIET, cleanup=True), parts=tiering.parts())
        world.workload._draw_cleanup = lambda _: {"remote_storage": True, **config}
        return run(world)


def tiers_beside_a_wrong_clock(seed):
    config = {"retention_ms": 2_000, "local_retention_ms": 500}
    return _tiers(seed, (FAR_AHEAD, _lasting(4.0)), config, _until_healing)


def a_tier_without_backups(seed):
    plan = (Action(WARM_UP_S, tier_plan.STAYS + "no_backup"),)
    return _tiers(seed, plan, {"local_retention_bytes": 1}, lambda world: world.run().failure)


# ---- exemptions


def a_link_that_is_reset_now_and_then(seed):
    """One node of the core is no end of the link, and is asked about the faulty node."""
    plan = (LastingFault("resets", value=0.9, way="in"),)
    shape = Shape(nodes=3, gap_s=1.0, watch_s=4.0, stops_a_node=False, awaits_return=False)
    return _until_healing(LastingWorld(seed, plan, shape))


class _UntilRead(LossWorld):
    """Loses a record in the partition whose leader is cut off, and ends when its reader is done."""

    def __init__(self, seed, plan, **more):
        super().__init__(seed, plan, **more)
        self.workload._min_isr = (3,)
        self.faults._first_leader = lambda: (self.leader_of(key := min(self.checks.partitions())), key)

    def _read_around_the_loss(self, waiting):
        super()._read_around_the_loss(waiting)
        raise Violation(OVER if waiting else "no write waits")


def writes_that_wait_for_an_operator(seed):
    """A partition loses a record, and needs a replica that must be copied anew. The other topic is whole."""
    plan = (Action(3.0, "long_absence", 1, value=0.5), Action(3.6, "destroy", 1, value=0.2), Action(6.5, "heal", 1))
    options = replace(damage_plan.options_of(0), producers=1)
    with tempfile.TemporaryDirectory(prefix="penstock-world-", dir=TMPFS) as folder, damage_plan.in_small(seed):
        failure = _UntilRead(seed, plan, options=options, folder=Path(folder).resolve()).run().failure
    return None if failure == OVER else failure
