"""What the controller knows from the nodes' heartbeats: who is alive, how full their stores are, and their clocks.

None of it is replicated: it ends with the controller's term. Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from statistics import median, median_high
from typing import NamedTuple

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.clock_trust import TOLERANCE_MS
from penstock.node.cluster.controller.reassignments import is_complete
from penstock.raft.metadata.image import MetadataImage, NodeInfo, PartitionInfo
from penstock.raft.metadata.isr import is_exhausted, is_full, is_live, must_leave
from penstock.v1 import common_pb2 as common

# ---- When the controller last heard from each node. Fencing is based on this table. Times are monotonic ms.
#
# The table ends with this controller. A new one starts with an empty table, and `grant`s every node a new session.


@dataclass(slots=True)
class NodeSession:
    """The session of one node since it was last heard: each heartbeat and registration makes a new object."""

    deadline_ms: int
    heard_ms: int | None = None
    """The last heartbeat or registration that this controller received."""
    refused_ms: int | None = None
    """When the node's address refused a connection; None if the node has been heard since."""


@dataclass
class NodeSessionTable:
    """The nodes' sessions by node id, on which fencing is based.

    A node is overdue when its session has timed out, or when its address refuses connections and no heartbeat comes.
    """

    session_timeout_ms: int
    heartbeat_interval_ms: int
    unconnected: frozenset[int] = frozenset()
    """Nodes without a Raft stream to this one. A running node keeps some open, so these have probably ended."""
    _nodes: dict[int, NodeSession] = field(default_factory=dict)

    def grant(self, node_id: int, now_ms: int) -> None:
        """Start the session of a node that this controller has not heard from yet."""
        self._nodes[node_id] = NodeSession(now_ms + self.session_timeout_ms)

    def heard(self, node_id: int, now_ms: int) -> None:
        """Record a heartbeat or a registration."""
        self._nodes[node_id] = NodeSession(now_ms + self.session_timeout_ms, now_ms)

    def refused(self, node_id: int, now_ms: int) -> None:
        """Record that nothing listens at the node's address."""
        session = self._nodes.get(node_id)
        if session is not None and session.refused_ms is None:
            session.refused_ms = now_ms

    def postpone(self, pause_ms: int) -> None:
        """Extend all sessions by a pause of this process, since heartbeats may be waiting to be read."""
        for session in self._nodes.values():
            session.deadline_ms += pause_ms
            session.heard_ms = None if session.heard_ms is None else session.heard_ms + pause_ms

    def forget(self, node_id: int) -> None:
        """Remove the session."""
        self._nodes.pop(node_id, None)

    def find(self, node_id: int) -> NodeSession | None:
        """Return the present session. It is another object when the node was heard or has registered since."""
        return self._nodes.get(node_id)

    def __contains__(self, node_id: int) -> bool:
        return node_id in self._nodes

    def is_overdue(self, node_id: int, now_ms: int) -> bool:
        """Return whether the node must be fenced now.

        If this controller has never heard from the node, or has no stream with it, a refused connection is enough. Any
        other node gets 1.5 heartbeat intervals: the problem may be its address (a proxy, a firewall) and not the node.
        """
        session = self._nodes.get(node_id)
        if session is None:
            return False
        if now_ms >= session.deadline_ms:
            return True
        return session.refused_ms is not None and self._is_missed(node_id, session, now_ms)

    def trouble(self, node_id: int, now_ms: int) -> str:
        """Say why the node is overdue."""
        session = self._nodes.get(node_id)
        if session is not None and session.refused_ms is not None:
            return "its address refuses connections"
        if session is None or session.heard_ms is None:
            return f"no heartbeat for {self.session_timeout_ms / 1000:.1f} s"
        return f"no heartbeat for {(now_ms - session.heard_ms) / 1000:.1f} s"

    def is_late(self, node_id: int, now_ms: int) -> bool:
        """Return whether a heartbeat or every stream is missing, so that the node's address should be probed."""
        session = self._nodes.get(node_id)
        return session is not None and session.refused_ms is None and self._is_missed(node_id, session, now_ms)

    def _is_missed(self, node_id: int, session: NodeSession, now_ms: int) -> bool:
        if session.heard_ms is None or node_id in self.unconnected:
            return True
        return now_ms - session.heard_ms > self._late_after_ms

    def is_silent(self, node_id: int, now_ms: int) -> bool:
        """Return whether the node has been silent long enough for another one to start with its id."""
        session = self._nodes.get(node_id)
        if session is None or session.heard_ms is None or session.refused_ms is not None:
            return True
        return now_ms >= session.deadline_ms

    def rest_ms(self, now_ms: int) -> int:
        """Return the time until a node can become late or overdue, or 0 if one already is."""
        if any(session.heard_ms is None or session.refused_ms is not None for session in self._nodes.values()):
            return 0
        if not self.unconnected.isdisjoint(self._nodes):
            return 0
        heard_ms = min((session.heard_ms or 0 for session in self._nodes.values()), default=now_ms)
        return max(0, heard_ms + self._late_after_ms + 1 - now_ms)

    @property
    def _late_after_ms(self) -> int:
        return self.heartbeat_interval_ms * 3 // 2


# ---- What nodes report in heartbeats: how full their stores are, and their clocks. One instance for each term.
#
# A new controller gets all of this again within one heartbeat interval. A store's state becomes a command if it
# differs from the metadata. Clocks are kept as differences to this node's monotonic clock: so they do not become
# outdated, and a jump of this node's wall clock does not move them.


@dataclass(frozen=True, slots=True)
class NodeHeartbeatReport:
    """The last heartbeat of one node."""

    node_epoch: int
    store_state: int
    has_reserve: bool


