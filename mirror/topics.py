"""Plans which topics a mirror copies, under which names and settings, and what it must do for each. It does no IO.

"Here" is the target cluster. A "promoted" topic is a former copy that was made writable, and is no longer mirrored.
A copy's "origin" is the source topic that it copies. Besides the names of explicitly set settings, a topic's list
`explicit` has "entries" of the form KEY=VALUE. A mirror uses these to store its selection and a topic's promotion.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import contextlib
import json
import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import Enum, auto
from fnmatch import fnmatchcase
from itertools import takewhile

from penstock.backup.copies.replicas import factor_of_copy, factor_to_name, min_insync_of_copy, present_factor
from penstock.backup.plans import letter_topics
from penstock.client.admin.descriptions import TopicConfig
from penstock.client.admin.topic_config import ConfigValue, config_message, names_of_none
from penstock.client.admin.topic_config import config_of as settings_of
from penstock.client.admin.topic_requests import topic_of
from penstock.mirror.errors import MirrorError
from penstock.mirror.partition import PartitionStop, stop_of
from penstock.mirror.source import SourceCluster, SourceTopic
from penstock.protocol.dead_letter_rules import origin_topic
from penstock.protocol.default_retention import MARKS
from penstock.protocol.limits import DEFAULT_DELETE_RETENTION_MS, topic_name_problem
from penstock.protocol.lineage import NO_LINEAGE, TopicLineage
from penstock.protocol.mirror_setting import (
    CHOSEN_TOPICS,
    MIRROR_ENTRIES,
    PROMOTED_AT,
    PROMOTED_FROM,
    WITH_USERS,
    MirrorOrigin,
    MirrorSetting,
)
from penstock.protocol.retention_limits import WRONG_STATES, loses_events
from penstock.protocol.retention_pause import RETENTION_PAUSED
from penstock.protocol.topic_settings import TIER_SETTINGS, TOPIC_SETTINGS
from penstock.v1 import common_pb2, mirror_service_pb2
from penstock.v1 import topic_service_pb2 as pb

_OWN_SETTINGS = ("mirror", "restoring")
"""The settings that mirrors and restores manage themselves. An operator cannot choose them for a copy."""
_OF_TIERS = tuple(setting.field for setting in TIER_SETTINGS)
_COMPACTING = frozenset({common_pb2.CLEANUP_POLICY_COMPACT, common_pb2.CLEANUP_POLICY_COMPACT_AND_DELETE})
_WILDCARDS = frozenset("*?[")
ORIGIN_CHARACTERS = 450
"""A promoted topic keeps this many characters of the text that names its origin. A longer selection is not kept."""


@dataclass(frozen=True, slots=True)
class GroupSelection:
    """The operator's choice of groups and queues, by shell patterns."""

    patterns: Sequence[str] = ()
    """Without patterns, all are chosen."""
    excluded: Sequence[str] = ()

    def wants(self, name: str) -> bool:
        """Return whether a group or queue of the source is to be copied."""
        return _is_chosen(name, self.patterns, self.excluded)


def _is_chosen(name: str, patterns: Sequence[str], excluded: Sequence[str]) -> bool:
    is_named = not patterns or any(fnmatchcase(name, pattern) for pattern in patterns)
    return is_named and not any(fnmatchcase(name, pattern) for pattern in excluded)


def _matches_all(pattern: str, prefix: str) -> bool:
    return pattern.endswith("*") and fnmatchcase(prefix, pattern)


def _may_match(pattern: str, prefix: str) -> bool:
    start = "".join(takewhile(lambda character: character not in _WILDCARDS, pattern))
    return start.startswith(prefix) or (start != pattern and prefix.startswith(start))


