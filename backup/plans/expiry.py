"""Decides which backups may be deleted. Pure. See rules 118 and 119 in replication-rules/backups.md.

A *series* is a list of backups that replace each other. As restic does with groups of snapshots, `expiry` applies the
options to each series by itself, and a backup stays if any series keeps it:

- A cluster's series has the cluster's backups, and then those of its successors.
- A topic's series has the backups with the topic, and then the *witnesses* of its deletion: the later backups of that
  cluster or a successor which lack the topic, and have not merely left it out.

A *period* is an hour or a day. A series keeps its newest backups, and the last backup of each of its latest periods.
Those periods are *covered*. So nothing expires by the clock alone: only later backups move the covered periods on.
Within a covered period, a topic's series also keeps the backups from just before a deletion or a trim.

For example, with `--keep 1 --keep-days 2`, Tuesday and Wednesday are covered:

    backup     topics, with offsets     fate   why
    Mon 23:00  orders 0-10, audit 0-5   goes   Monday is not covered
    Tue 08:00  orders 0-20, audit 0-6   goes   the next backup has all of it
    Tue 09:00  orders 0-30, audit 0-7   stays  it is the last with audit, which was then deleted
    Tue 10:00  orders 0-40              stays  it is the last with offsets 30-40 of orders, which was then trimmed
    Tue 11:00  orders 40-50             goes   the next backup has all of it
    Tue 23:00  orders 40-60             stays  it is the last of Tuesday
    Wed 08:00  orders 40-70             goes   the next backup has all of it
    Wed 09:00  orders 40-80             stays  it is the newest, and the last of Wednesday

The first backup of Thursday ends the cover of Tuesday, and Tuesday's three backups go.

The work is in proportion to the size of the manifests: no topic walks through all the backups that lack it.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from itertools import groupby, pairwise
from typing import NamedTuple

from penstock.backup.formats.backup_format import BackupManifest, time_of
from penstock.backup.plans.backup_plan import DAY_MS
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

    @property
    def is_unused(self) -> bool:
        """Whether the topic has never had a record, and has no reader."""
        return not any(self.ends) and not self.readers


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
    for_deleted: dict[str, str]
    """Those of `for_topics` that are the last with a deleted topic that was used. No option limits their number."""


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
    histories = _topic_histories(ordered, succession)
    for_topics = {need.backup: need.topic for need in _needs_of_topics(histories, kept) if need.backup not in staying}
    unrestored = {need.backup: need.topic for history in histories for need in _unrestored(history, succession)}
    staying.update(for_topics, unrestored)
    return BackupExpiry(
        expired=[one.name for one in ordered if one.name not in staying],
        for_topics=dict(sorted(for_topics.items())),
        of_other_clusters=sorted(without_successor),
        unrestored=dict(sorted(unrestored.items())),
        for_deleted={need.backup: need.topic for need in _last_of_deleted(histories) if need.backup in for_topics},
    )


# ---- Which cluster has written what.


class _Origin(NamedTuple):
    """All that decides which backups may replace a backup, apart from being later."""

    cluster: str
    names_cluster: bool
    """False up to version 0.19."""
    earlier_take_overs: int
    """How many of the location's take-overs end before the backup. All the others include it."""


class ClusterSuccession:
    """The clusters of some backups. A successor of a cluster was restored from it, or has taken its backups over."""

    def __init__(self, ordered: Sequence[BackupOutline]) -> None:
        """`ordered` has the oldest backup first."""
        self._ordered = ordered
        self._cluster_of = _clusters_of(ordered)
        self._take_overs = sorted({backup.taken_over for backup in ordered})
        self.by_cluster = defaultdict[str, list[BackupOutline]](list)
        self._restored = defaultdict[str, set[str]](set)
        """For each cluster, the topics that its own have continued."""
        for backup in ordered:
            self.by_cluster[self._cluster_of[backup]].append(backup)
            self._restored[self._cluster_of[backup]].update(backup.ancestors)

    def origin_of(self, backup: BackupOutline) -> _Origin:
        """Return a value that is equal for backups which have the same successors."""
        return _Origin(self._cluster_of[backup], bool(backup.clusters), bisect_left(self._take_overs, backup.name))

    def after(self, older: BackupOutline) -> list[BackupOutline]:
        """Return the later backups that are of the same cluster as `older`, or of a successor."""
        cluster = self._cluster_of[older]
        # Up to version 0.19 a manifest names no cluster, so only the lineage of topics shows who was restored from it.
        own = () if older.clusters else {topic_id for one in self.by_cluster[cluster] for topic_id in one.topics}
        by_lineage = {other for other, restored in self._restored.items() if not restored.isdisjoint(own)}

        def follows(one: BackupOutline) -> bool:
            is_restored = cluster in one.clusters or (len(one.clusters) > 1 and self._cluster_of[one] in by_lineage)
            return self._cluster_of[one] == cluster or is_restored or older.name <= one.taken_over

        return [one for one in self._ordered if one.name > older.name and follows(one)]

    def writer_of(self, backup: BackupOutline) -> Hashable:
        """Return a value that is equal for witnesses which `has_given_up` cannot tell apart."""
        return self._cluster_of[backup], backup.taken_over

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


