"""Decides which backups may be deleted. Pure.

A backup replaces an older one only for what it contains, and only if it is of the same cluster or of a successor. So
the options are applied as restic applies them to groups of snapshots: to the backups of each cluster, and to those of
each topic. A backup stays if any of these series keeps it (rules 118 and 119 in replication-rules/backups.md).

Nothing expires by the clock alone: only later backups of a series move its hours and days on.
"""

from array import array
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from functools import cached_property
from itertools import islice, pairwise
from typing import NamedTuple

from penstock.client.backup.formats.backup_format import BackupManifest, time_of
from penstock.client.backup.plans.backup_plan import DAY_MS
from penstock.protocol.lineage import TopicLineage

HOUR_MS = 3_600_000
MISNAMED_MS = 2 * DAY_MS
"""A name that is this much later than its backup's own time comes from a clock that was ahead."""


class KeptBackups(NamedTuple):
    """What stays: the `last` newest backups, and the last one of each of the latest `days` and `hours` with one."""

    last: int
    days: int = 0
    hours: int = 0


class TopicOutline(NamedTuple):
    """What a backup has of a topic."""

    name: str
    starts: Sequence[int]
    ends: Sequence[int]
    readers: Set[str] = frozenset()
    """The groups and queues that have a position in it."""


@dataclass(frozen=True, eq=False)
class BackupOutline:
    """The part of a manifest that decides its expiry. The fields mean what those of `BackupManifest` do."""

    name: str
    created_ms: int
    clusters: Sequence[str]
    topics: Mapping[str, TopicOutline]
    """By their ids."""
    omitted: Set[str] | None = None
    ancestors: Set[str] = frozenset()
    """The ids of the topics that its own continue."""
    taken_over: str = ""
    is_incomplete: bool = False

    @cached_property
    def name_ms(self) -> int:
        """The time in its name."""
        return time_of(self.name) or self.created_ms


class BackupExpiry(NamedTuple):
    """The backups that may be deleted, the oldest first, and why others stay longer than their count suggests."""

    expired: list[str]
    for_topics: dict[str, str]
    """Each backup that stays only for what it has of a topic, with the name of one such topic."""
    of_other_clusters: list[str]
    """The latest backup of each cluster that has no successor here, except for that of the newest backup."""
    unrestored: dict[str, str]
    """Each last backup of a topic that no successor of its cluster was given, with the name of one such topic."""


def outline_of(manifest: BackupManifest) -> BackupOutline:
    """Return what `expiry` needs of a manifest."""
    readers = defaultdict[str, set[str]](set)
    for offset in manifest.offsets:
        readers[offset.topic].add(offset.group)
    for queue in manifest.queues:
        for name in queue.topics:
            readers[name].add(queue.name)
    topics = {
        topic.topic_id: TopicOutline(
            topic.name,
            array("q", (one.log_start for one in topic.partitions)),
            array("q", (one.end for one in topic.partitions)),
            readers.get(topic.name, frozenset()),
        )
        for topic in manifest.topics
    }
    return BackupOutline(
        manifest.name,
        manifest.created_ms,
        manifest.clusters,
        topics,
        None if manifest.omitted is None else frozenset(manifest.omitted),
        {ancestor for topic in manifest.topics for ancestor in _ancestors(topic.lineage)},
        manifest.taken_over,
        manifest.is_incomplete,
    )


def _ancestors(lineage: str) -> list[str]:
    try:
        return [one.topic_id.hex() for one in TopicLineage.parse(lineage).ancestors]
    except ValueError:
        return []


