"""Runs a mirror: takes the wanted topics, and keeps their settings, partitions, schemas and offsets up to date.

A mirrored topic accepts writes only with its fencing token. A mirror "takes" a topic by replacing that token with its
own (rule 63). At its start, it takes each existing topic once, even from another mirror. Later it takes only topics
that have no owner or are already its own. So of two mirrors the later one wins, and the earlier one ends. A *promotion*
takes a topic to make it writable for producers. "Here" is the target cluster.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count

from penstock.backup.concurrency import for_each
from penstock.backup.plans import state_kinds as kinds
from penstock.client.admin.topic_config import names_of_none
from penstock.client.errors import is_retriable, is_unknown
from penstock.mirror.acls import AclAdder, DenialAdder
from penstock.mirror.copier import CopyOptions, HeldTopic, RecordCopier
from penstock.mirror.ends import source_logs
from penstock.mirror.errors import FINAL_ERRORS, MirrorError, MirrorReplacedError, SourceUnavailableError
from penstock.mirror.group_follower import GroupOffsetFollower
from penstock.mirror.letter_topics import is_outdated
from penstock.mirror.partition import NEVER_MS, MirrorCoverage, PartitionStop
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.queues import QueueFollower
from penstock.mirror.quotas import MirroredTopics, QuotaFollower
from penstock.mirror.schema_barrier import SchemaBarrier
from penstock.mirror.source import MirrorSource, SchemaCopier, SourceCluster, SourceTopic
from penstock.mirror.switch_check import SwitchCheck
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import (
    GroupSelection,
    TargetTopic,
    TopicAction,
    TopicPlan,
    TopicSelection,
    check_names,
    config_of,
    named_factor,
    plan_topics,
    replication_factor_of,
    tier_note,
    wants_tier,
)
from penstock.mirror.users import UserFollower, stale_users
from penstock.mirror.waiting import BackgroundTasks, background_tasks
from penstock.protocol.errors import PenstockError
from penstock.protocol.mirror_setting import WITH_USERS, MirrorOrigin, MirrorSetting
from penstock.protocol.reasons import Reason
from penstock.v1 import topic_service_pb2

TOPICS_MS = 30_000
"""The time between two comparisons of the topics of both clusters."""
TOPICS_SOON_MS = 3_000
"""Replaces TOPICS_MS after a failure, and while a promotion has a topic."""
OFFSETS_MS = 5_000
WATCH_MS = 1_000
TOLD_TROUBLE_MS = 10_000
"""A problem that delays a topic is reported when it has lasted this long."""
TOPICS_AT_ONCE = 8
OUTLINE_PAUSES = 10
"""The pause between two queries for new topics is this many times the duration of the quickest query."""
_NOT_COPIED = frozenset({TopicAction.SKIP, TopicAction.TAKEN, TopicAction.WAIT})
"""SKIP: promoted, or a service's own. TAKEN: another topic has its name here. WAIT: it lacks settings or ACLs."""
_LEFT_OUT = frozenset({TopicAction.TAKEN, TopicAction.WAIT})
_OVERTAKEN = frozenset({Reason.MIRROR_FENCED, Reason.TOPIC_EXISTS, Reason.UNKNOWN_TOPIC})
"""The errors which mean that somebody else has taken, created or deleted the topic meanwhile."""


@dataclass(frozen=True, slots=True)
class MirrorOptions:
    """The options of `penstock mirror run`."""

    topics: TopicSelection = field(default_factory=TopicSelection)
    records: CopyOptions = field(default_factory=CopyOptions)
    with_groups: bool = True
    groups: GroupSelection = field(default_factory=GroupSelection)
    with_acls: bool = False
    with_users: bool = False
    """Keep users, tokens, roles and ACLs in step. This replaces `with_acls`."""


@dataclass(frozen=True, slots=True)
class TopicProgress:
    """How far the copy of a topic is. Offsets of aborted and compacted records count too."""

    name: str
    copied_records: int
    """How many of the records that the source has are copied."""
    behind_records: int
    behind_ms: int
    has_caught_up: bool
    """The first copy of all partitions is complete."""
    stopped_partitions: int


