"""Which backups may be deleted: examples, random histories, and deliberate bugs that these must find."""

from dataclasses import dataclass, field, replace
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.backup.formats.backup_format import name_at
from penstock.backup.plans import expiry as plans
from penstock.backup.plans.backup_plan import DAY_MS
from penstock.backup.plans.expiry import HOUR_MS, BackupOutline, KeptBackups, TopicOutline
from tests.mutation import SourceMutant

pytestmark = pytest.mark.long

RUN_MS = 300_000
SHIPPED = KeptBackups(3, days=14, hours=24)


@dataclass
class Site:
    """A cluster and its location. Each backup is followed by pruning."""

    kept: KeptBackups
    now_ms: int = 20_000 * DAY_MS
    clusters: tuple = ("first",)
    topics: dict = field(default_factory=dict)
    ancestors: frozenset = frozenset()
    taken_over: str = ""
    made: list = field(default_factory=list)
    left: list = field(default_factory=list)

    def write(self, topic, records=1, readers=()):
        _, (start,), (end,), known = self.topics.get(topic, TopicOutline(topic, (0,), (0,)))
        self.topics[topic] = TopicOutline(topic, (start,), (end + records,), known | {*readers})

    def trim(self, topic, offset=None):
        one = self.topics[topic]
        self.topics[topic] = one._replace(starts=one.ends if offset is None else (offset,))

    def lose(self, cluster, *, restores=False):
        self.ancestors = frozenset(self.topics if restores else ())
        self.topics = {f"{name} in {cluster}": one for name, one in self.topics.items() if restores}
        self.clusters = (cluster, *(self.clusters if restores else ()))

    def back_up(self, runs=1, every_ms=RUN_MS, only=None, **fields):
        for _ in range(runs):
            self.now_ms += every_ms
            topics = {name: one for name, one in self.topics.items() if only is None or name in only}
            omitted = self.topics.keys() - topics.keys()
            backup = BackupOutline(
                name_at(self.now_ms), self.now_ms, self.clusters, topics, omitted, self.ancestors, self.taken_over
            )
            self.made.append(backup := replace(backup, **fields))
            self.plan = plans.expiry([*self.left, backup], self.kept)
            self.left = [one for one in (*self.left, backup) if one.name not in self.plan.expired]
        return backup


def with_orders(kept=SHIPPED):
    site = Site(kept)
    site.write("orders", 100), site.write("other")
    return site


def test_the_last_backups_and_the_last_of_each_hour_and_day_stay():
    site = with_orders(KeptBackups(3, days=3, hours=4))
    site.back_up(4 * 288 + 6)
    times = [one.name[8:16] for one in site.left]
    assert times == ["06T23-55", "07T21-55", "07T22-55", "07T23-55", "08T00-20", "08T00-25", "08T00-30"]


def test_a_protected_backup_stays():
    backups = [BackupOutline(name_at(at), at, ("first",), {}, set()) for at in range(1, 5)]
    assert plans.expiry(backups, KeptBackups(1), {backups[1].name}).expired == [backups[0].name, backups[2].name]


def test_the_last_complete_backup_stays():
    site = with_orders(KeptBackups(1))
    complete = site.back_up(2)
    assert [complete, site.back_up(3, is_incomplete=True)] == site.left


def test_rule_118_a_new_cluster_replaces_no_backup_of_a_lost_one():
    site = with_orders()
    site.back_up(300)
    before = [*site.left]
    site.lose("second")
    site.back_up(30, every_ms=DAY_MS)
    assert (site.left[: len(before)], site.plan.of_other_clusters) == (before, [before[-1].name])


def test_rule_118_a_cluster_without_topics_is_not_replaced_either():
    site = Site(KeptBackups(1))
    first = site.back_up()
    site.lose("second")
    assert [first, site.back_up(3)] == site.left


@pytest.mark.parametrize("way", ["restored", "taken over"])
@pytest.mark.parametrize("older", [{}, {"clusters": (), "omitted": None}], ids=["today", "0.19"])
def test_rule_118_a_successor_replaces_the_backups_in_the_promised_time(way, older):
    site = with_orders()
    last = site.back_up(5, **older)
    site.lose("second", restores=way == "restored")
    site.taken_over = last.name if way == "taken over" else ""
    site.back_up(5), site.back_up(13, every_ms=DAY_MS)
    assert (last in site.left, site.plan.of_other_clusters) == (True, [])
    site.back_up(24, every_ms=DAY_MS)
    assert {one.clusters[0] for one in site.left} == {"second"}


def test_backups_of_older_versions_are_told_apart_by_their_topics():
    site, older = with_orders(KeptBackups(2)), {"clusters": (), "omitted": None}
    lost = [site.back_up(**older) for _ in range(3)]
    site.lose("second")
    site.back_up(2, **older), site.write("new"), site.back_up(2, **older)
    assert [*lost[1:], site.back_up(), site.back_up()] == site.left


