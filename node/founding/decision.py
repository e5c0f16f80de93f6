"""Decides whether a node with an empty disk founds a cluster or joins one (rule 27). Pure.

A founder votes at once, so a node that has lost its disk must not become one: it may have voted before. Only nodes that
have started can know of its votes. So a disk is formatted for a new cluster only if every other node says that it has
not started. A majority is not enough: the silent node may be the only one that has the cluster's data.

A founder starts only once all voters are formatted. Otherwise the others would take it for an existing cluster, and
join it, and it would never have a majority.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto


class Stage(Enum):
    """How far a node's disk has got."""

    EMPTY = "empty"
    FORMATTED = "formatted"
    """No node has run on it yet."""
    STARTED = "started"


class Step(Enum):
    """What a node does next."""

    WAIT = auto()
    FOUND = auto()
    """Format the disk for a new cluster."""
    JOIN = auto()
    """Format the disk to join the cluster, and start."""
    START = auto()


def next_step(node_id: int, voters: Collection[int], stages: Mapping[int, Stage | None], *, is_new: bool) -> Step:
    """Return the next step of a node that has not started.

    `stages` has all nodes, also this one and those that do not vote. None stands for a node that does not answer.
    `is_new` is whether the operator expects a new cluster. Without that, empty disks everywhere are lost disks.
    """
    has_cluster = Stage.STARTED in stages.values()
    if stages[node_id] is Stage.FORMATTED:
        return Step.START if has_cluster or all(stages[voter] is Stage.FORMATTED for voter in voters) else Step.WAIT
    if has_cluster:
        return Step.JOIN
    is_founding = is_new or Stage.FORMATTED in stages.values()
    return Step.FOUND if is_founding and node_id in voters and None not in stages.values() else Step.WAIT
