"""Pruning where topics come and go: the worked example, what stays, the work that it takes, and the warning."""

import re
import sys
from dataclasses import replace

import pytest

from benchmarks.storage import pruning as benchmark
from penstock.backup.create import manifest_pruner
from penstock.backup.create.prune_job import prune_all, surplus_warning
from penstock.backup.formats.backup_format import name_at
from penstock.backup.plans import expiry as plans
from penstock.backup.plans.backup_plan import DAY_MS
from penstock.backup.plans.expiry import HOUR_MS, BackupOutline, KeptBackups, TopicOutline
from penstock.protocol.backup_reports import MAX_FAILURE_CHARACTERS
from tests.backup.create.test_pruning_safety import NAMES, filled, now_ms, whole_backups
from tests.backup.node.test_backup_health import image, monitor
from tests.backup.plans.test_expiry import RUN_MS, SHIPPED, with_orders
from tests.mutation import SourceMutant


def backup_at(at_ms, topics, omitted=()):
    return BackupOutline(name_at(at_ms), at_ms, ("first",), {one.name: one for one in topics}, {*omitted})


def test_the_example_in_the_docstring_is_true():
    fates = {}
    for day, hour, topics, fate in re.findall(r"^ +(Mon|Tue|Wed) (\d\d):00 (.*?) (goes|stays) ", plans.__doc__, re.M):
        spans = re.findall(r"(\w+) (\d+)-(\d+)", topics)
        outlines = [TopicOutline(name, (int(start),), (int(end),)) for name, start, end in spans]
        fates[backup_at((4 + ["Mon", "Tue", "Wed"].index(day)) * DAY_MS + int(hour) * HOUR_MS, outlines)] = fate
    kept, staying = KeptBackups(1, days=2), [one for one in fates if fates[one] == "stays"]
    assert (len(fates), len(staying)) == (8, 4)
    assert plans.expiry(fates, kept).expired == [one.name for one in fates if fates[one] == "goes"]
    thursday = backup_at(7 * DAY_MS, staying[-1].topics.values())
    assert plans.expiry([*staying, thursday], kept).expired == [one.name for one in staying[:3]]