def test_rule_119_the_last_backup_of_a_deleted_topic_stays_for_the_promised_days():
    site = with_orders(KeptBackups(3, days=14))
    last = site.back_up(5)
    del site.topics["orders"]
    site.back_up(5), site.back_up(13, every_ms=DAY_MS)
    assert site.plan.for_topics == {last.name: "orders"}
    site.back_up(every_ms=DAY_MS)
    assert not any("orders" in one.topics for one in site.left)


def test_with_a_count_alone_a_deleted_topic_stays_for_so_many_backups():
    site = with_orders(KeptBackups(3))
    last = site.back_up(5)
    del site.topics["orders"]
    site.back_up(2)
    assert last in site.left
    site.back_up()
    assert last not in site.left


def test_rule_119_a_backup_that_leaves_a_topic_out_replaces_none_of_its_backups():
    site = with_orders(KeptBackups(2, days=2))
    having = [site.back_up(only={"orders"}) for _ in range(3)]
    site.back_up(40, every_ms=DAY_MS, only={"other"})
    assert site.left[:-2] == having[1:]


@pytest.mark.parametrize("older", [{}, {"clusters": (), "omitted": None}], ids=["today", "0.19"])
def test_rule_119_a_topic_that_was_never_restored_keeps_its_last_backup_until_a_take_over(older):
    site = with_orders(KeptBackups(1, days=2))
    whole = site.back_up(3, every_ms=DAY_MS, **older)
    site.back_up(only={"other"}, **older)
    del site.topics["orders"]
    site.lose("second", restores=True)
    last = site.back_up(5, every_ms=DAY_MS)
    assert (site.plan.unrestored, site.left[:-2]) == ({whole.name: "orders"}, [whole])
    site.taken_over = last.name
    site.back_up(2, every_ms=DAY_MS)
    assert whole not in site.left


def test_a_backup_of_an_older_version_proves_no_deletion():
    site = with_orders(KeptBackups(1))
    last = site.back_up()
    site.back_up(3, only={"other"}, omitted=None)
    assert site.left[0] is last


@pytest.mark.parametrize("loss", ["trim", "queue", "shorter log"])
def test_rule_119_the_backup_before_a_loss_stays_for_the_promised_days(loss):
    site = with_orders()
    site.write("orders", 0, ["queue"]), site.back_up(300), site.write("orders", 10)
    last, topic = site.back_up(), site.topics["orders"]
    changes = {"trim": {"starts": topic.ends}, "queue": {"readers": set()}, "shorter log": {"ends": (105,)}}
    site.topics["orders"] = topic._replace(**changes[loss])
    site.back_up(400), site.back_up(12, every_ms=DAY_MS)
    assert last in site.left
    site.back_up(24, every_ms=DAY_MS)
    assert last not in site.left