# ---- Hours and days.


class _Clock(StrEnum):
    """A source of a backup's time. After a wrong clock, either may be the true one, so periods are counted by both."""

    NAME = "name"
    MANIFEST = "manifest"


class _Period(NamedTuple):
    """One hour or one day."""

    length_ms: int
    clock: _Clock
    number: int
    """Counted from 1970."""
    is_misnamed: bool
    """Whether its backups have names from the far future. They replace no backup that has a true name."""


@dataclass(frozen=True)
class _Calendar:
    """One way to divide backups into periods, such as into hours by their names."""

    length_ms: int
    clock: _Clock
    covered: int
    """How many periods are covered: the latest ones that have a backup."""

    def __call__(self, backup: BackupOutline) -> _Period:
        """Return a backup's period. Names only rise, so after a clock was far ahead only manifests have true times."""
        time_ms = backup.name_ms if self.clock is _Clock.NAME else backup.created_ms
        is_misnamed = time_ms > backup.created_ms + MISNAMED_MS
        number = (backup.created_ms if is_misnamed else time_ms) // self.length_ms
        return _Period(self.length_ms, self.clock, number, is_misnamed)


def _calendars(kept: KeptBackups) -> list[_Calendar]:
    counts = {DAY_MS: kept.days, HOUR_MS: kept.hours}
    return [_Calendar(length_ms, clock, count) for length_ms, count in counts.items() if count for clock in _Clock]


# ---- The witnesses of a topic's deletion.

type _Property = Callable[[BackupOutline], Hashable]


class _Streak(NamedTuple):
    """Consecutive backups for which a property has the same value, such as the backups of one hour."""

    value: Hashable
    positions: range


class _Timeline:
    """The backups that may witness the deletions of one origin's topics, the oldest first. Those topics share it."""

    def __init__(self, later: Iterable[BackupOutline]) -> None:
        self.backups = [one for one in later if one.omitted is not None]  # older versions do not say what they omit
        self.omissions = defaultdict[str, list[int]](list)
        """For each topic, the positions of the backups that have left it out."""
        self._streaks: dict[_Property, list[_Streak]] = {}
        for position, backup in enumerate(self.backups):
            for topic_id in backup.omitted or ():
                self.omissions[topic_id].append(position)

    def witnesses(self, topic_id: str, last: BackupOutline) -> _Witnesses:
        """Return the witnesses for a topic whose last backup is `last`."""
        start = bisect_right(self.backups, last.name, key=lambda backup: backup.name)
        return _Witnesses(self, start, frozenset(at for at in self.omissions.get(topic_id, ()) if at >= start))

    def streaks(self, of: _Property) -> list[_Streak]:
        """Return the streaks of a property, the oldest first. They are computed once."""
        if of not in self._streaks:
            self._streaks[of], start = [], 0
            for value, equal in groupby(map(of, self.backups)):
                positions = range(start, start := start + len([*equal]))
                self._streaks[of].append(_Streak(value, positions))
        return self._streaks[of]


@dataclass(frozen=True)
class _Witnesses:
    """The backups that show a topic to be deleted: those of a timeline from `start` on, except the `omitting` ones."""

    timeline: _Timeline
    start: int = 0
    omitting: frozenset[int] = frozenset()

    def __len__(self) -> int:
        return len(self.timeline.backups) - self.start - len(self.omitting)

    def samples(self, of: _Property) -> Iterator[tuple[Hashable, BackupOutline]]:
        """Yield the value and the newest witness of each streak of a property, the newest first."""
        for value, positions in reversed(self.timeline.streaks(of)):
            for position in reversed(positions):
                if position < self.start:
                    return
                if position not in self.omitting:
                    yield value, self.timeline.backups[position]
                    break

    def latest_periods(self, calendar: _Calendar) -> set[Hashable]:
        """Return the covered periods that have a witness."""
        periods = set[Hashable]()
        for period, _ in self.samples(calendar):
            periods.add(period)
            if len(periods) == calendar.covered:
                break
        return periods


def _is_complete(backup: BackupOutline) -> bool:
    return not backup.is_incomplete


# ---- The series of one cluster or one topic.


class _Series:
    """The options, applied to some backups and then to their `witnesses`. Only the former are in the results."""

    def __init__(
        self, ordered: Sequence[BackupOutline], kept: KeptBackups, witnesses: _Witnesses | None = None
    ) -> None:
        newest_first, witnesses = ordered[::-1], witnesses or _Witnesses(_Timeline(()))
        self.chosen = set(newest_first[: max(0, kept.last - len(witnesses))])
        """The backups that the options count, and the newest complete one."""
        self.periods = defaultdict[BackupOutline, list[_Period]](list)
        """The covered periods that each backup lies in."""
        if not any(is_complete for is_complete, _ in witnesses.samples(_is_complete)):
            self.chosen.update([*filter(_is_complete, newest_first)][:1])
        for calendar in _calendars(kept):
            covered = witnesses.latest_periods(calendar)
            for backup in newest_first:
                period = calendar(backup)
                if period not in covered and len(covered) < calendar.covered:
                    covered.add(period)
                    self.chosen.add(backup)
                if period in covered:
                    self.periods[backup].append(period)


