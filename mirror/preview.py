"""The dry run of a mirror: what it would copy, how much that is, and what it cannot copy. It changes nothing.

"Here" means the target cluster, to which the mirror copies.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Protocol

from penstock.backup.concurrency import for_each
from penstock.backup.plans import state_kinds as kinds
from penstock.backup.restore.queue_restore import queue_names
from penstock.client.admin.descriptions import BrokerDescription, BrokerUsage, TopicConfig
from penstock.client.admin.topic_config import config_of as settings_of
from penstock.client.admin.topic_config import names_of_none
from penstock.client.records import TopicPartition
from penstock.mirror.acls import LaterTopics, copy_acls
from penstock.mirror.errors import MirrorError
from penstock.mirror.groups import COPIED_GROUPS, fitting, named_like_queues
from penstock.mirror.partition import needs_no_consent_to_gaps, open_transaction
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.queues import QueueFollower, first_jobs
from penstock.mirror.quotas import MirroredTopics, copy_quotas
from penstock.mirror.retention import KEEP_UNREAD, expiring_offsets, retention_findings, still_reading
from penstock.mirror.runner import TOPICS_AT_ONCE, MirrorOptions
from penstock.mirror.schemas import SchemaPlan
from penstock.mirror.source import (
    MirrorSource,
    SourceBounds,
    SourceCluster,
    SourceFaultKind,
    SourceGroup,
    SourcePosition,
    SourceRead,
    SourceTopic,
)
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import (
    TargetTopic,
    TopicAction,
    TopicPlan,
    TopicSelection,
    check_names,
    config_of,
    named_factor,
    plan_topics,
    replication_factor_of,
    resets_for,
    tier_note,
)
from penstock.mirror.users import MirrorScope, UserCopier, holding_topics, promoted_text
from penstock.protocol.errors import PenstockError
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.protocol.topic_settings import TIER_SETTINGS
from penstock.v1 import topic_service_pb2

_OF_TIERS = frozenset(setting.field for setting in TIER_SETTINGS)
_SERVICE = "`penstock backup create` with the nodes' tier.location and --every"


class SchemaPlanner(Protocol):
    """A copier of schemas that can tell what it would do."""

    async def plan(self) -> SchemaPlan:
        """Return what copying would do, without changing anything. Raises MirrorError and PenstockError."""
        ...


@dataclass(frozen=True, slots=True)
class TopicPreview:
    """What is left to copy of a topic."""

    name: str
    """The topic's name in the target."""
    source_name: str
    is_new: bool
    partitions: int
    replication_factor: int
    records: int
    """The number of offsets, so aborted and compacted records count too."""
    size_bytes: int | None
    """The size of one replica, estimated from the source's logs. None if the source does not report it."""
    tier_bytes: int = 0
    """About how much of that leaves the disks here, once a backup has it."""


@dataclass(slots=True)
class MirrorPreview:
    """The result of a dry run. A field is None if it was not asked for, or could not be determined."""

    source_cluster: str
    topics: list[TopicPreview] = field(default_factory=list)
    free_bytes: int | None = None
    groups: list[str] | None = None
    """The consumer groups that have offsets in the topics, and the queues that read the topics."""
    schemas: SchemaPlan | None = None
    acls: int | None = None
    """How many ACLs would be added."""
    notes: list[str] = field(default_factory=list)
    """A sentence for each thing that would not be copied, or would be changed by the copying."""
    obstacles: list[str] = field(default_factory=list)
    """A sentence for each problem that would make the mirror fail."""
    added: dict[str, list[str]] = field(default_factory=dict)
    """The names of all that the mirror would add or follow, by the key of its kind."""

    @property
    def size_bytes(self) -> int:
        """The size of one replica of the topics whose size is known."""
        return sum(one.size_bytes or 0 for one in self.topics)

    @property
    def stored_bytes(self) -> int:
        """The size of all their replicas, without what leaves the disks."""
        return sum(((one.size_bytes or 0) - one.tier_bytes) * one.replication_factor for one in self.topics)

    @property
    def tier_bytes(self) -> int:
        """About how much only the tier here will have."""
        return sum(one.tier_bytes for one in self.topics)


