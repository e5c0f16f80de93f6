"""Stores how far each partition has been mirrored from another cluster. Loop thread only.

The states are in __offsets, at the coordinator of the group name MIRRORS_KEY. A mirror process sends updates, which are
merged into the stored states. Each has a token, which must match that of the topic; this keeps a replaced mirror out.

Invariants: an update is checked and merged when its batch is built, and therefore in log order. Every answer to an
update follows a committed write, so a coordinator that was replaced cannot answer.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import islice

from penstock.node.coordinators.group.mirrors.status import OVERDUE_MS, mirror_status, with_full_store
from penstock.node.coordinators.group.offsets.commit_validation import partition_error
from penstock.node.coordinators.group.offsets.mirror_state import (
    NO_STATE,
    MirrorState,
    MirrorStateRecord,
    merged,
    state_message,
    state_of,
)
from penstock.node.coordinators.group.offsets.offsets_log import OffsetsBatchBuilder, OffsetsLogWriter
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.limits import MAX_COMPARISON_CHARACTERS, MAX_COMPARISON_TEXTS, MAX_MIRROR_PROBLEM
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition, MetadataImage, TopicInfo
from penstock.raft.metadata.mirrors import check_token, is_mirrored, mirror_of
from penstock.v1 import common_pb2
from penstock.v1 import mirror_service_pb2 as pb

MIRRORS_KEY = "mirrors"
"""Mirror states are kept at the coordinator of this group name. Stored data depends on it: never change it."""
PART_PARTITIONS = 200
"""The maximum number of updates or deletions in one write."""
_PROOF = MirrorStateRecord(GroupPartition(b"", 0), None)
"""A record without effect, since no topic has this id. Committing it proves that this coordinator still leads."""

type States = Mapping[bytes, Mapping[int, MirrorState]]


class MirrorStateWrite:
    """Some of a request's updates, written in one batch. `results` is set once."""

    starts_batch = False

    def __init__(
        self, updates: Sequence[pb.MirrorStateUpdate], image: Callable[[], MetadataImage], now_ms: Callable[[], int]
    ) -> None:
        self._updates = updates
        self._image = image
        self._now_ms = now_ms
        self._outcomes: list[MirrorState | PenstockError] = []
        self.results: asyncio.Future[list[pb.MirrorStateResult]] = asyncio.get_running_loop().create_future()

    def build(self, view: OffsetsBatchBuilder) -> Sequence[MirrorStateRecord]:
        """Return the records of the changed states. If there are none, return _PROOF."""
        records, topics, now_ms = [], self._image().topics, self._now_ms()
        for update in self._updates:
            try:
                _check(update, topics)
            except PenstockError as error:
                self._outcomes.append(error)
                continue
            partition = GroupPartition(update.topic_id, update.partition)
            stored = view.mirror_state(partition) or NO_STATE
            state = merged(stored, state_of(update.state, now_ms))
            self._outcomes.append(state)
            if state != stored:
                records.append(MirrorStateRecord(partition, state))
        return records or [_PROOF]

    def on_result(self, error: PenstockError | None) -> bool:
        """Report the results. A failed write is not retried here; the mirror repeats it."""
        outcomes = self._outcomes if error is None else [error] * len(self._updates)
        if not self.results.done():
            now_ms = self._now_ms()
            self.results.set_result([_result(outcome, now_ms) for outcome in outcomes])
        return False


def _check(update: pb.MirrorStateUpdate, topics: Mapping[bytes, TopicInfo]) -> None:
    if (error := partition_error(update.topic_id, update.partition, topics)) is not None:
        raise error
    check_token(topics[update.topic_id], update.token)
    for name in ("problem", "left_out"):
        if (size := len(getattr(update.state.progress, name))) > MAX_MIRROR_PROBLEM:
            text = f"{name} has {size} characters, the limit is {MAX_MIRROR_PROBLEM}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
    texts = [*update.state.progress.access.users, *update.state.progress.access.notes]
    if len(texts) > MAX_COMPARISON_TEXTS or sum(map(len, texts)) > MAX_COMPARISON_CHARACTERS:
        text = f"access may have {MAX_COMPARISON_TEXTS} texts, with {MAX_COMPARISON_CHARACTERS} characters together"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def _result(outcome: MirrorState | PenstockError, now_ms: int) -> pb.MirrorStateResult:
    if isinstance(outcome, PenstockError):
        return pb.MirrorStateResult(error=to_status(outcome))
    return pb.MirrorStateResult(state=state_message(outcome, now_ms))


