"""A small client of MirrorService on plain stubs, as one in any language would be."""

import asyncio
from collections.abc import Sequence
from typing import Any

from penstock.protocol.batch import NewRecord, build
from penstock.protocol.errors import from_status
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1 import record_pb2, topic_service_pb2
from penstock.v1.mirror_service_pb2_grpc import MirrorServiceStub
from penstock.v1.topic_service_pb2_grpc import TopicServiceStub
from tests.cluster.groups.grouping import TIMEOUT_S, Nodes, persistently
from tests.names import new_name

ORIGIN = MirrorOrigin("east", "orders", bytes(range(16)))
TIME_MS = 1_700_000_000_000


def setting(token: str, *, is_closing: bool = False) -> str:
    return str(MirrorSetting(ORIGIN, token, is_closing))


def stored(base: int, count: int = 1) -> record_pb2.StoredBatch:
    """A batch whose values are their offsets."""
    batch = build([NewRecord(b"key", b"%d" % offset, TIME_MS) for offset in range(base, base + count)])
    return record_pb2.StoredBatch(base_offset=base, last_offset=base + count - 1, leader_epoch=77, batch=batch)


def reason(result: Any) -> Reason | None:
    return from_status(result.error).reason if result.HasField("error") else None


def goes_by(result: Any) -> bool:
    return result.HasField("error") and from_status(result.error).outcome is not Outcome.DEFINITE


class Mirrored:
    """A mirrored topic. `via`: the node that gets the calls which any node answers."""

    def __init__(self, nodes: Nodes, via: int = 1) -> None:
        self.nodes = nodes
        self.via = via
        self.name = new_name("mirrored")
        self.token = "first"
        self.version = 0
        self.topic = topic_service_pb2.Topic()

    @property
    def topics(self) -> Any:
        return TopicServiceStub(self.nodes.channels[self.via])

    def stub(self, node_id: int | None = None) -> Any:
        return MirrorServiceStub(self.nodes.channels[node_id or self.via])

    async def create(self, *replicas: Sequence[int], **config: Any) -> Mirrored:
        """With one partition for each list of replicas."""
        request = topic_service_pb2.CreateTopicRequest(
            name=self.name,
            request_id=self.name,
            assignments=[{"replicas": one} for one in replicas or ([1],)],
            config={"mirror": setting(self.token), **config},
        )
        self._note(await persistently(lambda: self.topics.CreateTopic(request, timeout=TIMEOUT_S)))
        return self

    def _note(self, response: Any) -> None:
        self.topic, self.version = response.topic, response.metadata_version

    async def alter(self, **fields: Any) -> None:
        request = topic_service_pb2.AlterTopicRequest(name=self.name, **fields)
        self._note(await self.topics.AlterTopic(request, timeout=TIMEOUT_S))

    async def take(self, token: str, *, is_closing: bool = False) -> None:
        mirror = setting(token, is_closing=is_closing)
        await self.alter(config={"mirror": mirror}, expected_mirror=self.topic.config.mirror)
        self.token = token

    async def promote(self) -> None:
        await self.alter(reset=["mirror"], expected_mirror=self.topic.config.mirror)

    def part(self, partition: int = 0, **fields: Any) -> dict[str, Any]:
        return {"topic_id": self.topic.topic_id, "partition": partition, "token": self.token, **fields}

    async def copy_all(self, *parts: dict[str, Any], node_id: int = 1) -> Sequence[pb.CopiedBatchesResult]:
        request = pb.CopyBatchesRequest(partitions=parts, min_metadata_version=self.version)
        return (await persistently(lambda: self.stub(node_id).CopyBatches(request, timeout=TIMEOUT_S))).results

    async def copy(self, *batches: record_pb2.StoredBatch, node_id: int = 1, **fields: Any) -> pb.CopiedBatchesResult:
        """Repeated while the leader is not ready."""
        while True:
            (result,) = await self.copy_all(self.part(batches=batches, **fields), node_id=node_id)
            if not goes_by(result):
                return result
            await asyncio.sleep(0.02)

    async def offset(self, group_id: str, offset: int, *, final: bool = False, **fields: Any) -> pb.CopiedOffsetResult:
        """Repeated while the error goes by: the coordinator waits only a second for the end of another node's log."""
        request = pb.CopyOffsetsRequest(
            group_id=group_id,
            offsets=[self.part(offset=offset, **fields)],
            final=final,
            min_metadata_version=self.version,
        )
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                (result,) = (await persistently(lambda: self.stub().CopyOffsets(request, timeout=TIMEOUT_S))).results
                if not goes_by(result):
                    return result
                await asyncio.sleep(0.02)

    async def state(self, **fields: Any) -> pb.MirrorStateResult:
        request = pb.UpdateMirrorStateRequest(partitions=[self.part(**fields)], min_metadata_version=self.version)
        while True:
            (result,) = (await persistently(lambda: self.stub().UpdateMirrorState(request, timeout=TIMEOUT_S))).results
            if not goes_by(result):
                return result
            await asyncio.sleep(0.02)

    async def listed(self, **fields: Any) -> pb.ListMirrorsResponse:
        request = pb.ListMirrorsRequest(**{"topics": [self.name], "min_metadata_version": self.version, **fields})
        return await persistently(lambda: self.stub().ListMirrors(request, timeout=TIMEOUT_S))