async def preview_mirror(
    source: MirrorSource,
    target: MirrorTarget,
    options: MirrorOptions,
    schemas: SchemaPlanner | None = None,
    *,
    with_acls: bool = False,
) -> MirrorPreview:
    """Do a dry run. Raises MirrorError and PenstockError if either cluster does not list its topics."""
    present = await target.topics()
    cluster = await source.describe(options.topics.wants)
    plans = plan_topics(cluster, present, options.topics)
    check_names(options.topics, plans, cluster)
    job, with_acls = _PreviewJob(source, target, options, cluster), with_acls or options.with_acls
    await job.choose_topics(plans)
    steps: dict[kinds.StateKind, Callable[[], Awaitable[list[str]]] | None] = {
        kinds.SCHEMAS: None if schemas is None else partial(job.add_schemas, schemas),
        kinds.PREFIX_QUOTAS: partial(job.add_quotas, present),
        kinds.ACLS: partial(job.add_acls, plans) if with_acls and not options.with_users else None,
        kinds.USERS: partial(job.add_users, plans) if options.with_users else None,
        kinds.TOPICS: job.add_topics,
        kinds.RECORDS: job.add_records,
        kinds.GROUP_OFFSETS: job.add_groups if options.with_groups else None,
        kinds.QUEUES: job.add_queues if options.with_groups else None,
    }
    for kind, step in kinds.walk(kinds.CopyTool.MIRROR, steps):
        job.result.added[kind.key] = [] if step is None else await step()
    await job.add_retention()
    await job.add_unmovable()
    return job.result


