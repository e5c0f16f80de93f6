"""The part of `Admin` for consumer groups and their offsets: its types, and its requests, which any broker answers."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple

from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.client.checks import MAX_OFFSET, commit_point
from penstock.client.consumer import seen_notes
from penstock.client.consumer.finished import without_note
from penstock.client.consumer.group.options import ASSIGNORS
from penstock.client.errors import InvalidRequestError, error_of
from penstock.client.places import Place, named
from penstock.client.records import BeforeEnd, CommitPoint, CommittedOffset, Timestamp, TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.group_lag import GroupLag as GroupLag
from penstock.protocol.group_lag import partition_end, partition_lag
from penstock.protocol.reasons import Reason
from penstock.v1 import common_pb2
from penstock.v1 import group_service_pb2 as pb

# ---- What `Admin` returns about consumer groups. Immutable.

type GroupState = Literal["empty", "rebalancing", "stable"]
"""The group has no members; members still have to give up or get partitions; or the assignment is complete."""
type AssignorName = Literal["sticky", "range", "roundrobin"]


class Shift(NamedTuple):
    """A position relative to the committed offset: `offsets` forward, or back if negative. Clamped to the log."""

    offsets: int


type ResetPoint = int | Literal["earliest", "latest"] | Timestamp | BeforeEnd | Shift | str
"""A new position for a group: an offset, an end of the log, the first record at or after a time, or a Shift. Or the
text of a position, like "latest-100", "-2h" or "2026-01-31"."""


@dataclass(frozen=True, slots=True)
class GroupSummary:
    """A group in a list."""

    group_id: str
    state: GroupState | str
    generation: int
    assignor: AssignorName | str | None
    """None if no member has chosen an assignor."""
    members: int
    coordinator: int | None
    """The coordinator's node id, or None if the group has no coordinator now."""


@dataclass(frozen=True, slots=True)
class MemberPartitionDescription:
    """A partition that a member owns or will get."""

    topic_id: bytes
    topic: str
    partition: int
    owned: bool
    """False until the former owner has given the partition up."""
    revoked: bool
    """The member owns the partition and has to give it up."""


@dataclass(frozen=True, slots=True)
class MemberDescription:
    """A member of a group."""

    member_id: str
    instance_id: str | None
    """Set for a static member."""
    client_id: str
    host: str
    topics: tuple[str, ...]
    """Topics that the member subscribes to by name."""
    pattern: str | None
    """The pattern by which the member subscribes to further topics."""
    joined_ms: int
    partitions: tuple[MemberPartitionDescription, ...]
    """Sorted by topic and partition."""
    session_timeout_ms: int
    rebalance_timeout_ms: int
    max_poll_interval_ms: int | None
    """None means no limit."""
    assignor: AssignorName | str | None
    """The assignor that the member prefers, or None if it has no preference."""


@dataclass(frozen=True, slots=True)
class GroupPartitionDescription:
    """A partition of a topic that the group reads."""

    topic_id: bytes
    topic: str
    partition: int
    member_id: str | None
    """The member that owns the partition, or None if it has no owner now."""
    committed: CommittedOffset | None
    log_start_offset: int | None
    log_end_offset: int | None
    """The end that `Admin.list_offsets` gives, or the committed offset if that is higher.

    This and the following fields are None if the lag was not requested, or on an `error`.
    """
    lag: int | None
    """The offsets from the next record to read up to the first open transaction, or else the end of the log. Also None
    if no offset is committed."""
    lag_time_ms: int | None
    """The age of the next record to read, also if it is held back. 0 if there is none."""
    error: PenstockError | None = None
    """Why the offsets of the log are unknown."""
    held_back: int = 0
    """The unread offsets from the first record of an open transaction on. They become lag when it ends."""


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """A group with its members and partitions."""

    group_id: str
    state: GroupState | str
    generation: int
    assignor: AssignorName | str | None
    coordinator: int | None
    members: tuple[MemberDescription, ...]
    """Sorted by member_id."""
    partitions: tuple[GroupPartitionDescription, ...]
    """The partitions that are assigned or have a committed offset, sorted by topic and partition. With the lag, also
    the other partitions of their topics, unless they are known to be empty."""
    last_rebalance_cause: str
    last_rebalance_ms: int | None
    """None if there was no rebalance."""

    @property
    def lag(self) -> GroupLag:
        """The lag of all partitions together."""
        return GroupLag.of(self.partitions)