def progress_of(topic: HeldTopic, now_ms: int) -> TopicProgress:
    """Sum up the partitions of a topic."""
    cores = [partition.core for partition in topic.partitions]
    return TopicProgress(
        topic.present.name,
        sum(max(0, core.end - core.source_start) for core in cores),
        sum(max(0, core.source_end - max(core.end, core.source_start)) for core in cores),
        max(core.behind_ms(now_ms) for core in cores),
        all(core.has_caught_up for core in cores),
        sum(core.stop is not None for core in cores),
    )


class _OperatorMessages:
    """What the operator has been told about each subject, so that nothing is said twice in a row."""

    def __init__(self, tell: Callable[[str], None]) -> None:
        self._tell = tell
        self._told: dict[tuple[str, str], str] = {}

    def say(self, kind: str, name: str, text: str) -> None:
        """Tell the operator about a subject. An empty text means that the subject is in order again."""
        if text and self._told.get((kind, name)) != text:
            self._tell(text)
            self._told[kind, name] = text
        elif not text:
            self._told.pop((kind, name), None)

    def was_told(self, kind: str, name: str) -> bool:
        return (kind, name) in self._told


class MirrorRunner:
    """The job of `penstock mirror run`. `tell` gets messages for the operator, which may quote the source unescaped."""

    def __init__(
        self,
        source: MirrorSource,
        target: MirrorTarget,
        options: MirrorOptions,
        tell: Callable[[str], None],
        schemas: SchemaCopier | None = None,
    ) -> None:
        self.has_started = False
        """Whether the topics that the source had at the start have been taken."""
        self._source = source
        self._target = target
        self._options = options
        self._tell = tell
        self._messages = _OperatorMessages(tell)
        self._schemas = None if schemas is None else SchemaBarrier(schemas, target.clock)
        self._quotas = QuotaFollower(source, target, tell)
        self._access: UserFollower | AclAdder | None = AclAdder(source, target, tell) if options.with_acls else None
        if options.with_users:
            self._access = UserFollower(source, target, tell, partial(self._leave_out, "users"))
        self._denials = DenialAdder(source, target, tell)
        self._copier: RecordCopier | None = None
        self._prefix = target.unique() + "-"
        self._tokens: Iterator[str] = (f"{self._prefix}{number}" for number in count(1))
        self._untaken: set[str] | None = None
        """The topics found at the start that this process has not held yet. It takes them whatever their token is: even
        a token that has changed since may come from a late request of a killed mirror, not from a newer one."""
        self._configs: dict[bytes, topic_service_pb2.TopicConfig] = {}
        """The settings that this process has applied, by topic id."""
        self._troubled_ms: dict[str, int] = {}
        """Since when the copy of each delayed topic has been delayed."""
        self._look_trouble = ""
        """Why the last refresh of topics and schemas has failed."""
        self._problems: dict[str, str] = {}
        """Why a topic's settings do not follow the source, by its name here."""
        self._coverage = MirrorCoverage(offsets_ms=NEVER_MS if options.with_groups else None)
        self._switch_check = SwitchCheck(source, target, self._coverage, tell, options.groups)
        self._partitions: dict[str, int] = {}
        """The partition count of each wanted topic at the last complete refresh, by its name at the source."""
        self._left_out: dict[str, Sequence[str]] = {}
        """Sentences about what is not copied, by the kind of thing."""
        self._can_tier = False
        """Whether the target can keep copies in a tier. It is asked only while a copy is to be tiered."""
        self._can_wait_long = False
        """False if the topics must be compared again soon."""

    def progress(self) -> list[TopicProgress]:
        """Return how far the topics are that this process copies."""
        now_ms = self._target.clock.monotonic_ms()
        return [] if self._copier is None else [progress_of(one, now_ms) for one in self._copier.topics.values()]

    @property
    def copied_bytes(self) -> int:
        """About how many bytes this process has copied."""
        return 0 if self._copier is None else self._copier.copied_bytes

    async def run(self) -> None:
        """Copy until it is cancelled. Raises MirrorReplacedError and other MirrorErrors.

        Once it has started, it waits for clusters that fail or refuse, and raises only FINAL_ERRORS.
        """
        await self._target.check_own_addresses()
        if self._schemas is not None or self._access is not None:  # these are written before the topics
            await self._check_topics()
        async with background_tasks() as tasks:
            copier = RecordCopier(self._source, self._target, self._schemas, self._options.records, tasks)
            self._copier, copier.on_doubt, copier.outlasts_refusals = copier, tasks.wake, True
            copier.coverage = self._coverage
            steps = kinds.walk(kinds.CopyTool.MIRROR, self._steps(copier, tasks))
            for start in dict.fromkeys(step for _, step in steps):
                await start()
            while True:
                await self._pause(tasks, TOPICS_MS if self._can_wait_long else TOPICS_SOON_MS)
                self._can_wait_long = await self._look_again(copier)

    async def _check_topics(self) -> None:
        """Raise MirrorError or PenstockError if a named topic is missing, or if no topic can be copied."""
        cluster, plans = await self._plan_start()
        if any(plan.action is TopicAction.CONTINUE for plan in plans):
            return
        errors: list[Exception] = []
        for plan in plans:
            if plan.action is TopicAction.CREATE and plan.source is not None:
                if (refusal := await self._refusal_of(plan.name, plan.source, cluster.cluster_id)) is None:
                    return
                errors.append(refusal)
        errors += [MirrorError(plan.note) for plan in plans if plan.action is TopicAction.TAKEN]
        if errors:
            self._tell_of_others(plans)
            raise errors[0]

    async def _refusal_of(self, name: str, source: SourceTopic, cluster_id: str) -> PenstockError | None:
        """Return the error with which the target refuses to create a copy, unless another attempt may succeed."""
        request = self._creation(name, source, await self._target.machine_count())
        request.validate_only, origin = True, MirrorOrigin(cluster_id, source.name, source.topic_id)
        try:
            await self._target.create_copy(request, MirrorSetting(origin, self._target.unique()))
        except PenstockError as error:
            return None if _may_pass(error) else error
        return None

    async def _plan_start(self) -> tuple[SourceCluster, list[TopicPlan]]:
        """Plan the topics, and change nothing. Raises MirrorError if a named topic is missing."""
        selection, present = self._options.topics, await self._target.topics()
        cluster = await self._source.describe(selection.wants)
        plans = plan_topics(cluster, present, selection)
        check_names(selection, plans, cluster)
        return cluster, plans

    def _steps(
        self, copier: RecordCopier, tasks: BackgroundTasks
    ) -> dict[kinds.StateKind, Callable[[], Awaitable[None]]]:
        """Return what starts the copying of each kind of state. Users go with ACLs, and queues with groups."""

        async def schemas() -> None:
            if self._schemas is not None:
                await self._schemas.wait()

        async def quotas() -> None:  # they refuse no copy, so nothing waits for them
            if self._quotas.is_possible:
                tasks.spawn(self._quotas.run())

        async def topics() -> None:
            self._can_wait_long = await self._follow_topics(copier)
            self.has_started = True

        async def records() -> None:  # the copier has begun with each topic that it holds
            tasks.spawn(self._watch(copier))
            tasks.spawn(self._switch_check.run())
            tasks.spawn(self._notice_topics(copier, tasks))

        async def positions() -> None:
            if self._options.with_groups:
                tasks.spawn(self._follow_groups(copier))

        access = partial(self._start_access, tasks)
        return {
            kinds.SCHEMAS: schemas,
            kinds.PREFIX_QUOTAS: quotas,
            kinds.ACLS: access,
            kinds.USERS: access,
            kinds.TOPICS: topics,
            kinds.RECORDS: records,
            kinds.GROUP_OFFSETS: positions,
            kinds.QUEUES: positions,
        }

    async def _start_access(self, tasks: BackgroundTasks) -> None:
        """Copy ACLs and users. This comes before the topics, so that nobody reads here what the source denies them."""
        if self._access is not None:
            await self._access.start(self._options.topics, (await self._plan_start())[1])
        if isinstance(self._access, UserFollower):
            tasks.spawn(self._access.run())
        elif isinstance(self._source, PenstockSource):
            await self._warn_of_stale_users()

    async def _warn_of_stale_users(self) -> None:
        with contextlib.suppress(PenstockError):  # a mirror without `--users` needs no right to list users
            users, selection = await self._target.list_users(), self._options.topics
            if any(one.copied_from or any(token.copied_from for token in one.tokens) for one in users):
                origin, present = (await self._source.outline(selection.wants)).cluster_id, await self._target.topics()
                self._messages.say("users", "", stale_users(users, origin, present.values(), selection))

    async def _pause(self, tasks: BackgroundTasks, most_ms: int) -> None:
        await self._target.clock.sleep_ms(WATCH_MS)  # a minimum pause, even if `wake` is called
        await tasks.pause(most_ms - WATCH_MS)

    async def _look_again(self, copier: RecordCopier) -> bool:
        """Refresh topics and schemas. Return False if that must be repeated soon."""
        try:
            can_wait_long = await self._follow_topics(copier)
            if self._schemas is not None:
                await self._schemas.wait()
        except FINAL_ERRORS:
            raise
        except (MirrorError, PenstockError) as error:
            self._look_trouble = f"cannot look for new topics, settings and schemas; trying again: {error}"
            can_wait_long = not isinstance(error, SourceUnavailableError | PenstockError)  # a refusal will not end soon
        else:
            self._look_trouble = ""
        self._messages.say("topics", "", self._look_trouble)
        return can_wait_long

    # ---- topics

    async def _follow_topics(self, copier: RecordCopier) -> bool:
        """Make the target's topics follow those of the source. Return False if that must be done again soon."""
        selection, began_ms = self._options.topics, self._target.clock.monotonic_ms()
        present = await self._target.topics()  # first: a copy that is newer than the source's list would seem gone
        cluster = await self._source.describe(selection.wants)
        plans = plan_topics(cluster, present, selection)
        if self._untaken is None:
            check_names(selection, plans, cluster)
            self._untaken = {plan.name for plan in plans if plan.action not in _NOT_COPIED}
        plans, lacks_acls = await self._after_their_acls(plans)
        self._problems = {plan.name: plan.source.problem for plan in plans if plan.source is not None}
        own = [plan for plan in plans if self._is_own(plan)]
        if await self._delete_outdated(own, cluster, present):
            return await self._follow_topics(copier)
        self._let_go(copier, own, present)
        self._tell_of_others(plans)
        if not own and any(plan.action is TopicAction.CONTINUE for plan in plans):
            raise MirrorReplacedError("another `penstock mirror run` has taken over all topics of this one")
        is_creating = any(plan.action is TopicAction.CREATE for plan in own)
        machines = await self._target.machine_count() if is_creating else 0
        if any(plan.source is not None and wants_tier(plan.source, selection) for plan in own):
            self._can_tier = await self._target.can_tier()
        failures = await self._follow_each(copier, own, cluster.cluster_id, machines)
        is_retry_due = any(map(_may_pass, failures.values()))
        taken = [plan.note for plan in plans if plan.action is TopicAction.TAKEN]
        if not self.has_started and (failures or taken) and not is_retry_due and not copier.topics:
            raise next(iter(failures.values())) if failures else MirrorError(taken[0])
        if not is_retry_due:
            refused = [f"topic {name}: {error.message}" for name, error in sorted(failures.items())]
            self._leave_out("topics", [*(plan.note for plan in plans if plan.action in _LEFT_OUT), *refused])
            self._partitions = {name: one.partitions for name, one in cluster.topics.items()}
            self._coverage.topics_ms = max(self._coverage.topics_ms, began_ms)
        mirrored = MirroredTopics(cluster.cluster_id, selection, _copied_names(plans), present)
        self._quotas.follow_soon(mirrored)
        self._switch_check.note_topics(mirrored)
        await self._watch_promoted(cluster, plans)
        return not (is_retry_due or lacks_acls) and all(plan.action is not TopicAction.PROMOTING for plan in plans)

    async def _delete_outdated(
        self, own: Sequence[TopicPlan], cluster: SourceCluster, present: dict[str, TargetTopic]
    ) -> bool:
        """Make way for a new copy of a default dead-letter topic. Return whether one was deleted."""
        for copy in (plan.present for plan in own if plan.action is TopicAction.CONTINUE):
            if copy is not None and is_outdated(copy, cluster, present):
                with contextlib.suppress(PenstockError):  # the copy then stops, and says what to do
                    await self._target.delete_topic(copy.name)
                    return True
        return False

    async def _follow_each(
        self, copier: RecordCopier, own: Sequence[TopicPlan], cluster_id: str, machines: int
    ) -> dict[str, PenstockError]:
        """Carry out the plans, and return the failures by topic."""
        failures: dict[str, PenstockError] = {}

        async def follow(plan: TopicPlan) -> None:
            try:
                await self._follow(copier, plan, cluster_id, machines)
            except PenstockError as error:
                failures[plan.name] = error
                if error.reason not in _OVERTAKEN:
                    self._messages.say("failed", plan.name, f"topic {plan.name}: {error.message}; trying again")
            else:
                self._messages.say("failed", plan.name, "")

        await for_each(own, follow, TOPICS_AT_ONCE)
        return failures

    async def _after_their_acls(self, plans: list[TopicPlan]) -> tuple[list[TopicPlan], bool]:
        """Copy the ACLs of new topics. Return the plans, and whether a topic in them now waits for its ACLs."""
        reasons = await (self._access or self._denials).prepare(plans)
        return [
            replace(one, action=TopicAction.WAIT, note=f"topic {one.name} is not copied yet: {reasons[one.name]}")
            if one.action is TopicAction.CREATE and one.name in reasons
            else one
            for one in plans
        ], bool(reasons)

    async def _watch_promoted(self, cluster: SourceCluster, plans: Sequence[TopicPlan]) -> None:
        """Warn if the source still gets records for a promoted topic, as in a failover drill. Nothing copies them."""
        end_sums = {
            one.source.name: offsets
            for one in plans
            if one.action is TopicAction.SKIP and one.source and one.present
            if (offsets := one.present.promoted_offsets) is not None
        }
        for at, log in (await source_logs(self._source, cluster, end_sums)).items():
            # The sum of the ends at the promotion becomes negative if the source's logs have grown since.
            end_sums[at.topic] -= 0 if log is None else log.stop
        text = "is promoted, but the source has further records. Use --exclude; after a drill, delete it here"
        self._leave_out("promoted", [f"topic {name} {text}" for name, left in end_sums.items() if left < 0])

    async def _notice_topics(self, copier: RecordCopier, tasks: BackgroundTasks) -> None:
        """Poll for new topics and partitions whenever the copier measures its lag, which must include their records."""
        clock, quickest_ms = self._target.clock, TOPICS_MS // OUTLINE_PAUSES
        while True:
            copier.sampling.clear()
            await copier.sampling.wait()
            began_ms = clock.monotonic_ms()
            try:
                cluster = await self._source.outline(self._options.topics.wants)
            except MirrorError:  # the next refresh of the topics reports the error
                continue
            if all(one.partitions <= self._partitions.get(name, 0) for name, one in cluster.topics.items()):
                self._coverage.topics_ms = max(self._coverage.topics_ms, began_ms)
            else:
                tasks.wake()
            quickest_ms = min(quickest_ms, clock.monotonic_ms() - began_ms)
            await clock.sleep_ms(OUTLINE_PAUSES * quickest_ms)

    def _leave_out(self, kind: str, sentences: Sequence[str]) -> None:
        self._left_out[kind] = sentences
        all_sentences = [sentence for some in self._left_out.values() for sentence in some]
        self._coverage.left_out = "".join(all_sentences[:1]) + (
            f" (and {len(all_sentences) - 1:,} more)" if all_sentences[1:] else ""
        )

    def _is_own(self, plan: TopicPlan) -> bool:
        if plan.action is not TopicAction.CONTINUE or plan.present is None:
            return plan.action is TopicAction.CREATE
        token = plan.present.setting.token
        return not token or token.startswith(self._prefix) or plan.name in (self._untaken or ())

    def _let_go(self, copier: RecordCopier, own: Sequence[TopicPlan], present: dict[str, TargetTopic]) -> None:
        for name in sorted(copier.topics.keys() - {plan.name for plan in own if plan.present is not None}):
            copier.drop(name)
        ids = {topic.topic_id for topic in present.values()}
        self._configs = {topic_id: config for topic_id, config in self._configs.items() if topic_id in ids}

    def _tell_of_others(self, plans: Sequence[TopicPlan]) -> None:
        for plan in plans:
            text = plan.note
            if plan.action is TopicAction.PROMOTING:
                text = f"topic {plan.name} is being promoted. If that was interrupted, run it again"
            elif plan.action is TopicAction.CONTINUE and not self._is_own(plan):
                text = f"topic {plan.name} is copied by another `penstock mirror run` now"
            elif plan.present is not None and not plan.present.mirror and plan.present.topic_id in self._configs:
                text = f"topic {plan.name} was promoted, and is no longer copied"
            self._messages.say("other", plan.name, text)
        nothing = "no topic of the source is wanted; waiting for new ones"
        self._messages.say("nothing", "", "" if plans else nothing)

    async def _follow(self, copier: RecordCopier, plan: TopicPlan, cluster_id: str, machines: int) -> None:
        topic, source = plan.present, plan.source
        if topic is not None:
            topic = await self._take(copier, topic)
            self._hold(copier, topic, source, plan.stop)
        if source is None:
            return
        if topic is None:
            topic = await self._create(plan.name, source, cluster_id, machines)
            self._hold(copier, topic, source)
        topic = await self._target.grow(topic, source.partitions)
        copier.hold(topic, source)
        if source.problem:
            return
        selection = self._options.topics
        notes = filter(None, [*source.notes, tier_note(source, selection, can_tier=self._can_tier)])
        self._messages.say("notes", plan.name, "\n".join(f"topic {plan.name}: {note}" for note in notes))
        config = self._config(source, topic.replication_factor)
        if self._configs.get(topic.topic_id) != config:
            await self._target.set_config(topic, config, names_of_none(selection.config))
            self._configs[topic.topic_id] = config

    def _hold(
        self, copier: RecordCopier, topic: TargetTopic, source: SourceTopic | None, stop: PartitionStop | None = None
    ) -> None:
        copier.hold(topic, source, stop)
        if self._untaken is not None:
            self._untaken.discard(topic.name)

    async def _take(self, copier: RecordCopier, topic: TargetTopic) -> TargetTopic:
        """Take a topic with a new token, so that requests sent under an earlier token are refused."""
        held, setting = copier.topics.get(topic.name), topic.setting
        if held is not None and held.token == setting.token:
            return topic
        return await self._target.set_mirror(topic, MirrorSetting(setting.origin, next(self._tokens)))

    def _config(self, source: SourceTopic, replication_factor: int) -> topic_service_pb2.TopicConfig:
        config = config_of(source, self._options.topics, replication_factor, can_tier=self._can_tier)
        if self._options.with_users:  # so a promotion knows that it must copy them a last time
            config.explicit.append(f"{WITH_USERS}true")
        return config

    def _creation(self, name: str, source: SourceTopic, machines: int) -> topic_service_pb2.CreateTopicRequest:
        factor = replication_factor_of(source, self._options.topics, machines)
        named, config = named_factor(self._options.topics, factor), self._config(source, factor)
        return topic_service_pb2.CreateTopicRequest(
            name=name, partitions=source.partitions, replication_factor=named, config=config
        )

    async def _create(self, name: str, source: SourceTopic, cluster_id: str, machines: int) -> TargetTopic:
        request = self._creation(name, source, machines)
        factor = replication_factor_of(source, self._options.topics, machines)
        origin = MirrorOrigin(cluster_id, source.name, source.topic_id)
        topic = await self._target.create_copy(request, MirrorSetting(origin, next(self._tokens)))
        self._configs[topic.topic_id] = self._config(source, factor)
        if factor < source.replication_factor and self._options.topics.replication_factor is None:
            self._messages.say(
                "replicas",
                name,
                f"topic {name}: {factor} of the source's {source.replication_factor} replicas fit here",
            )
        return topic

    # ---- groups

    async def _follow_groups(self, copier: RecordCopier) -> None:
        follower = GroupOffsetFollower(self._source, self._target, self._options.topics, self._options.groups)
        queues = QueueFollower(self._source, self._target, self._options.groups, self._options.topics)
        await self._target.clock.sleep_ms(WATCH_MS)
        while True:
            topics = [topic.present for topic in copier.topics.values()]
            try:
                why = await follower.follow(topics) if topics else ""
                trouble = why and f"the offsets of groups wait for their programs' outputs: {why}"
                self._messages.say("groups", "", "")
            except (MirrorError, PenstockError) as error:
                trouble = f"cannot copy the offsets of groups; trying again: {error}"
                self._messages.say("groups", "", trouble)
            why = await queues.follow(topics)
            if self._target.clock.monotonic_ms() > queues.complete_ms + TOLD_TROUBLE_MS:
                trouble = trouble or why
            self._coverage.offsets_ms = min(follower.complete_ms, queues.complete_ms)
            self._leave_out("groups", left_out := follower.left_out + queues.left_out)
            self._messages.say("left out", "", "\n".join(left_out))
            if queues.warnings or not why:  # a round that broke off says nothing about them
                self._messages.say("queues", "", "\n".join(queues.warnings))
            for partition in copier.partitions():
                partition.core.offsets_trouble = trouble
            await self._target.clock.sleep_ms(OFFSETS_MS)

    # ---- problems

    async def _watch(self, copier: RecordCopier) -> None:
        while True:
            await self._target.clock.sleep_ms(WATCH_MS)
            for name, topic in copier.topics.items():
                self._tell_of_stops(name, topic)
                self._tell_of_trouble(name, topic)
                for partition in topic.partitions:
                    partition.core.settings_trouble = self._look_trouble or self._problems.get(name, "")

    def _tell_of_stops(self, name: str, topic: HeldTopic) -> None:
        stopped = [(one.index, one.core.stop) for one in topic.partitions if one.core.stop is not None]
        counts = Counter(stop.cause for _, stop in stopped)
        first_by_cause = {stop.cause: (index, stop.problem) for index, stop in reversed(stopped)}
        lines = []
        for cause, (index, problem) in first_by_cause.items():
            more = f" and {counts[cause] - 1} more" if counts[cause] > 1 else ""
            lines.append(f"topic {name}, partition {index}{more}: stopped: {problem}")
        self._messages.say("stopped", name, "\n".join(lines))
        skipped = sum(one.core.skipped_below > 0 for one in topic.partitions)
        text = f"topic {name}: in {skipped} of its partitions, the source has deleted records before they were copied"
        self._messages.say("skipped", name, text if skipped else "")

    def _tell_of_trouble(self, name: str, topic: HeldTopic) -> None:
        now_ms = self._target.clock.monotonic_ms()
        troubled = next((one for one in topic.partitions if one.core.trouble and one.core.stop is None), None)
        if troubled is None:
            self._troubled_ms.pop(name, None)
            if self._messages.was_told("trouble", name):
                self._messages.say("trouble", name, f"topic {name} is no longer delayed")
                self._messages.say("trouble", name, "")
            return
        has_lasted = now_ms - self._troubled_ms.setdefault(name, now_ms) >= TOLD_TROUBLE_MS
        if has_lasted and not self._messages.was_told("trouble", name):
            self._messages.say("trouble", name, f"topic {name}, partition {troubled.index}: {troubled.core.trouble}")


def _copied_names(plans: Sequence[TopicPlan]) -> dict[str, str]:
    """Return the names here of the topics that are copied, by their names at the source."""
    return {one.source.name: one.name for one in plans if one.source and one.action not in _NOT_COPIED}


def _may_pass(error: PenstockError) -> bool:
    """Return whether another attempt to create or change a topic may succeed."""
    return is_retriable(error) or is_unknown(error) or error.reason in _OVERTAKEN
