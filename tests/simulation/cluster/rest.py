"""After healing, in some worlds: everything comes to rest by itself, before any client writes again.

What is stuck is often set free by the next record. So here nothing is written: either all clients are gone, or they
only wait for the answers that are due to them.
"""

from typing import TYPE_CHECKING, Any

from penstock.storage import PartitionKey
from tests.simulation.cluster.checks import Checks, records_of

if TYPE_CHECKING:
    from tests.simulation.cluster.machine import Held

STILL_S = 1.0
"""What has come to rest must be at rest so much later, too: a message that was under way may have disturbed it."""


def unrest(checks: Checks) -> str | None:
    """What is not at rest yet: beside what has not converged, replicas with work left, and those that differ."""
    return checks.converged() or next(filter(None, (_unrest_of(checks, key) for key in checks.partitions())), None)


def _unrest_of(checks: Checks, key: PartitionKey) -> str | None:
    info, contents = checks.partition(key), []
    for node_id in () if info is None else info.replicas:
        machine = checks.world.machines[node_id]
        partition = None if machine.broker is None else machine.broker.replicas.find(key)
        held = machine.durable(key)
        if partition is None or held is None:
            return f"partition {key} is not on node {node_id}"
        if partition.is_waiting:
            return f"partition {key}: somebody waits for node {node_id}"
        leader = None if partition.shell.core is None else partition.shell.core.leader
        if leader is not None and not leader.is_quiescent:  # that a high watermark is to be noted on disk is no matter
            return f"partition {key}: node {node_id} has work left: {info}"
        contents.append((held.log_start_offset, held.log_end_offset, _latest(held)))
    if any(content != contents[0] for content in contents):
        return f"partition {key}: the replicas differ: {_differences(contents)}"
    return None


def _latest(held: Held) -> dict[bytes | None, int]:
    """Of each key the offset of its latest record. Deleted keys are left out, whether or not the tombstone is there."""
    latest = {}
    for batch in held.batches:
        for known in records_of(batch):
            if known.offset >= held.log_start_offset:
                latest[known.key] = known
    return {key: known.offset for key, known in latest.items() if known.value is not None}


def _differences(contents: list[tuple[int, int, dict[Any, int]]]) -> str:
    every = {item for *_, latest in contents for item in latest.items()}
    common = every.intersection(*(latest.items() for *_, latest in contents))
    return "; ".join(
        f"{start} to {end}, {sorted(set(latest.items()) - common, key=repr)}" for start, end, latest in contents
    )
