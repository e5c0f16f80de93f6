"""`penstock mirror promote --force`: makes mirrored topics writable without their source, and says what may be missing.

Each partition is then a prefix of the source's. Groups may repeat records, but skip none that the target has. "Here" is
the target cluster.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from penstock.backup.concurrency import for_each
from penstock.backup.plans import state_kinds as kinds
from penstock.client.admin.topic_config import config_of
from penstock.client.errors import error_of
from penstock.client.records import TopicPartition
from penstock.internal.v1 import data_pb2
from penstock.mirror.errors import MirrorError
from penstock.mirror.groups import TargetOffsets, not_followed, raise_to_starts
from penstock.mirror.promotion import TOPICS_AT_ONCE, close_topic, mirrored_topics
from penstock.mirror.queues import cut_short, first_jobs, paused_notes, read_queues
from penstock.mirror.retention import expiring_here, retention_findings
from penstock.mirror.target import REQUEST_ITEMS, MirrorTarget
from penstock.mirror.topics import GroupSelection, TargetTopic
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import mirror_service_pb2 as pb

RETRY_MS = 250
EXPIRY_MS = 10_000
"""The time limit for finding out where groups are, and what retention will delete."""


@dataclass(frozen=True, slots=True)
class ForcedPartition:
    """A partition that was promoted by force, and what was last known of its source."""

    partition: TopicPartition
    end: int | None
    """The source's records from this offset on are missing. None if the partition has no leader that can tell."""
    source_end: int | None
    """The source's end when it last answered. This and the next fields are None if the mirror never reported."""
    complete_ms: int | None
    """All that the source had committed this long ago is here. It is also None if the first copy was not complete."""
    problem: str = ""
    """Why the partition was stopped or delayed."""
    may_lack_tombstones: bool = False
    """The source may have compacted tombstones away before they were copied."""
    skipped_below: int = 0
    """The source had deleted records below this offset before they were copied. 0 if it had not."""
    offsets_ms: int | None = None
    """The offsets that groups had this long ago are here. None if they never caught up, or that was not reported."""
    left_out: str = ""
    """What the mirror last reported as not copied, such as a topic or a group."""
    may_lack_keys: bool = False
    """The topic is compacted and the copy may be behind, so compaction may have passed its end (rule 110)."""

    @property
    def missing_records(self) -> int:
        """How many offsets are missing at least."""
        return 0 if self.end is None or self.source_end is None else max(0, self.source_end - self.end)


@dataclass(slots=True)
class ForcedPromotion:
    """What a forced promotion has done, or would do."""

    partitions: list[ForcedPartition] = field(default_factory=list)
    promoted: list[str] = field(default_factory=list)
    not_mirrored: list[str] = field(default_factory=list)
    """Topics that were writable already."""
    notes: list[str] = field(default_factory=list)


