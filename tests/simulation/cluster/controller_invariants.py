"""The invariants of what the controller does to nodes and partitions (rules 27, 44), named after what they guard."""

from typing import TYPE_CHECKING, Any

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.image import MetadataImage
from tests.simulation.cluster.checks import Checks, Invariant

if TYPE_CHECKING:
    from tests.simulation.cluster.machine import Machine


class ProcessesRegisterInOrder(Invariant):
    """A node is never registered as a former process of its own after a later one (rule 27)."""

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        if new.nodes is old.nodes:
            return
        for node_id, node in new.nodes.items():
            former = old.nodes.get(node_id)
            if former is None or former.start_id == node.start_id:
                continue
            starts = self.checks.world.machines[node_id].starts
            if former.start_id not in starts:  # it was of another machine with this id
                continue
            before, now = starts.index(former.start_id), starts.index(node.start_id)
            if now < before:
                self.breach(f"node {node_id} is registered as its process {now} again, after process {before}")


class DecidedOnWhatIsApplied(Invariant):
    """The controller changes leaders and replicas only for partition epochs that it has seen (rule 44)."""

    def on_decision(self, machine: Machine, command: pb.MetadataCommand) -> None:
        decided: list[Any] = [*command.elect_leaders.elections, *command.complete_reassignments.completions]
        for change in decided:
            image = machine.broker.image if machine.broker is not None else MetadataImage()
            info = image.partition(change.topic_id, change.partition)
            if info is not None and change.partition_epoch > info.partition_epoch:
                text = f"node {machine.node_id} decided for partition_epoch {change.partition_epoch} of partition "
                self.breach(text + f"{change.partition}, which has {info.partition_epoch}")


class RefusalsAreOfThePresentProcess(Invariant):
    """The controller holds against a node only a connection that it has refused since it registered (rule 44)."""

    def __init__(self, checks: Checks) -> None:
        super().__init__(checks)
        self._registered_at: dict[tuple[int, int], float] = {}

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        for node_id, node in () if new.nodes is old.nodes else new.nodes.items():
            self._registered_at.setdefault((node_id, node.node_epoch), self.checks.world.scheduler.now)

    def on_round(self, machine: Machine, raft: Any) -> None:
        broker, world = machine.broker, self.checks.world
        term = broker.parts.membership.controller._term if broker is not None and broker.is_composed else None
        if term is None or term.core is None:
            return
        for node_id, node_epoch in term.core._node_epochs.items():
            session = term.core._sessions.find(node_id)
            if session is None or session.refused_ms is None:
                continue
            if world.refused_at[world.machines[node_id].host] < self._registered_at[node_id, node_epoch]:
                self.breach(f"node {node_id} is to be fenced for a connection that it refused before it registered")


CONTROLLER_INVARIANTS: tuple[type[Invariant], ...] = (ProcessesRegisterInOrder, DecidedOnWhatIsApplied)
FRAIL_INVARIANTS: tuple[type[Invariant], ...] = (RefusalsAreOfThePresentProcess,)
"""Only where the results of probes come late."""