class _MirrorStateDeletion:
    """The write that deletes the states of topics, in as many batches as it takes."""

    starts_batch = True

    def __init__(self, topic_ids: Collection[bytes], states: States, log: OffsetsLogWriter) -> None:
        self._topic_ids = sorted(topic_ids)
        self._states = states
        self._log = log

    def build(self, view: object) -> Sequence[MirrorStateRecord]:
        """Return the next tombstones."""
        del view
        remaining = (GroupPartition(one, index) for one in self._topic_ids for index in self._states.get(one, ()))
        return [MirrorStateRecord(partition, None) for partition in islice(remaining, PART_PARTITIONS)]

    def on_result(self, error: PenstockError | None) -> bool:
        """Go on while states are left. Return whether the write must be retried."""
        if error is None and any(topic_id in self._states for topic_id in self._topic_ids):
            self._log.submit_internal(self)
        return error is not None


class MirrorStateManager:
    """Manages the mirror states in one partition of __offsets. `states` is a live view; `now_ms` is wall time."""

    def __init__(
        self, states: States, log: OffsetsLogWriter, image: Callable[[], MetadataImage], now_ms: Callable[[], int]
    ) -> None:
        self._states = states
        self._log = log
        self._image = image
        self._now_ms = now_ms
        self._has_written = False  # if so, states may be on their way to the log while `_states` is empty
        self._heard_ms: dict[bytes, int] = {}
        """When the holder of each topic's token last sent an update, by topic id, even if it could not be stored."""
        self._delete(states)  # a former coordinator may have failed before it deleted obsolete states

    async def update(self, updates: Sequence[pb.MirrorStateUpdate], timeout_s: float) -> list[pb.MirrorStateResult]:
        """Merge the updates, and return the states when they are committed. Raises OVERLOADED, OUTCOME_UNKNOWN."""
        parts = (updates[first : first + PART_PARTITIONS] for first in range(0, len(updates), PART_PARTITIONS))
        writes = [MirrorStateWrite(part, self._image, self._now_ms) for part in parts]
        self._has_written = True
        self._note_senders(updates)
        for write in writes:
            self._log.submit(write)
        try:
            async with asyncio.timeout(timeout_s):
                return [result for write in writes for result in await write.results]
        except TimeoutError:
            text = "the replicas of __offsets did not acknowledge the mirror's state in time; try again"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, text) from None

    def _note_senders(self, updates: Sequence[pb.MirrorStateUpdate]) -> None:
        topics, now_ms = self._image().topics, self._now_ms()
        for topic_id, token in {(one.topic_id, one.token) for one in updates}:
            if (topic := topics.get(topic_id)) is not None and topic.config.mirror and mirror_of(topic).token == token:
                self._heard_ms[topic_id] = now_ms

    def describe(
        self, topic: TopicInfo, *, with_partitions: bool = False, with_access_details: bool = False
    ) -> pb.MirroredTopic:
        """Return status and lag of a mirrored topic."""
        states, now_ms, heard_ms = (
            self._states.get(topic.topic_id, {}),
            self._now_ms(),
            self._heard_ms.get(topic.topic_id),
        )
        described = mirror_status(
            topic, states, now_ms, with_partitions=with_partitions, with_access_details=with_access_details
        )
        if described.status != pb.MIRROR_STATUS_NOT_RUNNING or heard_ms is None or now_ms - heard_ms > OVERDUE_MS:
            return described
        nodes = self._image().nodes.values()
        full = [node.node_id for node in nodes if node.store_state == common_pb2.STORE_STATE_FULL and not node.fenced]
        return with_full_store(described, topic, min(full)) if full else described

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Delete the states of topics that were deleted or promoted (no longer mirrored), even if not committed yet."""
        if new.topics is not old.topics and (self._states or self._has_written):
            self._delete(topic_id for topic_id, topic in old.topics.items() if topic.config.mirror)

    def _delete(self, candidates: Iterable[bytes]) -> None:
        image = self._image()
        self._heard_ms = {one: heard_ms for one, heard_ms in self._heard_ms.items() if is_mirrored(image, one)}
        if no_longer_mirrored := [topic_id for topic_id in candidates if not is_mirrored(image, topic_id)]:
            self._log.submit_internal(_MirrorStateDeletion(no_longer_mirrored, self._states, self._log))
