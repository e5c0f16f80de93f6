"""Queues in backups and restores, in simulated clusters."""

import asyncio
import json
import re
import shlex
from dataclasses import replace

import grpc
import pytest

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.log_saver import ATTEMPTS, LogSaver
from penstock.backup.formats.backup_format import encode_manifest, path_of
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans.queue_plan import PAGE_JOBS
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore import queue_restore
from penstock.backup.restore.restore_job import RestoreJob, RestoreOptions
from penstock.client import Producer, TopicPartition
from penstock.internal.v1.metadata_pb2 import MetadataCommand
from penstock.node.cluster.controller.shell import MAX_PRODUCER_IDS
from penstock.protocol.calls import answer_of
from penstock.v1 import queue_service_pb2 as pb
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.backup.operating import BlockingAdmin
from tests.cluster.queues.operating_queues import FEW_PARTITIONS, Jobs, tapped
from tests.cluster.queues.queueing import AGAIN, GIVE_UP, PATIENCE_S, seconds
from tests.commands import Commands
from tests.simulation.scripted import SimulatedCluster, simulated
from tests.waiting import until

pytestmark = pytest.mark.long


class SimulatedJobs(Jobs):
    """Makes each call with a new asyncio client, and waits for it."""

    def __init__(self, cluster):
        self.bootstrap = cluster.bootstrap
        self.queue, self.topic, self.dead = "queue", "queue-jobs", "queue-dead"

    def send(self, count, partition=0):
        async def work():
            async with Producer(self.bootstrap) as producer:
                for number in range(count):
                    await producer.send(self.topic, b"%d" % number, partition=partition)

        asyncio.run(work())

    async def ask(self, method, **fields):
        request = getattr(pb, f"{method}Request")(queue=self.queue, **fields)
        async with grpc.aio.insecure_channel(self.bootstrap) as channel:
            return await answer_of(getattr(QueueServiceStub(channel), method)(request, timeout=PATIENCE_S))

    def call(self, method, **fields):
        return asyncio.run(self.ask(method, **fields))

    def until(self, **expected):
        def holds(answer):
            return all(getattr(answer.summary.counts, name) == count for name, count in expected.items())

        asyncio.run(until(lambda: self.ask("DescribeQueue"), holds))


@pytest.fixture
def cluster():
    with SimulatedCluster(1, FEW_PARTITIONS).running() as running:
        yield running


@pytest.fixture
def bootstrap(cluster):
    return cluster.bootstrap


@pytest.fixture
def admin(cluster):
    return BlockingAdmin(cluster)


@pytest.fixture
def jobs(cluster):
    return SimulatedJobs(cluster)


@pytest.fixture
def shell(capsys, bootstrap):
    return Commands(capsys, bootstrap)


@pytest.fixture
def saved(shell, admin, jobs, tmp_path):
    """A backup in which job 0 is done, 1 is given up, 2 is taken, and 3 waits."""
    taken = jobs.create(admin, 4).take(3)
    jobs.settle(taken[:1])
    jobs.settle(taken[1:2], GIVE_UP)
    jobs.until(given_up=1, dying=0)
    shell("backup", "create", tmp_path)
    return tmp_path


def wipe(admin):
    for queue in admin.list_queues():
        admin.delete_queue(queue.name, force=True)
    for topic in admin.list_topics():
        admin.delete_topic(topic.name)


def document_of(place):
    return json.loads(max((place / "backups").iterdir()).read_text())


def with_tap(bootstrap, place, tap, *, restores):
    async def work():
        async with tapped(BackupAdmin(bootstrap), tap) as cluster:
            parts = cluster, BackupRepository(str(place)), ByteRateLimiter(None), lambda: 0.0
            if restores:
                return await RestoreJob(*parts).run(await parts[1].find(None), RestoreOptions(), validate_only=False)
            return await BackupJob(*parts).run(())

    return asyncio.run(work())


