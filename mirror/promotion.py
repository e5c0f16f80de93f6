"""Promotion, the cutover of a mirror: makes mirrored topics writable, once they have all records of the source.

A mirrored topic accepts writes only with the token in its `mirror` setting. A promotion takes the topics from the
running mirror by replacing that token. It copies the rest of each kind of state (see `state_kinds`), checks the source
a last time, and removes the setting. If it refuses to promote, it gives the topics back. It may be repeated.
"Here" means the target cluster. A group has *moved* if it was handed over to the target earlier. Its *outputs* are the
records that it wrote before a commit. Rule numbers refer to docs/internals/replication-rules.md.
"""

import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple, Protocol

from penstock.backup.concurrency import for_each
from penstock.backup.plans import state_kinds as kinds
from penstock.backup.restore.queue_restore import queue_names
from penstock.client.admin.topic_config import config_of
from penstock.client.records import TopicPartition
from penstock.mirror.check import PartitionCheck, PartitionPair, check_partitions
from penstock.mirror.copier import CopyOptions, HeldPartition, RecordCopier
from penstock.mirror.ends import (
    OutputBarrier,
    PartitionCopy,
    compare_partitions,
    partition_name,
    with_distinct_origins,
)
from penstock.mirror.errors import MirrorError, PromotionRefusedError, SourceUnavailableError
from penstock.mirror.groups import (
    KEPT_ORIGINS,
    Offsets,
    TargetOffsets,
    copy_groups,
    fitting,
    may_pass,
    named_like_queues,
    not_followed,
    raise_to_starts,
    read_groups,
    rises,
    set_back,
)
from penstock.mirror.letter_topics import copy_new_letter_topics, mirrored_letter_topics
from penstock.mirror.partition import needs_no_consent_to_gaps
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.preview import SchemaPlanner
from penstock.mirror.queues import QueueFollower, first_jobs
from penstock.mirror.retention import KEEP_UNREAD, expiring_here, retention_findings, still_reading
from penstock.mirror.schema_barrier import SchemaBarrier
from penstock.mirror.source import (
    NO_OFFSET,
    MirrorSource,
    SchemaCopier,
    SourceBounds,
    SourceCluster,
    SourceFaultKind,
    SourceGroup,
    SourcePosition,
)
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import GroupSelection, TargetTopic, deletes_sooner, stop_of_topic
from penstock.mirror.users import LIMITED, MirrorScope, UserCopier
from penstock.mirror.waiting import BackgroundTasks, background_tasks
from penstock.protocol.errors import PenstockError
from penstock.protocol.mirror_setting import MirrorSetting
from penstock.protocol.reasons import Reason
from penstock.v1.group_service_pb2 import OFFSET_ORIGIN_COPIED

QUIET_MS = 10_000
POLL_MS = 50
LOOK_MS = 1_000
"""The pause between two checks of the source, and before a retry."""
TOPICS_AT_ONCE = 8
type Ends = dict[TopicPartition, SourceBounds]
"""The source's bounds of each partition, by the topic's name at the source."""


@dataclass(frozen=True, slots=True)
class PromotionOptions:
    """The options of `penstock mirror promote`."""

    quiet_ms: int = QUIET_MS
    """The source must not grow for this long."""
    patience_ms: int = 30_000
    """How long to wait for a cluster that does not answer, or for a copy that makes no progress."""
    records: CopyOptions = field(default_factory=CopyOptions)
    with_groups: bool = True
    validate_only: bool = False
    """Only check whether the promotion would be refused, and change nothing."""
    groups: GroupSelection = field(default_factory=GroupSelection)
    with_users: bool = True
    """Copy users and ACLs a last time, if the topics' mirror keeps them in step."""


@dataclass(slots=True)
class Promotion:
    """What a promotion has done."""

    ends: dict[str, list[int]] = field(default_factory=dict)
    """For each promoted topic, the offsets at which writing goes on."""
    not_mirrored: list[str] = field(default_factory=list)
    """Topics that were writable already."""
    groups: list[str] = field(default_factory=list)
    """The groups whose offsets were copied."""
    notes: list[str] = field(default_factory=list)
    late: list[str] = field(default_factory=list)
    """A sentence for each topic that has records at the source which are not here, or may have."""


