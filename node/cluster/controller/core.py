"""The controller's decisions: which nodes to fence, and which leaders to elect. It does no IO; `shell` runs it.

There is one instance for each Raft term that this node leads. It owns the time of each node's last heartbeat, which
nodes want to stop, and which addresses to probe. All of this is lost when the term ends. It proposes one round of
commands at a time. Each command is decided on a metadata image that was applied, never on an expected one, and is valid
only for that image. Whatever happens to it, the next round is decided on a newer image. Without unclean elections,
safety does not depend on this module. Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Collection
from dataclasses import dataclass, field

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.election import (
    ELECTIONS_PER_COMMAND,
    NO_IMPAIRMENTS,
    PendingElectionTracker,
    departures,
    successions,
)
from penstock.node.cluster.controller.heartbeats import ClusterWallTime, HeartbeatReports, NodeSession, NodeSessionTable
from penstock.node.cluster.controller.reassignments import COMPLETIONS_PER_COMMAND, ReassignmentTracker
from penstock.node.cluster.controller.upgrade import ClusterUpgrade
from penstock.node.cluster.controller.usage_tally import PrefixUsageTally
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import OLDEST_LEVEL, SUPPORTED_LEVEL
from penstock.raft.metadata.image import MetadataImage, NodeInfo

PROBE_PAUSE_MS = 100
"""Time between two probes of a silent node's address."""
REGISTRATIONS_MS = 3_000
"""How long a starting cluster waits for its voters before it places replicas, whatever the session timeout."""
STALL_SESSIONS = 3
"""A leader has this many session timeouts to gather the minimum of in-sync replicas."""


@dataclass(frozen=True, slots=True)
class ControllerTimeouts:
    """The controller's timeouts and intervals; see node.settings.config.NodeLimits."""

    session_timeout_ms: int
    heartbeat_interval_ms: int
    preferred_leader_delay_ms: int


@dataclass(frozen=True, slots=True)
class ControllerDecision:
    """The commands to submit, in order, and the nodes to probe for whether their address refuses connections."""

    commands: list[pb.MetadataCommand] = field(default_factory=list)
    probes: list[int] = field(default_factory=list)


