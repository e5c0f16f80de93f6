"""Fetch sessions (KIP-227): a client names its partitions once, and then only what has changed. Pure.

A session belongs to one connection, and a connection has at most one. A client whose session is not known begins a new
one by itself.
"""

from collections.abc import Iterable
from typing import NamedTuple

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.messages.fetch import FetchPartition, FetchRequest, PartitionData

MAX_PARTITIONS = 10_000
"""A request with more partitions than this gets no session."""
NO_SESSION = 0
FINAL_EPOCH = -1
"""The epoch of a request that wants no session. It ends the current one."""
INITIAL_EPOCH = 0
"""The epoch of a request that wants a new session."""
_MAX_EPOCH = 2**31 - 1


class FetchPartitionKey(NamedTuple):
    """A partition, by the id or the name of its topic, as the client asks for it."""

    topic: bytes | str
    partition: int


class _ReportedOffsets(NamedTuple):
    """The offsets of a partition that the client was told last."""

    high_watermark: int
    last_stable_offset: int
    log_start_offset: int


class FetchSession:
    """The partitions of a client, in the order in which they are read."""

    def __init__(self, session_id: int, *, by_id: bool = False) -> None:
        self.session_id = session_id
        self._by_id = by_id
        self.epoch = 1
        """The epoch that the next request must have."""
        self.wanted: dict[FetchPartitionKey, FetchPartition] = {}
        self._reported: dict[FetchPartitionKey, _ReportedOffsets] = {}

    def problem(self, request: FetchRequest, *, by_id: bool = False) -> ErrorCode | None:
        """Return why a request does not continue this session.

        Java's client switches from topic ids to names within a session while it lacks a topic's id. It begins a new
        session after any refusal.
        """
        if request.session_id != self.session_id:
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        if request.session_epoch != self.epoch:
            return ErrorCode.INVALID_FETCH_SESSION_EPOCH
        return None if by_id == self._by_id else ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR

    def update(self, changed: dict[FetchPartitionKey, FetchPartition], forgotten: Iterable[FetchPartitionKey]) -> None:
        """Apply a request's changes to the session's partitions."""
        for key in forgotten:
            self.wanted.pop(key, None)
            self._reported.pop(key, None)
        self.wanted.update(changed)
        self.epoch = 1 if self.epoch == _MAX_EPOCH else self.epoch + 1

    def changes(self, found: dict[FetchPartitionKey, PartitionData]) -> dict[FetchPartitionKey, PartitionData]:
        """Return those results that the client does not know already.

        Partitions with records are read last the next time, so that each gets its turn.
        """
        changes = {}
        for key, data in found.items():
            offsets = _ReportedOffsets(data.high_watermark, data.last_stable_offset, data.log_start_offset)
            if data.records:
                self.wanted[key] = self.wanted.pop(key)
            must_act = data.diverging_epoch.end_offset >= 0 or data.preferred_read_replica >= 0
            if data.records or data.error_code or must_act or self._reported.get(key) != offsets:
                changes[key] = data
            if data.error_code:
                self._reported.pop(key, None)  # report the partition again after the error
            else:
                self._reported[key] = offsets
        return changes


def asked(request: FetchRequest, *, by_id: bool) -> dict[FetchPartitionKey, FetchPartition]:
    """Return the partitions that a request names."""
    return {
        FetchPartitionKey(topic.topic_id if by_id else topic.topic, partition.partition): partition
        for topic in request.topics
        for partition in topic.partitions
    }


def forgotten(request: FetchRequest, *, by_id: bool) -> list[FetchPartitionKey]:
    """Return the partitions that a request takes out of its session."""
    return [
        FetchPartitionKey(topic.topic_id if by_id else topic.topic, partition)
        for topic in request.forgotten_topics_data
        for partition in topic.partitions
    ]