class SchemaSource(SchemaCopier, SchemaPlanner, Protocol):
    """A copier of schemas that also serves a dry run."""


class _Step(NamedTuple):
    """What a dry run and a promotion do for one kind of state. None means nothing."""

    check: Callable[[], Awaitable[None]] | None
    copy: Callable[[], Awaitable[None]] | None


async def mirrored_topics(target: MirrorTarget, names: Sequence[str]) -> tuple[list[TargetTopic], list[str]]:
    """Return the named topics that are mirrored, and the names of the others. Raises MirrorError if one is unknown.

    Their default dead-letter topics are among the mirrored ones.
    """
    present = await target.topics()
    if unknown := [name for name in names if name not in present]:
        raise MirrorError(f"this cluster has no topic {unknown[0]!r}")
    topics = [present[name] for name in sorted({*names, *mirrored_letter_topics(names, present)})]
    return [topic for topic in topics if topic.mirror], [topic.name for topic in topics if not topic.mirror]


async def close_topic(target: MirrorTarget, topic: TargetTopic) -> TargetTopic:
    """Take a topic from the mirror or promotion that holds it, by a new token, and mark it as being promoted."""
    setting = MirrorSetting(topic.setting.origin, target.unique(), is_closing=True)
    try:
        return await target.set_mirror(topic, setting)
    except PenstockError as error:
        if error.reason is not Reason.MIRROR_FENCED:
            raise
        present = (await target.topics()).get(topic.name)  # a mirror may have started meanwhile
        if present is None or present.topic_id != topic.topic_id or not present.mirror:
            raise
    return await target.set_mirror(present, setting)


