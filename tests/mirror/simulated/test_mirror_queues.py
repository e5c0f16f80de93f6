"""Queues follow a mirror between two simulated clusters."""

import contextlib
from dataclasses import replace

import grpc
import pytest

from penstock.client import PenstockError, Producer, RetriedJobs
from penstock.mirror.errors import PromotionRefusedError
from penstock.mirror.target import MirrorTarget
from penstock.v1.mirror_service_pb2 import MIRROR_STATUS_FOLLOWING
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.cluster.queues.queueing import AGAIN, GIVE_UP, RawQueue, seconds
from tests.mirror.sites import simulated_sites
from tests.waiting import poll_until

pytestmark = pytest.mark.long

HOUR = seconds(3600)


def queues_of(sites):
    """Return the queue that has the topic's name, at the source and here."""
    found = [RawQueue(None, {1: QueueServiceStub(grpc.aio.insecure_channel(at))}) for at in (sites.there, sites.here)]
    for queue in found:
        queue.name = queue.topic = sites.name
    return found


async def has_progress(queue, cursor, *jobs):
    async def holds():
        with contextlib.suppress(PenstockError):
            states = (await queue.call("ReadQueueState")).state.partitions
            return [(one.cursor, *(job.offset for job in one.jobs)) for one in states] == [(cursor, *jobs)]

    await poll_until(holds)


async def has_settings(sites, settings):
    """None: the queue does not exist here."""

    async def holds():
        return {one.name: one.settings for one in await sites.target.list_queues()}.get(sites.name) == settings

    await poll_until(holds)


async def offsets(queue, count):
    """Take so many jobs, and make sure that there are no more."""
    return sorted(job.offset for job in [*await queue.take_exactly(count, lease=HOUR), *await queue.take()])


@simulated_sites
async def test_a_planned_switch_gives_only_the_unfinished_jobs(sites):
    there, here = queues_of(sites)
    letters = f"{sites.name}-dead"
    await sites.admin.create_topic(letters, 1)
    settings = await sites.admin.create_queue(sites.name, [sites.name], dead_letter_topic=letters, start="latest")
    assert "dead-letter topic" in (await sites.preview()).obstacles[0]
    renames = {letters: f"{letters}-here"}
    assert (await sites.preview(renames=renames)).obstacles == []
    await sites.write(20)
    jobs = await there.take_exactly(15, lease=HOUR)
    async with sites.mirror(renames=renames):
        await has_progress(here, 15, *range(15))
        await has_settings(sites, replace(settings, dead_letter_topic=renames[letters]))
    await there.settle(jobs[1:2], AGAIN, delay=HOUR)
    await there.settle(jobs[2:3], GIVE_UP)
    await there.settle(jobs[3:])
    await there.until(given_up=1, dying=0)
    assert (await sites.promote(renames[letters])).groups == [sites.name]
    assert await offsets(here, 6) == [0, 15, 16, 17, 18, 19]
    await here.until(delayed=1)
    assert (await sites.target.retry_jobs(sites.name)).retried == 1
    assert await offsets(here, 1) == [2]


@simulated_sites
async def test_rule_80_progress_waits_for_the_outputs_of_jobs_and_falls_at_once(sites):
    there, here = queues_of(sites)
    await sites.admin.create_queue(sites.name, [sites.name], start="latest")
    await sites.write(10)
    await sites.admin.reset_queue(sites.name, 8)
    async with Producer(sites.there, transactional_id=sites.name) as producer, sites.mirror():
        await has_progress(here, 8)
        async with producer.transaction() as transaction:
            await (await transaction.send(sites.name, b"output"))
            await sites.admin.reset_queue(sites.name, 4)
            await has_progress(here, 4)
            await there.settle(await there.take_exactly(6, lease=HOUR))
            for count in (7, 8):  # the second change is read after the jobs were done
                await has_settings(sites, await sites.admin.alter_queue(sites.name, max_deliveries=count))
            await has_progress(here, 4)
        await has_progress(here, 10)
    await sites.force(validate_only=False)
    assert await offsets(here, 1) == [10]


