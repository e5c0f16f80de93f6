"""Computes which nodes reach each other when a fault cuts some links, and whether a majority is left. Pure.

Two nodes reach each other if neither link between them is cut, since consensus and replication need answers. Topics
have replication factor 3 and min_insync_replicas 2. Without one node every partition still has 2 replicas; without two
nodes a partition may have fewer.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import combinations

from penstock.chaos.faults.targets import majority_without
from penstock.chaos.links import Link


@dataclass(frozen=True, slots=True)
class Reach:
    """What still works."""

    majority: bool
    """Whether nodes that reach each other are a majority of voters and have min_insync replicas of each partition."""
    cut_hosts: tuple[str, ...]
    """Client hosts that are cut from a node of a possible majority. Without a majority, any running node counts."""


def reach(voters: Collection[int], running: Collection[int], links: Iterable[Link], cut: Collection[Link]) -> Reach:
    """Return what works for the running nodes if the links in `cut` are cut, in one direction or both."""
    hosts = dict.fromkeys(link.source for link in links if isinstance(link.source, str))
    majority_nodes = _majorities(voters, set(running), cut)
    targets = majority_nodes or set(running)
    cut_hosts = (host for host in hosts if any(Link(host, node) in cut for node in targets))
    return Reach(bool(majority_nodes), tuple(cut_hosts))


def _majorities(voters: Collection[int], running: set[int], cut: Collection[Link]) -> set[int]:
    """Return the nodes that belong to a working majority. That consists of all running nodes, or all but one."""
    down = set(voters) - running
    if majority_without(voters, down) and _see_each_other(running, cut):
        return running
    candidates = (running - {away} for away in running if majority_without(voters, down | {away}))
    return {node for nodes in candidates if _see_each_other(nodes, cut) for node in nodes}


def _see_each_other(nodes: Iterable[int], cut: Collection[Link]) -> bool:
    return not any(Link(a, b) in cut or Link(b, a) in cut for a, b in combinations(nodes, 2))