@dataclass(frozen=True, slots=True)
class TopicSelection:
    """The operator's choice of topics, by their names at the source, and of what differs in the copies."""

    patterns: Sequence[str] = ()
    """Shell patterns of topic names. Without any, all topics are chosen."""
    excluded: Sequence[str] = ()
    renames: Mapping[str, str] = field(default_factory=dict)
    """The new names of topics. These topics are wanted whatever the patterns say."""
    config: Mapping[str, ConfigValue] = field(default_factory=dict)
    """Settings that replace those of the source."""
    replication_factor: int | None = None
    """With None, see `factor_of_copy`."""
    may_lose_events: bool = False
    """`config` may delete or compact the records of an uncompacted topic with key_index."""

    def __post_init__(self) -> None:
        """Check the selection. Raises MirrorError and InvalidRequestError."""
        changed = config_message(self.config)
        if own := [name for name in _OWN_SETTINGS if getattr(changed, name)]:
            raise MirrorError(f"the setting {own[0]} cannot be chosen")
        for name in self.renames.values():
            if problem := topic_name_problem(name):
                raise MirrorError(problem)

    @property
    def entry(self) -> str:
        """The entry of TopicConfig.explicit by which copies remember the selection, or "" if it is too long."""
        chosen = json.dumps([self.patterns, self.excluded, [*self.renames]])
        return CHOSEN_TOPICS + chosen if len(chosen) <= ORIGIN_CHARACTERS else ""

    def wants(self, name: str) -> bool:
        """Return whether a topic of the source is to be copied."""
        if name in self.renames:
            return True
        if not origin_topic(name):
            return _is_chosen(name, self.patterns, self.excluded)
        # A default dead-letter topic goes with its origin, unless a pattern means such topics themselves.
        if letter_topics.new_name(name, self.renames):
            return not any("__dead__" in one and fnmatchcase(name, one) for one in self.excluded)
        is_named = not self.patterns or any(letter_topics.matches(name, one) for one in self.patterns)
        return is_named and not any(
            letter_topics.matches(name, one) for one in (*self.excluded, *self.renames.values())
        )

    def asks_for(self, name: str) -> bool:
        """Return whether a topic is asked for specifically: renamed, or matched by a pattern with a literal start."""
        return name in self.renames or any(one[:1] == name[:1] and fnmatchcase(name, one) for one in self.patterns)

    def wants_all(self, prefix: str) -> bool:
        """Return whether every name with this prefix is sure to be wanted."""
        is_named = not self.patterns or any(_matches_all(one, prefix) for one in self.patterns)
        return is_named and not any(_may_match(one, prefix) for one in self.excluded)

    def may_want(self, prefix: str) -> bool:
        """Return False if no name with this prefix is wanted, except for renamed ones."""
        is_named = not self.patterns or any(_may_match(one, prefix) for one in self.patterns)
        return is_named and not any(_matches_all(one, prefix) for one in self.excluded)

    def name_here(self, name: str) -> str:
        """Return the name of a topic's copy."""
        return letter_topics.new_name(name, self.renames) or name


