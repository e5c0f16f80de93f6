"""Validates offset commits, plain or staged in a transaction: the request itself, and who may commit. Pure."""

from collections.abc import Container, Mapping

from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_OFFSETS, MAX_OFFSET_METADATA
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition, TopicInfo
from penstock.v1 import group_service_pb2 as pb

# ---- Checks of a request with offsets, to commit or to stage, that need no knowledge of the group.

TOPIC_ID_BYTES = 16
FENCE_EPOCH = 32_767
"""No transaction has this producer epoch."""

OffsetsRequest = pb.CommitOffsetsRequest | pb.StageOffsetsRequest


def check_request(request: OffsetsRequest) -> None:
    """Raise INVALID_ARGUMENT if the request has no offsets or too many."""
    count = len(request.offsets)
    if not count:
        raise PenstockError(Reason.INVALID_ARGUMENT, "offsets is empty: name at least one offset to commit")
    if count > MAX_GROUP_OFFSETS:
        text = f"the request has {count} offsets, the limit is {MAX_GROUP_OFFSETS}: send several requests"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def check_transaction(request: pb.StageOffsetsRequest) -> None:
    """Raise INVALID_ARGUMENT if the request names no transaction."""
    if request.producer_id < 0 or not 0 <= request.producer_epoch < FENCE_EPOCH:
        text = f"producer_id {request.producer_id} in epoch {request.producer_epoch} is no transaction"
        raise PenstockError(Reason.INVALID_ARGUMENT, f"{text}: use what InitTransactions or EndTransaction returned")


def offset_errors(
    request: OffsetsRequest, topics: Mapping[bytes, TopicInfo], *, may_delete: bool = False
) -> dict[int, PenstockError]:
    """Return the errors of single offsets, by index. `may_delete`: see OffsetCommitHandler.commit."""
    errors: dict[int, PenstockError] = {}
    seen: set[tuple[bytes, int]] = set()
    for index, item in enumerate(request.offsets):
        key = (item.topic_id, item.partition)
        error = _offset_error(item, topics, may_delete=may_delete)
        if error is None and key in seen:
            text = f"partition {item.partition} of {topics[item.topic_id].name!r} appears twice in the request"
            error = PenstockError(Reason.INVALID_ARGUMENT, text)
        seen.add(key)
        if error is not None:
            errors[index] = error
    return errors


def is_restore(request: OffsetsRequest, topics: Mapping[bytes, TopicInfo]) -> bool:
    """Return whether all offsets are of topics that are being restored."""
    named = (topics.get(offset.topic_id) for offset in request.offsets)
    return all(topic is not None and topic.config.restoring for topic in named)


def has_valid_offset(request: OffsetsRequest, topics: Mapping[bytes, TopicInfo], *, may_delete: bool = False) -> bool:
    """Return whether at least one offset is valid. Raises INVALID_ARGUMENT as `check_request` does."""
    check_request(request)
    return len(offset_errors(request, topics, may_delete=may_delete)) < len(request.offsets)


def _offset_error(
    item: pb.OffsetCommit, topics: Mapping[bytes, TopicInfo], *, may_delete: bool
) -> PenstockError | None:
    if (error := partition_error(item.topic_id, item.partition, topics)) is not None:
        return error
    if item.offset < 0 and not may_delete:
        return PenstockError(Reason.INVALID_ARGUMENT, f"offset {item.offset} is negative")
    # A character takes at most 4 bytes in UTF-8, so short metadata need not be encoded to be measured.
    if len(item.metadata) * 4 > MAX_OFFSET_METADATA and len(item.metadata.encode()) > MAX_OFFSET_METADATA:
        size = len(item.metadata.encode())
        return PenstockError(
            Reason.INVALID_ARGUMENT, f"the metadata has {size} bytes, the limit is {MAX_OFFSET_METADATA}"
        )
    return None