class _PreviewJob:
    """The steps of a dry run. If one cannot find something out, it adds a note, and the others go on."""

    def __init__(
        self, source: MirrorSource, target: MirrorTarget, options: MirrorOptions, cluster: SourceCluster
    ) -> None:
        self.result = MirrorPreview(cluster.cluster_id)
        self._source = source
        self._target = target
        self._options = options
        self._cluster = cluster
        self._queues = QueueFollower(source, target, options.groups)
        self._groups: list[SourceGroup] = []
        self._can_tier = False
        self._leaderless: set[TopicPartition] = set()
        """The source's partitions whose copies have no leader that tells their end."""

    async def choose_topics(self, plans: Sequence[TopicPlan]) -> None:
        copied: list[tuple[TopicPlan, SourceTopic]] = []
        for plan in plans:
            if plan.action is TopicAction.SKIP:
                self.result.notes.append(plan.note)
            elif plan.action in {TopicAction.WAIT, TopicAction.TAKEN}:
                self.result.obstacles.append(plan.note)
            elif plan.action is TopicAction.PROMOTING:
                self.result.notes.append(f"topic {plan.name} is left out: it is being promoted")
            elif plan.source is not None:
                copied.append((plan, plan.source))
                self.result.notes += [plan.note] if plan.note else []
            elif plan.stop is not None:
                self.result.obstacles.append(f"topic {plan.name}: {plan.stop.problem}")
        reads = await self._inspect(copied)
        sizes = await _or_say(self._source.sizes(reads), self.result.notes, "sizes are not known") if reads else {}
        machines = await self._target.machine_count()
        leaving = await self._leaving_offsets(copied)
        for plan, topic in copied:
            own_reads = [reads[one] for one in _partitions(topic)]
            self._add_topic(plan, topic, own_reads, sizes or {}, machines)
            if (preview := self.result.topics[-1]).size_bytes:
                tier_bytes = sum(_leaving_bytes(one, leaving, sizes or {}) for one in own_reads)
                self.result.topics[-1] = replace(preview, tier_bytes=tier_bytes)

    async def _leaving_offsets(self, copied: Sequence[tuple[TopicPlan, SourceTopic]]) -> dict[TopicPartition, range]:
        """Return the offsets that the local retention of tiered copies would take from the disks here."""
        notes, selection = self.result.notes, self._options.topics
        configs = {topic.name: _tiered_config(plan, topic, selection) for plan, topic in copied}
        if any(configs.values()):
            self._can_tier = bool(await _or_say(self._target.can_tier(), notes, "the tier here is not known"))
        local = {
            name: replace(
                one,
                cleanup_policy="delete",
                retention_ms=one.local_retention_ms,
                retention_bytes=one.local_retention_bytes,
            )
            for name, one in configs.items()
            if one is not None and self._can_tier
        }
        if not local:
            return {}
        notes.append(f"tiered copies leave the disks only while a backup service runs here: {_SERVICE}")
        call = expiring_offsets(self._source, self._cluster, local, self._target.clock.wall_ms())
        return await _or_say(call, notes, "what leaves the disks here is not known") or {}

    async def add_topics(self) -> list[str]:
        new = [one for one in self.result.topics if one.is_new]
        await self._validate(new)
        return [one.name for one in new]

    async def _inspect(self, copied: Sequence[tuple[TopicPlan, SourceTopic]]) -> dict[TopicPartition, SourceRead]:
        """Ask the source about the positions at which the mirror would resume."""
        continued = [plan.present for plan, _ in copied if plan.present is not None]
        ends = await self._target.log_ends(continued) if continued else {}
        mirrors = await self._target.list_mirrors(include_partitions=True) if continued else []
        epochs = {
            TopicPartition(one.name, index): state.source_epoch
            for one in mirrors
            for index, state in enumerate(one.partitions)
            if state.HasField("source_epoch")
        }
        positions = []
        for plan, topic in copied:
            for partition in _partitions(topic):
                here = TopicPartition(plan.name, partition.partition)
                if plan.present is not None and here.partition < plan.present.partitions and here not in ends:
                    self._leaderless.add(partition)
                positions.append(SourcePosition(partition, topic.topic_id, ends.get(here, 0), epochs.get(here)))
        return {one.position.partition: one for one in (await self._source.inspect(positions) if positions else ())}

    def _add_topic(
        self,
        plan: TopicPlan,
        topic: SourceTopic,
        reads: Sequence[SourceRead],
        sizes: Mapping[TopicPartition, int],
        machines: int,
    ) -> None:
        selection, result = self._options.topics, self.result
        factor = plan.present.replication_factor if plan.present else replication_factor_of(topic, selection, machines)
        parts = [left_of(one.bounds, one.position.offset, sizes.get(one.position.partition)) for one in reads]
        known = [size for _, size in parts if size is not None]
        records, size = sum(count for count, _ in parts), sum(known) if len(known) == len(parts) else None
        is_new = plan.present is None
        result.topics.append(TopicPreview(plan.name, topic.name, is_new, topic.partitions, factor, records, size))
        notes = filter(None, [*topic.notes, tier_note(topic, selection, can_tier=self._can_tier)])
        result.notes += [f"topic {plan.name}: {note}" for note in notes]
        if is_new and factor < topic.replication_factor and selection.replication_factor is None:
            text = f"{factor} of the source's {topic.replication_factor} replicas fit here"
            result.notes.append(f"topic {plan.name}: {text}")
        logs = {one.position.partition: one.bounds for one in reads if one.bounds}
        result.notes += [
            f"topic {plan.name}, partition {at.partition}: {open_transaction(bounds)}"
            for at, bounds in logs.items()
            if bounds.stable_end < bounds.high_watermark
        ][:1]
        problems = [(one.position.partition.partition, text) for one in reads if (text := self._problem(one))]
        if problems:
            more = f" and {len(problems) - 1} more" if len(problems) > 1 else ""
            result.obstacles.append(f"topic {plan.name}, partition {problems[0][0]}{more}: {problems[0][1]}")

    def _problem(self, read: SourceRead) -> str:
        if read.position.partition in self._leaderless:
            return "it cannot be compared with the source, because it has no leader here"
        if read.fault is None:
            return ""
        if read.fault.kind is not SourceFaultKind.BELOW_START:
            return f"it cannot be copied: {read.fault.message}"
        accepts_gap = self._options.records.accepts_gap or needs_no_consent_to_gaps(read.position.partition.topic)
        if read.position.leader_epoch is None or accepts_gap:
            return ""
        return "the source has deleted records before they were copied. --accept-gap goes on without them"

    async def _validate(self, topics: Sequence[TopicPreview]) -> None:
        refused: dict[str, str] = {}

        async def validate(topic: TopicPreview) -> None:
            source = self._cluster.topics[topic.source_name]
            request = topic_service_pb2.CreateTopicRequest(
                name=topic.name,
                partitions=topic.partitions,
                replication_factor=named_factor(self._options.topics, topic.replication_factor),
                config=config_of(source, self._options.topics, topic.replication_factor, can_tier=self._can_tier),
                validate_only=True,
            )
            origin = MirrorOrigin(self._cluster.cluster_id, source.name, source.topic_id)
            try:
                await self._target.create_copy(request, MirrorSetting(origin, self._target.unique()))
            except PenstockError as error:
                refused[topic.name] = error.message

        await for_each(topics, validate, TOPICS_AT_ONCE)
        self.result.obstacles += [f"topic {name} cannot be created: {why}" for name, why in sorted(refused.items())]

    async def add_records(self) -> list[str]:
        result = self.result
        usages = await _or_say(self._target.broker_usage(), result.notes, "the free space here is not known")
        if usages is not None:
            result.free_bytes = free_bytes(await self._target.list_brokers(), usages)
        if result.free_bytes is not None and result.stored_bytes > result.free_bytes:
            is_tiered = any(self._cluster.topics[one.source_name].config.remote_storage for one in result.topics)
            tiering = (
                "shorten the local retention with --config" if self._can_tier else "give the nodes a tier.location"
            )
            remedies = f"{f'{tiering}, ' if is_tiered else ''}add space, or choose fewer topics with --topics"
            result.obstacles.append(f"the copies do not fit here: {remedies}")
        return [f"up to {one.records:,} in {one.name}" for one in result.topics if one.records]

    async def add_groups(self) -> list[str]:
        names, result = {one.source_name for one in self.result.topics}, self.result
        source_groups = await _or_say(self._source.groups(None), result.obstacles, "groups cannot be copied")
        if source_groups is None:
            return []
        chosen = (one for one in source_groups if self._options.groups.wants(one.group_id))
        groups = [one for one in chosen if any(at.topic in names for at in one.offsets)]
        target_group_ids = {one.group_id for one in await self._target.list_groups()}
        result.obstacles += filter(None, [fitting(groups, target_group_ids, COPIED_GROUPS - len(target_group_ids))[1]])
        result.obstacles += named_like_queues(groups, await queue_names(self._target)) if groups else ()
        self._groups, result.groups = groups, sorted(one.group_id for one in groups)
        return result.groups

    async def add_queues(self) -> list[str]:
        result = self.result
        if result.groups is None:  # the source does not list its groups, which is an obstacle already
            return []
        problem = await self._queues.follow((), {one.source_name: one.name for one in result.topics})
        result.obstacles += filter(None, [*self._queues.left_out, problem])
        result.groups = sorted([*result.groups, *self._queues.there])
        result.notes += [*self._queues.notes, *self._queues.warnings]
        return sorted(self._queues.there)

    async def add_retention(self) -> None:
        result, topics = self.result, self._cluster.topics
        configs = {
            one.source_name: settings_of(
                config_of(topics[one.source_name], self._options.topics, one.replication_factor)
            )
            for one in result.topics
        }
        call = expiring_offsets(self._source, self._cluster, configs, self._target.clock.wall_ms())
        expiring = await _or_say(call, result.notes, "what retention deletes is not known")
        readers = still_reading(self._groups, expiring or {})
        names = {one.source_name: one.name for one in result.topics}
        findings = retention_findings(expiring or {}, readers | first_jobs(self._queues.there), names)
        result.notes += findings.deleted
        result.obstacles += [f"{text}. {KEEP_UNREAD}" for text in findings.unread]

    async def add_schemas(self, schemas: SchemaPlanner) -> list[str]:
        plan = self.result.schemas = await _or_say(schemas.plan(), self.result.obstacles, "schemas cannot be copied")
        if plan is not None:
            self.result.notes += plan.notes
            self.result.obstacles += plan.conflicts
        return [] if plan is None else list(plan.added_names)

    async def add_quotas(self, present: Mapping[str, TargetTopic]) -> list[str]:
        names = {one.source_name: one.name for one in self.result.topics}
        topics = MirroredTopics(self._cluster.cluster_id, self._options.topics, names, present)
        plan = await copy_quotas(self._source, self._target, topics, validate_only=True)
        self.result.notes += plan.notes
        return [change.prefix for change in plan.changes if change.limits]

    async def add_acls(self, plans: Sequence[TopicPlan]) -> list[str]:
        names = {one.source_name: one.name for one in self.result.topics}
        later = LaterTopics.of([self._options.topics], plans)
        call = copy_acls(self._source, self._target, names, validate_only=True, later=later)
        if (acl_result := await _or_say(call, self.result.obstacles, "ACLs cannot be copied")) is not None:
            self.result.acls = acl_result.added
            self.result.notes += acl_result.notes
        return [] if acl_result is None else list(acl_result.added_names)

    async def add_users(self, plans: Sequence[TopicPlan]) -> list[str]:
        result, selection = self.result, self._options.topics
        if holding := holding_topics(plans):
            result.obstacles.append(promoted_text(holding))
            return []
        call = UserCopier(self._source, self._target).copy(MirrorScope(selection, plans), validate_only=True)
        if (done := await _or_say(call, result.obstacles, "users cannot be copied")) is None:
            return []
        result.acls = len(set(done.acls).difference(await self._target.list_acls()))
        result.notes += done.notes
        return done.changes

    async def add_unmovable(self) -> None:
        notes, source = self.result.notes, self._source
        if isinstance(source, PenstockSource):
            call = source.unmovable(with_users=self._options.with_users)
        else:
            call = source.unmovable()
        notes += await _or_say(call, notes, "what else the source has is not known") or ()