class ControllerCore:
    """The controller's decisions about nodes and leaders in one term.

    Takes events and returns decisions. `image` is always the latest one that this node has applied.
    """

    def __init__(
        self, cluster_id: str, cluster_uuid: str, timing: ControllerTimeouts, image: MetadataImage, now_ms: int
    ) -> None:
        """`cluster_uuid` is assigned to the cluster if it has none."""
        self._cluster_id = cluster_id
        self._cluster_uuid = cluster_uuid
        self._sessions = NodeSessionTable(timing.session_timeout_ms, timing.heartbeat_interval_ms)
        self._leaders = PendingElectionTracker(
            timing.preferred_leader_delay_ms, STALL_SESSIONS * timing.session_timeout_ms
        )
        self.impairments = NO_IMPAIRMENTS
        """The nodes that should not lead, because they have broken links or are unfit. The shell updates this."""
        self.may_follow_outage = True
        """Whether this term may follow an outage of the whole cluster, so that all nodes are just starting."""
        self.skips_producer_ids = image.feature_level > 0
        """Whether the next block of producer ids begins after a random gap, in case a rollback has forgotten used ids.
        This holds for the first block of each term, unless the term founds the cluster (rule 15)."""
        self._registrations_end_ms = now_ms + REGISTRATIONS_MS
        self._upgrade = ClusterUpgrade(cluster_uuid, self._registrations_end_ms)
        self._first_sessions_end_ms = now_ms + timing.session_timeout_ms
        self._reassignments = ReassignmentTracker()
        self._reports = HeartbeatReports()
        self._usage = PrefixUsageTally()
        self._stopping: dict[int, int] = {}
        """The node_epoch of nodes that want to stop."""
        self._probing: dict[int, NodeSession] = {}
        """The session that each running probe is about. A registration or a heartbeat begins a new session."""
        self._probe_due_ms: dict[int, int] = {}
        self._node_epochs: dict[int, int] = {}
        """The registration that each session belongs to. Silence of an earlier registration does not count."""
        self._follow_nodes(image, now_ms)

    def decide(self, image: MetadataImage, now_ms: int) -> ControllerDecision:
        """Return what to do now. Nodes that registered with an earlier controller get a new session here."""
        if image.feature_level == 0:  # the cluster is not founded yet
            genesis = pb.Genesis(
                cluster_id=self._cluster_id, cluster_uuid=self._cluster_uuid, feature_level=SUPPORTED_LEVEL
            )
            return ControllerDecision([pb.MetadataCommand(genesis=genesis)])
        self._follow_nodes(image, now_ms)
        if image.feature_level < OLDEST_LEVEL:
            return ControllerDecision(self._upgrade.next_commands(image, self._sessions.unconnected, now_ms))
        self._leaders.update(image, now_ms, self.impairments)
        self._reassignments.update(image)
        fences = [self._fence(node) for node in self._overdue(image, now_ms)]
        if fences:  # elections wait until these are applied: a node may register again just before it is fenced
            return ControllerDecision(fences)
        store_state_commands = self._reports.store_state_commands(image)
        if store_state_commands:
            return ControllerDecision(store_state_commands)
        commands = self._drains(image) + self._changes(now_ms)
        return ControllerDecision(commands + self._usage.take_commands(image), self._probes(image, now_ms))

    def trouble(self, node_id: int, now_ms: int) -> str:
        """Say why a node has to be fenced."""
        if self._upgrade.is_absent(node_id):
            return "the cluster is upgraded without it"
        return self._sessions.trouble(node_id, now_ms)

    def rest_ms(self, now_ms: int) -> int:
        """Return how long there is nothing to decide, unless something happens that wakes the controller."""
        if self._stopping:
            return 0
        rest_ms, leaders_ms = self._sessions.rest_ms(now_ms), self._leaders.rest_ms(now_ms)
        return rest_ms if leaders_ms is None else min(rest_ms, leaders_ms)

    # ---- nodes

    def on_heartbeat(
        self, image: MetadataImage, request: controller.HeartbeatRequest, now_ms: int
    ) -> controller.HeartbeatResponse:
        """Answer a heartbeat. Raises NO_CONTROLLER if the node knows a later registration than this image."""
        node = image.nodes.get(request.node_id)
        if node is not None and node.node_epoch < request.node_epoch:
            raise PenstockError(
                Reason.NO_CONTROLLER, "this node is no longer the controller: its metadata is older than the caller's"
            )
        if node is not None:
            self._upgrade.on_heartbeat(node)
        if node is None or node.fenced or node.node_epoch != request.node_epoch:
            return _answer(image, controller.HEARTBEAT_STATUS_REGISTER)
        self._sessions.heard(request.node_id, now_ms)
        self._reports.heard(request, now_ms)
        answer = _answer(image, controller.HEARTBEAT_STATUS_OK)
        answer.wall_time_ms, answer.clocks_disagree, answer.median_high_ms = self.cluster_time(image, now_ms)
        answer.id_grants.extend(self._usage.heard(image, request, now_ms))
        if request.draining:
            self._stopping[node.node_id] = node.node_epoch
            self._leaders.update(image, now_ms, self.impairments)
            # The node stops when this is 0. So it is 1 until the metadata shows the node as draining.
            answer.leaderships = self._leaders.movable_from(node.node_id) if node.draining else 1
        return answer

    def cluster_time(self, image: MetadataImage, now_ms: int) -> ClusterWallTime:
        """Return what the nodes' clocks say at this monotonic time."""
        return self._reports.cluster_time(image, now_ms)

    def has_store_changes(self, image: MetadataImage) -> bool:
        """Return whether a heartbeat reported something that needs a decision at once."""
        return self._usage.has_note or bool(self._reports.store_state_commands(image))

    def check_registration(self, image: MetadataImage, registration: pb.Registration, now_ms: int) -> None:
        """Raise UNSUPPORTED if the node is too old, and NOT_SERVING if another live node has the same id."""
        self._upgrade.check_registration(registration)
        known = image.nodes.get(registration.node_id)
        if known is None or known.fenced or known.store_id == registration.store_id:
            return
        if not self._sessions.is_silent(registration.node_id, now_ms):
            node_id = registration.node_id
            text = f"node id {node_id} is in use by a live node at {known.peer_address}: give this node its own id"
            raise PenstockError(Reason.NOT_SERVING, text, {"node_id": str(registration.node_id)})

    def check_upgrade(self, image: MetadataImage) -> None:
        """Raise UNSUPPORTED if running nodes keep the cluster below the oldest feature level."""
        self._upgrade.check_stopped(image, self._sessions.unconnected)

    def check_started(self, image: MetadataImage, running: Collection[int], now_ms: int) -> None:
        """Raise NO_CONTROLLER while nodes are about to register: new partitions would be refused, or lack replicas.

        `running` has the voters that this node has a Raft stream with, and those that have never registered.
        """
        live = {node.node_id for node in image.nodes.values() if not node.fenced}
        is_early = self._is_starting(now_ms) and now_ms < self._registrations_end_ms
        if not live or (is_early and not live.issuperset(running)):
            raise PenstockError(Reason.NO_CONTROLLER, "the cluster is just starting; try again")

    def is_replacing(self, image: MetadataImage, registration: pb.Registration, now_ms: int) -> bool:
        """Return whether a new process registers before its predecessor timed out. It may run on an old disk copy.

        This is False if all nodes have just started, because no log is more trusted than another then.
        """
        known = image.nodes.get(registration.node_id)
        # The last start id is that of the process which registers now.
        is_new = known is not None and not known.fenced and registration.start_ids[-1:] != [known.start_id]
        return is_new and not self._is_starting(now_ms)

    def replace_former(self, image: MetadataImage, node_id: int) -> list[pb.MetadataCommand]:
        """Return commands that remove a restarted node as leader, and from the ISRs that can do without it (rule 27).

        It rejoins the ISRs once the leaders have checked its log.
        """
        by_leader: dict[int, list[pb.IsrChange]] = {}
        for change in departures(image, node_id):
            by_leader.setdefault(change.leader, []).append(change)
        parts = (part for changes in by_leader.values() for part in _parts(changes, ELECTIONS_PER_COMMAND))
        shrink = [pb.MetadataCommand(alter_isr=pb.AlterIsr(changes=part)) for part in parts]
        return _elect(list(successions(image, node_id, self.impairments))) + shrink

    def on_registered(self, image: MetadataImage, node_id: int, now_ms: int, wall_ms: int = 0) -> None:
        """Start a node's session after its registration was applied. `wall_ms` is its clock, as it reported it."""
        self._follow_nodes(image, now_ms)
        self._reports.heard_clock(node_id, image.nodes[node_id].node_epoch, wall_ms, now_ms)
        self._sessions.heard(node_id, now_ms)
        self._stopping.pop(node_id, None)

    def on_pause(self, pause_ms: int) -> None:
        """Extend the sessions after this process was suspended: unread heartbeats must not count as missing."""
        self._sessions.postpone(pause_ms)

    def on_streams(self, unconnected: frozenset[int]) -> None:
        """Note the nodes that have no open Raft stream with this node."""
        self._sessions.unconnected = unconnected

    def on_probed(self, node_id: int, now_ms: int, *, refused: bool) -> None:
        """Record the result of a probe. It is ignored if the node has been heard from since the probe began."""
        probed = self._probing.pop(node_id, None)
        if probed is None or self._sessions.find(node_id) is not probed:
            return
        self._probe_due_ms[node_id] = now_ms + PROBE_PAUSE_MS
        if refused:
            self._sessions.refused(node_id, now_ms)

    def start_probe(self, node_id: int) -> bool:
        """Return whether to probe a node that was reported as unreachable. If so, the probe counts as started."""
        session = self._sessions.find(node_id)
        if session is None or node_id in self._probing:
            return False
        self._probing[node_id] = session
        return True

    # ---- internals

    def _is_starting(self, now_ms: int) -> bool:
        return self.may_follow_outage and now_ms < self._first_sessions_end_ms

    def _follow_nodes(self, image: MetadataImage, now_ms: int) -> None:
        """End the sessions of fenced nodes, and start one for each registration that has none."""
        for node_id, node in image.nodes.items():
            if node.fenced:
                self._sessions.forget(node_id)
            elif node_id not in self._sessions or self._node_epochs[node_id] != node.node_epoch:
                self._node_epochs[node_id] = node.node_epoch
                self._sessions.grant(node_id, now_ms)

    def _overdue(self, image: MetadataImage, now_ms: int) -> list[NodeInfo]:
        return [image.nodes[node_id] for node_id in sorted(image.nodes) if self._sessions.is_overdue(node_id, now_ms)]

    def _fence(self, node: NodeInfo) -> pb.MetadataCommand:
        return pb.MetadataCommand(fence_node=pb.FenceNode(node_id=node.node_id, node_epoch=node.node_epoch))

    def _drains(self, image: MetadataImage) -> list[pb.MetadataCommand]:
        commands = []
        for node_id, node_epoch in sorted(self._stopping.items()):
            node = image.nodes.get(node_id)
            if node is not None and node.node_epoch == node_epoch and not node.draining and not node.fenced:
                drain = pb.DrainNode(node_id=node_id, node_epoch=node_epoch)
                commands.append(pb.MetadataCommand(drain_node=drain))
        return commands

    def _changes(self, now_ms: int) -> list[pb.MetadataCommand]:
        """Return elections and completed reassignments, at most one for each partition: each raises its epoch."""
        elections = self._leaders.due(now_ms, self._reassignments.ready())
        completions = self._reassignments.due({(election.topic_id, election.partition) for election in elections})
        complete = [
            pb.MetadataCommand(complete_reassignments=pb.CompleteReassignments(completions=part))
            for part in _parts(completions, COMPLETIONS_PER_COMMAND)
        ]
        return _elect(elections) + complete

    def _probes(self, image: MetadataImage, now_ms: int) -> list[int]:
        probes = [
            node_id
            for node_id in sorted(image.nodes)
            if node_id not in self._probing
            and now_ms >= self._probe_due_ms.get(node_id, now_ms)
            and self._sessions.is_late(node_id, now_ms)
        ]
        return [node_id for node_id in probes if self.start_probe(node_id)]


def _elect(elections: list[pb.Election]) -> list[pb.MetadataCommand]:
    parts = _parts(elections, ELECTIONS_PER_COMMAND)
    return [pb.MetadataCommand(elect_leaders=pb.ElectLeaders(elections=part)) for part in parts]


def _parts[Item](items: list[Item], size: int) -> list[list[Item]]:
    return [items[first : first + size] for first in range(0, len(items), size)]


def _answer(image: MetadataImage, status: controller.HeartbeatStatus.ValueType) -> controller.HeartbeatResponse:
    return controller.HeartbeatResponse(status=status, metadata_version=image.version)
