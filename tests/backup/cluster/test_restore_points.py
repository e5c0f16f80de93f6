"""Backups of a real node whose programs act at the worst moments, and what a restore brings back."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from unittest import mock

import pytest

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.calls.leaders import BackupLeaders
from penstock.backup.create import restore_point, topic_saver
from penstock.backup.create.backup_job import RESTORE_POINTS, BackupJob
from penstock.backup.create.log_saver import LogSaver
from penstock.backup.create.restore_point import RestorePointFinder
from penstock.backup.create.topic_saver import TopicSaver
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.restore_job import RestoreJob, RestoreOptions
from penstock.client import Consumer, Producer, TopicPartition
from tests.backup.cluster.test_tiered_topics import tiered_cluster
from tests.backup.operating import (
    TIERED,
    read,
)
from tests.commands import exit_code
from tests.waiting import until

pytestmark = pytest.mark.long
INPUT = TopicPartition("in", 0)
COMPACTED = {"cleanup_policy": "compact", "min_dirty_ratio": 0.01}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("node")
    with tiered_cluster(folder / "nodes", folder / "tier", compaction_interval_ms=100) as cluster:
        yield cluster, folder / "tier"


@pytest.fixture
async def site(node, tmp_path, monkeypatch):
    async with BackupAdmin(node[0].bootstrap) as admin:
        for topic in await admin.list_topics():
            await admin.delete_topic(topic.name)
        for name in ("in", "out"):
            await admin.create_topic(name, 1, 1)
        yield Site(node[0], admin, tmp_path, monkeypatch)


class Site:
    def __init__(self, cluster, admin, location, monkeypatch):
        self.cluster, self.admin, self.location, self._monkeypatch = cluster, admin, location, monkeypatch

    def before(self, owner, method, action, times=1):
        """Act before the first calls of a step of the backup."""
        step, left = getattr(owner, method), iter(range(times))

        async def later(*arguments):
            if next(left, None) is not None:
                await action(arguments[0])
            return await step(*arguments)

        self._monkeypatch.setattr(owner, method, later)

    async def send(self, topic, *values, size=0):
        async with Producer(self.cluster.bootstrap, compression="none") as producer:
            for value in values:
                await producer.send_and_wait(topic, value.encode().ljust(size), key=b"key")

    @asynccontextmanager
    async def transaction(self, value):
        async with Producer(self.cluster.bootstrap, transactional_id=value) as producer, producer.transaction() as tx:
            await tx.send("out", value.encode())
            await tx.flush()
            yield tx

    async def process(self, value):
        """Write an input, and copy it exactly once."""
        await self.send("in", value)
        options = {"group": "g", "topics": ["in"], "auto_commit": False, "isolation": "read_committed"}
        async with Consumer(self.cluster.bootstrap, start="earliest", **options) as consumer:
            (record,) = await until(consumer.poll)
            async with self.transaction(record.value.decode()) as tx:
                await tx.commit_offsets(consumer)

    async def back_up(self):
        async with BackupAdmin(self.cluster.bootstrap) as admin:
            self.job = BackupJob(admin, BackupRepository(str(self.location)), ByteRateLimiter(None), float)
            return await self.job.run(())

    async def restored(self, manifest, **options):
        """Lose all topics, and restore them. Return the outputs, and the group's offset."""
        for topic in await self.admin.list_topics():
            await self.admin.delete_topic(topic.name)
        async with BackupAdmin(self.cluster.bootstrap) as admin:
            repository = BackupRepository(str(self.location))
            job = RestoreJob(admin, repository, ByteRateLimiter(None), float)
            await job.run(await repository.find(manifest.name), RestoreOptions(**options), validate_only=False)
            offset = (await admin.group_offsets(manifest.offsets[0].group))[INPUT].offset if manifest.offsets else None
        return [value for _, value in await read(self.cluster, "out")], offset


