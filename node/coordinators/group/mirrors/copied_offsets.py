"""Commits the group offsets that a mirror has copied from another cluster (rules 65, 66 of replication-rules.md).

They are handled like commits without a member. Whether one may replace a stored offset is decided when its batch is
built, and therefore in log order. Each carries the topic's token, which fences an outdated mirror. An offset is "final"
if it was copied when the group moved to this cluster. Loop thread only.
"""

from collections.abc import Callable, Mapping, Sequence

from penstock.internal.v1 import offsets_pb2
from penstock.node.coordinators.group.offsets.commit_validation import in_transaction, partition_error
from penstock.node.coordinators.group.offsets.committer import PendingOffsetCommit, Settled
from penstock.node.coordinators.group.offsets.offsets_log import OffsetsBatchBuilder
from penstock.node.coordinators.group.offsets.records import OffsetCommitRecord, OffsetCommitValue, OffsetsRecord
from penstock.node.coordinators.group.offsets.usage import with_first_copy
from penstock.node.coordinators.internal_log.log import CoordinatorLogWrite
from penstock.node.process.clock import wall_ms
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.mirrors import check_token
from penstock.v1 import group_service_pb2 as group_pb
from penstock.v1 import mirror_service_pb2 as pb

CLIENT_ID = "penstock-mirror"
"""The client id under which the group's history shows a copied offset."""


def may_replace(present: OffsetCommitValue | None, copied: OffsetCommitValue) -> bool:
    """Return whether a copied offset may replace the present one (rule 66)."""
    if present is None or present.origin == offsets_pb2.COMMIT_ORIGIN_COPIED:
        return True
    return present.origin == copied.origin == offsets_pb2.COMMIT_ORIGIN_FINAL


def token_error(offset: pb.CopiedOffset, topics: Mapping[bytes, TopicInfo]) -> PenstockError | None:
    """Return why the mirror may not write to this partition, or None (rule 63)."""
    if (error := partition_error(offset.topic_id, offset.partition, topics)) is not None:
        return error
    try:
        check_token(topics[offset.topic_id], offset.token)
    except PenstockError as fenced:
        return fenced
    return None


def as_commit(request: pb.CopyOffsetsRequest) -> group_pb.CommitOffsetsRequest:
    """Return the offsets as a commit without a member, and without leader epochs (rule 65)."""
    offsets = [
        group_pb.OffsetCommit(topic_id=one.topic_id, partition=one.partition, offset=one.offset, metadata=one.metadata)
        for one in request.offsets
    ]
    return group_pb.CommitOffsetsRequest(group_id=request.group_id, offsets=offsets)


class PendingOffsetCopy(PendingOffsetCommit):
    """One CopyOffsets request. Offsets with an invalid token are refused from the start."""

    needs_end = True

    def __init__(self, request: pb.CopyOffsetsRequest, image: Callable[[], MetadataImage], on_settled: Settled) -> None:
        self.request = as_commit(request)
        super().__init__(self.request, CLIENT_ID, wall_ms(), on_settled)
        origin = offsets_pb2.COMMIT_ORIGIN_FINAL if request.final else offsets_pb2.COMMIT_ORIGIN_COPIED
        self.commits = [commit._replace(origin=origin) for commit in self.commits]
        self.carry(request.single_run)
        self.may_delete = True
        self.kept: dict[int, int | None] = {}
        """The indexes of the offsets that replace nothing, each with the present offset if that is final."""
        self._offsets = request.offsets
        self._image = image
        self.refuse(self.token_errors(self.unsettled()), in_flight=False)

    def token_errors(self, indexes: Sequence[int]) -> dict[int, PenstockError]:
        """Return errors for those of these offsets whose token is no longer valid."""
        topics = self._image().topics
        return {index: error for index in indexes if (error := token_error(self._offsets[index], topics)) is not None}

    def part(self, indexes: Sequence[int]) -> CoordinatorLogWrite[OffsetsRecord]:
        """Return the write of these offsets."""
        return CopiedOffsetsWrite(self, indexes)

    def response(self, results: Sequence[group_pb.OffsetCommitResult]) -> pb.CopyOffsetsResponse:
        """Return the answer for the results of the commit."""
        return pb.CopyOffsetsResponse(
            results=[
                pb.CopiedOffsetResult(error=result.error)
                if result.HasField("error")
                else pb.CopiedOffsetResult(kept=index in self.kept, final_offset=self.kept.get(index))
                for index, result in enumerate(results)
            ]
        )


class CopiedOffsetsWrite:
    """Some of a request's offsets, written in one batch."""

    starts_batch = False

    def __init__(self, call: PendingOffsetCopy, indexes: Sequence[int]) -> None:
        self._call = call
        self._indexes = indexes
        self._refused: dict[int, PenstockError] = {}

    def build(self, offsets: OffsetsBatchBuilder) -> Sequence[OffsetsRecord]:
        """Return the records of the offsets that may replace what is committed by then."""
        call, records = self._call, []
        self._refused = call.token_errors(self._indexes)
        staged = offsets.staged_partitions(call.group_id)
        for index in self._indexes:
            partition, commit = call.partitions[index], call.commits[index]
            if index in self._refused:
                continue
            stored = offsets.committed(call.group_id, partition)
            if stored is not None and not may_replace(stored, commit):
                call.kept[index] = stored.offset if stored.origin == offsets_pb2.COMMIT_ORIGIN_FINAL else None
            elif partition in staged:
                self._refused[index] = in_transaction(call.group_id)
            else:
                value = with_first_copy(commit, stored) if commit.offset >= 0 else None
                records.append(OffsetCommitRecord(call.group_id, partition, value))
        return records

    def on_result(self, error: PenstockError | None) -> bool:
        """Report the result to the request. A failed write is not retried here; the mirror repeats it."""
        self._call.refuse(self._refused, in_flight=True)
        self._call.settle([index for index in self._indexes if index not in self._refused], error)
        return False