def _partitions(topic: SourceTopic) -> list[TopicPartition]:
    return [TopicPartition(topic.name, index) for index in range(topic.partitions)]


def _tiered_config(plan: TopicPlan, topic: SourceTopic, selection: TopicSelection) -> TopicConfig | None:
    """Return settings with the local retention that a copy gets where a tier is, or None if it is not tiered."""
    config, wanted = topic_service_pb2.TopicConfig(), config_of(topic, selection, 1, can_tier=True)
    if plan.present is not None:
        config.CopyFrom(plan.present.config)
        for name in _OF_TIERS.intersection(resets_for(wanted, plan.present, names_of_none(selection.config))):
            config.ClearField(name)  # type: ignore[arg-type]  # the name of a field
    if wanted.HasField("local_retention_time"):  # merging would mix the parts of two durations
        config.ClearField("local_retention_time")
    config.MergeFrom(wanted)
    return settings_of(config) if config.remote_storage else None


def _leaving_bytes(
    read: SourceRead, leaving: Mapping[TopicPartition, range], sizes: Mapping[TopicPartition, int]
) -> int:
    """Return about how many of the bytes that a copy lacks would leave the disks."""
    at, end = read.position.partition, read.position.offset
    if at not in leaving:
        return 0
    lacking, staying = (left_of(read.bounds, one, sizes.get(at))[1] or 0 for one in (end, max(end, leaving[at].stop)))
    return lacking - staying