def expiry(backups: Iterable[BackupOutline], kept: KeptBackups, protected: Collection[str] = ()) -> BackupExpiry:
    """Return which of a location's backups may be deleted. Those in `protected` stay whatever the options say."""
    ordered = sorted(backups, key=lambda backup: backup.name)
    succession = ClusterSuccession(ordered)
    staying, without_successor = {*protected}, []
    for own in succession.by_cluster.values():
        successors = succession.after(own[-1])
        staying.update(one.name for one in _Series([*own, *successors], kept).chosen.intersection(own))
        if not successors and own[-1] is not ordered[-1]:
            without_successor.append(own[-1].name)
    for_topics, unrestored = dict[str, str](), dict[str, str]()
    for (having, lacking), topic_ids in _topic_series(ordered, succession).items():
        series = _Series([*having, *lacking], kept)
        for topic_id in topic_ids:
            if lacking and not succession.has_given_up(topic_id, having[-1], lacking):
                last = _Series(having, KeptBackups(1)).chosen
                unrestored |= {one.name: one.topics[topic_id].name for one in last}
            for backup in _kept_for_topic(topic_id, having, series):
                if backup.name not in staying:
                    for_topics.setdefault(backup.name, backup.topics[topic_id].name)
    staying.update(for_topics, unrestored)
    expired = [one.name for one in ordered if one.name not in staying]
    return BackupExpiry(
        expired, dict(sorted(for_topics.items())), sorted(without_successor), dict(sorted(unrestored.items()))
    )


# ---- Which cluster has written what.


class ClusterSuccession:
    """The clusters of some backups. A successor of a cluster was restored from it, or has taken its backups over."""

    def __init__(self, ordered: Sequence[BackupOutline]) -> None:
        """`ordered` has the oldest backup first."""
        self._ordered = ordered
        self._cluster_of = _clusters_of(ordered)
        self.by_cluster = defaultdict[str, list[BackupOutline]](list)
        self._restored = defaultdict[str, set[str]](set)
        """For each cluster, the topics that its own have continued."""
        for backup in ordered:
            self.by_cluster[self._cluster_of[backup]].append(backup)
            self._restored[self._cluster_of[backup]].update(backup.ancestors)

    def after(self, older: BackupOutline) -> list[BackupOutline]:
        """Return the later backups that are of the same cluster as this one, or of a successor."""
        cluster = self._cluster_of[older]
        own = () if older.clusters else {topic_id for one in self.by_cluster[cluster] for topic_id in one.topics}
        by_lineage = {other for other, restored in self._restored.items() if not restored.isdisjoint(own)}

        def follows(one: BackupOutline) -> bool:
            is_restored = cluster in one.clusters or (len(one.clusters) > 1 and self._cluster_of[one] in by_lineage)
            return self._cluster_of[one] == cluster or is_restored or older.name <= one.taken_over

        return [one for one in self._ordered if one.name > older.name and follows(one)]

    def has_given_up(self, topic_id: str, last: BackupOutline, lacking: Iterable[BackupOutline]) -> bool:
        """Return whether a backup that lacks a topic is of a cluster that has had it, or has taken it over."""
        return any(
            self._cluster_of[one] == self._cluster_of[last]
            or topic_id in self._restored[self._cluster_of[one]]
            or last.name <= one.taken_over
            for one in lacking
        )


def _clusters_of(ordered: Sequence[BackupOutline]) -> dict[BackupOutline, str]:
    """Return a label for the cluster of each backup.

    Manifests up to version 0.19 name none. Ids of topics are random, so such a backup is of the cluster that has one of
    its topics later. If it has no topic, it goes with the next backup.
    """
    clusters, by_topic, following = dict[BackupOutline, str](), dict[str, str](), ""
    for backup in reversed(ordered):
        if backup.clusters:
            cluster = backup.clusters[0]
        elif backup.topics:
            cluster = next((by_topic[one] for one in backup.topics if one in by_topic), backup.name)
        else:
            cluster = following or backup.name
        clusters[backup] = following = cluster
        by_topic.update(dict.fromkeys((*backup.topics, *(backup.omitted or ())), cluster))
    return clusters


def last_without_successor(manifests: Iterable[BackupManifest]) -> list[str]:
    """Return the latest backup of each cluster that has no successor, and of each topic that it may lack."""
    succession = ClusterSuccession(sorted(map(outline_of, manifests), key=lambda backup: backup.name))
    names = set[str]()
    for own in (own for own in succession.by_cluster.values() if not succession.after(own[-1])):
        omitted, last = own[-1].omitted, {topic_id: one.name for one in own for topic_id in one.topics}
        names.update([own[-1].name], (name for one, name in last.items() if omitted is None or one in omitted))
    return sorted(names)


