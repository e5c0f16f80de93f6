"""What nodes report in heartbeats: how full their stores are, and their clocks. Pure; one instance for each term.

A new controller gets all of this again within one heartbeat interval. A store's state becomes a command if it differs
from the metadata. Clocks are kept as differences to this node's monotonic clock: so they do not become outdated, and a
jump of this node's wall clock does not move them.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from statistics import median
from typing import NamedTuple

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.clock_trust import TOLERANCE_MS
from penstock.raft.metadata.command import COMPACTION_LEVEL
from penstock.raft.metadata.image import MetadataImage, NodeInfo
from penstock.raft.metadata.isr import is_full
from penstock.v1 import common_pb2 as common


@dataclass(frozen=True, slots=True)
class NodeReport:
    """The last heartbeat of one node."""

    node_epoch: int
    store_state: int
    clock_ahead_ms: int | None
    """The node's wall clock minus this node's monotonic one; None: not reported."""


class ClusterTime(NamedTuple):
    """What the live nodes' clocks say."""

    wall_ms: int
    """Their median. 0: most of them have not reported theirs, or only one of several nodes is left."""
    is_disputed: bool = False
    """No majority of them is near it, as between two that differ. So it does not tell whose clock is off."""


class HeartbeatReports:
    """Reports by node id."""

    def __init__(self) -> None:
        self._reports: dict[int, NodeReport] = {}
        self._checked: tuple[MetadataImage, frozenset[int]] | None = None
        """The last image, and its result of `full_members`."""

    def heard(self, request: controller.HeartbeatRequest, now_ms: int) -> None:
        """Record a heartbeat of a node's current registration. `now_ms`: the monotonic time of receipt."""
        ahead = request.wall_time_ms - now_ms if request.wall_time_ms else None
        state = request.store_state if request.store_state in common.StoreState.values() else 0
        self._reports[request.node_id] = NodeReport(request.node_epoch, state, ahead)

    def store_state_commands(self, image: MetadataImage) -> list[pb.MetadataCommand]:
        """Return commands for changed store states, and for full nodes that have to leave the ISR of new partitions.

        The first change in a cluster raises the feature level instead, if all nodes support that.
        """
        if self._checked is None or self._checked[0] is not image:
            self._checked = (image, full_members(image))
        members = self._checked[1]
        store_state_commands = [
            pb.NoteStoreState(node_id=node_id, node_epoch=report.node_epoch, state=report.store_state)
            for node_id, report in sorted(self._present(image).items())
            if _known(report.store_state) != _known(image.nodes[node_id].store_state) or node_id in members
        ]
        if store_state_commands and image.feature_level < COMPACTION_LEVEL:
            if any(node.supported_level < COMPACTION_LEVEL for node in image.nodes.values()):
                return []
            raised = pb.RaiseFeatureLevel(feature_level=COMPACTION_LEVEL)
            return [pb.MetadataCommand(raise_feature_level=raised)]
        return [pb.MetadataCommand(note_store_state=note) for note in store_state_commands]

    def cluster_time(self, image: MetadataImage, now_ms: int) -> ClusterTime:
        """Return what the clocks say at this monotonic time."""
        live = [node for node in image.nodes.values() if not node.fenced]
        ahead = [report.clock_ahead_ms for report in self._present(image).values() if report.clock_ahead_ms is not None]
        if 2 * len(ahead) <= len(live) or len(ahead) == 1 < len(image.nodes):
            return ClusterTime(0)
        middle = round(median(ahead))
        near = sum(abs(one - middle) <= TOLERANCE_MS for one in ahead)
        return ClusterTime(now_ms + middle, is_disputed=2 * near <= len(live))

    def _present(self, image: MetadataImage) -> Mapping[int, NodeReport]:
        """Return the reports of live nodes in their current registration."""
        return {
            node_id: report for node_id, report in self._reports.items() if _is_of(report, image.nodes.get(node_id))
        }


def full_members(image: MetadataImage) -> frozenset[int]:
    """Return the nodes with a full store that are in the ISR of a leader with space.

    So new partitions begin, if too few nodes have space. When their state is noted again, these nodes leave, as they
    have left other partitions, and may lead if the last one with space is lost (rule 9).
    """
    full = frozenset(node_id for node_id in image.nodes if is_full(image.nodes, node_id))
    if not full:
        return frozenset()
    led = {(info.leader, info.isr) for topic in image.topics.values() for info in topic.partitions}
    has_space = image.nodes.keys() - full
    return frozenset(node_id for leader, isr in led if leader in has_space for node_id in full.intersection(isr))


def _is_of(report: NodeReport, node: NodeInfo | None) -> bool:
    return node is not None and not node.fenced and node.node_epoch == report.node_epoch


def _known(state: int) -> int:
    """Return OK for a state that was never reported."""
    return state or common.STORE_STATE_OK