class ForcedPromotionJob:
    """The job of `penstock mirror promote --force`. It goes on without partitions that do not answer in time."""

    def __init__(self, target: MirrorTarget, patience_ms: int, tell: Callable[[str], None]) -> None:
        self.result = ForcedPromotion()
        """The result. After an error, it shows what was done until then."""
        self._target = target
        self._patience_ms = patience_ms
        self._tell = tell
        self._topics: dict[str, TargetTopic] = {}
        self._ends: dict[TopicPartition, int] = {}
        self._starts: dict[TopicPartition, int] = {}

    async def run(self, names: Sequence[str], *, validate_only: bool = False) -> ForcedPromotion:
        """Promote the topics. Raises MirrorError and PenstockError. It may be repeated."""
        topics, self.result.not_mirrored = await mirrored_topics(self._target, names)
        self._topics = {topic.name: topic for topic in topics}
        if not topics:
            return self.result
        for _, step in kinds.walk(kinds.CopyTool.MIRROR, self._steps(validate_only=validate_only)):
            if step is not None:
                await step()
        if not validate_only:
            await for_each(list(self._topics.values()), self._open, TOPICS_AT_ONCE)
        return self.result

    def _steps(self, *, validate_only: bool) -> dict[kinds.StateKind, Callable[[], Awaitable[None]] | None]:
        """Return what settles each kind of state without the source. With None, it stays as the mirror has left it."""

        async def topics() -> None:
            await for_each(list(self._topics.values()), self._take, TOPICS_AT_ONCE)

        async def records() -> None:
            if validate_only:
                ends = await self._target.log_ends(self._topics.values())
                self._ends = {
                    at: end for at, end in ends.items() if at.partition not in self._topics[at.topic].under_min_isr
                }
            else:
                await self._ask_ends()
            await self._describe()

        async def groups() -> None:
            await self._note_groups()
            if not validate_only and (errors := await raise_to_starts(self._target, self._topics, self._starts)):
                self.result.notes.append(f"groups may have offsets below the starts of logs: {errors[0].message}")

        return {
            kinds.SCHEMAS: None,  # no record has come before its schema (rule 67)
            kinds.PREFIX_QUOTAS: None,
            kinds.ACLS: None,
            kinds.USERS: None,
            kinds.TOPICS: None if validate_only else topics,
            kinds.RECORDS: records,
            kinds.GROUP_OFFSETS: groups,
            kinds.QUEUES: None,  # the notes on groups are about them too
        }

    async def _take(self, topic: TargetTopic) -> None:
        """Put a new token into the topic's setting `mirror`, so that no running mirror can write to it any more."""
        self._topics[topic.name] = await close_topic(self._target, topic)

    async def _open(self, topic: TargetTopic) -> None:
        """Remove the topic's setting `mirror`, which makes it writable."""
        ends = [self._ends.get(TopicPartition(topic.name, index)) for index in range(topic.partitions)]
        await self._target.set_mirror(topic.ending_at(ends), None)
        self.result.promoted.append(topic.name)

    async def _ask_ends(self) -> None:
        """Ask with the new token, so that the ends are committed and no former mirror adds to them.

        See rule 64 of docs/internals/replication-rules.md.
        """
        target = self._target
        target.watch(self._topics)
        deadline_ms = target.clock.monotonic_ms() + self._patience_ms
        pending = [TopicPartition(one.name, index) for one in self._topics.values() for index in range(one.partitions)]
        while target.clock.monotonic_ms() < deadline_ms:
            by_leader: dict[str, list[TopicPartition]] = {}
            for partition in pending:
                if address := target.leader_address(self._topics[partition.topic], partition.partition):
                    by_leader.setdefault(address, []).append(partition)
            await for_each(by_leader.items(), lambda one: self._ask_leader(*one), max(1, len(by_leader)))
            pending = [partition for partition in pending if partition not in self._ends]
            if not pending:
                return
            target.refresh_leaders()
            await target.clock.sleep_ms(RETRY_MS)
        self._tell(
            f"{len(pending)} partitions have no leader with enough replicas in sync; going on without their ends"
        )

    async def _ask_leader(self, address: str, partitions: Sequence[TopicPartition]) -> None:
        tokens = {name: topic.setting.token for name, topic in self._topics.items()}
        for first in range(0, len(partitions), REQUEST_ITEMS):
            chunk, request = partitions[first : first + REQUEST_ITEMS], data_pb2.CopyBatchesRequest()
            for name, index in chunk:  # a request without batches asks for the log's start and end
                request.partitions.add(topic_id=self._topics[name].topic_id, partition=index, token=tokens[name])
            try:
                results = await self._target.copy_batches(address, request)
            except PenstockError as error:
                if error.reason in {Reason.ACCESS_DENIED, Reason.UNAUTHENTICATED}:
                    raise
                return
            for partition, result in zip(chunk, results, strict=True):
                if not result.HasField("error"):
                    self._ends[partition], self._starts[partition] = result.end_offset, result.log_start_offset
                elif error_of(result.error).reason is Reason.MIRROR_FENCED:
                    raise MirrorError(f"another promotion has taken topic {partition.topic}")

    async def _note_groups(self) -> None:
        """Say which groups were not followed, and what retention deletes. Nothing may hold up a forced promotion."""
        topics = self._topics.values()
        try:
            async with asyncio.timeout(EXPIRY_MS / 1000):
                expiring = await expiring_here(self._target, topics)
                target_offsets = await TargetOffsets(self._target, GroupSelection()).read(topics)
                own_names = {name: name for name in self._topics}
                summaries, queues = await read_queues(self._target, GroupSelection(), own_names)
        except (MirrorError, PenstockError, TimeoutError) as error:
            why = str(error) or "no answer"
            self.result.notes.append(f"where groups are, and what retention is going to delete, is not known: {why}")
            return
        names = {one.setting.origin.topic: one.name for one in topics}
        readers = {
            group_id: {TopicPartition(names[at.topic], at.partition): one.offset for at, one in offsets.items()}
            for group_id, offsets in target_offsets.items()
        }
        findings = retention_findings(expiring, readers | first_jobs(queues), {})
        self.result.notes += [
            *(f"{one}. To keep them, raise its retention here first" for one in findings.unread),
            *findings.deleted,
        ]
        self.result.notes += [*not_followed(target_offsets), *cut_short(queues)]
        self.result.notes += paused_notes(name for name in queues if summaries[name].paused)

    async def _describe(self) -> None:
        try:
            mirrors = await self._target.list_mirrors(self._topics, include_partitions=True)
        except PenstockError as error:
            mirrors = []
            self.result.notes.append(f"the mirror's last reports cannot be read: {error.message}")
        states = {
            TopicPartition(one.name, index): state for one in mirrors for index, state in enumerate(one.partitions)
        }
        for topic in self._topics.values():
            partitions = [TopicPartition(topic.name, index) for index in range(topic.partitions)]
            for partition in partitions:
                state = states.get(partition, pb.MirrorPartitionState())
                self.result.partitions.append(_forced(topic, partition, self._ends.get(partition), state))
            if topic.lineage.ancestors and any(one not in self._ends for one in partitions):
                text = "programs that remember what they have handled will repeat the partitions whose end is not known"
                self.result.notes.append(f"topic {topic.name}: {text}")


def _forced(
    topic: TargetTopic, partition: TopicPartition, end: int | None, state: pb.MirrorPartitionState
) -> ForcedPartition:
    progress = state.progress
    # The source cannot be asked. Only a copy that had everything at its last report is known to be ahead of compaction.
    had_everything = progress.has_caught_up and end == progress.end_offset >= progress.source_end_offset
    return ForcedPartition(
        partition,
        end,
        progress.source_end_offset if state.HasField("progress") else None,
        progress.age_ms + progress.behind_ms if progress.has_caught_up else None,
        progress.problem,
        state.may_lack_tombstones,
        state.skipped_below,
        progress.age_ms + progress.offsets_behind_ms if progress.offsets_have_caught_up else None,
        progress.left_out,
        "compact" in config_of(topic.config).cleanup_policy and not had_everything,
    )
