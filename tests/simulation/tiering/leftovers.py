"""What must be gone from the tiers of a cluster at rest, after some more backups have pruned them."""

from penstock.backup.formats.backup_format import TIER
from penstock.backup.formats.tier_format import SPARE
from tests.simulation.backups import stored
from tests.simulation.backups.part import Backups
from tests.simulation.tiering.invariants import pointer_of


def leftover(world):
    """Return one thing that should be gone, in words, or None."""
    objects = {name: content for name, content in world.location.objects.items() if name.startswith((TIER, SPARE))}
    if unneeded := sorted(objects.keys() - _needed(world)):
        return f"nothing needs {unneeded[0]}, and {len(unneeded) - 1} more"
    everything = b"".join(objects.values())
    for payload, (key, offset) in _deleted(world).items():
        if payload in everything:
            names = [name for name, content in objects.items() if payload in content]
            return f"the batch at {offset} of {key} is deleted, and is in {names}"
    return None


def _needed(world):
    backups, image = world.part(Backups), world.checks.image
    pointers = {key: pointer_of(image, key) for key in world.checks.partitions(internal=False)}
    attached = (
        stored.needed_by_index(backups.objects, one.index, key) for key, one in pointers.items() if one and one.index
    )
    return set().union(*(one.needed for one in backups.existing()), *attached)


def _deleted(world):
    """Return the place of each whole batch below a log's start or in a deleted topic, by its bytes."""
    checks, deleted, kept = world.checks, {}, set()
    for key, truth in checks.truths.items():
        start = _start_of(world, truth) if key.topic_id in checks.image.topics else truth.end
        for batch in (one for one in truth.batches if one.header.record_count and not one.header.control):
            if batch.last_offset < start:
                deleted[batch.payload] = key, batch.base_offset
            else:
                kept.add(batch.payload)  # a producer that is not idempotent may have repeated it
    return {payload: place for payload, place in deleted.items() if payload not in kept}


def _start_of(world, truth):
    """A topic that gives up `remote_storage` before its first backup loses its pointers.

    If the log had not followed a pointer's start by then, its records stay, and no client has heard that start.
    """
    if pointer_of(world.checks.image, truth.key) is not None:
        return truth.start
    logs = (machine.broker.store.log(truth.key) for machine in world.machines.values() if machine.broker)
    return min(truth.start, max((log.state.log_start_offset for log in logs if log is not None), default=truth.start))