def run_tests(site, runs, records, **options):
    """Have a new topic in each backup, and delete it afterwards."""
    for _ in range(runs):
        site.write(name := f"test-{site.now_ms}", records)
        site.back_up(every_ms=HOUR_MS // 6, **options)
        del site.topics[name]


def test_empty_topics_keep_two_backups_for_each_hour_and_day():
    site = with_orders(kept := KeptBackups(3, days=2, hours=3))
    run_tests(site, 200, records=0)
    assert len(site.left) <= kept.last + 2 * (kept.days + kept.hours)


@pytest.mark.parametrize("has", ["records", "trimmed records", "a reader"])
def test_a_topic_that_is_deleted_amid_others_keeps_its_last_backup(has):
    site = with_orders(KeptBackups(1, days=2, hours=1))
    run_tests(site, 8, records=0)
    site.write("payments", 0 if has == "a reader" else 5, ["billing"] if has == "a reader" else [])
    if has == "trimmed records":
        site.trim("payments")
    last = site.back_up()
    del site.topics["payments"]
    run_tests(site, 30, records=0)
    assert site.plan.for_topics.get(last.name) == "payments"


def test_a_single_empty_topic_keeps_its_last_backup():
    site = with_orders()
    site.back_up(3), site.write("new", 0)
    last = site.back_up()
    del site.topics["new"]
    site.back_up(30)
    assert site.plan.for_topics == {last.name: "new"}


def week(backups, *, new_topics=1, omits=False):
    """Return backups that each have topics of their own. With `omits`, each leaves out those of the one before."""
    names = [[f"test-{run}-{number}" for number in range(new_topics)] for run in range(backups)]
    return [
        backup_at(
            20_000 * DAY_MS + run * RUN_MS,
            [TopicOutline("orders", (0,), (run,)), *(TopicOutline(name, (0,), (1,)) for name in names[run])],
            names[run - 1] if omits and run else (),
        )
        for run in range(backups)
    ]


def test_every_topic_with_records_keeps_its_last_backup_and_the_operator_is_warned():
    plan = plans.expiry(week(288), SHIPPED)
    warning = surplus_warning(plan, SHIPPED)
    assert not plan.expired
    assert re.match(r"262 backups stay beyond the 41 .* such as test-284-0\. .* --topics", warning)
    assert not surplus_warning(plans.expiry(week(100), SHIPPED), SHIPPED)
    longest = plan._replace(for_deleted=dict.fromkeys(plan.for_deleted, "x" * 249))
    assert len(surplus_warning(longest, SHIPPED)) <= MAX_FAILURE_CHARACTERS


def test_leaving_the_topics_out_ends_the_surplus():
    site = with_orders(kept := KeptBackups(1, days=1))
    run_tests(site, 110, records=1)
    assert surplus_warning(site.plan, kept)
    run_tests(site, 40, records=1, only={"orders", "other"})
    assert (len(site.left), surplus_warning(site.plan, kept)) == (1, "")


def test_lasting_topics_with_a_short_retention_give_no_warning():
    def topics(run):
        return [TopicOutline(f"t{at}", ((run - at) // 3 * 3 + at,), (run + 3,)) for at in range(3)]

    plan = plans.expiry([backup_at(20_000 * DAY_MS + run * RUN_MS, topics(run)) for run in range(3, 350)], SHIPPED)
    assert len(plan.for_topics) > 3 * sum(SHIPPED)
    assert not surplus_warning(plan, SHIPPED)


def test_a_living_empty_topic_does_not_displace_a_deleted_one():
    names = [["living", "first"], ["living", "second"], ["living", "third"], ["living"], ["living"]]
    topics = [[TopicOutline(name, (0,), (0,)) for name in some] for some in names]
    backups = [backup_at(20_000 * DAY_MS + run * RUN_MS, some) for run, some in enumerate(topics)]
    assert [*plans.expiry(backups, KeptBackups(1, 14, 24)).for_topics.values()] == ["first", "third"]


def test_health_does_not_call_a_surplus_a_failure():
    warning = surplus_warning(plans.expiry(week(288), SHIPPED), SHIPPED)
    [shown] = monitor().observe(image(prune_failure=warning), 0)
    assert shown.message == f"the backup service for /b keeps many more backups than usual: {warning}"


def lines_run(backups, kept):
    """Return how many lines of Python `expiry` runs."""
    lines, former = 0, sys.gettrace()

    def count(frame, event, argument):
        nonlocal lines
        lines += 1
        return count

    sys.settrace(count)
    try:
        plans.expiry(backups, kept)
    finally:
        sys.settrace(former)
    return lines


def restored(backups):
    """Have the later half be of a successor that got none of the topics."""
    half = len(backups) // 2
    return [*backups[:half], *(replace(one, clusters=("second", "first")) for one in backups[half:])]


HISTORIES = {
    "deleted": week,
    "left out first": lambda size: week(size, omits=True),
    "incomplete": lambda size: [replace(one, is_incomplete=True) for one in week(size)],
    "not restored": lambda size: restored(week(size)),
    "many topics": lambda size: week(10, new_topics=size // 10),
}


@pytest.mark.parametrize("last", [3, 10_000])
@pytest.mark.parametrize("history", HISTORIES)
def test_ten_times_the_backups_or_topics_take_ten_times_the_work(history, last):
    few, many = (lines_run(HISTORIES[history](size), KeptBackups(last, days=14, hours=2)) for size in (50, 500))
    assert many < 12 * few


@pytest.mark.parametrize(("paths", "reads"), [(1_000, 4), (0, 8)])
async def test_a_manifest_that_stays_is_read_once_while_it_fits_the_cache(tmp_path, monkeypatch, paths, reads):
    monkeypatch.setattr(manifest_pruner, "REMEMBERED_BYTES", 0)
    monkeypatch.setattr(manifest_pruner, "REMEMBERED_PATHS", paths)
    location, names = await filled(tmp_path), []
    read = location.manifest_with_content
    location.manifest_with_content = lambda name: names.append(name) or read(name)
    await prune_all(location, None, KeptBackups(4), now_ms(), validate_only=False)
    assert (len(names), await whole_backups(tmp_path)) == (reads, NAMES)


def test_the_benchmark_runs(tmp_path, capsys):
    benchmark.main(["--backups", "20", "--path", str(tmp_path)])
    assert "| 20 | 5 | 20 |" in capsys.readouterr().out


def amid_others(has):
    return lambda: test_a_topic_that_is_deleted_amid_others_keeps_its_last_backup(has)


MUTANTS = {
    "every deleted topic counts as empty": SourceMutant(
        amid_others("records"), plans, "_needs_of_topics", "last.topics[topic_id].is_unused", "True"
    ),
    "empty topics keep every backup": SourceMutant(
        test_empty_topics_keep_two_backups_for_each_hour_and_day,
        plans,
        "_needs_of_topics",
        "last.topics[topic_id].is_unused",
        "False",
    ),
    "empty topics keep no backup": SourceMutant(
        test_a_single_empty_topic_keeps_its_last_backup, plans, "_needs_of_topics", "unused_topics.kept()", "()"
    ),
    "each topic walks through all later backups": SourceMutant(
        lambda: test_ten_times_the_backups_or_topics_take_ten_times_the_work("deleted", 3),
        plans._Witnesses,
        "samples",
        "break",
        "pass",
    ),
}


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_a_deliberate_bug_is_found(name):
    MUTANTS[name].check()
