"""Mirrors and restores between two simulated clusters carry the quotas of prefixes, and are not refused by them."""

import grpc
import pytest

from penstock.backup.locations.repository import BackupRepository
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.restore_job import RestoreJob, RestoreOptions
from penstock.client import PenstockError, TopicPartition
from penstock.v1.group_service_pb2 import CommitOffsetsRequest
from penstock.v1.group_service_pb2_grpc import GroupServiceStub
from tests.commands import Commands
from tests.mirror.sites import simulated_sites
from tests.waiting import poll_until

pytestmark = pytest.mark.long

NOTHING = dict.fromkeys(("stored_bytes", "partitions", "groups", "queues", "open_jobs"), 0)


async def usage(admin, prefix):
    return {one.key: one for one in await admin.list_prefix_quotas() if one.prefix == prefix}


async def has_limits(sites, limits):
    async def holds():
        return {key: one.limit for key, one in (await usage(sites.target, sites.name)).items()} == limits

    await poll_until(holds)


async def fill(sites, **queue_settings):
    """Give the source a group and a queue, and then a quota that allows nothing."""
    await sites.write(3)
    await sites.admin.alter_offsets(f"{sites.name}.group", {TopicPartition(sites.name, 0): 2})
    await sites.admin.create_queue(f"{sites.name}.queue", [sites.name], max_open=10, **queue_settings)
    await sites.admin.set_prefix_quota(sites.name, NOTHING)


async def check_others_are_refused(sites):
    offset = {"topic_id": (await sites.target.describe_topic(sites.name)).topic_id}
    async with grpc.aio.insecure_channel(sites.here) as channel:  # a client would try again until its timeout
        with pytest.raises(grpc.aio.AioRpcError, match="quota groups=0"):
            await GroupServiceStub(channel).CommitOffsets(
                CommitOffsetsRequest(group_id=f"{sites.name}.more", offsets=[offset])
            )
    with pytest.raises(PenstockError, match="quota queues=0"):
        await sites.target.create_queue(f"{sites.name}.more")


@simulated_sites
async def test_a_quota_follows_until_it_is_set_here(sites):
    await sites.admin.set_prefix_quota(sites.name, {"groups": 1, "queues": 2})
    assert (await sites.preview()).added["prefix_quotas"] == [sites.name]
    assert await usage(sites.target, sites.name) == {}
    async with sites.mirror():
        await has_limits(sites, {"groups": 1, "queues": 2})
        await sites.admin.remove_prefix_quota(sites.name, ["queues"])
        await has_limits(sites, {"groups": 1})
    await sites.admin.remove_prefix_quota(sites.name)
    async with sites.mirror():
        await has_limits(sites, {})
        await sites.admin.set_prefix_quota(sites.name, {"groups": 3})
        await has_limits(sites, {"groups": 3})
        await sites.target.set_prefix_quota(sites.name, {"groups": 4})

        async def is_told():
            return any("It was set here" in text for text in sites.told)

        await poll_until(is_told)
    await has_limits(sites, {"groups": 4})


@simulated_sites
async def test_a_mirror_goes_beyond_a_quota(sites):
    async def has_open_jobs(count):
        async def holds():
            return (await usage(sites.target, sites.name))["open_jobs"].used == count

        await poll_until(holds)

    await fill(sites)
    await sites.target.set_prefix_quota(sites.name, NOTHING)
    assert (await sites.preview(f"{sites.name}.*")).obstacles == []
    async with sites.mirror(groups=[f"{sites.name}.*"]):
        await sites.has_offset(f"{sites.name}.group", 2)
        await has_open_jobs(10)
        await sites.admin.remove_prefix_quota(sites.name)
        await sites.admin.alter_queue(f"{sites.name}.queue", max_open=20)
        await sites.admin.add_partitions(sites.name, 2)
        await sites.write(2)
        await has_open_jobs(20)
        await sites.reaches(5, 0)
    await check_others_are_refused(sites)


@pytest.mark.parametrize("run", ["first", "repeated"])
@simulated_sites
async def test_a_restore_goes_beyond_a_quota(sites, tmp_path, capsys, run):
    await sites.admin.create_topic(letters := f"{sites.name}.dead", 1)
    await fill(sites, dead_letter_topic=letters)
    place = BackupRepository(str(tmp_path))
    Commands(capsys, sites.there)("backup", "create", tmp_path, "--topics", sites.name)
    await sites.target.set_prefix_quota(sites.name, NOTHING)
    if run == "repeated":  # it was interrupted after it had created the dead-letter topic, which the backup lacks
        await sites.target.create_topic(letters, 1, config={"restoring": f"{(await place.find(None)).name} (empty)"})
    for validate_only in (True, False):
        job = RestoreJob(sites.target, place, ByteRateLimiter(None), lambda: 0.0)
        await job.run(await place.find(None), RestoreOptions(forces_access=True), validate_only=validate_only)
    used = await usage(sites.target, sites.name)
    assert [job.result.records, *(used[key].used for key in ("partitions", "groups", "queues"))] == [3, 2, 1, 1]
    assert not (await sites.target.describe_topic(letters)).config.restoring
    await check_others_are_refused(sites)