def test_a_new_cluster_goes_on_where_the_queue_was(cluster, shell, admin, jobs, tmp_path, capsys):
    held = PAGE_JOBS + 100
    taken = jobs.create(admin, 10 + held + 5, ordered=True, max_deliveries=7).take(10 + held)
    jobs.settle(taken[:1], GIVE_UP)
    jobs.until(given_up=1, dying=0)
    assert admin.retry_jobs(jobs.queue).retried == 1
    jobs.settle([*jobs.take(1), *taken[4:10]])
    jobs.settle(taken[1:2], GIVE_UP)
    jobs.settle(taken[2:3], AGAIN, delay=seconds(3600))
    jobs.settle(taken[3:4], AGAIN)
    jobs.until(given_up=2, dying=0)
    admin.create_queue("unused", start_duration_ms=5_000, max_deliveries=5)
    place = tmp_path / "backups"
    assert shell("backup", "create", place)["queues"] == 2
    assert document_of(place)["format"] == 4
    assert not any("default_deliveries_named" in one["settings"] for one in document_of(place)["backup"]["queues"])
    assert [one["name"] for one in document_of(place)["backup"]["topics"]] == [jobs.dead, jobs.topic]
    other = cluster.another(**FEW_PARTITIONS)
    new, restore = BlockingAdmin(other), Commands(capsys, other.bootstrap)
    assert restore("backup", "restore", place, "--dry-run")["queues"] == [jobs.queue, "unused"]
    assert new.list_queues() == []
    assert restore("backup", "restore", place)["notes"] == []
    assert [one.settings for one in new.list_queues()] == [one.settings for one in admin.list_queues()]
    worker = SimulatedJobs(other)
    assert worker.take_all(1 + held + 5) == [(3, 2), *((offset, 1) for offset in range(10, 10 + held + 5))]
    worker.until(waiting=1, delayed=1)
    assert restore("queue", "retry", jobs.queue)["retried"] == 1
    assert worker.take_all(1) == [(1, 1)]


def test_a_job_that_is_given_up_during_the_backup_is_not_lost(bootstrap, shell, admin, jobs, tmp_path):
    taken = jobs.create(admin, 1).take(1)

    async def tap(method, _, call):
        if method.endswith("ReadQueueState"):
            await asyncio.to_thread(lambda: (jobs.settle(taken, GIVE_UP), jobs.until(given_up=1, dying=0)))
        return await call()

    with_tap(bootstrap, tmp_path, tap, restores=False)
    wipe(admin)
    shell("backup", "restore", tmp_path)
    assert admin.retry_jobs(jobs.queue).retried == 1


def test_a_backup_gets_through_a_start_that_keeps_moving_and_says_so(shell, admin, jobs, tmp_path, monkeypatch):
    gone, read = ATTEMPTS + 2, LogSaver._read
    taken = sorted(jobs.create(admin, gone + 3).take(gone), key=lambda job: job.offset)
    admin.alter_topic(jobs.topic, {"finished_retention_ms": 3_600_000})

    async def overtaken(saver, extent, position):
        if extent.topic.name == jobs.topic and position.offset < gone:
            jobs.settle([taken[position.offset]])
            await saver._run.cluster.trim_topic(jobs.topic, position.offset + 1)
        return await read(saver, extent, position)

    monkeypatch.setattr(LogSaver, "_read", overtaken)
    shell("backup", "create", tmp_path, "--topics", jobs.dead)
    (note,) = shell("backup", "create", tmp_path, "--keep", "1")["notes"]
    assert len(asyncio.run(BackupRepository(str(tmp_path)).names())) == 2
    assert f"{jobs.topic}, partition 0, offsets 0 to {gone - 1}: deleted while the backup ran" in note
    wipe(admin)
    shell("backup", "restore", tmp_path)
    assert jobs.take_all(3) == [(offset, 1) for offset in range(gone, gone + 3)]
    assert admin.describe_queue(jobs.queue).summary.counts.vanished == 0  # the backup began again when they were done