@dataclass(frozen=True, slots=True)
class OffsetsCommitted:
    """A commit of one partition, in a group's history."""

    time_ms: int
    topic_id: bytes
    topic: str | None
    """None if the topic was deleted."""
    partition: int
    offset: int
    metadata: str
    member_id: str | None
    """None if the commit did not come from a member."""
    client_id: str
    generation: int
    removed: bool
    """The offset was deleted: it expired, or its group or topic was deleted."""


@dataclass(frozen=True, slots=True)
class MemberShare:
    """How many partitions a rebalance assigned to a member."""

    member_id: str
    client_id: str
    partitions: int


@dataclass(frozen=True, slots=True)
class GroupRebalanced:
    """A rebalance in a group's history."""

    time_ms: int
    generation: int
    cause: str
    members: tuple[MemberShare, ...]


GroupEvent = OffsetsCommitted | GroupRebalanced


@dataclass(frozen=True, slots=True)
class OffsetReset:
    """The result of `Admin.reset_offsets` for a partition."""

    topic_id: bytes
    topic: str
    partition: int
    previous_offset: int | None
    """None if no offset was committed."""
    offset: int | None
    """The new committed offset. None if it was not changed because of `error`."""
    error: PenstockError | None = None
    previous_commit_time_ms: int = field(default=0, compare=False, repr=False)
    """When `previous_offset` was committed. By this, `Admin.apply_resets` notices a commit since the preview."""


@dataclass(frozen=True, slots=True)
class AlteredOffset:
    """The result of `Admin.alter_offsets` for a partition."""

    topic: str
    partition: int
    offset: int
    error: PenstockError | None = None
    """Why the offset was not committed. With an unknown outcome, it may have been committed."""


# ---- Turns the messages about consumer groups into descriptions.

STATES = {
    "empty": pb.GROUP_STATE_EMPTY,
    "rebalancing": pb.GROUP_STATE_REBALANCING,
    "stable": pb.GROUP_STATE_STABLE,
}
_STATE_NAMES = {int(number): name for name, number in STATES.items()}
_ASSIGNOR_NAMES = {int(number): name for name, number in ASSIGNORS.items()}


def set_point(request: pb.ResetOffsetsRequest, to: int | Literal["earliest", "latest"] | Timestamp | Shift) -> None:
    """Set the new position in the request."""
    if isinstance(to, Timestamp):
        request.timestamp_ms = to.ms
    elif isinstance(to, Shift):
        request.shift = to.offsets
    elif to == "earliest":
        request.earliest.SetInParent()
    elif to == "latest":
        request.latest.SetInParent()
    else:
        request.offset = to


def summary_of(group: pb.GroupSummary) -> GroupSummary:
    """Make the summary of a group."""
    return GroupSummary(
        group_id=group.group_id,
        state=_STATE_NAMES.get(group.state, str(group.state)),
        generation=group.generation,
        assignor=_assignor(group.assignor),
        members=group.members,
        coordinator=group.coordinator if group.HasField("coordinator") else None,
    )


def description_of(answer: pb.DescribeGroupResponse) -> GroupDescription:
    """Make the description of a group, with its members and partitions."""
    group = summary_of(answer.group)
    return GroupDescription(
        group_id=group.group_id,
        state=group.state,
        generation=group.generation,
        assignor=group.assignor,
        coordinator=group.coordinator,
        members=tuple(map(_member, answer.members)),
        partitions=tuple(map(_partition, answer.partitions)),
        last_rebalance_cause=answer.last_rebalance_cause,
        last_rebalance_ms=answer.last_rebalance_ms or None,
    )


def committed_of(committed: pb.CommittedOffset) -> CommittedOffset:
    """Make a committed offset for the program, which may then count on all records from there on."""
    seen_notes.see(committed.metadata)
    return CommittedOffset(
        committed.offset,
        committed.leader_epoch if committed.HasField("leader_epoch") else None,
        committed.metadata,
        committed.commit_time_ms,
        committed.member_id,
        committed.generation,
    )