async def test_rule_107_a_commit_just_before_the_pause_has_its_offset(site):
    await site.process("a")
    site.before(RestorePointFinder, "_attempt", lambda _: site.process("b"))
    site.before(TopicSaver, "save", lambda _: site.process("c"))
    manifest = await site.back_up()
    assert (manifest.inexact, await site.restored(manifest)) == ((), (["a", "b"], 2))


async def test_rule_107_a_pause_that_has_lapsed_gives_no_restore_point(site):
    await site.process("a")
    site.before(RestorePointFinder, "_ends", lambda _: site.process("b"))  # its commit waits until the pause lapses
    manifest = await site.back_up()
    assert (manifest.inexact, await site.restored(manifest)) == ((), (["a", "b"], 2))


async def test_rule_108_an_open_transaction_hides_nothing_and_stays_out(site):
    async with AsyncExitStack() as open_one:
        await open_one.enter_async_context(site.transaction("open"))
        async with site.transaction("aborted") as tx:
            await tx.abort()
        await site.process("a")
        site.before(TopicSaver, "save", lambda _: open_one.aclose())
        manifest = await site.back_up()
    assert (manifest.inexact, await site.restored(manifest)) == ((), (["a"], 1))


@pytest.mark.parametrize("is_tiered", [False, True])
async def test_rule_109_the_next_backup_has_the_transaction_that_was_open(site, node, is_tiered):
    if is_tiered:
        site.location = node[1]
        await site.admin.alter_topic("out", TIERED)
    await site.send("out", "first")
    async with site.transaction("open"):
        await site.send("out", *"abc", size=800_000)  # a smaller segment would be read again anyway
        first = await site.back_up()
    second = await site.back_up()
    assert await site.restored(first, attaches=is_tiered) == (["first", *"abc"], None)
    assert await site.restored(second, attaches=is_tiered) == (["first", "open", *"abc"], None)


@pytest.mark.parametrize("lost_safepoints", [0, 1, pytest.param(RESTORE_POINTS, marks=pytest.mark.nightly)])
async def test_rule_110_a_key_that_is_written_during_the_backup_keeps_a_value(site, lost_safepoints):
    await site.send("out", "older", "old")
    await site.admin.alter_topic("out", COMPACTED | {"min_compaction_lag_ms": 3_600_000})

    async def log():
        return (await site.admin.list_logs(topics=["out"]))[0].logs[0]

    async def overwrite(saver):
        if lost_safepoints:
            await saver._leaders.ask([*saver._leaders._with_safepoint], ends_safepoint=True)
        await site.admin.alter_topic("out", {"min_compaction_lag_ms": 3_600_000})
        await site.send("out", "new", "new", size=800_000)
        end = (await site.admin.list_offsets("out", "latest", isolation="read_uncommitted"))[0].offset

        async def has(field, offset):
            return getattr(await log(), field) >= offset

        await until(lambda: has("high_watermark", end))
        await site.admin.alter_topic("out", {"min_compaction_lag_ms": 0})
        await until(lambda: has("cleaned_offset", end if lost_safepoints else 2))

    site.before(TopicSaver, "save", overwrite, times=max(1, lost_safepoints))
    manifest = await site.back_up()
    assert manifest.is_restore_point == (lost_safepoints < RESTORE_POINTS)
    assert await site.restored(manifest) == (["new" if lost_safepoints else "old"], None)


async def refuse(*_):
    raise restore_point.NoRestorePointError("no pause")


@pytest.fixture
def no_pause(monkeypatch):
    monkeypatch.setattr(restore_point, "WAITS_MS", (0,))
    monkeypatch.setattr(RestorePointFinder, "_attempt", refuse)


@pytest.mark.usefixtures("no_pause")
async def test_rule_111_a_transaction_that_hides_nothing_moves_no_position(site):
    await site.process("a")
    async with site.transaction("open"):
        manifest = await site.back_up()
    assert (manifest.inexact, await site.restored(manifest)) == (("no pause",), (["a"], 1))