class PromotionJob:
    """The job of `penstock mirror promote`. `tell` is called with a message for the operator at each step."""

    def __init__(
        self,
        source: MirrorSource,
        target: MirrorTarget,
        options: PromotionOptions,
        tell: Callable[[str], None],
        schemas: SchemaSource | None = None,
    ) -> None:
        self.result = Promotion()
        """The result. After an error, it shows what was done until then."""
        self._source = source
        self._target = target
        self._options = options
        self._tell = tell
        self._clock = target.clock
        self._queues = QueueFollower(source, target, options.groups)
        self._schema_source = schemas
        self._schemas = None if schemas is None else SchemaBarrier(schemas, target.clock)
        self._topics: dict[str, TargetTopic] = {}
        """The topics that are not promoted yet."""
        self._taken: dict[str, None] = {}
        """The topics to give back to the mirror if the promotion fails."""
        self._expiring: list[str] = []
        """The notes on what retention will delete. The next check replaces them."""
        self._positions: list[SourcePosition] = []
        """The ends of the copies, with the source's leader epochs, at the final comparison."""

    async def run(self, names: Sequence[str]) -> Promotion:
        """Promote the topics, or none of them. Raises PromotionRefusedError, MirrorError and PenstockError."""
        topics, self.result.not_mirrored = await mirrored_topics(self._target, names)
        if topics and not self._options.validate_only:
            with contextlib.suppress(SourceUnavailableError):  # `_promote` waits for the source, or refuses
                await copy_new_letter_topics(self._source, self._target, topics)
            topics, self.result.not_mirrored = await mirrored_topics(self._target, names)
        if len(with_distinct_origins(topics)) > 1:
            raise MirrorError("two of the topics are copies of the same one: promote them one after the other")
        self._topics = {topic.name: topic for topic in topics}
        if not topics:
            return self.result
        try:
            await self._promote(topics)
        except PromotionRefusedError:
            self._taken |= {topic.name: None for topic in topics if topic.setting.is_closing}  # left by an earlier run
            raise
        finally:
            if not self._options.validate_only:
                await self._give_back()
        return self.result

    async def _promote(self, topics: Sequence[TargetTopic]) -> None:
        await self._check_stops()
        ends = await self._source_ends(topics)
        await self._note_retention(topics)
        await self._persist(self._check_group_names, "the source does not list its groups", "--no-groups leaves them")
        await self._follow_queues((), {one.setting.origin.topic: one.name for one in topics})
        await self._check_expiry()
        ends = await self._wait_for_quiet(topics, ends)
        cluster = await self._describe(topics)
        for _, step in kinds.walk(kinds.CopyTool.MIRROR, self._steps(cluster, ends)):
            if act := step.check if self._options.validate_only else step.copy:
                await act()
        if self._options.validate_only:
            return
        await self._follow_users()  # copying the rest may have taken long
        await self._persist(lambda: self._look_last(ends), "the copies cannot be compared", "Try again")
        await for_each(list(self._topics.values()), lambda topic: self._open(topic, cluster, ends), TOPICS_AT_ONCE)
        await self._look_for_late_records(topics, ends)

    def _steps(self, cluster: SourceCluster, ends: Ends) -> dict[kinds.StateKind, _Step]:
        take = partial(for_each, list(self._topics.values()), lambda one: self._take(one, cluster), TOPICS_AT_ONCE)
        groups = partial(self._follow_groups, ends)
        return {
            kinds.SCHEMAS: _Step(self.check_schemas, None if self._schemas is None else self._schemas.wait),
            kinds.PREFIX_QUOTAS: _Step(None, None),  # only `run` copies them, since it knows the selection
            kinds.ACLS: _Step(None, None),  # they go with the users. Those of `run --acls` stay as they are
            kinds.USERS: _Step(self._follow_users, self._follow_users),
            # Only `run` copies the settings, since it knows those that the operator has overridden.
            kinds.TOPICS: _Step(None, take),
            kinds.RECORDS: _Step(self._check_records, partial(self._copy_records, cluster, ends)),
            kinds.GROUP_OFFSETS: _Step(groups, groups),
            kinds.QUEUES: _Step(None, self._copy_queues),  # they are checked before the wait for a quiet source
        }

    # ---- before the topics are taken from the mirror

    async def check_schemas(self) -> None:
        """Raise PromotionRefusedError if copying the schemas would fail. Changes nothing."""
        if self._schema_source is not None:
            _refuse((await self._schema_source.plan()).conflicts)

    async def _check_records(self) -> None:
        await self._persist(self._find_stops, "the copies cannot be compared", "Try again")

    async def _find_stops(self) -> str:
        """Refuse if copying the rest would stop. Return a temporary failure."""
        copies = await compare_partitions(self._source, self._target, self._topics.values())
        _refuse(list(_stops(copies, accepts_gap=self._options.records.accepts_gap)))
        return await self._not_checked(copies) or await self._under_min_isr()

    async def _under_min_isr(self) -> str:
        """Name a partition that has had too few replicas in sync since the start, and so would take no records."""
        names = [one.name for one in self._topics.values() if one.under_min_isr]
        topics, _ = await mirrored_topics(self._target, names) if names else ([], [])
        partitions = (TopicPartition(one.name, index) for one in topics for index in one.under_min_isr)
        return next((f"{partition_name(one)} has too few replicas in sync here" for one in partitions), "")

    async def _not_checked(self, copies: Mapping[TopicPartition, PartitionCopy]) -> str:
        """Return why a dry run could not compare a partition, or "". Those that are not here yet need no comparison."""
        topics = self._topics.values()
        here = [TopicPartition(one.setting.origin.topic, index) for one in topics for index in range(one.partitions)]
        if why := _not_compared(copies, here):
            _, promoted = await mirrored_topics(self._target, list(self._topics))
            _refuse([f"topic {name} has been promoted meanwhile" for name in promoted])
        return why

    async def _check_stops(self) -> None:
        mirrors = await self._target.list_mirrors(self._topics)
        _refuse([f"topic {one.name} is stopped: {one.problem}" for one in mirrors if one.stopped_partitions])

    async def _check_group_names(self) -> str:
        """Refuse if a queue here has the name of a group. Return the temporary failures."""
        if self._options.with_groups and (queues := await queue_names(self._target)):
            try:
                groups = await read_groups(self._source, self._options.groups, self._topics.values(), {})
            except SourceUnavailableError as error:
                return str(error)
            _refuse(named_like_queues(groups, queues))
        return ""

    async def _note_retention(self, topics: Sequence[TargetTopic]) -> None:
        """Warn of topics that retain less here than at the source. Retention begins to apply with the promotion."""
        cluster = await self._describe(topics)
        present = {one.name: one.config for one in await self._target.list_topics()}
        for topic in (topic for topic in topics if topic.name in present):
            source_topic = cluster.topics[topic.setting.origin.topic]
            if source_topic.problem:
                text = (
                    f"the retention of topic {topic.name} cannot be compared with the source's: {source_topic.problem}"
                )
                self.result.notes.append(text)
                self._tell(text)
            elif note := deletes_sooner(present[topic.name], config_of(source_topic.config)):
                self.result.notes.append(f"topic {topic.name} will delete records sooner than the source: {note}")
                self._tell(self.result.notes[-1])

    async def _check_expiry(self) -> None:
        await self._persist(self._find_expiry, "what retention deletes is not known", "Try again")

    async def _find_expiry(self) -> str:
        """Refuse if retention would delete what a group has not read. Return the temporary failures."""
        topics, selection = self._topics.values(), self._options.groups
        names = {one.setting.origin.topic: one.name for one in topics}
        origins = {name: origin for origin, name in names.items()}
        readers = first_jobs(self._queues.there)
        try:
            logs = await expiring_here(self._target, topics)
            expiring = {TopicPartition(origins[at.topic], at.partition): one for at, one in logs.items()}
            if expiring and self._options.with_groups:
                here = await TargetOffsets(self._target, selection).read(topics)
                readers |= still_reading(await read_groups(self._source, selection, topics, {}), expiring)
                for group_id, offsets in here.items():
                    kept = {at: one.offset for at, one in offsets.items() if one.origin in KEPT_ORIGINS}
                    readers.setdefault(group_id, {}).update(kept)
        except SourceUnavailableError as error:
            return str(error)
        findings = retention_findings(expiring, readers, names)
        _refuse([f"{text}. {KEEP_UNREAD}" for text in findings.unread])
        self.result.notes = [one for one in self.result.notes if one not in self._expiring] + findings.deleted
        self._expiring = findings.deleted
        return ""

    async def _wait_for_quiet(self, topics: Sequence[TargetTopic], first: Ends) -> Ends:
        """Return the source's end offsets once they have not moved for `quiet_ms`. Refuses as soon as one moves."""
        ends = first
        deadline_ms = self._clock.monotonic_ms() + self._options.quiet_ms
        _refuse(list(_open_transactions(first)))
        self._tell(f"making sure for {self._options.quiet_ms / 1000:g} s that nobody writes at the source")
        while (left_ms := deadline_ms - self._clock.monotonic_ms()) > 0:
            await self._clock.sleep_ms(min(left_ms, LOOK_MS))
            ends = await self._source_ends(topics)
            _refuse([f"{growth}: stop its producers there" for growth in _growth(first, ends)])
        return ends

    async def _check_quiet(self, ends: Ends) -> None:
        present = await self._source_ends(self._topics.values())
        _refuse([f"{growth}: stop its producers there" for growth in _growth(ends, present)])

    async def _describe(self, topics: Collection[TargetTopic]) -> SourceCluster:
        origins = {topic.name: topic.setting.origin for topic in topics}
        cluster = await self._source.describe({origin.topic for origin in origins.values()}.__contains__)
        reasons = []
        for name, origin in origins.items():
            if origin.cluster_id != cluster.cluster_id:
                reasons.append(f"topic {name} is copied from cluster {origin.cluster_id}, not {cluster.cluster_id}")
            elif stop := stop_of_topic(cluster, origin):
                reasons.append(f"topic {name}: {stop.problem}")
        _refuse(reasons)
        return cluster

    async def _source_ends(self, topics: Collection[TargetTopic]) -> Ends:
        """Return the source's end offsets. Fresh metadata shows new partitions, and avoids deposed leaders."""
        deadline_ms = self._clock.monotonic_ms() + self._options.patience_ms
        while True:
            try:
                cluster = await self._describe(topics)
                positions = [
                    SourcePosition(TopicPartition(origin.topic, index), origin.topic_id, 0, None)
                    for origin in (topic.setting.origin for topic in topics)
                    for index in range(cluster.topics[origin.topic].partitions)
                ]
                reads = await self._source.inspect(positions)
                why = next(
                    (
                        f"{partition_name(one.position.partition)}: {one.fault.message}"
                        for one in reads
                        if one.bounds is None and one.fault
                    ),
                    "",
                )
                if not why:
                    return {one.position.partition: one.bounds for one in reads if one.bounds is not None}
            except SourceUnavailableError as error:
                why = str(error)
            if self._clock.monotonic_ms() >= deadline_ms:
                _refuse([f"the source does not tell where its logs end ({why}). If it is lost, use --force"])
            await self._clock.sleep_ms(LOOK_MS)

    # ---- while the promotion holds the topics

    async def _take(self, topic: TargetTopic, cluster: SourceCluster) -> None:
        taken = self._topics[topic.name] = await close_topic(self._target, topic)
        self._taken[topic.name] = None
        self._topics[topic.name] = await self._target.grow(taken, cluster.topics[topic.setting.origin.topic].partitions)

    async def _copy_records(self, cluster: SourceCluster, ends: Ends) -> None:
        async with background_tasks() as tasks:
            copier = RecordCopier(self._source, self._target, self._schemas, self._options.records, tasks)
            for topic in self._topics.values():
                copier.hold(topic, cluster.topics[topic.setting.origin.topic])
            await self._copy_rest(copier, tasks, ends)
        await self._check_expiry()  # the records that were just copied may be old too
        await self._check_tombstones([one for one in copier.partitions() if one.core.may_lack_tombstones])
        self.result.notes += _skipped(copier.partitions())

    async def _copy_rest(self, copier: RecordCopier, tasks: BackgroundTasks, ends: Ends) -> None:
        self._tell("copying the rest")
        best_end_sum, deadline_ms = -1, 0
        while waiting := [one for one in copier.partitions() if not _has_reached(one, ends)]:
            self._check_held(copier)
            _refuse([f"{_name_here(one)} is stopped: {one.core.stop.problem}" for one in waiting if one.core.stop][:1])
            if (end_sum := sum(one.core.end for one in copier.partitions())) > best_end_sum:
                best_end_sum, deadline_ms = end_sum, self._clock.monotonic_ms() + self._options.patience_ms
            if self._clock.monotonic_ms() >= deadline_ms:
                first = waiting[0]
                _refuse([f"{_name_here(first)} stays at offset {first.core.end}: {first.core.trouble or 'no answer'}"])
            await tasks.pause(POLL_MS)
        self._check_held(copier)

    def _check_held(self, copier: RecordCopier) -> None:
        lost = sorted(self._topics.keys() - copier.topics.keys())
        _refuse([f"topic {name} was deleted, or another promotion has taken it" for name in lost])

    async def _check_tombstones(self, partitions: Sequence[HeldPartition]) -> None:
        """A partition that may lack tombstones is promoted only if each key has the source's value (rule 68)."""
        if not partitions:
            return
        self._tell("comparing the keys of compacted partitions whose copy may have missed tombstones")
        pairs = [
            PartitionPair(
                one.core.source,
                TopicPartition(one.topic.present.name, one.index),
                is_compacted=True,
                source_topic_id=one.topic.present.setting.origin.topic_id,
            )
            for one in partitions
        ]
        copy = PenstockSource(self._target)
        try:
            checks = await check_partitions(self._source, copy, pairs, memory_bytes=self._options.records.memory_bytes)
        finally:
            await copy.close()
        _refuse([_stale_keys(check) for check in checks if check.problem or check.difference_count])

    async def _persist(self, attempt: Callable[[], Awaitable[str]], failure: str, next_step: str) -> None:
        """Repeat `attempt` while it returns the text of a temporary failure. Refuses after `patience_ms`."""
        deadline_ms = self._clock.monotonic_ms() + self._options.patience_ms
        while why := await attempt():
            if self._clock.monotonic_ms() >= deadline_ms:
                _refuse([f"{failure} ({why}). {next_step}"])
            await self._clock.sleep_ms(LOOK_MS)

    async def _follow_users(self) -> None:
        if self._options.with_users and any(one.follows_users for one in self._topics.values()):
            await self._persist(self._copy_users, "users and ACLs cannot be copied", "--no-users leaves them")

    async def _copy_users(self) -> str:
        """Copy users and ACLs, and return a temporary failure."""
        validate_only = self._options.validate_only
        try:
            done = await UserCopier(self._source, self._target).copy(MirrorScope(), validate_only=validate_only)
        except (MirrorError, PenstockError) as error:
            if isinstance(error, SourceUnavailableError) or (isinstance(error, PenstockError) and may_pass(error)):
                return str(error)
            raise PromotionRefusedError([f"users and ACLs cannot be copied: {error}. --no-users leaves them"]) from None
        for change in () if validate_only else done.changes:
            self._tell(f"as at the source: {change}")
        lacking = [f"{one}. If that denial was only meant for a switch, add this ACL here" for one in done.notes]
        self.result.notes += [one for one in lacking if LIMITED in one and one not in self.result.notes]
        return ""

    async def _follow_groups(self, ends: Ends) -> None:
        """Copy the groups' offsets. Without `with_groups`, only raise those copied earlier to the log starts."""
        if self._options.with_groups:
            await self._persist(
                lambda: self._copy_groups(ends), "the offsets of groups cannot be copied", "--no-groups leaves them"
            )
        elif not self._options.validate_only and (why := await self._raise_offsets()):
            self.result.notes.append(f"groups may have offsets below the starts of logs: {why}")

    async def _follow_queues(self, topics: Collection[TargetTopic], planned: Mapping[str, str]) -> None:
        """Copy the queues that read `topics`. With `planned` names instead, only check that this would work."""
        if self._options.with_groups:
            await self._persist(lambda: self._queues.follow(topics, planned), "queues are not copied", "Try again")
            _refuse([f"{one}. --exclude-group leaves it out" for one in self._queues.left_out])
            notes = (*self._queues.notes, *self._queues.warnings)
            self.result.notes += [one for one in notes if one not in self.result.notes]

    async def _copy_queues(self) -> None:
        await self._follow_queues(self._topics.values(), {})
        self.result.groups += () if self._queues.left_out else sorted(self._queues.there)
        self.result.notes += [
            f"queue {name!r} has had workers at the source just now: what they finish from now on comes again here"
            for name in self._queues.working
        ]

    async def _copy_groups(self, ends: Ends) -> str:
        """Copy groups' offsets, and return the temporary failures. After a refusal, the mirror still updates them."""
        source, target, topics = self._source, self._target, self._topics.values()
        try:
            groups, target_offsets = await self._read_groups()
            if any(rises(one, target_offsets.get(one.group_id, {})) for one in groups):
                await self._check_quiet(ends)  # outputs may be in the promoted topics too, which the barrier ignores
                await self._persist(
                    OutputBarrier(source, target, ignored=self._topics).look,
                    "the outputs of groups that read these topics may not be here",
                    "Let `penstock mirror run` copy or --exclude it, or move the groups first, with --no-outputs",
                )
            copies = await compare_partitions(source, target, topics)
        except SourceUnavailableError as error:
            return str(error)
        _refuse(list(set_back(groups, target_offsets, copies)))
        kept_notes = list(
            not_followed(
                {one.group_id: target_offsets[one.group_id] for one in groups if _differs(one, target_offsets)}
            )
        )
        if self._options.validate_only:
            if not (why := await self._not_checked(copies)):
                self.result.notes += kept_notes
            return why
        if why := _not_compared(copies, ends):
            return why
        results = await copy_groups(target, groups, copies, final=False)
        errors = {one.group_id: one.error for one in results if one.error is not None}
        if retriable_errors := [
            f"group {group_id!r}: {error}" for group_id, error in errors.items() if may_pass(error)
        ]:
            return retriable_errors[0]
        _refuse(
            [f"group {name!r}: {one.message}. --exclude-group leaves it out" for name, one in sorted(errors.items())]
        )
        if why := await self._raise_offsets():
            return why
        self.result.groups = sorted({one.group_id for one in results if not one.is_kept and one.offset >= 0})
        self.result.notes += kept_notes
        self.result.notes += _still_at_source([one for one in groups if one.group_id in self.result.groups], ends)
        self.result.notes += _gone_on(groups, await TargetOffsets(target, self._options.groups).read(topics))
        return ""

    async def _read_groups(self) -> tuple[list[SourceGroup], dict[str, Offsets]]:
        """Return the groups at the source, and the offsets here."""
        offsets, topics = TargetOffsets(self._target, self._options.groups), self._topics.values()
        here = await offsets.read(topics)
        source_groups = await read_groups(self._source, self._options.groups, topics, here, exact=True)
        groups, limit_problem = fitting(source_groups, here, offsets.free_slots)
        _refuse([limit_problem] if limit_problem else [])
        return groups, here

    async def _raise_offsets(self) -> str:
        """Raise copied offsets to the log starts. Return the temporary failures."""
        starts = await self._target.log_starts(self._topics.values())
        if len(starts) < sum(topic.partitions for topic in self._topics.values()):
            return "a leader here does not tell where its log starts"
        errors = await raise_to_starts(self._target, self._topics, starts)
        if retriable_errors := [error.message for error in errors if may_pass(error)]:
            return retriable_errors[0]
        self.result.notes += [f"groups may have offsets below the starts of logs: {one.message}" for one in errors[:1]]
        return ""

    async def _look_last(self, ends: Ends) -> str:
        """Check that the source still ends where the copies do, and has not diverged. Return a temporary failure."""
        if self._schemas is not None:
            await self._schemas.wait()
        await self._check_quiet(ends)
        try:
            await copy_new_letter_topics(self._source, self._target, self._topics.values())
        except SourceUnavailableError as error:
            return str(error)
        new = sorted(mirrored_letter_topics(self._topics, await self._target.topics()))
        _refuse([f"topic {name} is new at the source: stop the workers of its queue there" for name in new])
        copies = await compare_partitions(self._source, self._target, self._topics.values())
        if why := _not_compared(copies, ends):
            return why
        for partition, copy in copies.items():
            if copy.bounds is not None and copy.bounds.high_watermark != copy.end:
                end = copy.bounds.high_watermark
                _refuse([f"{partition_name(partition)} ends at {end} at the source, and at {copy.end} here. Try again"])
        self._positions = [copy.position for copy in copies.values()]
        return ""

    async def _open(self, topic: TargetTopic, cluster: SourceCluster, ends: Ends) -> None:
        """Make a topic writable by removing its `mirror` setting, and record where its partitions ended."""
        origin = topic.setting.origin.topic
        reached = [ends[TopicPartition(origin, index)].high_watermark for index in range(topic.partitions)]
        # The source was described after it had reached these ends, so its lineage holds even if it is mirrored itself.
        lineage = cluster.topics[origin].lineage.continued(topic.setting.origin.topic_id, None)
        await self._target.set_mirror(replace(topic, lineage=lineage).ending_at(reached), None)
        del self._topics[topic.name], self._taken[topic.name]
        self.result.ends[topic.name] = reached

    async def _give_back(self) -> None:
        """Give the topics back to the mirror. If this fails, they stay closed until the next promotion."""

        async def give_back(name: str) -> None:
            topic = self._topics[name]
            with contextlib.suppress(PenstockError):
                await self._target.set_mirror(topic, MirrorSetting(topic.setting.origin))

        await for_each(list(self._taken), give_back, TOPICS_AT_ONCE)

    # ---- after the topics have become writable

    async def _look_for_late_records(self, topics: Sequence[TargetTopic], ends: Ends) -> None:
        await self._clock.sleep_ms(min(LOOK_MS, self._options.quiet_ms))
        try:
            growth = _growth(ends, await self._source_ends(topics))
            self.result.late = [f"{one} during the promotion: those records are not here" for one in growth]
            if not self.result.late:
                await self._persist(self._look_for_divergence, "it does not show its history", "Compare both sides")
        except MirrorError as error:
            self.result.late = [f"the source could not be asked for late records: {error}"]

    async def _look_for_divergence(self) -> str:
        """Check for a log that was truncated and has regrown to the same end (rule 61). Return a temporary failure."""
        late: dict[str, str] = {}
        for position, _, bounds, fault in await self._source.inspect(self._positions):
            name = partition_name(position.partition)
            if fault is not None and fault.kind is SourceFaultKind.DIVERGED:
                text = f"{name} has got other records at the source during the promotion: those records are not here"
                late.setdefault(position.partition.topic, f"{text} ({fault.message})")
            elif fault is not None and bounds is None:
                return f"{name}: {fault.message}"
        self.result.late = list(late.values())
        return ""


