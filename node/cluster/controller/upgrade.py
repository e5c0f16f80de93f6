"""Plans how the controller raises a cluster to the oldest feature level that this version runs at. Pure.

A node serves only from that level on, so no other code asks whether the cluster has one of the features below it. The
metadata state machine raises the level only when every registered node supports it. After an upgrade with a full stop,
a node that is still down has the registration of its former version. That version can never register again, so the
controller renews the registration for it, and fences it. This keeps its places in ISRs and ELRs (rule 27), and needs no
command that a node of 0.22 would apply differently.
"""

from collections.abc import Collection

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.versions import FULL_STOP, OLDEST_VERSION
from penstock.raft.cluster_uuid import UPGRADED
from penstock.raft.metadata.command import OLDEST_LEVEL, UUID_LEVEL
from penstock.raft.metadata.image import MetadataImage, NodeInfo
from penstock.raft.metadata.records import listener_record


class ClusterUpgrade:
    """The steps from a lower feature level to OLDEST_LEVEL, in one term of a controller."""

    def __init__(self, cluster_uuid: str, wait_until_ms: int) -> None:
        """`cluster_uuid` is for a cluster that has none. Until `wait_until_ms`, no node counts as absent."""
        self._cluster_uuid = UPGRADED + cluster_uuid.removeprefix(UPGRADED)
        self._wait_until_ms = wait_until_ms
        self._heard: set[int] = set()
        """The nodes from which a process of an unsupported version has called."""
        self._renewed: dict[int, bytes] = {}
        """The start ids of the absent nodes whose registration was renewed."""

    def on_heartbeat(self, node: NodeInfo) -> None:
        """Note the heartbeat of a registered node."""
        if node.supported_level < OLDEST_LEVEL:
            self._heard.add(node.node_id)

    def check_registration(self, registration: pb.Registration) -> None:
        """Raise UNSUPPORTED if the node's version cannot run beside this one."""
        if registration.supported_level < OLDEST_LEVEL:
            self._heard.add(registration.node_id)
            raise _too_old([registration.node_id])

    def check_stopped(self, image: MetadataImage, unconnected: Collection[int]) -> None:
        """Raise UNSUPPORTED if nodes of an unsupported version still run."""
        outdated = [node.node_id for node in _outdated(image)]
        if running := [node_id for node_id in outdated if node_id in self._heard and node_id not in unconnected]:
            raise _too_old(running)

    def is_absent(self, node_id: int) -> bool:
        """Return whether the last step fences this node."""
        return node_id in self._renewed

    def next_commands(
        self, image: MetadataImage, unconnected: Collection[int], now_ms: int
    ) -> list[pb.MetadataCommand]:
        """Return the next step. There is none while a node with an outdated registration runs, or may just start."""
        if outdated := _outdated(image):
            if now_ms < self._wait_until_ms or any(node.node_id not in unconnected for node in outdated):
                return []
            self._renewed |= {node.node_id: node.start_id for node in outdated}
            return [_renewal(image, node) for node in outdated]
        fences = [
            pb.MetadataCommand(fence_node=pb.FenceNode(node_id=node_id, node_epoch=node.node_epoch))
            for node_id, node in sorted(image.nodes.items())
            if self._renewed.get(node_id) == node.start_id and not node.fenced
        ]
        if fences:
            return fences
        self._renewed.clear()
        if not image.cluster_uuid and image.feature_level >= UUID_LEVEL:
            return [pb.MetadataCommand(identify_cluster=pb.IdentifyCluster(cluster_uuid=self._cluster_uuid))]
        level = OLDEST_LEVEL if image.cluster_uuid else UUID_LEVEL  # so a cluster that serves has a UUID
        return [pb.MetadataCommand(raise_feature_level=pb.RaiseFeatureLevel(feature_level=level))]


def is_renewal(before: MetadataImage, registration: pb.Registration) -> bool:
    """Return whether the controller has made this registration, for an absent node."""
    known = before.nodes.get(registration.node_id)
    return known is not None and known.supported_level < OLDEST_LEVEL and registration.start_ids[-1] == known.start_id


def _outdated(image: MetadataImage) -> list[NodeInfo]:
    return [node for _, node in sorted(image.nodes.items()) if node.supported_level < OLDEST_LEVEL]


def _too_old(node_ids: list[int]) -> PenstockError:
    return PenstockError(Reason.UNSUPPORTED, f"nodes {node_ids} run a version before {OLDEST_VERSION}: {FULL_STOP}")


def _renewal(image: MetadataImage, node: NodeInfo) -> pb.MetadataCommand:
    """Return the registration that the node's last process would repeat, but for its feature level."""
    registration = pb.Registration(
        node_id=node.node_id,
        cluster_id=image.cluster_id,
        store_id=node.store_id,
        start_ids=[node.start_id],
        client_address=pb.NodeAddress(**node.client_address._asdict()),
        peer_address=pb.NodeAddress(**node.peer_address._asdict()),
        kafka_address=pb.NodeAddress(**node.kafka_address._asdict()) if node.kafka_address else None,
        listeners=map(listener_record, node.listeners),
        open_listeners=node.open_listeners,
        rack=node.rack,
        machine=node.machine,
        durability=node.durability,
        version=node.version,
        supported_level=OLDEST_LEVEL,
        journal_id=node.journal_id,
        may_vote=node.may_vote,
    )
    return pb.MetadataCommand(
        register_node=pb.RegisterNode(registration=registration, previous_node_epoch=node.node_epoch)
    )
