"""Finds the present controller, leaders and coordinators for the faults that target them. It bypasses the proxies."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from typing import Any

import grpc

from penstock.chaos.cluster import Cluster
from penstock.client import Admin, ClusterDescription, PenstockError
from penstock.v1 import group_service_pb2 as pb
from penstock.v1 import group_service_pb2_grpc
from penstock.v1.queue_service_pb2 import FindQueueCoordinatorRequest
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub

ASK_TIMEOUT_MS = 1_500
"""A node that does not answer within this time is skipped."""
_CHANNEL = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_reconnect_backoff_ms", 1_000)]


def channel_to(address: str, credentials: grpc.ChannelCredentials | None) -> grpc.aio.Channel:
    """Return a channel with a connection of its own."""
    if credentials is None:
        return grpc.aio.insecure_channel(address, _CHANNEL)
    return grpc.aio.secure_channel(address, credentials, _CHANNEL)


class Roles:
    """Looks up the nodes' roles. Answers may be outdated at once, so faults that need an exact one check again."""

    def __init__(self, cluster: Cluster, credentials: grpc.ChannelCredentials | None = None) -> None:
        self._cluster = cluster
        self._credentials = credentials

    async def describe(self, node_ids: Iterable[int] | None = None) -> ClusterDescription | None:
        """Return the newest metadata that any of these nodes (default: all) has; None if none answers."""
        targets = self._cluster.node_ids if node_ids is None else tuple(node_ids)
        answers = await asyncio.gather(*(self._ask(node_id) for node_id in targets))
        known = [answer for answer in answers if answer is not None]
        return max(known, key=lambda answer: answer.metadata_version, default=None)

    async def controller(self) -> int | None:
        """Return the controller."""
        described = await self.describe()
        return None if described is None else described.controller

    async def leader(self, topic: str, partition: int) -> int | None:
        """Return a partition's leader."""
        described = await self.describe()
        leaders = (
            candidate.leader
            for described_topic in (() if described is None else described.topics)
            if described_topic.name == topic
            for candidate in described_topic.partitions
            if candidate.partition == partition
        )
        return next(leaders, None)

    async def busiest_leader(self) -> int | None:
        """Return the node that leads most partitions."""
        described = await self.describe()
        led = Counter(
            partition.leader
            for topic in (() if described is None else described.topics)
            for partition in topic.partitions
            if partition.leader is not None
        )
        return min(led, key=lambda node_id: (-led[node_id], node_id), default=None)

    async def coordinator(self, group: str) -> int | None:
        """Return the coordinator of a consumer group, according to the first node that answers."""
        request = pb.FindCoordinatorRequest(group_id=group)
        return await self._find(group_service_pb2_grpc.GroupServiceStub, "FindCoordinator", request)

    async def queue_coordinator(self, queue: str) -> int | None:
        """Return the coordinator of a queue, according to the first node that answers."""
        return await self._find(QueueServiceStub, "FindQueueCoordinator", FindQueueCoordinatorRequest(queue=queue))

    async def _find(self, stub: Any, method: str, request: object) -> int | None:
        for node_id in self._cluster.node_ids:
            async with channel_to(self._cluster.client_address(node_id), self._credentials) as channel:
                try:
                    return int((await getattr(stub(channel), method)(request, timeout=ASK_TIMEOUT_MS / 1000)).node_id)
                except grpc.aio.AioRpcError:
                    continue
        return None

    async def _ask(self, node_id: int) -> ClusterDescription | None:
        address = self._cluster.client_address(node_id)
        try:
            async with Admin(address, timeout_ms=ASK_TIMEOUT_MS, credentials=self._credentials) as admin:
                return await admin.describe_cluster()
        except PenstockError:
            return None