def _refuse(reasons: Sequence[str]) -> None:
    if reasons:
        raise PromotionRefusedError(reasons)


def _name_here(partition: HeldPartition) -> str:
    return partition_name(TopicPartition(partition.topic.present.name, partition.index))


def _has_reached(partition: HeldPartition, ends: Ends) -> bool:
    bounds = ends.get(partition.core.source)
    if bounds is None:
        raise PromotionRefusedError([f"{_name_here(partition)} was not at the source a moment ago"])
    return partition.core.has_reached(bounds)


def _stale_keys(check: PartitionCheck) -> str:
    name = partition_name(check.pair.copy)
    if not check.difference_count:
        return f"{name} may lack tombstones, and cannot be compared: {check.problem}"
    text = f"{name} has missed tombstones, or differs otherwise ({check.differences[0].text})"
    return f"{text}. Delete the topic here to copy it again, or keep those keys with --force"


def _not_compared(copies: Mapping[TopicPartition, PartitionCopy], partitions: Iterable[TopicPartition]) -> str:
    """Return why a partition could not be compared with the source, or "" if all could."""
    for partition in partitions:
        copy = copies.get(partition)
        if copy is None:
            return f"{partition_name(partition)} has no leader here"
        if copy.bounds is None:
            return f"{partition_name(partition)}: {copy.fault and copy.fault.message}"
    return ""