@simulated_sites
async def test_settings_and_deletions_follow_for_the_chosen_queues(sites):
    await sites.admin.create_queue(f"not-{sites.name}", [sites.name])
    async with sites.mirror(groups=[sites.name]):
        await has_settings(sites, await sites.admin.create_queue(sites.name, [sites.name], ordered=True))
        await has_settings(sites, await sites.admin.alter_queue(sites.name, start="by_duration", start_duration_ms=9))
        await sites.admin.delete_queue(sites.name)
        await has_settings(sites, None)
        await has_settings(sites, await sites.admin.create_queue(sites.name, [sites.name]))
        await has_settings(sites, await sites.admin.alter_queue(sites.name, ordered=True, max_deliveries=5))
        await has_settings(sites, await sites.admin.alter_queue(sites.name, reset_max_deliveries=True))
    assert f"not-{sites.name}" not in [one.name for one in await sites.target.list_queues()]


@simulated_sites
async def test_on_the_way_back_an_old_queue_takes_the_progress_unless_it_has_given_jobs_of_the_copy(sites):
    there, here = queues_of(sites)
    await sites.target.create_topic(sites.name, 1)
    await sites.target.create_queue(sites.name, [sites.name], max_deliveries=2)
    await sites.target.create_queue(f"{sites.name}-old", [sites.name])
    await sites.target.delete_topic(sites.name)
    assert f"queue '{sites.name}-old' is only here" in "".join((await sites.preview()).notes)
    await sites.write(5)
    await there.settle(await there.take_exactly(3, lease=HOUR))
    async with sites.mirror():
        await has_progress(here, 3)
        await has_settings(sites, (await sites.admin.describe_queue(sites.name)).summary.settings)
    await here.call("DeleteQueue")
    await here.settle(await here.take_exactly(1))
    assert "has given jobs of the copy" in (await sites.preview()).obstacles[0]
    with pytest.raises(PromotionRefusedError, match="has given jobs of the copy"):
        await sites.promote()
    await here.call("DeleteQueue", force=True)
    await sites.promote()
    assert await offsets(here, 2) == [3, 4]


@simulated_sites
async def test_a_queue_of_the_same_name_that_reads_another_topic_keeps_its_settings(sites):
    await sites.admin.create_queue(sites.name, [sites.name], max_deliveries=3)
    await sites.target.create_topic(f"{sites.name}-own", 1)
    settings = await sites.target.create_queue(sites.name, [f"{sites.name}-own"], max_deliveries=20)
    assert "another queue of its name reads" in (await sites.preview()).obstacles[0]
    async with sites.mirror():
        await sites.leaves_out("another queue of its name reads")
    await has_settings(sites, settings)


@simulated_sites
async def test_a_queue_of_the_same_name_that_reads_another_copy_keeps_its_settings(sites):
    other = f"{sites.name}-other"
    await sites.admin.create_topic(other, 1)
    async with sites.mirror(renames={other: other}):
        settings = await sites.target.create_queue(sites.name, [other], max_deliveries=20)
        await sites.admin.create_queue(sites.name, [sites.name], max_deliveries=3)
        await sites.leaves_out(f"another queue of its name reads topic {other}")
    await has_settings(sites, settings)


@simulated_sites
async def test_a_promotion_copies_open_jobs_beyond_the_first_page(sites, monkeypatch):
    for module in ("mirror.queues", "backup.plans.queue_plan"):
        monkeypatch.setattr(f"penstock.{module}.PAGE_JOBS", 2)
    there, here = queues_of(sites)
    await sites.write(9)
    await there.settle((await there.take_exactly(8, lease=HOUR))[5:])
    async with sites.mirror():
        await has_progress(here, 2, 0, 1)
    assert "gives all jobs again" in "".join((await sites.force()).notes)
    await sites.promote()
    assert await offsets(here, 6) == [0, 1, 2, 3, 4, 8]


@simulated_sites
async def test_within_one_cluster_a_queue_does_not_follow_itself(sites):
    await sites.target.create_topic(sites.name, 1)
    await sites.target.create_queue(sites.name, [sites.name])
    one, renames = replace(sites, admin=sites.target), {sites.name: f"{sites.name}-copy"}
    async with one.mirror(renames=renames):

        async def has_followed():
            (copy,) = await sites.target.list_mirrors([f"{sites.name}-copy"], include_partitions=True)
            return copy.status == MIRROR_STATUS_FOLLOWING and copy.partitions[0].progress.offsets_have_caught_up

        await poll_until(has_followed)
    assert (await sites.target.describe_queue(sites.name)).summary.topics == (sites.name,)
    assert "does not follow within one cluster" in "".join((await one.preview(renames=renames)).notes)


