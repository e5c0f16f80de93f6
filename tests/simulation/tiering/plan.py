"""What a seed's world is like: its topics, its limits, and its faults."""

import contextlib
import random
from dataclasses import replace
from unittest import mock

from penstock.backup.formats import backup_format, tier_format
from penstock.backup.locations import index_tree, pins, tier_listing
from penstock.backup.plans import backup_plan, pack_plan
from penstock.backup.tiers import catalog_writer, inspection_schedule, segment_writer
from penstock.node.partitions.tier import manager, partition_tier
from tests.simulation.backups.faults import STALLS
from tests.simulation.cluster import plan as every_plan
from tests.simulation.cluster.plan import WARM_UP_S, Action
from tests.simulation.queues import queueing

TIER_KINDS = {
    "kill_backup": 5,
    "freeze_backup": 4,
    "second_backup": 4,
    **dict.fromkeys(STALLS, 2),
    "location_hangs": 2,
    "location_fails": 3,
    "location_is_slow": 3,
    "location_tears": 3,
    "location_garbles": 2,
    "lose_index_copy": 2,
    "workers_rest": 2,
    "recreate_queue": 1,
    "bounce": 4,
    "reassign": 2,
    "start": 3,
    "heal": 4,
}
"""How often each kind is drawn, beside the faults of every world."""
LASTING_KINDS = (
    *("none", "one_node_hangs", "one_node_fails", "nodes_hang", "nodes_fail", "all_hang"),
    *("no_backup", "segment_missing", "segment_damaged", "index_copy_lost", "no_replica"),
)
"""Every third world ends with one of these, which stays. They take turns."""
STAYS = "stays:"
"""The kind of such an action begins with this."""
UNLIMITED = 1e12
"""A share with which no segment of a manifest is deleted before it is a day old."""
CHECK_MS = 2_000
"""A leader checks so often that it can read a tier."""
VERIFY_MS = 10_000
"""Backups read all that they have in about this time."""


def has_real_store(seed):
    return random.Random(f"{seed} tier store").random() < 0.25


def options_of(seed):
    """Draw what the seed's world is like."""
    rng = random.Random(f"{seed} tier options")
    return replace(
        queueing.options_of(seed),
        cleanup=True,
        outage=False,
        maintenance=False,
        seconds=rng.choice((7.0, 10.0)),
        faults_per_s=rng.choice((0.3, 0.6, 1.2)),
        partitions=rng.choice((1, 2)),
        tail_cache_bytes=rng.choice((1_000, 64 << 20)),
    )


def plan_of(seed):
    """Draw the seed's faults."""
    rng, options = random.Random(f"{seed} tier plan"), options_of(seed)
    # Trims are rarer than in other worlds, or they would leave nothing to read from a tier.
    actions = [one for one in every_plan.draw(seed, options) if one.kind != "trim" or rng.random() < 0.5]
    return tuple(sorted((*actions, *draw(seed, options, rng)), key=lambda action: action.time))