def _stops(copies: Mapping[TopicPartition, PartitionCopy], *, accepts_gap: bool) -> Iterator[str]:
    """Yield a sentence for each partition at which copying the rest would stop."""
    for at, copy in copies.items():
        if copy.fault is not None and copy.fault.kind is SourceFaultKind.DIVERGED:
            yield f"{partition_name(at)}: {copy.fault.message}"
        elif accepts_gap or needs_no_consent_to_gaps(at.topic):
            continue
        elif copy.bounds is not None and copy.bounds.start > copy.end and copy.has_caught_up:
            yield f"{partition_name(at)}: the source has deleted offsets from {copy.end} on before they were copied"


def _skipped(partitions: Iterable[HeldPartition]) -> Iterator[str]:
    for one in partitions:
        if (below := one.core.skipped_below) and not needs_no_consent_to_gaps(one.core.source.topic):
            yield f"{_name_here(one)}: the source had deleted records below offset {below} before they were copied"


def _open_transactions(ends: Ends) -> Iterator[str]:
    undecided = {one.topic: one for one, bounds in reversed(ends.items()) if bounds.stable_end < bounds.high_watermark}
    for _, partition in sorted(undecided.items()):
        first = ends[partition].stable_end
        text = f"{partition_name(partition)} has an open transaction at the source, from offset {first} on"
        yield f"{text}: stop its producers there, and wait until it has ended"