@pytest.mark.usefixtures("no_pause")
async def test_rule_111_positions_stay_behind_outputs_that_a_transaction_holds_up(site, tmp_path, monkeypatch):
    async def have_no_time(finder):
        finder._leaders.timeout_ms = 0

    await site.process("a")
    assert (await site.back_up()).inexact == ("no pause",)
    monkeypatch.setattr(BackupLeaders, "open_transactions", mock.AsyncMock(return_value=()))  # no coordinator answers
    site.before(RestorePointFinder, "_without_pause", have_no_time, times=2)
    async with site.transaction("open"):
        await site.process("b")
        later, site.location = await site.back_up(), tmp_path / "other"
        first = await site.back_up()
    assert "groups and queues are saved at the start of their topics" in first.inexact[1]
    assert site.job.progress.is_overtaken
    assert await site.restored(first) == (["a", "b"], 0)
    site.location = tmp_path
    assert await site.restored(later) == (["a", "b"], 1)


async def test_a_log_that_is_trimmed_beyond_its_end_begins_where_its_group_is(site):
    async def process_and_trim(_):
        await site.process("b")
        await site.admin.trim_topic("in", 2)

    await site.process("a")
    site.before(TopicSaver, "save", process_and_trim)
    assert await site.restored(await site.back_up()) == (["a"], 1)
    assert (await site.admin.list_offsets("in", "earliest"))[0].offset == 1


async def test_a_topic_that_is_compacted_only_for_a_while_keeps_its_keys(site):
    async def is_cleaned():
        return (await site.admin.list_logs(topics=["out"]))[0].logs[0].cleaned_offset > 2

    async def clean_up(_):
        await site.send("out", "new", "new", size=800_000)
        await site.admin.alter_topic("out", COMPACTED)
        await until(is_cleaned)
        await site.admin.alter_topic("out", {"cleanup_policy": "delete"})

    await site.send("out", "old", "older")
    site.before(TopicSaver, "save", clean_up)
    assert (await site.restored(await site.back_up()))[0][-1:] == ["new"]


@pytest.mark.parametrize(
    ("step", "has_offset"),
    [((TopicSaver, "save"), True), ((TopicSaver, "save"), False), ((RestorePointFinder, "find"), True)],
)
async def test_inputs_that_are_deleted_once_they_are_processed_keep_their_outputs(site, step, has_offset):
    await site.send("in", "a")
    if has_offset:
        await site.admin.alter_offsets("plain", {INPUT: 0})

    async def process_and_trim(_):
        await site.send("out", "a")
        await site.admin.alter_offsets("plain", {INPUT: 1})
        await site.admin.trim_topic("in", 1)

    site.before(*step, process_and_trim)
    manifest = await site.back_up()
    assert (manifest.inexact, await site.restored(manifest)) == ((), (["a"], 1))


@pytest.mark.parametrize("is_recreated", [False, True])
async def test_a_topic_that_is_deleted_meanwhile_is_left_out(site, is_recreated):
    async def delete(_):
        await site.admin.delete_topic("in")
        if is_recreated:
            await site.admin.create_topic("in", 1, 1)

    await site.process("a")
    site.before(TopicSaver, "save", delete)
    manifest = await site.back_up()
    assert site.job.progress.notes == ["topic in was deleted while the backup ran: its former records are left out"]
    assert site.job.progress.is_overtaken
    assert await site.restored(manifest) == (["a"], None)


async def test_logs_that_no_safepoint_protects_are_read_first(site, monkeypatch):
    await site.admin.create_topic("compacted", 1, 1, {"cleanup_policy": "compact,delete"})
    for topic in ("compacted", "out"):
        await site.send(topic, "unread")
        await site.admin.alter_offsets("plain", {TopicPartition(topic, 0): 0})
    order, save = [], LogSaver.save
    monkeypatch.setattr(LogSaver, "save", lambda logs, one, lose: order.append(one.topic.name) or save(logs, one, lose))
    await site.back_up()
    assert order == ["out", "compacted", "in"]