def event_of(event: pb.GroupEvent) -> GroupEvent | None:
    """Make an event of a group's history. Return None if this version does not know its kind."""
    kind = event.WhichOneof("event")
    if kind == "committed":
        return _commit(event.time_ms, event.committed)
    if kind == "rebalanced":
        rebalanced = event.rebalanced
        members = tuple(MemberShare(one.member_id, one.client_id, one.partitions) for one in rebalanced.members)
        return GroupRebalanced(event.time_ms, rebalanced.generation, rebalanced.cause, members)
    return None


def reset_of(reset: pb.OffsetReset) -> OffsetReset:
    """Make the result for a partition."""
    error = error_of(reset.error) if reset.HasField("error") else None
    return OffsetReset(
        reset.topic_id,
        reset.topic,
        reset.partition,
        reset.previous_offset if reset.HasField("previous_offset") else None,
        reset.offset if error is None else None,
        error,
        reset.previous_commit_time_ms,
    )


def _assignor(number: int) -> str | None:
    return None if number == pb.ASSIGNOR_UNSPECIFIED else _ASSIGNOR_NAMES.get(number, str(number))


def _member(member: pb.GroupMember) -> MemberDescription:
    return MemberDescription(
        member_id=member.member_id,
        instance_id=member.instance_id or None,
        client_id=member.client_id,
        host=member.host,
        topics=tuple(member.subscription.topics),
        pattern=member.subscription.pattern or None,
        joined_ms=member.joined_ms,
        partitions=tuple(
            MemberPartitionDescription(one.topic_id, one.topic, one.partition, one.owned, one.revoked)
            for one in member.partitions
        ),
        session_timeout_ms=member.session_timeout.ToMilliseconds(),
        rebalance_timeout_ms=member.rebalance_timeout.ToMilliseconds(),
        max_poll_interval_ms=(
            member.max_poll_interval.ToMilliseconds() if member.HasField("max_poll_interval") else None
        ),
        assignor=_assignor(member.assignor) if member.HasField("assignor") else None,
    )


def _partition(one: pb.GroupPartition) -> GroupPartitionDescription:
    behind = partition_lag(one)
    return GroupPartitionDescription(
        topic_id=one.topic_id,
        topic=one.topic,
        partition=one.partition,
        member_id=one.member_id or None,
        committed=committed_of(one.committed) if one.HasField("committed") else None,
        log_start_offset=one.log_start_offset if one.HasField("log_start_offset") else None,
        log_end_offset=partition_end(one),
        lag=behind.lag,
        lag_time_ms=behind.lag_time_ms,
        error=error_of(one.error) if one.HasField("error") else None,
        held_back=behind.held_back,
    )


def _commit(time_ms: int, commit: pb.OffsetsCommitted) -> OffsetsCommitted:
    return OffsetsCommitted(
        time_ms=time_ms,
        topic_id=commit.topic_id,
        topic=commit.topic or None,
        partition=commit.partition,
        offset=commit.offset,
        metadata=commit.metadata,
        member_id=commit.member_id or None,
        client_id=commit.client_id,
        generation=commit.generation,
        removed=commit.removed,
    )


_MAX_PARTITION = (1 << 32) - 1


# ---- Requests.


async def group_offsets(
    caller: AdminCaller, group_id: str, partitions: Iterable[TopicPartition] | None
) -> dict[TopicPartition, CommittedOffset]:
    """See `Admin.group_offsets`."""
    chosen = None if partitions is None else await _partitions(caller, partitions)
    if chosen == []:  # an empty list in the request would mean all
        return {}
    answer = await fetch_offsets(caller, pb.FetchOffsetsRequest(group_id=group_id, partitions=chosen))
    return {TopicPartition(one.topic, one.partition): committed_of(one.committed) for one in answer.offsets}


async def fetch_offsets(caller: AdminCaller, request: pb.FetchOffsetsRequest) -> pb.FetchOffsetsResponse:
    """Return the answer of the group's coordinator as it is."""
    return await caller.read(lambda c: c.groups.FetchOffsets, request, pb.FetchOffsetsResponse)