def _growth(before: Mapping[TopicPartition, SourceBounds], after: Ends) -> Iterator[str]:
    """Yield a sentence for each topic whose ends or partitions have changed."""
    changed: dict[str, str] = {}
    for partition, bounds in after.items():
        earlier = before.get(partition)
        if earlier is None:
            changed.setdefault(partition.topic, f"topic {partition.topic} has got new partitions at the source")
        elif earlier.high_watermark != bounds.high_watermark:
            text = (
                f"{partition_name(partition)} has gone from offset {earlier.high_watermark} to {bounds.high_watermark}"
            )
            changed.setdefault(partition.topic, f"{text} at the source")
    yield from changed.values()


def _differs(group: SourceGroup, here: Mapping[str, Offsets]) -> bool:
    """Return whether the group has an offset here that is no copy, and is above the one that it has at the source."""
    not_copied = ((at, one) for at, one in here.get(group.group_id, {}).items() if one.origin != OFFSET_ORIGIN_COPIED)
    return any(one.offset > group.offsets.get(at, NO_OFFSET).offset for at, one in not_copied)


def _gone_on(groups: Sequence[SourceGroup], here: Mapping[str, Offsets]) -> Iterator[str]:
    """Report groups that read on at the source after they moved here. Copying those offsets could skip records."""
    for group in groups:
        kept = {at: one.offset for at, one in here.get(group.group_id, {}).items() if one.origin in KEPT_ORIGINS}
        if repeated := sum(max(0, one.offset - kept[at]) for at, one in group.offsets.items() if at in kept):
            text = f"group {group.group_id!r} has moved, and then gone on at the source"
            yield f"{text}: it keeps its offsets here, and will get {repeated} offsets again"


def _still_at_source(groups: Sequence[SourceGroup], ends: Ends) -> Iterator[str]:
    for group in groups:
        left = sum(max(0, ends[one].high_watermark - at.offset) for one, at in group.offsets.items() if one in ends)
        if group.members or not group.is_settled:
            repeats = f", and will get the last {left} offsets here too" if left else ""
            yield f"group {group.group_id!r} still runs at the source: it gets no new records until it moves{repeats}"