def test_retention_keeps_no_further_backups_and_constant_trims_only_a_few():
    retained, trimmed = with_orders(KeptBackups(3, days=4)), with_orders(KeptBackups(3, days=4))
    for run in range(7 * 48):
        retained.write("orders"), retained.trim("orders", run), retained.back_up(every_ms=DAY_MS // 48)
        trimmed.write("orders"), trimmed.back_up(every_ms=DAY_MS // 48), trimmed.trim("orders")
    assert len(retained.left) == 5
    assert 5 < len(trimmed.left) <= 3 + 3 * 4


# ---- random histories

TOPICS = st.sampled_from("abc")
EVENTS = st.one_of(
    st.tuples(st.sampled_from(["write", "write", "delete", "trim", "back up only"]), TOPICS),
    st.tuples(st.just("back up"), st.sampled_from([RUN_MS, RUN_MS, HOUR_MS, DAY_MS // 2, 3 * DAY_MS])),
    st.tuples(st.sampled_from(["lose", "restore"]), st.none()),
)
OPTIONS = st.builds(KeptBackups, st.integers(1, 3), st.integers(0, 3), st.integers(0, 3))


def play(site, events):
    """Yield after each backup."""
    ids, numbers = {}, count()
    for kind, value in events:
        if kind == "write":
            ids[value] = ids[value] if ids.get(value) in site.topics else f"{value}{next(numbers)}"
            site.write(ids[value])
        elif kind == "delete":
            site.topics.pop(ids.get(value), None)
        elif kind == "trim" and ids.get(value) in site.topics:
            site.trim(ids[value])
        elif kind in {"lose", "restore"}:
            site.lose(f"cluster {next(numbers)}", restores=kind == "restore")
        elif kind.startswith("back up"):
            yield site.back_up(only={ids.get(value)}) if kind == "back up only" else site.back_up(every_ms=value)


def is_promised(backup, later, kept, *, as_the_last):
    """Whether the options promise a backup that these later ones could replace, by all that were ever made."""
    if len(later) < kept.last:
        return True
    for length_ms, periods in ((DAY_MS, kept.days), (HOUR_MS, kept.hours)):
        own, others = backup.created_ms // length_ms, {one.created_ms // length_ms for one in later}
        if len(others - {own}) < periods and (as_the_last or own not in others):
            return True
    return False


@given(OPTIONS, st.lists(EVENTS, max_size=40))
def test_all_that_the_options_promise_stays_and_the_rest_goes(kept, events):
    site = Site(kept)
    for _ in play(site, events):
        for at, backup in enumerate(site.made):
            later = [one for one in site.made[at + 1 :] if backup.clusters[0] in one.clusters]
            assert backup in site.left or not is_promised(backup, later, kept, as_the_last=False)
            for topic in backup.topics:
                knowing = [one for one in later if topic not in one.omitted]
                is_last = not any(topic in one.topics for one in later)
                assert backup in site.left or not is_promised(backup, knowing, kept, as_the_last=is_last)
        assert not plans.expiry(site.left, kept).expired
    site.back_up(3, every_ms=DAY_MS)
    assert len([one for one in site.left if one.clusters[0] == site.clusters[0]]) == max(kept)
    site.taken_over = site.made[-1].name
    site.back_up(3, every_ms=DAY_MS)
    assert len(site.left) == max(kept)


@given(st.integers(0, 3), st.lists(st.sampled_from(["write", "back up", "trim"]), max_size=30))
def test_records_that_one_trim_deletes_stay_for_the_day(hours, events):
    site, has_trimmed = with_orders(KeptBackups(1, days=1, hours=hours)), False
    for event in (*events, "back up"):
        if event == "write":
            site.write("orders")
        elif event == "back up":
            site.back_up(every_ms=HOUR_MS // 2)
        elif not has_trimmed:
            site.trim("orders")
            has_trimmed = True

    def offsets(backups):
        return {at for one in backups for at in range(*one.topics["orders"].starts, *one.topics["orders"].ends)}

    assert offsets(site.left) == offsets(site.made)


# ---- deliberate bugs

ANY_CLUSTER = "return self._cluster_of[one] == cluster or"
MUTANTS = {
    "any cluster replaces a backup": SourceMutant(
        test_rule_118_a_new_cluster_replaces_no_backup_of_a_lost_one,
        plans.ClusterSuccession,
        "after",
        ANY_CLUSTER,
        "return 1 or",
    ),
    "only topics count": SourceMutant(
        test_rule_118_a_cluster_without_topics_is_not_replaced_either, plans, "expiry", "[*own, *successors]", "ordered"
    ),
    "a restored cluster replaces nothing": SourceMutant(
        lambda: test_rule_118_a_successor_replaces_the_backups_in_the_promised_time("restored", {}),
        plans.ClusterSuccession,
        "after",
        "cluster in one.clusters",
        "False",
    ),
    "older backups are all of one cluster": SourceMutant(
        test_backups_of_older_versions_are_told_apart_by_their_topics,
        plans,
        "_clusters_of",
        "elif backup.topics:",
        "elif False:",
    ),
    "a deleted topic goes at once": SourceMutant(
        test_rule_119_the_last_backup_of_a_deleted_topic_stays_for_the_promised_days,
        plans,
        "_needs_of_topics",
        "elif series.periods[last]:",
        "elif False:",
    ),
    "a deleted topic stays for ever": SourceMutant(
        test_rule_119_the_last_backup_of_a_deleted_topic_stays_for_the_promised_days,
        plans,
        "_needs_of_topics",
        "elif series.periods[last]:",
        "elif True:",
    ),
    "an omitted topic counts as deleted": SourceMutant(
        test_rule_119_a_backup_that_leaves_a_topic_out_replaces_none_of_its_backups,
        plans._Timeline,
        "witnesses",
        "if at >= start",
        "if False",
    ),
    "a topic that was never restored counts as deleted": SourceMutant(
        lambda: test_rule_119_a_topic_that_was_never_restored_keeps_its_last_backup_until_a_take_over({}),
        plans.ClusterSuccession,
        "has_given_up",
        "topic_id in self._restored[self._cluster_of[one]]",
        "True",
    ),
    "a trim is no loss": SourceMutant(
        lambda: test_rule_119_the_backup_before_a_loss_stays_for_the_promised_days("trim"),
        plans,
        "_has_more",
        "if covered < end:",
        "if False:",
    ),
    "retention is a loss": SourceMutant(
        test_retention_keeps_no_further_backups_and_constant_trims_only_a_few,
        plans,
        "_before_trims",
        "earlier = topic",
        "pass",
    ),
    "an incomplete backup replaces a complete one": SourceMutant(
        test_the_last_complete_backup_stays, plans, "_is_complete", "not backup.is_incomplete", "True"
    ),
    "hours are not kept": SourceMutant(
        test_the_last_backups_and_the_last_of_each_hour_and_day_stay, plans, "_calendars", "kept.hours", "0"
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_deliberate_bug_is_found(name):
    MUTANTS[name].check()
