"""The state that __offsets keeps for a partition mirrored from another cluster: merging and encoding. Pure."""

from copy import deepcopy
from typing import NamedTuple

from penstock.internal.v1 import offsets_pb2
from penstock.raft.metadata.image import GroupPartition
from penstock.v1 import mirror_service_pb2 as pb


class MirrorReport(NamedTuple):
    """A mirror's progress report (v1.MirrorProgress), and when it arrived by the coordinator's wall clock."""

    arrived_ms: int
    end_offset: int = 0
    source_start_offset: int = 0
    source_end_offset: int = 0
    behind_ms: int = 0
    has_caught_up: bool = False
    interval_ms: int = 0
    stop_cause: pb.MirrorStopCause.ValueType = pb.MIRROR_STOP_CAUSE_UNSPECIFIED
    problem: str = ""
    left_out: str = ""
    offsets_behind_ms: int | None = None
    offsets_have_caught_up: bool = False
    access: pb.AccessComparison | None = None
    """It is never changed."""

    def age_ms(self, now_ms: int) -> int:
        """Return the time since it arrived. A former coordinator's clock may have been ahead."""
        return max(0, now_ms - self.arrived_ms)


_REPORTED = MirrorReport._fields[1:]
"""The fields that the mirror reports: all except `arrived_ms`."""


class MirrorState(NamedTuple):
    """The stored state of one mirrored partition. v1.MirrorPartitionState explains the fields."""

    source_epoch: int | None = None
    may_lack_tombstones: bool = False
    skipped_below: int = 0
    report: MirrorReport | None = None


NO_STATE = MirrorState()


class MirrorStateRecord(NamedTuple):
    """The state of a mirrored partition. A `state` of None deletes it."""

    partition: GroupPartition
    state: MirrorState | None


def merged(stored: MirrorState, update: MirrorState) -> MirrorState:
    """Return the state after an update. Only the report can regress, so a late or repeated update does no harm."""
    epochs = [epoch for epoch in (stored.source_epoch, update.source_epoch) if epoch is not None]
    return MirrorState(
        max(epochs, default=None),
        stored.may_lack_tombstones or update.may_lack_tombstones,
        max(stored.skipped_below, update.skipped_below),
        update.report or stored.report,
    )


def state_of(message: pb.MirrorPartitionState, arrived_ms: int) -> MirrorState:
    """Read a state whose progress, if it has one, arrived at this time."""
    report = None
    if message.HasField("progress"):
        progress = message.progress
        report = MirrorReport(arrived_ms, *[getattr(progress, name) for name in _REPORTED])
        if not progress.HasField("offsets_behind_ms"):
            report = report._replace(offsets_behind_ms=None)
        # A part of a message would keep the whole request in memory, so it is copied.
        report = report._replace(access=deepcopy(progress.access) if progress.HasField("access") else None)
    epoch = message.source_epoch if message.HasField("source_epoch") else None
    return MirrorState(epoch, message.may_lack_tombstones, message.skipped_below, report)


def state_message(state: MirrorState, now_ms: int) -> pb.MirrorPartitionState:
    """Return a state as the API shows it at this time."""
    report, progress = state.report, None
    if report is not None:
        reported = {name: getattr(report, name) for name in _REPORTED}
        progress = pb.MirrorProgress(**reported, age_ms=report.age_ms(now_ms))
    return pb.MirrorPartitionState(
        source_epoch=state.source_epoch,
        may_lack_tombstones=state.may_lack_tombstones,
        skipped_below=state.skipped_below,
        progress=progress,
    )


def encode_mirror_state(record: MirrorStateRecord) -> tuple[bytes, bytes | None]:
    """Return key and value."""
    (topic_id, index), state = record
    key = offsets_pb2.OffsetsKey(mirror=offsets_pb2.MirrorKey(topic_id=topic_id, partition=index))
    if state is None:
        return key.SerializeToString(deterministic=True), None
    arrived_ms = 0 if state.report is None else state.report.arrived_ms
    value = offsets_pb2.MirrorValue(state=state_message(state, arrived_ms), reported_ms=arrived_ms)
    return key.SerializeToString(deterministic=True), value.SerializeToString()


def read_mirror_state(partition: GroupPartition, value: bytes | None) -> MirrorStateRecord:
    """Return the record. Raises DecodeError."""
    if value is None:
        return MirrorStateRecord(partition, None)
    message = offsets_pb2.MirrorValue.FromString(value)
    return MirrorStateRecord(partition, state_of(message.state, message.reported_ms))
