"""Nodes with consensus, controller and session over real gRPC, and journals on disk. No store, no replication."""

import asyncio
from pathlib import Path

from penstock.internal.v1 import controller_pb2_grpc, metadata_pb2, raft_pb2_grpc
from penstock.node.cluster.controller import Controller, ControllerClient, controller_service
from penstock.node.cluster.peers import PeerChannelPool, PeerEndpoint, refuses
from penstock.node.cluster.session import BrokerLifecycleManager
from penstock.node.services.rpc.callee_check import PeerCalleeCheckInterceptor, at_both_paths
from penstock.node.services.rpc.server import new_server
from penstock.node.settings.config import Endpoint, NodeLimits
from penstock.raft.cluster import RaftConfig, RaftNode
from penstock.raft.journal import RaftJournal
from penstock.raft.metadata.command import SUPPORTED_LEVEL, uuid_given_by
from penstock.raft.metadata.image import PartitionInfo
from penstock.raft.metadata.machine import MetadataStateMachine
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import common_pb2 as common
from penstock.v1.common_pb2 import STORE_STATE_OK
from tests.node.cluster.forwarders import at_once, forwarder_over
from tests.raft.metadata.metadata_world import CLUSTER, id16
from tests.waiting import until

WAIT_S = 60.0
LIMITS = NodeLimits(preferred_leader_delay_ms=500, session_timeout_ms=60_000)
"""The session timeout is too long to fence anyone, since a busy machine may be slow. Dead nodes refuse connections."""


class MetadataNode:
    """One node. `stop` is as abrupt as possible in one process: listeners first, without telling the controller."""

    def __init__(self, node_id: int, root: Path, ports: dict[int, int]) -> None:
        self.node_id = node_id
        self.data_dir = root / f"node{node_id}"
        self.ports = ports
        self.starts = 0
        self.machine = ""
        self.listeners: list[metadata_pb2.NodeListener] = []
        self.supported_level = SUPPORTED_LEVEL
        self.is_up = False

    def format(self) -> None:
        RaftJournal.format(self.data_dir / "raft", CLUSTER, self.node_id, founding=True)

    async def start(self) -> None:
        self.starts += 1
        self.view = MetadataCache()
        voters = {node_id: f"127.0.0.1:{port}" for node_id, port in self.ports.items()}
        machine = MetadataStateMachine(self.view.publish)
        config = RaftConfig(
            self.node_id,
            self.data_dir,
            voters,
            applied_uuid=lambda: machine.image.known_uuid,
            registered_journals=lambda: machine.image.journal_ids,
            uuid_given_by=uuid_given_by,
        )
        self.raft = RaftNode(config, machine)
        await self.raft.start()
        self.peers = PeerChannelPool(lambda node_id: PeerEndpoint(self._address(node_id)), self.raft.callee)
        self.controller = Controller(
            self.raft,
            self.view,
            LIMITS,
            lambda node_id: refuses(self._address(node_id)),
            links=None,
            has_served=lambda: False,
        )
        self.client = ControllerClient(
            self.node_id,
            self.controller,
            lambda: self.raft.leader,
            forwarder_over(self.peers.present),
            until_usable=at_once,
        )
        self.raft.on_leadership.append(self.client.on_leadership)
        self.session = BrokerLifecycleManager(
            self._registration, self.client, self.view, LIMITS, store_state=lambda: STORE_STATE_OK
        )
        self.server = new_server([PeerCalleeCheckInterceptor(lambda: self.raft.callee(self.node_id))])
        raft_pb2_grpc.add_RaftServiceServicer_to_server(self.raft.servicer(), at_both_paths(self.server))
        controller_pb2_grpc.add_ControllerServiceServicer_to_server(
            controller_service(self.controller), at_both_paths(self.server)
        )
        self.server.add_insecure_port(f"127.0.0.1:{self.ports[self.node_id]}")
        await self.server.start()
        await self.controller.start()
        await self.session.start()
        self.is_up = True

    async def stop(self) -> None:
        self.is_up = False
        await self.server.stop(None)
        await self.raft.stop()
        await self.session.stop()
        await self.controller.stop()
        await self.peers.close()

    def _address(self, node_id: int) -> Endpoint | None:
        port = self.ports.get(node_id)
        return None if port is None else Endpoint("127.0.0.1", port)

    def _registration(self) -> metadata_pb2.Registration:
        address = metadata_pb2.NodeAddress(host="127.0.0.1", port=self.ports[self.node_id])
        return metadata_pb2.Registration(
            node_id=self.node_id,
            cluster_id=CLUSTER,
            store_id=id16(f"store-{self.node_id}"),
            start_ids=[id16(f"start-{start}") for start in range(1, self.starts + 1)],
            client_address=address,
            peer_address=address,
            durability=common.DURABILITY_COMMIT,
            supported_level=self.supported_level,
            machine=self.machine,
            listeners=self.listeners,
            journal_id=self.raft.journal_id,
            may_vote=self.raft.may_vote,
        )


class MetadataCluster:
    """A cluster of such nodes."""

    def __init__(self, root: Path, ports: list[int]) -> None:
        by_node = dict(enumerate(ports, start=1))
        self.nodes = {node_id: MetadataNode(node_id, root, by_node) for node_id in by_node}

    async def __aenter__(self) -> MetadataCluster:
        for node in self.nodes.values():
            node.format()
        await asyncio.gather(*(node.start() for node in self.nodes.values()))
        await until(lambda: all(node.session.serving for node in self.nodes.values()))
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(node.stop() for node in self.nodes.values() if node.is_up))

    @property
    def up(self) -> list[MetadataNode]:
        """Return the running nodes."""
        return [node for node in self.nodes.values() if node.is_up]

    @property
    def controller(self) -> MetadataNode | None:
        """Return the node with the active controller."""
        return next((node for node in self.up if node.controller.is_active), None)

    def partition(self, topic_id: bytes, index: int = 0) -> PartitionInfo | None:
        """Return the partition, from the node with the latest metadata."""
        newest = max(self.up, key=lambda node: node.view.image.version)
        return newest.view.image.partition(topic_id, index)