async def test_needed_logs_that_can_be_deleted_are_read_before_other_compacted_ones(site, monkeypatch):
    for topic, policy in (("a-table", "compact"), ("window", "compact,delete"), ("z-table", "compact")):
        await site.admin.create_topic(topic, 1, 1, {"cleanup_policy": policy})
        await site.send(topic, "unread")
        await site.admin.alter_offsets("plain", {TopicPartition(topic, 0): 0})
    order, save = [], LogSaver.save
    monkeypatch.setattr(LogSaver, "save", lambda logs, one, lose: order.append(one.topic.name) or save(logs, one, lose))
    await site.back_up()
    assert order[0] == "window"


async def test_one_lost_attempt_shows_all_logs_that_deletion_overtakes(site, monkeypatch):
    fast, save = [TopicPartition(f"window-{number}", 0) for number in range(RESTORE_POINTS)], LogSaver.save
    for topic, _ in fast:
        await site.admin.create_topic(topic, 1, 1, {"cleanup_policy": "compact,delete"})
    for topic, _ in (INPUT, *fast):
        await site.send(topic, *"abcd")
    await site.admin.alter_offsets("plain", dict.fromkeys((INPUT, *fast), 0))
    positions = count(1)

    async def slowly(logs, extent, lose):
        if extent.named == INPUT:
            position = next(positions)
            await site.admin.alter_offsets("plain", dict.fromkeys(fast, position))
            for topic, _ in fast:
                await site.admin.trim_topic(topic, position)
        return await save(logs, extent, lose)

    monkeypatch.setattr(topic_saver, "PARTITIONS_AT_ONCE", 1)
    monkeypatch.setattr(LogSaver, "save", slowly)
    assert ((await site.back_up()).inexact, next(positions)) == ((), 3)


# ---- The exit code of `penstock backup create`.


async def create(site, capsys, *options):
    """Run the command, and return its exit code and its document."""
    words = ("backup", "create", site.location, *options, "-b", site.cluster.bootstrap, "--format", "json")
    code = await asyncio.to_thread(exit_code, *words)
    return code, json.loads(capsys.readouterr().out)


async def test_a_backup_without_a_restore_point_exits_with_10_and_keeps_the_one_before(site, capsys, request):
    await site.process("a")
    async with site.transaction("open"):
        code, exact = await create(site, capsys, "--keep", 1)
    assert (code, exact["restore_point"]) == (0, True)
    request.getfixturevalue("no_pause")
    code, inexact = await create(site, capsys, "--keep", 1)
    assert (code, inexact["restore_point"]) == (10, False)
    assert await BackupRepository(str(site.location)).names() == [exact["backup"], inexact["backup"]]


@pytest.mark.parametrize(
    ("config", "group_offset", "is_lost"),
    [({}, None, True), ({}, 0, True), ({}, 3, False), ({"retention_ms": 10**12}, None, False)],
    ids=["trimmed", "its group was passed before", "processed", "expired"],
)
async def test_offsets_that_are_trimmed_meanwhile_give_exit_code_10(site, capsys, config, group_offset, is_lost):
    await site.admin.create_topic("passed", 1, 1, config)
    await site.send("passed", *"abcd")
    if group_offset is not None:
        await site.admin.alter_offsets("plain", {TopicPartition("passed", 0): group_offset})
    await site.admin.trim_topic("passed", 1)
    site.before(TopicSaver, "save", lambda saver: saver._destination.cluster.trim_topic("passed", 3))
    code, made = await create(site, capsys)
    assert code == (10 if is_lost else 0)
    assert made["lost"] == [{"topic": "passed", "partition": 0, "first_offset": 1, "last_offset": 2}] * is_lost
    assert (made["restore_point"], len(made["notes"])) == (True, 1)


async def test_a_named_topic_that_does_not_exist_gives_exit_code_10(site, capsys):
    assert (await create(site, capsys, "--topics", "in", "--topics", "later-*"))[0] == 0
    code, made = await create(site, capsys, "--topics", "in", "--topics", "uot")
    assert (code, made["topics"], made["notes"]) == (10, 1, ["topic uot is left out: it does not exist"])