@simulated_sites
async def test_a_promotion_names_a_queue_that_has_workers_at_the_source(sites):
    there, _ = queues_of(sites)
    await sites.write(2)
    await there.take_exactly(1, lease=HOUR)
    async with sites.mirror():
        await sites.reaches(2)
    await there.take_exactly(1, lease=HOUR)
    assert f"queue '{sites.name}' has had workers at the source" in "".join((await sites.promote()).notes)


async def with_all_kinds_of_letters(sites, there):
    """Job 0 is retried and done, 1 is retried and waits, 2 is dropped, 3 and 4 are dead. Their records are deleted."""
    await sites.write(5)
    await there.settle(await there.take_exactly(5, lease=HOUR), GIVE_UP)
    await there.until(dead=5, dying=0)
    await sites.admin.retry_jobs(sites.name, max_jobs=1)
    await there.settle(await there.take_exactly(1))
    await sites.admin.retry_jobs(sites.name, max_jobs=1)
    await sites.admin.change_jobs(sites.name, "drop", [(sites.name, 0, 2)])


async def has_letters_of_the_source(admin, queue):
    await queue.until(waiting=1, dead=2)
    assert await admin.retry_jobs(queue.name) == RetriedJobs(retried=2, skipped=1, more=False)
    jobs = await queue.take_exactly(3, lease=HOUR)
    assert sorted((job.offset, job.value) for job in jobs) == [(1, b"v1"), (3, b"v3"), (4, b"v4")]
    assert not await queue.take()
    return jobs


@simulated_sites
async def test_a_switch_takes_a_new_letter_topic_along(sites):
    there, here = queues_of(sites)
    here.topic = f"{sites.name}-here"
    async with sites.mirror(renames={sites.name: here.topic}):
        pass
    await with_all_kinds_of_letters(sites, there)
    promoted = await replace(sites, name=here.topic).promote()
    assert sorted(promoted.ends) == [here.topic, f"{sites.name}.__dead__.{here.topic}"]
    await here.settle(await has_letters_of_the_source(sites.target, here), GIVE_UP)
    await here.until(dead=3, dying=0)


@simulated_sites
async def test_letters_outlast_a_lost_site_and_the_way_back(sites):
    there, here = queues_of(sites)
    letters = f"{sites.name}.__dead__.{sites.name}"
    async with sites.mirror():
        await with_all_kinds_of_letters(sites, there)
        await sites.reaches(5)
        await sites.trim(5)
        await has_progress(here, 5, 1)
        await here.until(dead=2)
    assert sorted((await sites.force(validate_only=False)).promoted) == [sites.name, letters]

    await sites.admin.delete_topic(sites.name)

    async def is_free():
        queue = (await sites.admin.describe_queue(sites.name)).summary
        return not queue.workers and letters not in [one.name for one in await sites.admin.list_topics()]

    await poll_until(is_free)
    async with MirrorTarget(sites.there) as first_site:
        back = replace(sites, admin=sites.target, target=first_site)
        async with back.mirror():
            await has_progress(there, 5, 1)
        await back.promote()
    await has_letters_of_the_source(sites.admin, there)
    await has_letters_of_the_source(sites.target, here)


@simulated_sites
async def test_rule_80_a_retry_is_copied_only_with_the_outputs_of_its_jobs(sites):
    there, here = queues_of(sites)
    await sites.write(1)
    await there.settle(await there.take_exactly(1), GIVE_UP)
    await there.until(dead=1, dying=0)
    async with Producer(sites.there, transactional_id=sites.name) as producer:
        async with sites.mirror():
            await has_progress(here, 1)
        async with producer.transaction() as transaction:
            await (await transaction.send(sites.name, b"output"))
            await sites.admin.retry_jobs(sites.name)
            await there.settle(await there.take_exactly(1))
            async with sites.mirror():
                await has_settings(sites, await sites.admin.alter_queue(sites.name, max_deliveries=7))
    await sites.force(validate_only=False)
    assert (await sites.target.retry_jobs(sites.name)).retried == 1


