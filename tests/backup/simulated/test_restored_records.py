"""What a restore brings into a simulated cluster stays there, and is replicated. Retention still goes on afterwards."""

import asyncio

import pytest

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.copies import replicas, retention
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans import restore_plan
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.restore_job import RestoreJob, RestoreOptions
from penstock.client import NewRecord, Producer
from penstock.node.partitions.cleanup import policy
from penstock.protocol.retention_pause import RetentionPause
from tests.backup.simulated.test_backup_hazards import MemoryObjectStore
from tests.mutation import SourceMutant
from tests.simulation.finishing import failure_of
from tests.waiting import until

pytestmark = pytest.mark.long

TOPIC, COPY = "orders", "orders-before"
RETENTION_S, RECORDS = 8, 5


def client(script, kind):
    made = kind(script.site.bootstrap)
    made._dependencies = script.dependencies()
    return made


async def restore_an_old_backup(script):
    repository = BackupRepository("unused", script.dependencies().unique)
    repository.store = MemoryObjectStore()

    def start_of(name):
        return script.log(0, name).log_start_offset

    async with client(script, BackupAdmin) as admin, client(script, Producer) as producer:

        async def restore(**options):
            job, wishes = RestoreJob(admin, repository, ByteRateLimiter(None), float), RestoreOptions(**options)
            await job.run(await job.find_backup(None, wishes, validate_only=False), wishes, validate_only=False)

        await admin.create_topic(TOPIC, 1, 1, {"retention_ms": RETENTION_S * 1000})
        await producer.append(TOPIC, 0, [NewRecord(b"old")] * RECORDS)
        await BackupJob(admin, repository, ByteRateLimiter(None), float).run([TOPIC])
        await until(lambda: start_of(TOPIC) == RECORDS, every_s=0.1)
        await admin.delete_topic(TOPIC)
        await restore(renames={TOPIC: COPY})
        await restore(topics=[TOPIC])
        for name in (TOPIC, COPY):
            topic = await admin.describe_topic(name)
            assert (topic.replication_factor, topic.config.min_insync_replicas) == (3, 2), "outside the guarantee"
        assert (await admin.describe_topic(TOPIC)).config.retention_ms == RETENTION_S * 1000
        await asyncio.sleep(RETENTION_S / 2)
        assert (start_of(TOPIC), start_of(COPY)) == (0, 0), "retention has undone the restore"
        await asyncio.sleep(RETENTION_S)
        assert start_of(TOPIC) == RECORDS, "retention does not go on"
        assert start_of(COPY) == 0, "the renamed topic has lost its records"


def test_restored_records_have_the_time_that_they_had_left_and_a_renamed_topic_keeps_them():
    assert failure_of(restore_an_old_backup) is None


TEST = test_restored_records_have_the_time_that_they_had_left_and_a_renamed_topic_keeps_them
MUTANTS = {
    "leaders ignore the pause": SourceMutant(
        TEST, policy, "choose_log_start", "retention.pause.ages_from(batch.max_time_ms)", "batch.max_time_ms"
    ),
    "records age in the backup": SourceMutant(TEST, retention, "pause_for", "length_ms = away_ms", "length_ms = 0"),
    "the pause never ends": SourceMutant(
        TEST, RetentionPause, "ages_from", "min(timestamp_ms + self.length_ms, self.end_ms)", "self.end_ms * 2"
    ),
    "a renamed topic has retention": SourceMutant(TEST, restore_plan, "config_of", " and name not in lifted", ""),
    "the minimum of one replica stays": SourceMutant(
        TEST, replicas, "min_insync_of_copy", "value < default_min_insync(source_factor)", "True"
    ),
}


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_is_noticed(name):
    MUTANTS[name].check()