def is_continued(older: BackupManifest, newer: BackupManifest) -> bool:
    """Return whether the newer backup is of the older one's cluster, or of a successor."""
    pair = [outline_of(older), outline_of(newer)]
    return bool(ClusterSuccession(pair).after(pair[0]))


# ---- The series of one cluster or one topic.

_Backups = tuple[BackupOutline, ...]
_Period = tuple[int, bool, int, bool]
"""An hour or a day: its length, whether it is by the backup's own clock, its number, and whether it is misnamed."""


class _Series:
    """Backups that replace each other, with the options applied to them."""

    def __init__(self, ordered: Sequence[BackupOutline], kept: KeptBackups) -> None:
        newest_first = ordered[::-1]
        self.chosen = {*newest_first[: kept.last], *islice((one for one in newest_first if not one.is_incomplete), 1)}
        self.periods = defaultdict[BackupOutline, list[_Period]](list)
        """The hours and days of each backup that the options still cover."""
        for length_ms, count in ((DAY_MS, kept.days), (HOUR_MS, kept.hours)):
            # After a wrong clock, either the names or the manifests' own times are true.
            for by_own_clock in (False, True):
                known = set[_Period]()
                for backup in newest_first:
                    period = _period_of(backup, length_ms, by_own_clock=by_own_clock)
                    if period not in known and len(known) < count:
                        known.add(period)
                        self.chosen.add(backup)
                    if period in known:
                        self.periods[backup].append(period)


def _period_of(backup: BackupOutline, length_ms: int, *, by_own_clock: bool) -> _Period:
    """Names only rise. So after a clock was far ahead, only the manifests have the true times."""
    name_ms = backup.created_ms if by_own_clock else backup.name_ms
    is_misnamed = name_ms > backup.created_ms + MISNAMED_MS
    return length_ms, by_own_clock, (backup.created_ms if is_misnamed else name_ms) // length_ms, is_misnamed


def _topic_series(
    ordered: Sequence[BackupOutline], succession: ClusterSuccession
) -> dict[tuple[_Backups, _Backups], list[str]]:
    """Group the topics by the backups that have them, and by the later ones whose cluster no longer has them."""
    having = defaultdict[str, list[BackupOutline]](list)
    for backup in ordered:
        for topic_id in backup.topics:
            having[topic_id].append(backup)
    later = {last: succession.after(last) for last in {backups[-1] for backups in having.values()}}
    groups = defaultdict[tuple[_Backups, _Backups], list[str]](list)
    for topic_id, backups in having.items():
        lacking = (one for one in later[backups[-1]] if one.omitted is not None and topic_id not in one.omitted)
        groups[tuple(backups), tuple(lacking)].append(topic_id)
    return groups


def _kept_for_topic(topic_id: str, having: _Backups, series: _Series) -> Iterator[BackupOutline]:
    """Yield the backups that stay for a topic: the chosen ones, its last one, and those that later ones fall short of.

    A program may trim a topic between any two backups. So of the latter, each hour and day has only its first and last.
    """
    yield from series.chosen.intersection(having)
    if series.periods.get(having[-1]):
        yield having[-1]
    earlier, before_losses = None, defaultdict[_Period, list[BackupOutline]](list)
    for backup, following in pairwise(having):
        topic = backup.topics[topic_id]
        if backup in series.chosen:
            earlier = topic
        elif (periods := series.periods.get(backup)) and _has_more(topic, earlier, following.topics[topic_id]):
            for period in periods:
                before_losses[period].append(backup)
    for backups in before_losses.values():
        yield from (backups[0], backups[-1])


def _has_more(topic: TopicOutline, earlier: TopicOutline | None, following: TopicOutline) -> bool:
    """Return whether a backup is the last with a reader of a topic, or has offsets that both its neighbours lack."""
    if not topic.readers <= following.readers:
        return True
    others = [following] if earlier is None else [earlier, following]
    for partition, (offset, end) in enumerate(zip(topic.starts, topic.ends, strict=True)):
        spans = sorted((one.starts[partition], one.ends[partition]) for one in others if partition < len(one.starts))
        covered = offset
        for start, stop in spans:
            covered = max(covered, stop) if start <= covered else covered
        if covered < end:
            return True
    return False