@simulated_sites
async def test_a_queue_whose_letters_are_not_mirrored_is_left_out(sites):
    there, _ = queues_of(sites)
    await sites.write(1)
    await there.settle(await there.take_exactly(1), GIVE_UP)
    await there.until(dead=1, dying=0)
    async with sites.mirror(excluded=["*.__dead__.*"]):
        await sites.leaves_out("its dead letters are in topic")
    with pytest.raises(PromotionRefusedError, match="its dead letters are in topic"):
        await sites.promote()


async def give_up_another(sites, there, dead):
    await sites.write(1)
    await there.settle(await there.take_exactly(1), GIVE_UP)
    await there.until(dead=dead, dying=0)


async def with_a_copied_letter(sites, there, here):
    """Return the name of its topic, whose first copy is complete."""
    letters = f"{sites.name}.__dead__.{sites.name}"
    await give_up_another(sites, there, 1)
    async with sites.mirror():
        await has_progress(here, 1)
        await replace(sites, name=letters).reaches(1)
        await replace(sites, name=letters).leaves_out("")
    return letters


@pytest.mark.parametrize("is_mirrored", [True, False])
@simulated_sites
async def test_letters_that_went_during_an_outage_are_skipped(sites, is_mirrored):
    there, here = queues_of(sites)
    letters = await with_a_copied_letter(sites, there, here)
    await give_up_another(sites, there, 2)
    await sites.admin.retry_jobs(sites.name)
    await there.settle(await there.take_exactly(2))
    await sites.admin.trim_topic(letters, 2)
    await give_up_another(sites, there, 1)
    if is_mirrored:
        async with sites.mirror():
            await has_progress(here, 3)
    await sites.promote()
    assert (await sites.target.retry_jobs(sites.name)).retried == 1
    assert await offsets(here, 1) == [2]


@simulated_sites
async def test_a_letter_topic_that_was_created_again_is_copied_anew(sites):
    there, here = queues_of(sites)
    letters = await with_a_copied_letter(sites, there, here)
    await sites.admin.delete_topic(letters)
    await give_up_another(sites, there, 1)
    async with sites.mirror():
        await has_progress(here, 2)
        await sites.trim(2)
    await sites.force(validate_only=False)
    assert (await sites.target.retry_jobs(sites.name)).retried == 1
    assert await offsets(here, 1) == [1]


@simulated_sites
async def test_a_pause_follows_the_source_and_one_that_was_made_here_stays(sites):
    async def is_paused(*, expected):
        async def holds():
            return [one.paused for one in await sites.target.list_queues() if one.name == sites.name] == [expected]

        await poll_until(holds)

    await sites.admin.create_queue(sites.name, [sites.name])
    await sites.admin.pause_queue(sites.name)
    async with sites.mirror(groups=[sites.name]):
        await is_paused(expected=True)
        await sites.admin.resume_queue(sites.name)
        await is_paused(expected=False)
        await sites.target.pause_queue(sites.name)
        for count in (7, 8):  # the second change is copied by a later round
            await has_settings(sites, await sites.admin.alter_queue(sites.name, max_deliveries=count))
    await sites.target.copy_pause(sites.name, is_paused=False)
    assert any(f"penstock queue resume {sites.name}" in note for note in (await sites.promote()).notes)
    assert await sites.target.resume_queue(sites.name)


@simulated_sites
async def test_a_mirror_renames_and_removes_priorities_and_gives_none_to_a_topic_that_is_no_copy(sites):
    urgent, local = f"{sites.name}-urgent", f"{sites.name}-local"
    await sites.admin.create_topic(urgent, 1)
    await sites.target.create_topic(local, 1)
    priorities = {urgent: 10, local: 5, "later": -1}
    settings = await sites.admin.create_queue(
        sites.name, [sites.name], priorities=priorities, lower_priority_percent=5, include_priority_topics=True
    )
    async with sites.mirror(renames={urgent: f"{urgent}-here"}):
        await has_settings(sites, replace(settings, priorities={f"{urgent}-here": 10, "later": -1}))
        off = {"lower_priority_percent": 0, "include_priority_topics": False}
        await has_settings(
            sites, await sites.admin.alter_queue(sites.name, priorities=dict.fromkeys(priorities, 0), **off)
        )
