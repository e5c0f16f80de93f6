"""What a replica shows of its partition: its state, its records, and lookups of offsets.

Runs in the loop thread only.
"""

import asyncio
from collections.abc import Callable
from functools import partial

from penstock.node.partitions.participant import Participant
from penstock.node.partitions.replication.events import NO_EPOCH, NO_LEADER
from penstock.node.partitions.replication.ports import ReplicaDependencies
from penstock.node.partitions.replication.replica import Role
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.requests import FoundOffset, ReadRequest
from penstock.node.partitions.visibility import has_transactions, visible
from penstock.node.process.counters import Traffic
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import LogBatch, LogDroppedError, OffsetBelowStartError, PartitionKey
from penstock.v1 import common_pb2


class ReadablePartition:
    """The part of a partition that changes nothing. Raises PenstockError; the API adds details to NOT_LEADER."""

    shell: ReplicaShell
    """The replica itself. Used by Replicas and the streams, not by the API."""
    traffic: Traffic
    """Counts what is written and read here, together with the topic's other partitions."""
    _participant: Participant
    """Of the present leadership. Without one it knows of no transactions."""

    def __init__(self, key: PartitionKey, dependencies: ReplicaDependencies[ReplicaShell]) -> None:
        self.key = key
        self.topic_name = ""
        """Taken from the metadata, for messages."""
        self._dependencies = dependencies
        self._watchers: dict[object, Callable[[], None]] = {}

    # ---- state

    @property
    def name(self) -> str:
        """How messages name the partition: its number and its topic's name."""
        return f"{self.key.partition} of {self.topic_name!r}"

    @property
    def role(self) -> Role:
        """The current role of this replica."""
        core = self.shell.core
        return Role.IDLE if core is None else core.role

    @property
    def is_leader(self) -> bool:
        """Whether this node leads the partition."""
        core = self.shell.core
        return core is not None and core.role is Role.LEADING

    @property
    def leader(self) -> int:
        """The leader according to the metadata that this replica acts on, or -1."""
        view = None if self.shell.core is None else self.shell.core.view
        return NO_LEADER if view is None else view.leader

    @property
    def leader_epoch(self) -> int:
        """The leader epoch of that metadata, or -1."""
        view = None if self.shell.core is None else self.shell.core.view
        return NO_EPOCH if view is None else view.leader_epoch

    @property
    def high_watermark(self) -> int:
        """Records below this offset are committed."""
        return 0 if self.shell.core is None else self.shell.core.log.high_watermark

    @property
    def last_stable_offset(self) -> int:
        """First offset of an undecided transaction, or else the high watermark (rule 38). Known to the leader only."""
        return max(self._participant.last_stable_offset, self.log_start_offset)

    @property
    def log_start_offset(self) -> int:
        """First offset that is kept."""
        return 0 if self.shell.core is None else self.shell.core.log.log_start_offset

    @property
    def log_end_offset(self) -> int:
        """Offset that the next record will get."""
        return 0 if self.shell.core is None else self.shell.core.log.log_end_offset

    @property
    def passed_offset(self) -> int:
        """Every replica, in sync or not, has the records below this offset, as far as this node knows (rule 19)."""
        return 0 if self.shell.core is None else self.shell.core.passed_offset

    def begin_removal(self, tombstones_below: int) -> bool:
        """See ReplicaCore.begin_removal."""
        return self.shell.core is not None and self.shell.core.begin_removal(tombstones_below)

    def end_removal(self) -> None:
        """See ReplicaCore.end_removal."""
        if self.shell.core is not None:
            self.shell.core.end_removal()

    def on_progress(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call `callback` on the loop whenever HW, log start or role changes. Returns a function that ends this."""
        token = object()
        self._watchers[token] = callback
        return partial(self._forget_watcher, token)

    def _forget_watcher(self, token: object) -> None:
        self._watchers.pop(token, None)

    def _tell(self) -> None:
        for callback in list(self._watchers.values()):
            callback()

    # ---- reads

    async def read(self, request: ReadRequest) -> list[LogBatch]:
        """Return committed batches, from the one that contains `offset` on. []: there are none yet.

        Batches that the reader does not get are empty (see `visibility`). Recent batches come from the tail cache,
        older ones are read from the store in a thread. Raises OFFSET_BELOW_START, OFFSET_ABOVE_END, DIVERGED,
        NOT_LEADER, STALE_LEADER_EPOCH.
        """
        end = self._readable_end(request)
        if end is None:
            return []
        hot = self.shell.tail.read(request.offset, end, request.max_bytes)
        if hot is not None:
            if not has_transactions(hot):
                return list(hot)
            recent = self._participant.aborts.among(hot) if is_committed(request.isolation) else frozenset()
            if recent is not None:
                return visible(hot, recent)
        try:
            found, aborted = await self.shell.read_decided(request.offset, end, request.max_bytes)
            if not has_transactions(found):
                return found
            return visible(found, aborted if is_committed(request.isolation) else frozenset())
        except OffsetBelowStartError:  # the records were removed during the read
            raise self._below_start(request.offset) from None
        except LogDroppedError:
            raise PenstockError(Reason.NOT_LEADER, f"partition {self.name} was removed from this node") from None

    def _readable_end(self, request: ReadRequest) -> int | None:
        """Return the offset at which this read must end. None: there is nothing to read yet."""
        if request.leader_epoch is not None and self.is_leader and request.leader_epoch > self.leader_epoch:
            return None  # rule 3: an unknown newer epoch waits until the metadata arrives
        self._check_leading(request.leader_epoch)
        log = self.shell.leading().log
        if request.last_fetched_epoch is not None:
            self._check_divergence(request.offset, request.last_fetched_epoch)
        if request.offset < log.log_start_offset:  # rule 23: below and above are different errors
            raise self._below_start(request.offset)
        if request.offset > log.log_end_offset:
            text = f"partition {self.name}: offset {request.offset} is above the log end {log.log_end_offset}"
            raise PenstockError(Reason.OFFSET_ABOVE_END, text, {"log_end_offset": str(log.log_end_offset)})
        end = log.high_watermark
        if is_committed(request.isolation):
            end = self.last_stable_offset if self._knows_end() else log.log_start_offset
        return end if request.offset < end else None  # rule 12: reads between this and the log end wait

    def _below_start(self, offset: int) -> PenstockError:
        text = f"partition {self.name}: offset {offset} is below the log start {self.log_start_offset}"
        return PenstockError(Reason.OFFSET_BELOW_START, text, {"log_start_offset": str(self.log_start_offset)})

    def _check_divergence(self, offset: int, last_epoch: int) -> None:
        """Check that the record which the consumer read last is in this log (rule 3, KIP-320)."""
        found = self.shell.leading().log.epochs.end_of(last_epoch)
        if found is None or (found.leader_epoch == last_epoch and offset <= found.end_offset):
            return
        end = min(offset, found.end_offset)
        text = (
            f"partition {self.name}: the log diverges at offset {end} from what was read in leader epoch {last_epoch}"
        )
        metadata = {"end_offset": str(end), "leader_epoch": str(found.leader_epoch)}
        raise PenstockError(Reason.DIVERGED, text, metadata)

    def earliest(self, leader_epoch: int | None) -> FoundOffset:
        """Return the log start."""
        self._check_leading(leader_epoch)
        return FoundOffset(self.log_start_offset, None, self.leader_epoch)

    def latest(self, leader_epoch: int | None, isolation: int) -> FoundOffset:
        """Return the log end for consumers.

        Raises LEADER_NOT_AVAILABLE while it is not known. Wait for `on_progress` and ask again.
        """
        self._check_leading(leader_epoch)
        if not self._knows_end():
            text = f"partition {self.name}: its new leader does not know yet how much is committed"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
        end = self.last_stable_offset if is_committed(isolation) else self.high_watermark
        return FoundOffset(end, None, self.leader_epoch)

    def _knows_end(self) -> bool:
        """Rule 12. Before that the last stable offset is not known either."""
        leader = self.shell.leading().leader
        return leader is not None and leader.end_is_known

    async def find_timestamp(self, timestamp_ms: int, leader_epoch: int | None, isolation: int) -> FoundOffset:
        """Return the first record at or after a time. If there is none, return the same as `latest`."""
        latest = self.latest(leader_epoch, isolation)
        log = self.shell.log
        if log is None:
            return latest
        search = partial(log.find_timestamp, timestamp_ms, latest.offset, committed=is_committed(isolation))
        found = await asyncio.to_thread(search)
        return latest if found is None else FoundOffset(found[0], found[1], latest.leader_epoch)

    async def find_offset(self, offset: int, leader_epoch: int | None, isolation: int) -> FoundOffset:
        """Return the first record at or after an offset, with its time. If there is none, return the same as `latest`.

        Raises OFFSET_ABOVE_END.
        """
        latest = self.latest(leader_epoch, isolation)
        if offset < 0:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"partition {self.name}: offset {offset} is negative")
        mark = self.high_watermark
        if offset > mark:
            text = f"partition {self.name}: offset {offset} is above the end {mark}"
            raise PenstockError(Reason.OFFSET_ABOVE_END, text, {"high_watermark": str(mark)})
        log = self.shell.log
        if log is None or offset >= latest.offset:  # above it: what stands there is not decided yet
            return latest._replace(offset=max(offset, latest.offset))
        search = partial(log.find_offset, offset, latest.offset, committed=is_committed(isolation))
        found = await asyncio.to_thread(search)
        return latest if found is None else FoundOffset(found[0], found[1], latest.leader_epoch)

    # ---- checks

    def _check_leading(self, leader_epoch: int | None) -> None:
        core = self.shell.core
        if core is None or core.role is not Role.LEADING or core.view is None:
            raise PenstockError(Reason.NOT_LEADER, f"this node does not lead partition {self.name}")
        known = core.view.leader_epoch
        if leader_epoch is None or leader_epoch == known:
            return
        if leader_epoch < known:  # rule 3: stale is fenced
            text = f"partition {self.name} is in leader epoch {known}, but the request names epoch {leader_epoch}"
            raise PenstockError(Reason.STALE_LEADER_EPOCH, text, {"leader_epoch": str(known)})
        text = f"this node does not know leader epoch {leader_epoch} of partition {self.name} yet"
        raise PenstockError(Reason.NOT_LEADER, text)


def is_committed(isolation: int) -> bool:
    """Whether a reader gets only records of committed transactions."""
    return isolation == common_pb2.ISOLATION_READ_COMMITTED