def draw(seed, options, rng):
    """Yield what happens to backups and their location, beside the faults of every world."""
    time, per_s = WARM_UP_S, rng.choice((0.7, 1.5, 3.0))
    while (time := time + rng.expovariate(per_s)) < WARM_UP_S + options.seconds:
        kind = rng.choices(tuple(TIER_KINDS), tuple(TIER_KINDS.values()))[0]
        node, who = (0, "leader") if kind == "bounce" else (rng.randrange(options.nodes) + 1, "")
        yield Action(round(time, 4), kind, node, who, round(rng.random(), 4))
    listing_rng = random.Random(f"{seed} short listings")
    for _ in range(listing_rng.choice((0, 2, 6))):
        time = WARM_UP_S + options.seconds * listing_rng.random()
        yield Action(round(time, 4), "location_lists_short", 1, "", round(listing_rng.random(), 4))
    if seed % 3 == 0:
        kind = STAYS + LASTING_KINDS[seed // 3 % len(LASTING_KINDS)]
        yield Action(WARM_UP_S + options.seconds, kind, value=round(rng.random(), 4))


def draw_config(rng, tiered_share=0.85):
    """Draw the settings of a topic. Most are tiered, and keep next to nothing on the disks."""
    by_time, retention = rng.random() < 0.4, rng.choice(("", "", "", "time", "size"))
    is_tiered = rng.random() < tiered_share
    return {
        "remote_storage": is_tiered,
        "local_retention_ms": rng.choice((1, 500)) if is_tiered and by_time else "none",
        "local_retention_bytes": rng.choice((1, 1, 500)) if is_tiered and not by_time else 0,
        "retention_ms": rng.choice((2_000, 6_000)) if retention == "time" else "none",
        "retention_bytes": rng.choice((1_000, 3_000)) if retention == "size" else 0,
        "timestamp_type": rng.choice(("create", "create", "append")),
    }


@contextlib.contextmanager
def in_small(seed):
    """A few batches fill a block, a few blocks a segment, and a few segments an index. A day lasts for seconds."""
    rng = random.Random(f"{seed} tier limits")
    least, fanout, day_ms = rng.choice((1, 300, 1_000, 3_000)), rng.choice((2, 2, 3, 8)), rng.choice((1_500, 4_000))
    limits = (
        *((module, "MIN_SEGMENT_BYTES", least) for module in (backup_format, backup_plan)),
        (backup_format, "COMPACTED_SEGMENT_BYTES", least // 2 + 100),
        (backup_format, "MEAN_SEGMENT_BYTES", least + 300),
        (backup_format, "MAX_SEGMENT_BYTES", 2 * least + 500),
        (tier_format, "BLOCK_BYTES", rng.choice((200, 1_000))),
        (tier_format, "BLOCK_BATCHES", rng.choice((2, 1_000))),
        (tier_format, "SEGMENT_MS", day_ms),
        *((module, "FANOUT", fanout) for module in (index_tree, catalog_writer, segment_writer)),
        (index_tree, "REMEMBERED_BYTES", rng.choice((1, 1 << 23))),
        *((module, "DAY_MS", day_ms) for module in (pack_plan, catalog_writer)),
        (pack_plan, "PACKED_MS", day_ms),
        (pack_plan, "PACK_BYTES", rng.choice((500, 1 << 24))),
        (pack_plan, "MERGED_RUNS", rng.choice((2, 3))),
        (pack_plan, "MERGES", rng.choice((2, 4))),
        (pack_plan, "ROW_ENTRIES", rng.choice((1, 4))),
        (pack_plan, "READ_BYTES", rng.choice((300, 1 << 25))),
        (pack_plan, "GAP_BYTES", rng.choice((0, 1 << 18))),
        (inspection_schedule, "LIST_COST", rng.choice((2, 40))),
        (inspection_schedule, "LIST_MS", day_ms),
        (inspection_schedule, "VERIFIED_SEGMENTS", rng.choice((1, 4))),
        (inspection_schedule, "VERIFIED_BYTES", rng.choice((500, 1 << 25))),
        (inspection_schedule, "VERIFY_MS", VERIFY_MS),
        (backup_plan, "UNNEEDED_SHARE", random.Random(f"{seed} unneeded").choice((0.0, 0.5, UNLIMITED, UNLIMITED))),
        (pins, "PIN_MS", 12_000),
        (pins, "RENEW_S", 2.0),
        (tier_listing, "MAX_OBJECTS", rng.choice((10, 50_000))),
        (partition_tier, "FIRST_SEGMENTS", rng.choice((1, 32))),
        (manager, "CHECK_MS", CHECK_MS),
    )
    with contextlib.ExitStack() as stack:
        for module, name, value in limits:
            stack.enter_context(mock.patch.object(module, name, value))
        yield
