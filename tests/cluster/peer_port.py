"""Calls at the peer listener of a real node, made as another node of its cluster makes them."""

import grpc

from penstock.client import Admin
from penstock.client.local.cluster import DevCluster
from penstock.node.cluster.peers import channel_to
from penstock.node.settings.config import Endpoint
from penstock.raft.callee import Callee, addressed


async def callee_in(admin: Admin, node_id: int) -> Callee:
    described = await admin.describe_cluster()
    return Callee(described.cluster_id, described.cluster_uuid, node_id)


def peer_channel(cluster: DevCluster, node_id: int, callee: Callee | None) -> grpc.aio.Channel:
    """Without a callee, the calls are as versions before 0.8 make them."""
    host, _, port = next(node.peer for node in cluster.plan.nodes if node.node_id == node_id).rpartition(":")
    channel = channel_to(Endpoint(host, int(port)))
    return channel if callee is None else addressed(channel, lambda: callee)