def test_topics_under_other_names(shell, admin, jobs, saved):
    copied = shell("backup", "restore", saved, "--rename", f"{jobs.topic}=copy")
    assert (copied["queues"], admin.describe_queue(jobs.queue).summary.topics) == ([], (jobs.topic,))
    assert "does not get copy" in copied["notes"][0]
    wipe(admin)
    shell("backup", "restore", saved, "--rename", f"{jobs.topic}=new", "--rename", f"{jobs.dead}=new-dead")
    assert admin.describe_queue(jobs.queue).summary.settings.dead_letter_topic == "new-dead"
    assert admin.retry_jobs(jobs.queue).retried == 1
    jobs.topic = "new"
    assert jobs.take_all(3) == [(1, 1), (2, 1), (3, 1)]


@pytest.mark.parametrize("copy", ["deleted", "kept"])
def test_letters_are_retried_in_the_real_topic_after_a_trial_restore(shell, admin, jobs, tmp_path, copy):
    jobs.create(admin, 1)
    shell("backup", "create", tmp_path)
    admin.delete_topic(jobs.topic)
    shell("backup", "restore", tmp_path, "--rename", f"{jobs.topic}=trial")
    if copy == "deleted":
        admin.delete_topic("trial")
    shell("backup", "restore", tmp_path, "--topics", jobs.topic)
    jobs.settle(jobs.take(1), GIVE_UP)
    jobs.until(given_up=1, dying=0)
    assert admin.retry_jobs(jobs.queue).retried == 1
    assert jobs.take_all(1) == [(0, 1)]


def test_a_deleted_topic_comes_back_into_its_queue_when_the_workers_have_stopped(shell, admin, jobs, saved):
    admin.delete_topic(jobs.topic)
    admin.create_topic("other", 1)
    jobs.call("Take", topics=["other"], wait=seconds(0))
    restore = ("backup", "restore", saved, "--topics", jobs.topic)
    assert "it has workers" in shell.refusal(*restore)
    assert jobs.topic not in [one.name for one in admin.list_topics()]
    admin.delete_queue(jobs.queue, force=True)  # in the place of a wait for its worker to be forgotten
    admin.create_queue(jobs.queue, ["other"], dead_letter_topic=jobs.dead, max_deliveries=9)
    assert "keeps its settings" in shell(*restore)["notes"][0]
    summary = admin.describe_queue(jobs.queue).summary
    assert (summary.settings.max_deliveries, summary.topics) == (9, ("other", jobs.topic))
    assert admin.retry_jobs(jobs.queue).retried == 1
    assert jobs.take_all(3) == [(1, 1), (2, 1), (3, 1)]


def test_a_dead_letter_topic_that_is_not_restored(shell, admin, jobs, saved):
    admin.delete_topic(jobs.dead)
    jobs.settle([one for one in jobs.take(1) if one.offset == 3], GIVE_UP, reason="late")
    shell("backup", "create", saved / "without")
    wipe(admin)
    assert f"--topics {jobs.dead}" in shell.refusal("backup", "restore", saved, "--topics", jobs.topic)
    assert admin.list_topics() == []
    assert "it begins empty" in shell("backup", "restore", saved / "without")["notes"][0]
    jobs.until(dying=0, open=1)
    assert admin.retry_jobs(jobs.queue).retried == 1
    assert jobs.take_all(2) == [(2, 1), (3, 1)]


def test_a_dead_letter_topic_alone_comes_back_with_what_was_retried(shell, admin, jobs, tmp_path):
    jobs.create(admin, 2)
    jobs.settle(jobs.take(1), GIVE_UP)
    jobs.until(given_up=1, dying=0)
    assert admin.retry_jobs(jobs.queue).retried == 1
    retried, other = sorted(jobs.take(2), key=lambda job: job.offset)
    jobs.settle([retried])
    jobs.settle([other], GIVE_UP)
    jobs.until(given_up=2, dying=0)
    shell("backup", "create", tmp_path)
    admin.delete_topic(jobs.dead)
    restore = ("backup", "restore", tmp_path, "--topics", jobs.dead)
    jobs.call("Take", topics=[jobs.topic], wait=seconds(0))
    assert "it has workers" in shell.refusal(*restore)
    asyncio.run(until(lambda: jobs.ask("DescribeQueue"), lambda answer: not answer.workers, every_s=0.5))
    assert shell(*restore)["queues"] == [jobs.queue]
    assert admin.retry_jobs(jobs.queue).retried == 1
    assert jobs.take_all(1) == [(1, 1)]