@dataclass(frozen=True, slots=True)
class TargetTopic:
    """A topic of the target."""

    name: str
    topic_id: bytes
    partitions: int
    replication_factor: int
    mirror: str
    """The setting `mirror` as it is stored. Empty if the topic is not mirrored."""
    explicit: Sequence[str] = ()
    """The names of the explicitly set settings, and the mirror's own entries. See TopicConfig.explicit."""
    config: pb.TopicConfig = field(default_factory=pb.TopicConfig, compare=False, repr=False)
    lineage: TopicLineage = field(default=NO_LINEAGE, compare=False, repr=False)
    under_min_isr: Sequence[int] = field(default=(), compare=False, repr=False)
    """The partitions with too few replicas in sync. They tell a promotion no end (rule 64)."""

    @classmethod
    def of(cls, topic: pb.Topic) -> TargetTopic:
        """Convert a Topic message."""
        config = topic.config
        return cls(
            topic.name,
            topic.topic_id,
            len(topic.partitions),
            present_factor(topic_of(topic)),
            config.mirror,
            tuple(config.explicit),
            config,
            TopicLineage.parse(topic.lineage),
            tuple(index for index, one in enumerate(topic.partitions) if len(one.isr) < config.min_insync_replicas),
        )

    @property
    def setting(self) -> MirrorSetting:
        """The parsed setting `mirror`. Raises ValueError if the topic is not mirrored."""
        return MirrorSetting.parse(self.mirror)

    @property
    def promoted_offsets(self) -> int | None:
        """The sum of the partitions' end offsets when the topic was promoted, or None if that was not recorded."""
        texts = (one.removeprefix(PROMOTED_AT) for one in self.explicit if one.startswith(PROMOTED_AT))
        return next((int(text) for text in texts if text.isdecimal()), None)

    @property
    def is_promoted(self) -> bool:
        """Whether the topic is a former copy."""
        return not self.mirror and any(one.startswith(PROMOTED_FROM) for one in self.explicit)

    @property
    def follows_users(self) -> bool:
        """Whether the topic's mirror was last started with `--users`."""
        return any(one.startswith(WITH_USERS) for one in self.explicit)

    def name_at(self, cluster_id: str) -> str | None:
        """Return the topic of that cluster of which this one is a copy, or was one until its promotion."""
        if self.mirror:
            origin = self.setting.origin
            return origin.topic if origin.cluster_id == cluster_id else None
        origins = (one.split(" ", 2)[1:] for one in self.explicit if one.startswith(PROMOTED_FROM))
        return next((one[0] for one in origins if one[1:] == [cluster_id]), None)

    def ending_at(self, ends: Iterable[int | None]) -> TargetTopic:
        """Return the topic as a promotion at these end offsets leaves it. None stands for an end that is not known.

        If all are known, `explicit` records their sum, which shows a mirror later whether the source has grown.
        """
        ends = list(ends)
        certain = [end or 0 for end in ends]
        entries = () if None in ends else (f"{PROMOTED_AT}{sum(certain)}",)
        return replace(self, explicit=(*self.explicit, *entries), lineage=self.lineage.ending_at(certain))

    def is_promoted_from(self, cluster_id: str, source: SourceTopic) -> bool:
        """Return whether this topic was a copy of `source` until its promotion."""
        return promoted_from(MirrorOrigin(cluster_id, source.name, source.topic_id)) in self.explicit


def promoted_from(origin: MirrorOrigin) -> str:
    """Return the entry of TopicConfig.explicit by which a promoted topic remembers its origin."""
    return PROMOTED_FROM + f"{origin.topic_id.hex()} {origin.topic} {origin.cluster_id}"[:ORIGIN_CHARACTERS]


class TopicAction(Enum):
    """What a mirror does with a topic."""

    CREATE = auto()
    CONTINUE = auto()
    PROMOTING = auto()
    """A promotion has begun and has taken over the writing of the topic."""
    SKIP = auto()
    """The topic was promoted, or belongs to a service of the source."""
    TAKEN = auto()
    """Another topic has its name here."""
    WAIT = auto()
    """The topic is created once the source reports its settings, and its ACLs are here."""


@dataclass(frozen=True, slots=True)
class TopicPlan:
    """What a mirror does with a wanted topic, and the topic's state in both clusters."""

    action: TopicAction
    name: str
    """The topic's name in the target."""
    source: SourceTopic | None
    """None if the source no longer has the topic that was copied."""
    present: TargetTopic | None = None
    stop: PartitionStop | None = None
    """Why the copying must stop. It is set if `source` is None."""
    note: str = ""
    """Why the topic is skipped or waits, or why its settings are not updated."""