class ClusterWallTime(NamedTuple):
    """The time according to the live nodes' clocks."""

    wall_ms: int
    """The median of the clocks, or 0 if most have not been reported or only one of several nodes is left."""
    is_disputed: bool = False
    """No majority is close to the median, as with two clocks that differ. It then does not show whose clock is off."""
    median_high_ms: int = 0
    """The high median of the clocks: a timestamp that is too old loses records, and one that is too new does not.

    It is known as soon as two clocks are, even while the other nodes are silent.
    """


class HeartbeatReports:
    """The store states and clocks that nodes have reported, by node id."""

    def __init__(self) -> None:
        self._reports: dict[int, NodeHeartbeatReport] = {}
        self._clocks: dict[int, tuple[int, int]] = {}
        """The node_epoch of a node's last report, and its wall clock minus this node's monotonic one."""
        self._checked: tuple[MetadataImage, frozenset[int]] | None = None
        """The last image, and its result of `full_members`."""

    def heard(self, request: controller.HeartbeatRequest, now_ms: int) -> None:
        """Record a heartbeat of a node's current registration. `now_ms`: the monotonic time of receipt."""
        state = request.store_state if request.store_state in common.StoreState.values() else 0
        has_reserve = request.has_reserve and state == common.STORE_STATE_FULL
        self._reports[request.node_id] = NodeHeartbeatReport(request.node_epoch, state, has_reserve)
        self.heard_clock(request.node_id, request.node_epoch, request.wall_time_ms, now_ms)

    def heard_clock(self, node_id: int, node_epoch: int, wall_ms: int, now_ms: int) -> None:
        """Record a node's wall clock, from a heartbeat or a registration. 0 means that it was not reported."""
        if wall_ms:
            self._clocks[node_id] = (node_epoch, wall_ms - now_ms)

    def store_state_commands(self, image: MetadataImage) -> list[pb.MetadataCommand]:
        """Return commands for changed store states, and for full nodes that have to leave an ISR."""
        if self._checked is None or self._checked[0] is not image:
            self._checked = (image, full_members(image))
        full_in_isr = self._checked[1]
        notes = []
        for node_id, report in sorted(self._present(image).items()):
            node, state, has_reserve = image.nodes[node_id], report.store_state, report.has_reserve
            if (_known(state), has_reserve) != (_known(node.store_state), node.has_reserve) or node_id in full_in_isr:
                notes.append(
                    pb.NoteStoreState(node_id=node_id, node_epoch=node.node_epoch, state=state, has_reserve=has_reserve)
                )
        return [pb.MetadataCommand(note_store_state=note) for note in notes]

    def cluster_time(self, image: MetadataImage, now_ms: int) -> ClusterWallTime:
        """Return what the clocks say at this monotonic time."""
        live = {(node.node_id, node.node_epoch) for node in image.nodes.values() if not node.fenced}
        offsets_ms = [
            ahead_ms for node_id, (node_epoch, ahead_ms) in self._clocks.items() if (node_id, node_epoch) in live
        ]
        # There is no median without the clocks of most live nodes, or with one clock in a cluster of several nodes.
        if 2 * len(offsets_ms) <= len(live) or len(offsets_ms) == 1 < len(image.nodes):
            return ClusterWallTime(0, median_high_ms=now_ms + median_high(offsets_ms) if len(offsets_ms) > 1 else 0)
        median_ms = round(median(offsets_ms))
        agreeing = sum(abs(one - median_ms) <= TOLERANCE_MS for one in offsets_ms)
        return ClusterWallTime(now_ms + median_ms, 2 * agreeing <= len(live), now_ms + median_high(offsets_ms))

    def _present(self, image: MetadataImage) -> Mapping[int, NodeHeartbeatReport]:
        """Return the reports of live nodes in their current registration."""
        return {
            node_id: report for node_id, report in self._reports.items() if _is_of(report, image.nodes.get(node_id))
        }


def full_members(image: MetadataImage) -> frozenset[int]:
    """Return the nodes with a full store that are in an ISR which they must leave.

    New partitions start that way if too few nodes have space, and a node with a reserve stays until others have room.
    Recording such a node's store state again removes it from these ISRs, as from others before. It may still lead if
    the last replica with space is lost (rule 9). A move that can end does so first, since it may need the node.
    """
    full = frozenset(node_id for node_id in image.nodes if is_full(image.nodes, node_id))
    if not full:
        return frozenset()
    live_full = {node_id for node_id in full if is_live(image.nodes, node_id)}
    alike = {
        (info.leader, info.isr, info.colocated, bool(info.target), topic.config.min_insync_replicas): info
        for topic in image.topics.values()
        for info in topic.partitions
        if not is_complete(topic, info, live_full)
    }
    return frozenset(
        node_id
        for (*_, minimum), info in alike.items()
        for node_id in full.intersection(info.isr)
        if must_leave(info, minimum, image.nodes, node_id) and not _is_left_to_elections(image, info)
    )


def _is_left_to_elections(image: MetadataImage, info: PartitionInfo) -> bool:
    """Whether a partition's full members stay until it has another leader. A move may need a full one (rule 122)."""
    nodes = image.nodes
    if info.leader not in nodes or (info.target and is_full(nodes, info.leader)):
        return True
    return is_exhausted(nodes, info.leader) and not any(nodes[member].has_reserve for member in info.isr)


def _is_of(report: NodeHeartbeatReport, node: NodeInfo | None) -> bool:
    return node is not None and not node.fenced and node.node_epoch == report.node_epoch


def _known(state: int) -> int:
    """Return OK for a state that was never reported."""
    return state or common.STORE_STATE_OK