def rewrite(place, change):
    """Change the latest backup into one that today's nodes would not give."""
    manifest = change(asyncio.run(BackupRepository(str(place)).find(None)))
    (place / path_of(manifest.name)).write_bytes(encode_manifest(manifest))


def check_refused(shell, admin, *words):
    """Return why a restore and its dry run are refused. Neither may change anything."""
    before = admin.list_topics(), admin.list_queues()
    refusal = shell.refusal(*words, "--dry-run")
    assert shell.refusal(*words) == refusal
    assert (admin.list_topics(), admin.list_queues()) == before
    return refusal


@pytest.mark.parametrize(
    "case",
    [
        ({"cleanup_policy": "compact"}, "", ["delete", "none"]),
        ({"cleanup_policy": "compact,delete", "key_schema_validation": True}, "--rename {}=letters", ["delete"] * 2),
        ({}, "--config cleanup.policy=compact --config max_batch_bytes=99999", ["compact", "none"]),
    ],
    ids=["compacted", "renamed", "changed"],
)
def test_a_topic_that_could_take_no_dead_letters_is_refused_first(shell, admin, jobs, tmp_path, case):
    stored, options, policies = case
    jobs.settle(jobs.create(admin, 1).take(1), GIVE_UP)
    jobs.until(given_up=1, dying=0)
    assert admin.retry_jobs(jobs.queue).retried == 1
    jobs.settle(jobs.take(1))
    shell("backup", "create", tmp_path)
    wipe(admin)

    def as_in_version_0_18(manifest):
        dead, topic = manifest.topics
        return replace(manifest, topics=(replace(dead, config=dead.config | stored), topic))

    rewrite(tmp_path, as_in_version_0_18)
    restore = "backup", "restore", tmp_path, "--topics", "*", *options.format(jobs.dead).split()
    first, then = re.findall("`(.*?)`", check_refused(shell, admin, *restore))
    shell(*shlex.split(first)[1:])
    assert shell(*restore, then)["queues"] == [jobs.queue]
    dead = admin.describe_queue(jobs.queue).summary.settings.dead_letter_topic
    assert [admin.describe_topic(name).config.cleanup_policy for name in (jobs.topic, dead)] == policies
    assert len({one.config.max_batch_bytes for one in admin.list_topics()}) == 1
    assert admin.retry_jobs(jobs.queue).retried == 0


def test_a_dead_letter_topic_that_an_earlier_run_has_renamed_is_the_queues(shell, admin, jobs, saved):
    admin.delete_queue(jobs.queue, force=True)
    admin.delete_topic(jobs.topic)
    restore = "backup", "restore", saved, "--rename", f"{jobs.dead}=letters"
    shell(*restore, "--no-queues")
    shell(*restore, "--topics", jobs.topic, "--skip-existing")
    assert admin.describe_queue(jobs.queue).summary.settings.dead_letter_topic == "letters"


def test_settings_for_an_interrupted_restore_are_checked_first(bootstrap, shell, admin, jobs, saved):
    async def tap(method, request, call):
        if method.endswith("CreateQueue") and not request.validate_only:
            raise ConnectionError
        return await call()

    wipe(admin)
    with pytest.raises(ConnectionError):
        with_tap(bootstrap, saved, tap, restores=True)
    restore = "backup", "restore", saved
    assert "above the replication factor" in check_refused(shell, admin, *restore, "--config", "min_insync_replicas=2")
    assert "is compacted" in check_refused(shell, admin, *restore, "--config", "cleanup_policy=compact")
    admin.alter_topic(jobs.dead, {"cleanup_policy": "compact"})
    assert "is compacted" in check_refused(shell, admin, *restore)
    assert shell(*restore, "--config", "cleanup_policy=delete")["queues"] == [jobs.queue]