def plan_topics(
    cluster: SourceCluster, present: Mapping[str, TargetTopic], selection: TopicSelection
) -> list[TopicPlan]:
    """Return a plan for each wanted topic of the source, and for each copy of one that is gone. Sorted by name."""
    origins = {one.name: one.setting.origin for one in present.values() if one.mirror}
    already_copied = {
        origin.topic
        for name, origin in origins.items()
        if origin.cluster_id == cluster.cluster_id and selection.name_here(origin.topic) == name
    }
    renamed_to = {new: old for old, new in selection.renames.items()}
    plans = []
    for source_name in sorted(filter(selection.wants, cluster.topics.keys() | already_copied)):
        name, source = selection.name_here(source_name), _with_spared_note(cluster.topics.get(source_name), selection)
        here = present.get(name)
        if here is not None and source_name in already_copied:
            stop = stop_of_topic(cluster, origins[name])
            action = TopicAction.PROMOTING if here.setting.is_closing else TopicAction.CONTINUE
            problem = source.problem if source is not None and stop is None else ""
            note = problem and f"topic {name} keeps the settings that it has here: {problem}"
            plans.append(TopicPlan(action, name, None if stop else source, here, stop, note))
        elif here is not None and source is not None and here.is_promoted_from(cluster.cluster_id, source):
            plans.append(
                TopicPlan(TopicAction.SKIP, name, source, here, note=f"topic {name} is promoted, and left out")
            )
        elif here is not None and not _is_unasked(cluster.topics[source_name], selection):
            plans.append(TopicPlan(TopicAction.TAKEN, name, source, here, note=_name_taken(name, origins.get(name))))
        elif renamed_to.get(name, source_name) != source_name:
            note = f"topic {source_name} is left out: topic {renamed_to[name]} gets the name {name} here"
            plans.append(TopicPlan(TopicAction.TAKEN, name, source, note=note))
        else:
            plans.append(_plan_new(name, source or cluster.topics[source_name], selection))
    return sorted(plans, key=lambda plan: plan.name)


def _with_spared_note(source: SourceTopic | None, selection: TopicSelection) -> SourceTopic | None:
    if source is None or not (spared := _spared_settings(source, selection)):
        return source
    note = (
        f"it has key_index, so it does not get {', '.join(spared)} from --config: {WRONG_STATES}. --yes overrides this"
    )
    return replace(source, notes=[*source.notes, note])


def _spared_settings(source: SourceTopic, selection: TopicSelection) -> list[str]:
    """Return the operator's settings that the copy of an event store does not get, since they would take records."""
    if selection.may_lose_events or source.problem or not source.config.key_index:
        return []
    present = _settings(source.config)
    return [name for name, value in selection.config.items() if loses_events(present, _changed(source, name, value))]


def _changed(source: SourceTopic, name: str, value: ConfigValue) -> dict[str, object]:
    config, change = pb.TopicConfig(), config_message({name: value})
    config.CopyFrom(source.config)
    for changed, _ in change.ListFields():
        config.ClearField(changed.name)  # type: ignore[arg-type]  # the name of a field
    config.MergeFrom(change)
    return _settings(config)


def _settings(config: pb.TopicConfig) -> dict[str, object]:
    settings = asdict(settings_of(config))
    return settings if config.cleanup_policy else settings | {"cleanup_policy": "delete"}


def uncopied_topics(cluster: SourceCluster, present: Mapping[str, TargetTopic]) -> list[str]:
    """Return the topics of the source of which there is neither a mirrored nor a promoted copy, under any name."""
    entries = {entry for one in present.values() for entry in one.explicit}
    origins = {(one.setting.origin.cluster_id, one.setting.origin.topic) for one in present.values() if one.mirror}
    return sorted(
        name
        for name, source in cluster.topics.items()
        if (cluster.cluster_id, name) not in origins
        and promoted_from(MirrorOrigin(cluster.cluster_id, name, source.topic_id)) not in entries
    )


def copies_of(cluster: SourceCluster, topics: Iterable[TargetTopic]) -> list[TargetTopic]:
    """Return those of the topics that are mirrored from a topic which this cluster has."""
    origins = ((one, one.setting.origin) for one in topics if one.mirror)
    return [
        one for one, origin in origins if origin.cluster_id == cluster.cluster_id and origin.topic in cluster.topics
    ]


def selections_of(topics: Iterable[TargetTopic]) -> list[TopicSelection]:
    """Return which topics the mirrors of these copies were last told to copy."""
    selections = []
    for entry in sorted({one for topic in topics for one in topic.explicit if one.startswith(CHOSEN_TOPICS)}):
        with contextlib.suppress(ValueError, TypeError, MirrorError):  # anybody who alters the topic may have set it
            patterns, excluded, renamed = (list(map(str, one)) for one in json.loads(entry.partition("=")[2]))
            selections.append(TopicSelection(patterns, excluded, {name: name for name in renamed}))
    return selections


