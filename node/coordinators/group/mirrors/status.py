"""Computes the status and lag of a topic that is mirrored from another cluster, from the reports of its mirror. Pure.

ListMirrors, metrics, health and the console all show what `mirror_status` returns.
"""

from collections.abc import Mapping, Sequence

from penstock.node.coordinators.group.offsets.mirror_state import NO_STATE, MirrorReport, MirrorState, state_message
from penstock.raft.metadata.image import TopicInfo
from penstock.raft.metadata.mirrors import mirror_of
from penstock.v1 import mirror_service_pb2 as pb

OVERDUE_MS = 15_000
OVERDUE_INTERVALS = 3
"""A report is overdue when it is older than both OVERDUE_MS and this many report intervals."""
INCOMPLETE_MS = 60_000
"""A copy is incomplete when its lag exceeds both this and OVERDUE_INTERVALS report intervals."""
_LARGEST = 2**63 - 1
"""The largest signed 64-bit integer, at which the reported lags are capped."""


def mirror_status(
    topic: TopicInfo,
    states: Mapping[int, MirrorState],
    now_ms: int,
    *,
    with_partitions: bool = False,
    with_access_details: bool = False,
) -> pb.MirroredTopic:
    """Describe a mirrored topic. `states`: by the index of the partition. `now_ms`: wall time."""
    origin = mirror_of(topic).origin
    partition_states = [states.get(index, NO_STATE) for index in range(len(topic.partitions))]
    reports = [state.report for state in partition_states if state.report is not None]
    stopped = [report for report in reports if report.stop_cause]
    problems = (*(one.problem for one in (*stopped, *reports)), *(one.left_out for one in reports))
    lacks_reports = len(reports) < len(partition_states)
    return pb.MirroredTopic(
        topic_id=topic.topic_id,
        name=topic.name,
        source_cluster=origin.cluster_id,
        source_topic=origin.topic,
        status=_status(topic, reports, now_ms),
        behind_records=min(_LARGEST, sum(map(behind_records, reports))),
        behind_ms=min(_LARGEST, max((behind_ms(report, now_ms) for report in reports), default=0)),
        partition_count=len(partition_states),
        stopped_partitions=len(stopped),
        problem=next(filter(None, problems), "") or next(filter(None, map(_lateness, reports)), ""),
        partitions=[_partition(state, now_ms) for state in partition_states] if with_partitions else (),
        access=_access(states.get(0, NO_STATE).report, now_ms, with_details=with_access_details),
        is_behind_records_unknown=lacks_reports or any(is_overdue(report, now_ms) for report in reports),
        is_behind_ms_unknown=lacks_reports,
    )


def _partition(state: MirrorState, now_ms: int) -> pb.MirrorPartitionState:
    """Return a partition's state with its lag, and without the comparison, which names users."""
    message = state_message(state._replace(report=state.report and state.report._replace(access=None)), now_ms)
    if (report := state.report) is not None:
        records = None if is_overdue(report, now_ms) else behind_records(report)
        lag_ms = min(_LARGEST, behind_ms(report, now_ms))
        message.lag.CopyFrom(pb.MirrorPartitionLag(records=records, ms=lag_ms, is_late=bool(_lateness(report))))
    return message


def _access(report: MirrorReport | None, now_ms: int, *, with_details: bool) -> pb.AccessComparison | None:
    if report is None or (reported := report.access) is None:
        return None
    return pb.AccessComparison(
        verdict=reported.verdict,
        age_ms=min(_LARGEST, reported.age_ms + report.age_ms(now_ms)),
        user_count=reported.user_count,
        users=reported.users if with_details else (),
        notes=reported.notes if with_details else (),
    )


def with_full_store(described: pb.MirroredTopic, topic: TopicInfo, node_id: int) -> pb.MirroredTopic:
    """Correct the status of a topic whose mirror runs, but whose reports a node's full store does not take."""
    remedy = (
        "Check that this cluster's backup service runs, and that the topic has a local retention; else add space"
        if topic.config.is_tiered
        else "Add space, delete topics here, or let tiered copies leave the disks"
    )
    described.status = pb.MIRROR_STATUS_INCOMPLETE
    described.problem = (
        f"the mirror runs, but cannot store its progress: the store of broker {node_id} is full. {remedy}"
    )
    return described


def _status(topic: TopicInfo, reports: Sequence[MirrorReport], now_ms: int) -> pb.MirrorStatus.ValueType:
    if mirror_of(topic).is_closing:
        return pb.MIRROR_STATUS_PROMOTING
    if any(report.stop_cause for report in reports):
        return pb.MIRROR_STATUS_STOPPED
    if len(reports) < len(topic.partitions) or any(is_overdue(report, now_ms) for report in reports):
        return pb.MIRROR_STATUS_NOT_RUNNING
    if any(report.left_out or _lateness(report) for report in reports):
        return pb.MIRROR_STATUS_INCOMPLETE
    if all(report.has_caught_up for report in reports):
        return pb.MIRROR_STATUS_FOLLOWING
    return pb.MIRROR_STATUS_FIRST_COPY


def _lateness(report: MirrorReport) -> str:
    """Say what lags too far, or return "". The initial copy takes time, so it counts only while it has a problem."""
    limit_ms = max(INCOMPLETE_MS, OVERDUE_INTERVALS * report.interval_ms)
    if not (report.has_caught_up or report.problem):
        return ""
    if report.behind_ms > limit_ms:
        return "it is more than a minute behind"
    is_late = (report.offsets_behind_ms or 0) > limit_ms
    return "the offsets of its groups and queues are more than a minute behind" if is_late else ""


def is_overdue(report: MirrorReport, now_ms: int) -> bool:
    """Return whether a running mirror would have reported again by now."""
    return report.age_ms(now_ms) > max(OVERDUE_MS, OVERDUE_INTERVALS * report.interval_ms)


def behind_records(report: MirrorReport) -> int:
    """Return the number of offsets that the source had, and that are not here."""
    return max(0, report.source_end_offset - max(report.end_offset, report.source_start_offset))


def behind_ms(report: MirrorReport, now_ms: int) -> int:
    """Return the reported lag plus the age of the report, since nothing is known to be copied after it."""
    return report.behind_ms + report.age_ms(now_ms)
