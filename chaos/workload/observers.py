"""Observers of a chaos run: each connects directly to one node, and records its metadata at each change, or health.

A hash of the metadata is recorded too. It covers all that is replicated, but not the version and the controller.
If two nodes have the same version with different hashes, they have diverged.
"""

import asyncio
import contextlib
import hashlib
import re
from typing import Any

import grpc

from penstock.chaos.workload.options import Access
from penstock.chaos.workload.process import Common, Process
from penstock.client.network.connection import KEEPALIVE_TIME_MS, KEEPALIVE_TIMEOUT_MS
from penstock.protocol.keepalive import RESOLVE_AGAIN_MS, keepalive_options
from penstock.v1 import cluster_service_pb2 as pb
from penstock.v1 import cluster_service_pb2_grpc, topic_service_pb2

RETRY_S = 0.25
HEALTH_EVERY_S = 1.5
HEALTH_TIMEOUT_S = 8.0
SILENT_S = 30.0
"""A stream without messages for this long is opened again: the node may have been frozen or replaced."""
CHANNEL_OPTIONS = (
    *keepalive_options(KEEPALIVE_TIME_MS, KEEPALIVE_TIMEOUT_MS),
    ("grpc.dns_min_time_between_resolutions_ms", RESOLVE_AGAIN_MS),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.max_receive_message_length", 32 * 1024 * 1024),
)


class Observer(Process):
    """A client that records one node's metadata whenever it changes."""

    def __init__(self, common: Common, node_id: int, address: str) -> None:
        super().__init__(common, "observer", "node", node_id, Access(address))
        self._node_id = node_id
        self._last: tuple[object, ...] = ()

    async def run(self) -> None:
        """See Process."""
        async with grpc.aio.insecure_channel(self.access.bootstrap, CHANNEL_OPTIONS) as channel:
            stub: Any = cluster_service_pb2_grpc.ClusterServiceStub(channel)
            stopping = asyncio.create_task(self.common.stopping.wait())
            try:
                while await self.pause(RETRY_S):
                    await self._watch(stub, stopping)
            finally:
                stopping.cancel()

    async def _watch(self, stub: Any, stopping: asyncio.Task[bool]) -> None:
        """Follow one stream until it breaks, is silent for too long, or the workload stops."""
        call = stub.WatchMetadata(pb.WatchMetadataRequest())
        try:
            while True:
                began = self.recorder.now()
                answer = await _next(call, stopping)
                if answer is None:
                    return
                self._note(began, answer.metadata)
        except grpc.aio.AioRpcError:
            return
        finally:
            call.cancel()

    def _note(self, began: float, metadata: pb.ClusterMetadata) -> None:
        controller = metadata.controller if metadata.HasField("controller") else None
        content = content_hash(metadata)
        state = (metadata.metadata_version, content, controller)
        if state == self._last:
            return
        self._last = state
        self.recorder.read(
            self.name,
            "view",
            began,
            node=self._node_id,
            version=metadata.metadata_version,
            hash=content,
            controller=controller,
            partitions=[_row(topic, partition) for topic in metadata.topics for partition in topic.partitions],
        )


class HealthObserver(Process):
    """Asks one node for the cluster's health, again and again. If the node does not answer, nothing is recorded."""

    def __init__(self, common: Common, node_id: int, address: str, host: str = "observer") -> None:
        super().__init__(common, host, "health", node_id, Access(address))
        self._node_id = node_id

    async def run(self) -> None:
        """See Process."""
        async with grpc.aio.insecure_channel(self.access.bootstrap, CHANNEL_OPTIONS) as channel:
            stub: Any = cluster_service_pb2_grpc.ClusterServiceStub(channel)
            while await self.pause(HEALTH_EVERY_S):
                began = self.recorder.now()
                with contextlib.suppress(grpc.aio.AioRpcError):
                    report = await stub.GetHealth(pb.GetHealthRequest(), timeout=HEALTH_TIMEOUT_S)
                    self.recorder.read(self.name, "health", began, node=self._node_id, **said_in(report))


def said_in(report: pb.GetHealthResponse) -> dict[str, Any]:
    """Return what the history keeps of a health report."""
    findings = (*report.problems, *report.warnings)
    named = {one.metadata.get(key, "") for one in findings for key in ("node_id", "peer_id")}
    # Some findings name their nodes only in the message: "broker 2", or "on brokers [1, 3]".
    for listed in (
        text for one in findings for text in re.findall(r"\bbroker \d+|\bon brokers \[[\d, ]+", one.message)
    ):
        named.update(re.findall(r"\d+", listed))
    reasons = sorted({one.reason for one in report.problems})
    return {"healthy": report.healthy, "reasons": reasons, "named": sorted(map(int, filter(str.isdecimal, named)))}


def content_hash(metadata: pb.ClusterMetadata) -> str:
    """Return the hash of the replicated part."""
    content = pb.ClusterMetadata()
    content.CopyFrom(metadata)
    content.ClearField("controller")
    content.ClearField("metadata_version")
    return hashlib.sha256(content.SerializeToString(deterministic=True)).hexdigest()


async def _next(call: Any, stopping: asyncio.Task[bool]) -> pb.WatchMetadataResponse | None:
    """Return the node's next message, or None if the stream ended or stayed silent, or the workload stops."""
    reading = asyncio.ensure_future(call.read())
    try:
        await asyncio.wait((reading, stopping), timeout=SILENT_S, return_when=asyncio.FIRST_COMPLETED)
    finally:
        if not reading.done():
            reading.cancel()
            await asyncio.wait((reading,))
    if reading.cancelled():
        return None
    answer = reading.result()
    return answer if isinstance(answer, pb.WatchMetadataResponse) else None


def _row(topic: topic_service_pb2.Topic, partition: topic_service_pb2.Partition) -> list[Any]:
    return [
        topic.name,
        topic.topic_id.hex(),
        partition.partition,
        partition.leader if partition.HasField("leader") else None,
        partition.leader_epoch,
        partition.partition_epoch,
        list(partition.isr),
        list(partition.elr),
        list(partition.replicas),
    ]