def missing_topics(
    cluster: SourceCluster, present: Mapping[str, TargetTopic], selections: Sequence[TopicSelection]
) -> list[str]:
    """Return the topics of the source that one of the selections wants, and that were never copied."""
    return [
        name
        for name in uncopied_topics(cluster, present)
        if any(one.wants(name) and not _is_unasked(cluster.topics[name], one) for one in selections)
    ]


def _is_unasked(source: SourceTopic, selection: TopicSelection) -> bool:
    """Whether the topic holds the state of one of the source's services, and was not asked for specifically."""
    return source.is_of_service and not selection.asks_for(source.name)


def _plan_new(name: str, source: SourceTopic, selection: TopicSelection) -> TopicPlan:
    if _is_unasked(source, selection):
        note = f"topic {name} is left out: it belongs to a service of the source. To copy it, name it with --topics"
        return TopicPlan(TopicAction.SKIP, name, source, note=note)
    if source.problem:
        return TopicPlan(TopicAction.WAIT, name, source, note=f"topic {name} is not copied yet: {source.problem}")
    return TopicPlan(TopicAction.CREATE, name, source)


def _name_taken(name: str, origin: MirrorOrigin | None) -> str:
    other = "another topic" if origin is None else f"a copy of topic {origin.topic} of cluster {origin.cluster_id}"
    advice = "If that one is in use or was promoted, use --exclude or --rename; if it is empty, delete it"
    return f"topic {name} is left out: {other} has its name here. {advice}"


def stop_of_topic(cluster: SourceCluster, origin: MirrorOrigin) -> PartitionStop | None:
    """Return why a copy must stop, if the source has deleted or recreated its topic (rule 61)."""
    source = cluster.topics.get(origin.topic)
    if source is None:
        text = f"the source has no topic {origin.topic} any more, or the mirror's user may not see it"
        return stop_of(mirror_service_pb2.MIRROR_STOP_CAUSE_DELETED, text)
    if origin.topic_id and source.topic_id not in {b"", origin.topic_id}:  # empty: the source has no topic ids
        text = f"the source's topic {origin.topic} was deleted and created again"
        return stop_of(mirror_service_pb2.MIRROR_STOP_CAUSE_RECREATED, text)
    return None


def check_names(selection: TopicSelection, plans: Sequence[TopicPlan], cluster: SourceCluster) -> None:
    """Raise MirrorError for a topic that was asked for by its name, and that neither side has."""
    planned = {plan.name for plan in plans}
    for name in (*selection.patterns, *selection.renames):
        is_exact = _WILDCARDS.isdisjoint(name) and selection.wants(name)
        if is_exact and name not in cluster.topics and selection.name_here(name) not in planned:
            raise MirrorError(f"the source has no topic {name!r}, or the mirror's user may not see it")


def replication_factor_of(source: SourceTopic, selection: TopicSelection, machines: int) -> int:
    """Return how many replicas a new copy gets."""
    return selection.replication_factor or factor_of_copy(source.replication_factor, machines)


def named_factor(selection: TopicSelection, factor: int) -> int:
    """Return what the request for a new copy with this many replicas says of them. 0 leaves it to the cluster."""
    return selection.replication_factor or factor_to_name(factor) or 0


def config_of(
    source: SourceTopic, selection: TopicSelection, replication_factor: int, *, can_tier: bool = False
) -> pb.TopicConfig:
    """Return the settings of a copy, without `mirror`. `can_tier`: the target can keep copies in a tier."""
    given, spared = letter_topics.changes_for(source.name, selection.config), _spared_settings(source, selection)
    asked = {name: value for name, value in given.items() if name not in spared}
    config, changes = pb.TopicConfig(), config_message(asked)
    config.CopyFrom(source.config)
    config.explicit[:] = [one for one in config.explicit if not one.startswith(MIRROR_ENTRIES)]
    config.explicit.extend(one for one in source.config.explicit if one.startswith(RETENTION_PAUSED))
    config.explicit.extend(filter(None, [selection.entry]))
    if config.HasField("min_insync_replicas"):
        if minimum := min_insync_of_copy(config.min_insync_replicas, source.replication_factor, replication_factor):
            config.min_insync_replicas = minimum
        else:
            config.ClearField("min_insync_replicas")
            config.explicit[:] = [one for one in config.explicit if one != "min_insync_replicas"]
    if source.lineage.ancestors and source.lineage.is_final:
        config.lineage = str(source.lineage)
    # Drop what the operator overrides or sets to "none".
    chosen = {*(changed.name for changed, _ in changes.ListFields()), *names_of_none(asked)}
    for name in chosen:
        config.ClearField(name)  # type: ignore[arg-type]  # the name of a field
    named = {MARKS[name] for name in chosen & MARKS.keys()}
    config.explicit[:] = [one for one in config.explicit if one not in named]
    config.MergeFrom(changes)
    _limit_tier_settings(config, chosen, follows=can_tier and config.remote_storage and not _is_against_tier(config))
    return config