# ---- What stays for topics.


class _TopicHistory(NamedTuple):
    """Topics that are in the same backups and have the same witnesses, so that they share one series."""

    topic_ids: list[str]
    having: tuple[BackupOutline, ...]
    """The backups that have these topics, the oldest first."""
    witnesses: _Witnesses


def _is_deleted(witnesses: _Witnesses) -> bool:
    return any(witnesses.samples(_is_complete))


class _Need(NamedTuple):
    """The name of a backup, and of a topic for which it stays."""

    backup: str
    topic: str


def _need(backup: BackupOutline, topic_id: str) -> _Need:
    return _Need(backup.name, backup.topics[topic_id].name)


class _MinorLosses:
    """Backups from before losses that may happen all the time. Each period keeps only the first and the last."""

    def __init__(self) -> None:
        self._by_period = defaultdict[_Period, list[_Need]](list)

    def add(self, need: _Need, periods: Iterable[_Period]) -> None:
        """Note a backup with its covered periods."""
        for period in periods:
            self._by_period[period].append(need)

    def kept(self) -> Iterator[_Need]:
        """Yield the backups that stay."""
        for needs in self._by_period.values():
            yield from (min(needs), max(needs))


def _topic_histories(ordered: Sequence[BackupOutline], succession: ClusterSuccession) -> list[_TopicHistory]:
    """Group all topics by the backups that have them, and by their witnesses."""
    having, timelines = defaultdict[str, list[BackupOutline]](list), dict[_Origin, _Timeline]()
    for backup in ordered:
        for topic_id in backup.topics:
            having[topic_id].append(backup)
    for last in sorted({backups[-1] for backups in having.values()}, key=lambda backup: backup.name):
        if (origin := succession.origin_of(last)) not in timelines:  # the oldest backup's timeline serves later ones
            timelines[origin] = _Timeline(succession.after(last))
    histories = dict[Hashable, _TopicHistory]()
    for topic_id, backups in having.items():
        witnesses = timelines[succession.origin_of(backups[-1])].witnesses(topic_id, backups[-1])
        new = _TopicHistory([], tuple(backups), witnesses)
        histories.setdefault((new.having, witnesses), new).topic_ids.append(topic_id)
    return [*histories.values()]


def _needs_of_topics(histories: Iterable[_TopicHistory], kept: KeptBackups) -> Iterator[_Need]:
    """Yield what stays for topics: the backups that the options count, and those before a deletion or a trim."""
    unused_topics = _MinorLosses()
    for topic_ids, having, witnesses in histories:
        series, last = _Series(having, kept, witnesses), having[-1]
        yield from (_need(backup, topic_ids[0]) for backup in series.chosen)
        for topic_id in topic_ids:
            yield from _before_trims(topic_id, having, series)
            if last.topics[topic_id].is_unused:
                unused_topics.add(_need(last, topic_id), series.periods[last] if _is_deleted(witnesses) else ())
            elif series.periods[last]:
                yield _need(last, topic_id)
    yield from unused_topics.kept()


def _last_of_deleted(histories: Iterable[_TopicHistory]) -> Iterator[_Need]:
    """Yield the last backup of each deleted topic that was used."""
    for topic_ids, having, witnesses in histories:
        if _is_deleted(witnesses):
            yield from (_need(having[-1], one) for one in topic_ids if not having[-1].topics[one].is_unused)


def _unrestored(history: _TopicHistory, succession: ClusterSuccession) -> Iterator[_Need]:
    """Yield the last backup, and the last complete one, of each topic that is missing because it was not restored."""
    lacking = [witness for _, witness in history.witnesses.samples(succession.writer_of)]
    for topic_id in history.topic_ids:
        if lacking and not succession.has_given_up(topic_id, history.having[-1], lacking):
            yield from (_need(backup, topic_id) for backup in _Series(history.having, KeptBackups(1)).chosen)


def _before_trims(topic_id: str, having: Sequence[BackupOutline], series: _Series) -> Iterator[_Need]:
    """Yield the backups that stay since the next one lacks records of a topic, or a group or a queue that reads it."""
    earlier, losses = None, _MinorLosses()
    for backup, following in pairwise(having):
        topic = backup.topics[topic_id]
        if backup in series.chosen:
            earlier = topic
        elif (periods := series.periods.get(backup)) and _has_more(topic, earlier, following.topics[topic_id]):
            losses.add(_need(backup, topic_id), periods)
    return losses.kept()


def _has_more(topic: TopicOutline, earlier: TopicOutline | None, following: TopicOutline) -> bool:
    """Return whether a backup is the last with a reader of a topic, or has offsets that both its neighbours lack.

    `earlier` is the topic in the last chosen backup before, and `following` in the next backup.
    """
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
