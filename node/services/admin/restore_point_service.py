"""RestorePointService: the gRPC calls with which a backup finds one moment of the whole cluster.

The node answers for what it leads, and names its leader epochs. The backup checks afterwards that these were the
current ones (rule 107 of docs/internals/replication-rules.md).
"""

from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.transaction.commit_pause import CommitPause
from penstock.node.partitions import Partition
from penstock.node.process.clock import monotonic_ms
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.limits import MAX_LOG_END_QUERIES
from penstock.protocol.reasons import Reason
from penstock.v1 import restore_point_service_pb2 as pb
from penstock.v1.common_pb2 import ISOLATION_READ_COMMITTED
from penstock.v1.restore_point_service_pb2_grpc import RestorePointServiceServicer

MAX_OFFSETS = 200_000
"""The most offsets in one answer. More could not be listed within a pause."""


class RestorePointService(RestorePointServiceServicer):
    """The gRPC handlers for restore points."""

    def __init__(
        self, locator: PartitionLocator, reader: MetadataReader, pause: CommitPause, groups: LocalGroupCoordinators
    ) -> None:
        self._locator = locator
        self._reader = reader
        self._pause = pause
        self._groups = groups

    async def PauseCommits(self, request: pb.PauseCommitsRequest, context: Context) -> pb.PauseCommitsResponse:  # noqa: N802  gRPC's name
        """Pause commits, and answer when none is under way."""
        del request, context
        self._locator.check_serving()
        return pb.PauseCommitsResponse(pause_id=await self._pause.begin())

    async def ResumeCommits(self, request: pb.ResumeCommitsRequest, context: Context) -> pb.ResumeCommitsResponse:  # noqa: N802  gRPC's name
        """End a pause."""
        del context
        return pb.ResumeCommitsResponse(leader_epochs=self._pause.end(request.pause_id))

    async def ListTransactionalOffsets(  # noqa: N802  gRPC's name
        self, request: pb.ListTransactionalOffsetsRequest, context: Context
    ) -> pb.ListTransactionalOffsetsResponse:
        """Return the offsets that a transaction's commit may have changed."""
        del request, context
        self._locator.check_serving()
        active = [one for one in self._groups.all() if one.state is CoordinatorState.ACTIVE]
        groups = {name: offsets for one in active for name, offsets in one.transactional_offsets().items()}
        if (count := sum(map(len, groups.values()))) > MAX_OFFSETS:
            text = f"groups in transactions have {count} offsets on this node, the limit is {MAX_OFFSETS}"
            raise PenstockError(Reason.UNSUPPORTED, text)
        answer = pb.ListTransactionalOffsetsResponse(
            leader_epochs={one.partition.key.partition: one.leader_epoch for one in active}
        )
        add = answer.offsets.add
        for name, offsets in groups.items():
            for (topic_id, partition), one in offsets.items():
                add(group_id=name, topic_id=topic_id, partition=partition, offset=one.offset, metadata=one.metadata)
        return answer

    async def DescribeLogEnds(self, request: pb.DescribeLogEndsRequest, context: Context) -> pb.DescribeLogEndsResponse:  # noqa: N802  gRPC's name
        """Answer each query. A failed query does not affect the others."""
        del context
        if len(request.queries) > MAX_LOG_END_QUERIES:
            text = f"the request names {len(request.queries)} partitions, the limit is {MAX_LOG_END_QUERIES}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        return pb.DescribeLogEndsResponse(results=[self._describe(query, request) for query in request.queries])

    def _describe(self, query: pb.LogEndQuery, request: pb.DescribeLogEndsRequest) -> pb.LogEndResult:
        try:
            topic = self._locator.topic_of(query.topic_id)
            partition = self._locator.leader_of(query.topic_id, query.partition)
            result = _end_of(partition)
        except PenstockError as error:
            return pb.LogEndResult(error=to_status(error))
        result.compacted_below, result.tombstones_below = partition.compacted_below()
        if request.ends_lease:
            partition.compaction.end_safepoint(request.lease_id)
        elif request.lease_id and topic.config.compacts:
            partition.compaction.set_safepoint(request.lease_id, result.last_stable_offset, monotonic_ms())
        return result

    async def GetLatestVersion(  # noqa: N802  gRPC's name
        self, request: pb.GetLatestVersionRequest, context: Context
    ) -> pb.GetLatestVersionResponse:
        """Return a metadata version that a controller has confirmed after the call began."""
        del request
        await self._reader.at_least(0, context)
        return pb.GetLatestVersionResponse(metadata_version=(await self._reader.latest(context)).version)


def _end_of(partition: Partition) -> pb.LogEndResult:
    """Describe a log at this instant. Raises LEADER_NOT_AVAILABLE until a new leader knows its end."""
    stable, end = partition.latest(None, ISOLATION_READ_COMMITTED).offset, partition.high_watermark
    return pb.LogEndResult(
        leader_epoch=partition.leader_epoch,
        log_start_offset=partition.log_start_offset,
        last_stable_offset=stable,
        high_watermark=end,
        last_epoch=partition.shell.leading().log.epochs.epoch_below(end) if end > partition.local_start else None,
        undecided=partition.undecided_transactions(),
    )
