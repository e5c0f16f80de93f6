"""Both ends of RepairService, by which replicas read ranges of each other's logs. Loop thread only."""

from collections.abc import Callable
from typing import Any, NamedTuple

import grpc

from penstock.internal.v1 import data_pb2
from penstock.internal.v1 import repair_pb2 as pb
from penstock.internal.v1 import repair_pb2_grpc as services
from penstock.node.partitions.repair.sources import EVERYTHING, CompactionStage
from penstock.node.partitions.replicas import ReplicaLogStore
from penstock.node.partitions.replication.wire import batches_of
from penstock.node.process.threads import Work, in_thread
from penstock.storage import PartitionKey, StorageError
from penstock.storage.repair import read_range
from penstock.storage.segment_files import DENIED
from penstock.storage.writes import CopiedBatch

_FIELDS = ("base_offset", "last_offset", "leader_epoch", "append_time_ms", "batch", "timestamp_type")


class RepairService(services.RepairServiceServicer):
    """The service from which other replicas read this node's logs. `compact` asks for a log to be compacted soon."""

    def __init__(
        self,
        store: ReplicaLogStore,
        compact: Callable[[PartitionKey], None],
        awaits_seed: Callable[[PartitionKey], bool],
    ) -> None:
        self._store = store
        self._compact = compact
        self._awaits_seed = awaits_seed

    async def ReadRange(self, request: pb.ReadRangeRequest, context: Any) -> pb.ReadRangeResponse:  # noqa: N802
        """Return intact batches. They need not be committed: the caller compares their epochs with its own."""
        start, log = max(0, request.start_offset), self._store.log(PartitionKey(request.topic_id, request.partition))
        if log is None:
            return pb.ReadRangeResponse(resumes_at=EVERYTHING)
        try:
            found = await in_thread(Work.PEER_REPAIR, read_range, log, start, request.end_offset, key=log.key)
        except StorageError as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
        state = found.state
        if request.only_checks:
            return pb.ReadRangeResponse(read_end=found.end or (0 if found.damage else request.end_offset))
        if start < state.first_offset:
            return pb.ReadRangeResponse(resumes_at=state.first_offset, is_deleted=True)
        if not found.batches:
            resumes_at, what = (found.damage.end, found.damage.what) if found.damage else (EVERYTHING, "")
            return pb.ReadRangeResponse(resumes_at=resumes_at, is_denied=what == DENIED)
        if request.tombstones_below > max(start, state.cleaned_offset, state.tombstones_below):
            self._compact(log.key)
        response = pb.ReadRangeResponse(
            read_end=found.end,
            high_watermark=state.high_watermark,
            cleaned_offset=state.cleaned_offset,
            tombstones_below=state.tombstones_below,
            awaits_seed=self._awaits_seed(log.key),
        )
        for batch, undo, since_ms in found.batches:
            # All fields of the batch are sent except the fifth, its header, which the receiver reads from the payload.
            fields: dict[str, Any] = dict(zip(_FIELDS, (*batch[:4], *batch[5:]), strict=True))
            response.batches.add(batch=data_pb2.StoredBatch(**fields), undo=undo, tombstones_since_ms=since_ms)
        return response


class RemoteRange(NamedTuple):
    """What another replica has of a range. See ReadRangeResponse."""

    batches: list[CopiedBatch]
    end: int
    resumes_at: int
    high_watermark: int
    stage: CompactionStage
    why_none: str
    """Why it has no batches, if that is neither damage nor a shorter log."""
    awaits_seed: bool = False


async def read_remote(channel: grpc.aio.Channel, request: pb.ReadRangeRequest, timeout_s: float) -> RemoteRange:
    """Read a range from another node. Raises AioRpcError, InvalidBatchError."""
    response = await services.RepairServiceStub(channel).ReadRange(request, timeout=timeout_s)
    sent = [(each.batch, each.undo, each.tombstones_since_ms) for each in response.batches]
    checked, _, _ = batches_of(
        (one.base_offset, one.last_offset, one.leader_epoch, one.append_time_ms, None, one.batch, one.timestamp_type)
        for one, _, _ in sent
    )
    batches = [CopiedBatch(batch, undo, since_ms) for batch, (_, undo, since_ms) in zip(checked, sent, strict=True)]
    stage = CompactionStage(response.cleaned_offset, response.tombstones_below)
    why_none = "has deleted them already" * response.is_deleted or f"says that {DENIED}" * response.is_denied
    return RemoteRange(
        batches, response.read_end, response.resumes_at, response.high_watermark, stage, why_none, response.awaits_seed
    )