def test_what_queues_need_beyond_their_settings_is_checked_first(shell, admin, jobs, saved, monkeypatch):
    def with_reserved_name(manifest):
        (queue,) = manifest.queues
        return replace(manifest, queues=(replace(queue, settings=queue.settings | {"dead_letter_topic": "__queues"}),))

    wipe(admin)
    with monkeypatch.context() as patch:
        patch.setattr(queue_restore, "MAX_QUEUES", 0)
        assert "the limit is 0" in check_refused(shell, admin, "backup", "restore", saved)
    rewrite(saved, with_reserved_name)
    assert "reserved" in check_refused(shell, admin, "backup", "restore", saved)


def test_an_interrupted_restore_goes_on(bootstrap, shell, admin, jobs, saved):
    async def tap(method, _, call):
        if method.endswith("RestoreQueueState"):
            raise ConnectionError
        return await call()

    wipe(admin)
    with pytest.raises(ConnectionError):
        with_tap(bootstrap, saved, tap, restores=True)
    assert shell("backup", "restore", saved)["notes"] == []
    assert jobs.take_all(2) == [(2, 1), (3, 1)]


def test_groups_and_queues_that_have_taken_each_others_names(shell, admin, jobs, saved):
    admin.alter_offsets("readers", {TopicPartition(jobs.topic, 0): 1})
    shell("backup", "create", saved)
    admin.delete_group("readers")
    wipe(admin)
    admin.create_topic("other", 1)
    admin.alter_offsets(jobs.queue, {TopicPartition("other", 0): 0})
    admin.create_queue("readers")
    assert "'readers' is the name of a queue" in shell.refusal("backup", "restore", saved, "--no-queues")
    restore = ("backup", "restore", saved, "--skip-groups", "readers")
    assert "is a consumer group" in shell.refusal(*restore)
    restored = shell(*restore, "--no-queues")
    assert (restored["queues"], len(restored["topics"]), restored["groups"]) == ([], 2, 0)
    assert "'readers' is left out" in restored["notes"][0]
    admin.delete_group(jobs.queue)


@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_a_damaged_state_is_found_before_any_change(shell, admin, jobs, saved, start):
    admin.alter_queue(jobs.queue, start=start)
    shell("backup", "create", saved)
    (queue,) = document_of(saved)["backup"]["queues"]
    (saved / "metadata" / queue["state"]).write_bytes(b"")
    wipe(admin)
    assert f"which jobs of queue {jobs.queue!r} are done" in shell.refusal("backup", "restore", saved)
    assert admin.list_topics() == []
    restored = shell.run("backup", "restore", saved, "--skip-damaged", "--format", "json", code=10)
    assert restored.json["lost_queues"] == [jobs.queue]
    jobs.until(waiting=4)
    assert len(jobs.take_all(4)) == 4


@simulated(nodes=1)
async def test_more_producer_ids_are_restored_than_the_controller_allocates_at_once(node):
    """A cluster has so many after the last resort."""

    async def allocated():
        entries = map(MetadataCommand.FromString, await cluster.read_metadata())
        return sum(one.allocate_producer_ids.at_least for one in entries)

    block = MetadataCommand(allocate_producer_ids={"count": 2_000 * MAX_PRODUCER_IDS + 1})
    async with BackupAdmin(node.bootstrap) as cluster:
        before = await allocated()
        await cluster.restore_metadata([block.SerializeToString()], validate_only=False)
        await until(allocated, lambda count: count > before + 2_000 * MAX_PRODUCER_IDS)


def test_a_paused_queue_comes_back_paused_and_a_restore_resumes_none(shell, admin, jobs, saved):
    (before,) = (path.stem for path in (saved / "backups").glob("*.json"))
    admin.pause_queue(jobs.queue)
    shell("backup", "create", saved)
    wipe(admin)
    assert any(f"penstock queue resume {jobs.queue}" in note for note in shell("backup", "restore", saved)["notes"])
    assert admin.describe_queue(jobs.queue).summary.paused
    for topic in (jobs.topic, jobs.dead):
        admin.delete_topic(topic)
    shell("backup", "restore", saved, "--backup", before)
    assert admin.resume_queue(jobs.queue)
    assert len(jobs.take_all(2)) == 2