def _limit_tier_settings(config: pb.TopicConfig, chosen: Collection[str], *, follows: bool) -> None:
    """Drop the source's settings of tiers, unless the copy `follows` them, and they let records leave the disks.

    So the source never undoes a setting by which the copy fits on the disks here.
    """
    for name in _OF_TIERS:
        is_set = config.HasField("local_retention_time") if name == "local_retention_time" else getattr(config, name)
        if name not in chosen and not (follows and is_set):
            config.ClearField(name)  # type: ignore[arg-type]  # the name of a field
        if name in config.explicit and (name in chosen or not (follows and is_set)):
            config.explicit.remove(name)


def _is_against_tier(config: pb.TopicConfig) -> bool:
    return config.cleanup_policy in _COMPACTING or config.HasField("finished_retention_time")


def wants_tier(source: SourceTopic, selection: TopicSelection) -> bool:
    """Return whether a copy is to be tiered, if the target can do that."""
    return config_of(source, selection, source.replication_factor, can_tier=True).remote_storage


def tier_note(source: SourceTopic, selection: TopicSelection, *, can_tier: bool) -> str:
    """Return what the operator must know of a tiered topic whose copy cannot be tiered, or ""."""
    if can_tier or not wants_tier(source, selection):
        return ""
    return "all its records stay on the disks here: a tiered copy needs nodes with a tier.location"


def resets_for(config: pb.TopicConfig, present: TargetTopic, lifted: Collection[str] = ()) -> Iterator[str]:
    """Yield what AlterTopic must reset, so that the topic has these settings and no others.

    The settings of tiers stay, unless they are among `lifted`, or the new settings exclude a tier.
    """
    unwanted = {*lifted, *(["remote_storage"] if _is_against_tier(config) else [])}
    of_tiers = set(_OF_TIERS) - (unwanted if present.config.remote_storage else set())
    not_reset = {one.name for one, _ in config.ListFields()}.union(_OWN_SETTINGS, of_tiers)
    yield from (setting.field for setting in TOPIC_SETTINGS if setting.field not in not_reset)
    # An entry "KEY=VALUE" of `explicit` is reset by the name "KEY=".
    yield from (one.partition("=")[0] + "=" for one in present.explicit if "=" in one)


def deletes_sooner(here: TopicConfig, there: TopicConfig) -> str:
    """Return the setting by which retention or compaction would delete records here that the source keeps, or ""."""
    if "compact" in here.cleanup_policy and "compact" not in there.cleanup_policy:
        return f"cleanup_policy is {here.cleanup_policy} here, and {there.cleanup_policy} there"
    if "delete" not in here.cleanup_policy:
        return ""
    for name in ("retention_ms", "retention_bytes"):
        limit = getattr(here, name)
        source_limit = getattr(there, name) if "delete" in there.cleanup_policy else None
        if limit and limit < (source_limit or math.inf):
            return f"{name} is {limit} here, and {source_limit or 'unlimited'} there"
    return ""


def tombstone_retention_ms(source: SourceTopic) -> int | None:
    """Return the minimum time for which the source keeps a tombstone, or None if it does not compact."""
    config = source.config
    if config.cleanup_policy not in _COMPACTING:
        return None
    is_set = config.HasField("delete_retention_time")
    return config.delete_retention_time.ToMilliseconds() if is_set else DEFAULT_DELETE_RETENTION_MS
