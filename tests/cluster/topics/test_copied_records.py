"""Retention does not undo `topic copy` or a promotion, and `topic alter` deletes no unread record without --yes."""

import asyncio
import time

import pytest

from penstock.backup.calls.cluster import BackupAdmin
from penstock.client import Admin, TopicPartition, blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TopicSelection
from penstock.protocol.retention_pause import RetentionPause
from tests import nodes
from tests.cluster.topics import test_topic_readers
from tests.commands import Commands
from tests.mirror.cluster.test_later_acls import running
from tests.names import new_name
from tests.waiting import poll_until, wait_until

pytestmark = pytest.mark.long

DAY_MS = 86_400_000
WEEK = {"retention_ms": 7 * DAY_MS}
bootstrap, admin, shell = test_topic_readers.bootstrap, test_topic_readers.admin, test_topic_readers.shell


def with_old_records(admin, bootstrap, partitions=1, **config):
    """Return a new topic with three records of ten days ago."""
    name = new_name("old")
    admin.create_topic(name, partitions, config=config)
    with blocking.Producer(bootstrap) as producer:
        for _ in range(3):
            producer.send(name, b"x" * 100, partition=0, timestamp_ms=int(time.time() * 1000) - 10 * DAY_MS)
    return name


def start_of(admin, topic):
    return admin.list_offsets(topic, "earliest")[0].offset


def after_retention(admin, bootstrap):
    """Return once retention has looked at the topics that there are."""
    control = with_old_records(admin, bootstrap)
    admin.alter_topic(control, WEEK)
    wait_until(lambda: start_of(admin, control) == 3)


async def mirrored_copy(bootstrap, topic):
    """Mirror a topic under a retention of a week. Return the name of the copy."""
    copy = f"promoted-{topic}"
    async with Admin(bootstrap) as there, MirrorTarget(bootstrap) as target:

        async def has_arrived():
            return sum((await target.log_ends([(await target.topics())[copy]])).values()) == 3

        source, selection = PenstockSource(there), TopicSelection([topic], renames={topic: copy}, config=WEEK)
        async with running(MirrorRunner(source, target, MirrorOptions(selection, with_groups=False), print)):
            await poll_until(has_arrived)
        await source.close()
    return copy


def test_a_promoted_topic_and_its_copy_keep_records_that_are_past_their_retention(shell, admin, bootstrap):
    promoted = asyncio.run(mirrored_copy(bootstrap, with_old_records(admin, bootstrap)))
    shell.run("mirror", "promote", promoted, "--force", "--yes", code=None)
    assert not admin.describe_topic(promoted).config.mirror
    after_retention(admin, bootstrap)
    assert shell("topic", "copy", promoted, f"copy-{promoted}")["records"] == 3
    after_retention(admin, bootstrap)
    for name in (promoted, f"copy-{promoted}"):
        assert (start_of(admin, name), admin.describe_topic(name).config.retention_ms) == (0, 7 * DAY_MS)


@pytest.mark.parametrize("limit", [WEEK, {"retention_bytes": 1}])
def test_a_copy_into_a_topic_that_would_delete_it_needs_a_confirmation(shell, admin, bootstrap, limit):
    source, target = with_old_records(admin, bootstrap), admin.create_topic(new_name("short"), config=limit).name
    assert "--yes" in shell.refusal("topic", "copy", source, target, code=2)
    admin.alter_topic(target, {"retention_ms": 30 * DAY_MS, "retention_bytes": 10**6})
    assert shell("topic", "copy", source, target)["records"] == 3


def test_a_copy_with_fewer_partitions_has_as_much_capacity(shell, admin, bootstrap):
    source = with_old_records(admin, bootstrap, partitions=3, retention_bytes=10_000)
    shell("topic", "copy", source, f"{source}-1", "--partitions", 1)
    assert admin.describe_topic(f"{source}-1").config.retention_bytes == 30_000


@pytest.mark.parametrize(("offsets", "is_asked"), [((), True), ((3, 2), True), ((3, 3), False)])
def test_a_script_deletes_only_what_was_read(shell, admin, bootstrap, offsets, is_asked):
    topic = with_old_records(admin, bootstrap)
    alter = ("topic", "alter", topic, "--config", f"retention_ms={DAY_MS}")
    for number, offset in enumerate(offsets):
        admin.alter_offsets(f"{topic}-{number}", {TopicPartition(topic, 0): offset})
    if is_asked:
        assert "--yes" in shell.run(*alter, code=2).err
        assert admin.describe_topic(topic).config.retention_ms is None
    shell(*alter, *["--yes"] * is_asked)
    assert "deletes" not in shell(*alter), "the same retention again"
    wait_until(lambda: start_of(admin, topic) == 3)