async def alter_offsets(
    caller: AdminCaller,
    group_id: str,
    offsets: Mapping[TopicPartition, int | CommitPoint],
    single_run: pb.SingleRun | None = None,
) -> list[AlteredOffset]:
    """See `Admin.alter_offsets`."""
    points = [without_note(commit_point(at)) for at in offsets.values()]
    partitions = await _partitions(caller, offsets)
    if not partitions:
        return []
    request = pb.CommitOffsetsRequest(group_id=group_id, single_run=single_run)
    for where, point in zip(partitions, points, strict=True):
        request.offsets.add(
            topic_id=where.topic_id,
            partition=where.partition,
            offset=point.offset,
            leader_epoch=point.leader_epoch,
            metadata=point.metadata,
        )
    answer = await caller.change(lambda c: c.groups.CommitOffsets, request, pb.CommitOffsetsResponse, repeatable=True)
    return [
        AlteredOffset(*partition, point.offset, error_of(result.error) if result.HasField("error") else None)
        for partition, point, result in zip(offsets, points, answer.results, strict=True)
    ]


async def reset_offsets(
    caller: AdminCaller,
    group_id: str,
    point: int | Literal["earliest", "latest"] | Timestamp | Shift,
    names: list[str] | None,
    partitions: Iterable[TopicPartition] | None,
    *,
    validate_only: bool,
) -> list[OffsetReset]:
    """Let the coordinator reset the offsets of these topics and partitions. See `Admin.reset_offsets`."""
    chosen = None if partitions is None else await _partitions(caller, partitions)
    if (
        not names and not chosen and (names is not None or chosen is not None)
    ):  # an empty list in the request would mean all
        return []
    request = pb.ResetOffsetsRequest(group_id=group_id, topics=names, partitions=chosen, validate_only=validate_only)
    set_point(request, point)
    answer = await caller.change(
        lambda c: c.groups.ResetOffsets,
        request,
        pb.ResetOffsetsResponse,
        repeatable=validate_only or not isinstance(point, Shift),
    )
    return [reset_of(reset) for reset in answer.resets]


async def apply_resets(caller: AdminCaller, group_id: str, resets: Sequence[OffsetReset]) -> list[OffsetReset]:
    """See `Admin.apply_resets`."""
    caller.open_session()
    wanted = {(one.topic_id, one.partition): _previewed(one, one.offset) for one in resets if one.offset is not None}
    if not wanted:
        return list(resets)
    request = pb.ResetOffsetsRequest(group_id=group_id, previewed=pb.PreviewedResets(resets=wanted.values()))
    answer = await caller.change(lambda c: c.groups.ResetOffsets, request, pb.ResetOffsetsResponse, repeatable=True)
    results = {(one.topic_id, one.partition): reset_of(one) for one in answer.resets}
    return [results.get((one.topic_id, one.partition), one) for one in resets]


def _previewed(reset: OffsetReset, offset: int) -> pb.OffsetReset:
    return pb.OffsetReset(
        topic_id=reset.topic_id,
        partition=reset.partition,
        previous_offset=reset.previous_offset,
        previous_commit_time_ms=reset.previous_commit_time_ms,
        offset=offset,
    )


async def delete_offsets(
    caller: AdminCaller,
    group_id: str,
    topics: Iterable[str] | None,
    partitions: Iterable[TopicPartition] | None,
    *,
    validate_only: bool,
) -> dict[TopicPartition, CommittedOffset]:
    """See `Admin.delete_offsets`."""
    caller.open_session()
    if topics is None and partitions is None:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, "name the topics or partitions whose offsets to delete")
    if isinstance(topics, str):  # each of its letters would be a topic
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"topics must be a list, such as [{topics!r}]")
    names, chosen = list(topics or ()), await _partitions(caller, partitions or ())
    if not names and not chosen:
        return {}
    request = pb.DeleteOffsetsRequest(group_id=group_id, topics=names, partitions=chosen, validate_only=validate_only)
    answer = await caller.change(
        lambda c: c.groups.DeleteOffsets, request, pb.DeleteOffsetsResponse, repeatable=validate_only
    )
    return {TopicPartition(one.topic, one.partition): committed_of(one.committed) for one in answer.offsets}