async def _or_say[T](call: Awaitable[T], sentences: list[str], consequence: str) -> T | None:
    """Return the result of `call`. If it fails, add a sentence about that to `sentences`, and return None."""
    try:
        return await call
    except (MirrorError, PenstockError) as error:
        sentences.append(f"{consequence}: {error.message if isinstance(error, PenstockError) else error}")
        return None


def left_of(bounds: SourceBounds | None, end: int, size_bytes: int | None) -> tuple[int, int | None]:
    """Return how many offsets of the source's log a copy that ends at `end` lacks, and their estimated bytes."""
    if bounds is None:
        return 0, None
    records = max(0, bounds.high_watermark - max(end, bounds.start))
    if not records:
        return 0, 0
    return records, None if size_bytes is None else size_bytes * records // (bounds.high_watermark - bounds.start)


def free_bytes(brokers: Iterable[BrokerDescription], usages: Iterable[BrokerUsage]) -> int | None:
    """Return the free capacity of the nodes' stores, or None if a node does not report it.

    Nodes on one machine that report about the same free disk space are assumed to share a disk.
    """
    machines = {one.node_id: one.machine or one.host for one in brokers}
    # Maps a disk (machine, free bytes) to its stores (unused capacity, free bytes of the disk).
    disks: dict[tuple[str, int], list[tuple[int, int]]] = {}
    for usage in usages:
        if usage.store_capacity_bytes is None or usage.store_used_bytes is None or usage.disk_free_bytes is None:
            return None
        machine, free = machines.get(usage.node_id, ""), usage.disk_free_bytes
        disk = next((one for one in disks if one[0] == machine and abs(one[1] - free) <= free // 100), (machine, free))
        disks.setdefault(disk, []).append((max(0, usage.store_capacity_bytes - usage.store_used_bytes), free))
    return sum(min(sum(unused for unused, _ in stores), stores[0][1]) for stores in disks.values())
