"""The reads of consumers at a follower (rules 84 to 89).

A follower serves only what is certainly committed. In every other case it raises NOT_LEADER, so that the leader alone
judges a consumer's position. Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

from penstock.node.partitions.replication.follower import FollowerCore
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.requests import PartitionReadRequest
from penstock.node.partitions.transactions import visible
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import DamagedBlockError, LogBatch, StorageError
from penstock.v1.common_pb2 import ISOLATION_READ_COMMITTED


class FollowerReader:
    """The part of a partition that serves consumers while the replica follows."""

    def __init__(self, shell: ReplicaShell) -> None:
        self._shell = shell

    def readable_end(self, request: PartitionReadRequest) -> int:
        """Return the offset at which a read must end. Raises NOT_LEADER if only the leader may answer it."""
        follower = self._serving()
        readable = follower.readable()
        if readable is None or not follower.has_position(
            request.offset, request.leader_epoch, request.last_fetched_epoch
        ):
            raise self._refusal()
        is_committed = request.isolation == ISOLATION_READ_COMMITTED
        return readable.last_stable_offset if is_committed else readable.high_watermark

    async def read(self, request: PartitionReadRequest) -> list[LogBatch]:
        """Do the same as `Partition.read`, but raise only NOT_LEADER."""
        end, follower = self.readable_end(request), self._serving()
        session = follower.session
        self._shell.note_reader()
        if request.offset >= end:
            return []
        try:
            batches, aborted = await self._shell.read_decided(request.offset, end, request.max_bytes)
        except DamagedBlockError as error:
            self._shell.note_damage(error)
            raise self._refusal() from None
        except StorageError:  # the batches were deleted during the read
            raise self._refusal() from None
        if self._serving().session != session:  # rule 87: the log may have been truncated during the read
            raise self._refusal()
        return visible(batches, aborted if request.isolation == ISOLATION_READ_COMMITTED else frozenset())

    def _serving(self) -> FollowerCore:
        """Return the follower's core if the replica follows and is in the ISR (rule 89). Raises NOT_LEADER."""
        core = self._shell.core
        if core is None or core.follower is None or core.view is None or core.node_id not in core.view.isr:
            raise self._refusal()
        return core.follower

    def _refusal(self) -> PenstockError:
        return PenstockError(Reason.NOT_LEADER, f"only the leader of partition {self._shell.name} can serve this read")