def test_each_further_hop_keeps_the_pause_of_restored_records(shell, admin, bootstrap, tmp_path):
    pause = RetentionPause(9 * DAY_MS, int(time.time() * 1000))
    source = with_old_records(admin, bootstrap, pause=pause, **WEEK)
    shell("topic", "copy", source, f"{source}-copy")
    promoted = asyncio.run(mirrored_copy(bootstrap, source))
    shell.run("mirror", "promote", promoted, "--force", "--yes", code=None)
    shell("backup", "create", tmp_path, "--topics", source)
    shell("backup", "restore", tmp_path, "--topics", source, "--rename", f"{source}={source}-back")
    assert "deletes" not in shell("topic", "alter", f"{source}-back", "--config", f"retention_ms={7 * DAY_MS}")
    hops = [admin.describe_topic(name).retention_pause for name in (f"{source}-copy", promoted, f"{source}-back")]
    assert hops[:2] == [pause, pause]
    assert pause.length_ms < hops[2].length_ms < pause.length_ms + DAY_MS


def test_what_an_interrupted_restore_has_left_has_a_pause(shell, admin, bootstrap, tmp_path, monkeypatch):
    source = with_old_records(admin, bootstrap)
    shell("backup", "create", tmp_path, "--topics", source)
    monkeypatch.setattr("penstock.backup.restore.restore_job.RestoreJob._open", lambda *_: asyncio.sleep(0))
    shell("backup", "restore", tmp_path, "--topics", source, "--rename", f"{source}={source}-back")
    assert admin.alter_topic(f"{source}-back", reset=["restoring"]).retention_pause.length_ms > 0


async def single_run_of(bootstrap, group):
    async with BackupAdmin(bootstrap) as admin:
        return {one.single_run for one in await admin.offsets_to_save(group)}


def test_a_restored_group_is_still_one_that_was_used_once(shell, admin, bootstrap, tmp_path):
    topic = with_old_records(admin, bootstrap)
    admin.alter_offsets(topic, {TopicPartition(topic, 0): 3})
    ((first_ms, last_ms),) = asyncio.run(single_run_of(bootstrap, topic))
    shell("backup", "create", tmp_path, "--topics", topic)
    admin.delete_group(topic)
    admin.delete_topic(topic)
    shell("backup", "restore", tmp_path, "--topics", topic)
    (run,) = asyncio.run(single_run_of(bootstrap, topic))
    assert run[1] - run[0] == last_ms - first_ms
    assert run[1] > last_ms, "its time in the backup is not idle"


async def test_a_mirror_tells_that_a_group_was_used_once(admin, bootstrap, tmp_path):
    topic = await asyncio.to_thread(with_old_records, admin, bootstrap)
    with nodes.running(nodes.formatted(tmp_path, make_plan(free_ports(2)))) as site:
        async with MirrorAdmin(bootstrap) as there, MirrorTarget(site.bootstrap) as target:
            await there.alter_offsets(topic, {TopicPartition(topic, 0): 3})
            (saved,) = await there.offsets_to_save(topic)
            source = PenstockSource(there)
            async with running(MirrorRunner(source, target, MirrorOptions(TopicSelection([topic])), print)):
                await poll_until(lambda: target.committed_offsets(topic))
            await source.close()
            run = await target.single_run(topic)
    assert (run.first_ms, run.last_ms) == saved.single_run


@pytest.mark.parametrize("setting", ["min_compaction_lag_ms", "delete_retention_ms"])
def test_a_script_does_not_let_compaction_take_unread_records_sooner(shell, admin, bootstrap, setting):
    topic = admin.create_topic(new_name("keys"), config={"cleanup_policy": "compact", setting: 30 * DAY_MS}).name
    with blocking.Producer(bootstrap) as producer:
        producer.send(topic, None, key=b"k", timestamp_ms=int(time.time() * 1000) - 2 * DAY_MS)
    assert "deletes" not in shell("topic", "alter", topic, "--config", f"{setting}={3 * DAY_MS}")
    assert "--yes" in shell.run("topic", "alter", topic, "--config", f"{setting}={DAY_MS}", code=2).err


def test_a_queue_that_began_at_the_end_has_not_read_older_records(shell, admin, bootstrap):
    topic = with_old_records(admin, bootstrap)
    shell("queue", "create", topic, "--topic", topic, "--start", "latest")
    wait_until(lambda: all(one.start_offset == 3 for one in admin.describe_queue(topic).partitions))
    assert "--yes" in shell.run("topic", "alter", topic, "--config", f"retention_ms={DAY_MS}", code=2).err


@pytest.mark.nightly
def test_copies_of_a_topic_with_one_replica_are_inside_the_guarantee(tmp_path, capsys):
    with nodes.running(nodes.formatted(tmp_path, make_plan(free_ports(6)))) as cluster:
        with blocking.Admin(cluster.bootstrap) as admin, blocking.Producer(cluster.bootstrap) as producer:
            admin.create_topic("single", 1, 1, {"min_insync_replicas": 1})
            for _ in range(3):
                producer.send_and_wait("single", b"x")
            Commands(capsys, cluster.bootstrap)("topic", "copy", "single", "copy")
            mirrored = asyncio.run(mirrored_copy(cluster.bootstrap, "single"))
            shapes = {one.name: (one.replication_factor, one.config.min_insync_replicas) for one in admin.list_topics()}
        assert shapes == {"single": (1, 1), "copy": (3, 2), mirrored: (3, 2)}
