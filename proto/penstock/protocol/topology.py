"""The machines and racks of nodes, and how well replicas are spread over them. Pure.

Nodes and clients share it, so that the health report and reassignment plans agree on what is badly spread. A node that
names no machine counts as a machine of its own. Nodes that name no rack count as one rack.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol, Self


class LocatedNode(Protocol):
    """A node with its machine and rack, as the metadata or the client has it."""

    @property
    def node_id(self) -> int:
        """The node's id."""

    @property
    def machine(self) -> str:
        """The node's machine, or "" if it names none."""

    @property
    def rack(self) -> str:
        """The node's rack, or "" if it names none."""


@dataclass(frozen=True, slots=True)
class ClusterTopology:
    """The racks and machines of nodes, by node id."""

    racks: Mapping[int, str] = field(default_factory=dict)
    machines: Mapping[int, str] = field(default_factory=dict)
    """The machines of the nodes that name one."""

    @classmethod
    def of(cls, nodes: Collection[LocatedNode]) -> Self:
        """Return the topology of these nodes."""
        machines = {node.node_id: node.machine for node in nodes if node.machine}
        return cls({node.node_id: node.rack for node in nodes}, machines)

    def machine_count(self, node_ids: Iterable[int]) -> int:
        """Return on how many machines the nodes are."""
        return len({self.machines.get(node_id, node_id) for node_id in node_ids})

    def rack_count(self, node_ids: Iterable[int]) -> int:
        """Return in how many racks the nodes are."""
        return len({self.racks[node_id] for node_id in node_ids if node_id in self.racks})

    def nodes_on(self, machine: str) -> list[int]:
        """Return the nodes of a machine, sorted."""
        return sorted(node_id for node_id, name in self.machines.items() if name == machine)

    def on_other_machines(self, candidates: Iterable[int], taken: Iterable[int]) -> list[int]:
        """Return the candidates, in order, that are on none of the machines of the `taken` nodes."""
        used = {self.machines.get(node_id, node_id) for node_id in taken}
        return [node_id for node_id in candidates if self.machines.get(node_id, node_id) not in used]

    def shared_machines_text(self, node_ids: Collection[int]) -> str:
        """Say which of the nodes share a machine. Return "" if none do."""
        names = sorted({self.machines[node_id] for node_id in node_ids if node_id in self.machines})
        groups = {name: [node_id for node_id in self.nodes_on(name) if node_id in node_ids] for name in names}
        return ", ".join(f"nodes {ids} share machine {name!r}" for name, ids in groups.items() if len(ids) > 1)

    def unknown_machine_text(self, machine: str) -> str:
        """Return the refusal of a machine without nodes."""
        known = sorted(set(self.machines.values()))
        hint = f"the machines are {known}" if known else "set `machine` in the configuration of each node"
        return f"no node is on a machine {machine[:300]!r}: {hint}"

    def spread(self, replicas: Sequence[int]) -> tuple[int, int]:
        """Return the numbers of machines and of racks. A greater pair is a better spread."""
        return self.machine_count(replicas), self.rack_count(replicas)

    def better_spreads(self, replicas: Sequence[int], candidates: Collection[int]) -> Iterator[tuple[int, int]]:
        """Yield each replica with each candidate that would improve the spread in its place."""
        present = self.spread(replicas)
        if present == (len(replicas), min(len(replicas), self.rack_count([*replicas, *candidates]))):
            return
        for source in replicas:
            kept = [node_id for node_id in replicas if node_id != source]
            for target in self.on_other_machines(candidates, kept):
                if self.spread([*kept, target]) > present:
                    yield source, target