def partition_error(topic_id: bytes, index: int, topics: Mapping[bytes, TopicInfo]) -> PenstockError | None:
    """Return the error for a partition that does not exist, or None."""
    topic = topics.get(topic_id)
    if topic is None:
        return unknown_topic(topic_id)
    if index >= len(topic.partitions):
        text = f"topic {topic.name!r} has partitions 0 to {len(topic.partitions) - 1}, not {index}"
        return PenstockError(Reason.UNKNOWN_PARTITION, text, {"topic": topic.name, "partition": str(index)})
    return None


def unknown_topic(topic_id: bytes) -> PenstockError:
    """Return UNKNOWN_TOPIC, or INVALID_ARGUMENT if the id does not have the length of a topic id."""
    if len(topic_id) != TOPIC_ID_BYTES:
        return PenstockError(Reason.INVALID_ARGUMENT, f"topic_id has {len(topic_id)} bytes, not {TOPIC_ID_BYTES}")
    text = f"no topic has the id {topic_id.hex()}; it may have been deleted and created again"
    return PenstockError(Reason.UNKNOWN_TOPIC, text, {"topic_id": topic_id.hex()})


def unknown_group(group_id: str) -> PenstockError:
    """Return UNKNOWN_GROUP."""
    return PenstockError(Reason.UNKNOWN_GROUP, f"group {group_id!r} does not exist", {"group_id": group_id})


# ---- Which commits are refused (rule 20 of docs/internals/replication-rules.md).
#
# A member may commit offsets of the partitions it owns, in a generation in which it owns them. Offsets may be set
# from outside the group only while the group has no members.

NOT_OWNED = frozenset({Reason.PARTITION_NOT_OWNED, Reason.STALE_GENERATION})
"""The reasons of `refusal_of_member`."""


def refusal_without_member(
    group: ConsumerGroupMetadata, *, is_joining: bool, is_deleting: bool, client_assigned_members: int = 0
) -> PenstockError | None:
    """Return why the group refuses a commit that comes from no member, or None.

    `is_joining` means that a member is about to join, and `is_deleting` that the group is about to be deleted.
    `client_assigned_members` is the number of members that use client-side assignment.
    """
    if client_assigned_members:
        return taken_by_client_assigned(group.group_id, client_assigned_members)
    if group.members or is_joining:
        count = max(1, len(group.members))
        text = f"group {group.group_id!r} has {count} member{'s' * (count > 1)}: stop them first"
        return PenstockError(Reason.GROUP_NOT_EMPTY, text, {"members": str(count)})
    if is_deleting:
        return PenstockError(Reason.UNKNOWN_GROUP, f"group {group.group_id!r} is being deleted")
    return None


def taken_by_client_assigned(group_id: str, members: int) -> PenstockError:
    """Return the error for a request that conflicts with the group's client-assigned members."""
    count = "a member, which assigns" if members == 1 else f"{members} members, which assign"
    text = f"group {group_id!r} has {count} the work without the server: stop them first"
    return PenstockError(Reason.GROUP_NOT_EMPTY, text, {"members": str(members)})


def in_transaction(group_id: str) -> PenstockError:
    """Return the error for a call that must wait for a transaction which has staged offsets in the group."""
    text = f"a transaction that is not decided yet has staged offsets of group {group_id!r}"
    return PenstockError(Reason.GROUP_IN_TRANSACTION, f"{text}: try again when it has ended")


def refusal_of_member(
    group: ConsumerGroupMetadata,
    member_id: str,
    generation: int,
    partition: GroupPartition,
    released: Container[GroupPartition],
) -> PenstockError | None:
    """Return why a member's commit for a partition is refused, or None. `released`: partitions it has given up."""
    granted = group.members[member_id].owned.get(partition)
    if granted is None or partition in released:
        text = f"member {member_id!r} {'no longer owns' if granted is not None else 'does not own'} this partition"
        return PenstockError(Reason.PARTITION_NOT_OWNED, text)
    if generation < granted:
        text = f"the commit is from generation {generation}, but the member got the partition again in {granted}"
        return PenstockError(Reason.STALE_GENERATION, text)
    if generation > group.generation:
        text = f"the commit names generation {generation}, but the group is still in generation {group.generation}"
        return PenstockError(Reason.STALE_GENERATION, text)
    return None