def before_end(starts: Sequence[OffsetReset], ends: Sequence[OffsetReset], count: int) -> list[OffsetReset]:
    """Return resets to `count` offsets before each log's end, given the resets to the starts and to the ends."""
    return [
        replace(end, offset=max(start.offset, end.offset - count))
        if start.offset is not None and end.offset is not None
        else (start if start.offset is None else end)
        for start, end in zip(starts, ends, strict=True)
    ]


async def commit_resets(
    resets: Sequence[OffsetReset], alter: Callable[[Mapping[TopicPartition, int]], Awaitable[list[AlteredOffset]]]
) -> list[OffsetReset]:
    """Commit the offsets of all resets without an error."""
    offsets = {TopicPartition(one.topic, one.partition): one.offset for one in resets if one.offset is not None}
    errors = {(one.topic, one.partition): one.error for one in await alter(offsets)}
    return [
        one if (error := errors.get((one.topic, one.partition))) is None else replace(one, offset=None, error=error)
        for one in resets
    ]


async def _partitions(caller: AdminCaller, partitions: Iterable[TopicPartition]) -> list[common_pb2.TopicPartition]:
    """Return the partitions with their topics' ids, in order. Raises UnknownTopicError."""
    wanted = [TopicPartition(*one) for one in partitions]
    if outside := [one for one in wanted if not 0 <= one.partition <= _MAX_PARTITION]:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"there is no partition {outside[0].partition}")
    ids = await caller.topic_ids(one.topic for one in wanted)
    return [common_pb2.TopicPartition(topic_id=ids[one.topic], partition=one.partition) for one in wanted]


async def list_groups(caller: AdminCaller, states: Iterable[GroupState] | None) -> list[GroupSummary]:
    """See `Admin.list_groups`."""
    groups: list[GroupSummary] = []
    token = ""
    wanted = None if states is None else [_state(state) for state in states]
    if wanted == []:  # an empty list in the request would mean all
        return groups
    while True:
        answer = await caller.read(
            lambda c: c.groups.ListGroups,
            pb.ListGroupsRequest(
                page_size=PAGE_SIZE, page_token=token, states=wanted, min_metadata_version=caller.version
            ),
            pb.ListGroupsResponse,
        )
        groups += map(summary_of, answer.groups)
        token = answer.next_page_token
        if not token:
            return groups


async def group_history(caller: AdminCaller, group_id: str, limit: int) -> list[GroupEvent]:
    """See `Admin.group_history`."""
    if limit < 1:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"limit must be 1 or more, not {limit}")
    events: list[GroupEvent] = []
    token = ""
    while True:
        answer = await caller.read(
            lambda c: c.groups.ListGroupHistory,
            pb.ListGroupHistoryRequest(
                group_id=group_id, page_size=min(limit - len(events), PAGE_SIZE), page_token=token
            ),
            pb.ListGroupHistoryResponse,
        )
        page = [event for event in map(event_of, answer.events) if event is not None]
        events = [*page, *events]
        token = answer.next_page_token
        if not token or len(events) >= limit:
            return events[-limit:]


def reset_point(to: ResetPoint, now_ms: int) -> Place | Shift:
    """Parse a position that is text. Raises InvalidRequestError for numbers that do not fit the request."""
    point = named(to, now_ms) if isinstance(to, str) else to
    if isinstance(point, BeforeEnd) and isinstance(to, str) and to.startswith("-"):
        text = f"{to!r} can mean two places: say 'latest{to}', or Shift({to}) to move from the committed offset"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
    if isinstance(point, int) and not 0 <= point <= MAX_OFFSET:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"an offset is 0 or more, and below 2**63; not {point}")
    if isinstance(point, tuple) and not -MAX_OFFSET <= point[0] <= MAX_OFFSET:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"{point} does not fit into 64 bits")
    return point


def _state(state: GroupState) -> pb.GroupState.ValueType:
    try:
        return STATES[state]
    except KeyError:
        text = f"{state!r} is not a state of a group; the states are {', '.join(STATES)}"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text) from None
