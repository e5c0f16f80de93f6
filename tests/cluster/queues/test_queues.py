"""QueueService on real and simulated nodes."""

import asyncio

import pytest

from penstock.client import Admin, Consumer, Producer
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb
from tests.cluster.queues.queueing import (
    AGAIN,
    DONE,
    EXTEND,
    GIVE_UP,
    GONE,
    LOST,
    OK,
    PATIENCE_S,
    UNTOUCHED,
    raw_queue,
    seconds,
)
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.long


def values(jobs):
    return [job.value for job in jobs]


def numbers(count):
    return [b"%d" % number for number in range(count)]


async def refusal(call):
    with pytest.raises(PenstockError) as raised:
        await call
    return raised.value


@pytest.mark.parametrize("node", [1, 2, 3])
@simulated()
async def test_any_node_gives_each_job_once(cluster, node):
    async with raw_queue(cluster, 3, create=False) as queue:
        queue.node = node
        for partition in range(3):
            await queue.send(*numbers(100), partition=partition, key=b"k", headers=[("h", b"v")])
        taken = await asyncio.gather(*(queue.take_exactly(30, worker=f"w{n}") for n in range(10)))
        jobs = [job for own in taken for job in own]
        assert sorted((job.partition, job.offset) for job in jobs) == [(p, o) for p in range(3) for o in range(100)]
        assert {(job.key, job.headers[0].value, job.deliveries, job.topic) for job in jobs} == {
            (b"k", b"v", 1, queue.topic)
        }
        assert all(job.value == b"%d" % job.offset for job in jobs)
        assert not await queue.take()
        assert (await queue.until(leased=300, waiting=0)).workers == 11
        assert await queue.settle(jobs) == [OK] * 300
        assert await queue.settle(jobs[:1]) == [GONE]
        await queue.until(done=300, open=0)


@simulated()
async def test_a_call_that_does_not_wait_gets_the_jobs_that_exist(cluster):
    async with raw_queue(cluster, create=False) as queue:
        await queue.send(b"first")
        (job,) = await queue.take(text=True)
        assert job.value_text == "first"


@simulated()
async def test_a_waiting_worker_gets_a_new_job_and_one_that_has_left_does_not(cluster):
    async with raw_queue(cluster, 2) as queue:
        queue.node = await queue.coordinator() % 3 + 1
        left = asyncio.create_task(queue.take(wait=50, worker="left"))
        while not (await queue.call("DescribeQueue")).workers:
            pass
        left.cancel()
        waiting = asyncio.create_task(queue.take(wait=50))
        await queue.send(b"new")
        assert [(job.value, job.deliveries) for job in await waiting] == [(b"new", 1)]


async def test_each_settlement(node):
    async with raw_queue(node, max_deliveries=2) as queue:
        await queue.send(*numbers(4))
        again, untouched, given_up, extended = await queue.take_exactly(4)
        assert await queue.settle([again], AGAIN) + await queue.settle([untouched], UNTOUCHED) == [OK, OK]
        assert await queue.settle([given_up], GIVE_UP, reason="no such user") == [OK]
        assert await queue.settle([extended], EXTEND) == [OK]
        second = await queue.take_exactly(2)
        assert [(job.offset, job.deliveries) for job in second] == [(0, 2), (1, 1)]
        assert await queue.settle([again, untouched], AGAIN) == [LOST, LOST]
        assert await queue.settle(second[:1], AGAIN, reason="still down") == [OK]
        letters = {letter.value: dict(letter.headers) for letter in await queue.letters(2)}
        told = [
            [letters[value][f"penstock.dead-letter.{name}"] for name in ("offset", "attempts", "message")]
            for value in (b"0", b"2")
        ]
        assert told == [[b"0", b"2", b"still down"], [b"2", b"1", b"no such user"]]
        await queue.until(given_up=2, dying=0, leased=2)

        assert (await queue.call("RetryJobs", validate_only=True)).retried == 2
        assert (await queue.call("RetryJobs", max_jobs=1)).more
        assert (await queue.call("RetryJobs")).retried == 1
        assert (await queue.call("RetryJobs")).retried == 0
        assert sorted((job.value, job.deliveries) for job in await queue.take_exactly(2)) == [(b"0", 1), (b"2", 1)]


@simulated()
async def test_a_lease_runs_out_and_the_last_delivery_is_given_alone(cluster):
    async with raw_queue(cluster, max_deliveries=2, lease=seconds(1)) as queue:
        await queue.send(*numbers(2))
        began = cluster.time()
        first = await queue.take_exactly(2)
        (held,) = await queue.take(wait=30, lease=seconds(60))
        assert cluster.time() - began >= 1
        assert await queue.settle(first, EXTEND) == [LOST, LOST]
        assert await queue.settle([held]) == [OK]
        (poison,) = await queue.take_exactly(1)
        assert values(await queue.letters(1)) == [poison.value]
        await queue.until(expired=3, done=1, given_up=1, open=0)


@simulated()
async def test_keys_stay_in_order(cluster):
    async with raw_queue(cluster, ordered=True) as queue:
        for key in (b"a", b"b", None):
            await queue.send(b"1", b"2", key=key)
        jobs = await queue.take_exactly(4)
        assert [job.offset for job in jobs] == [0, 2, 4, 5]
        await queue.settle(jobs[:1], AGAIN)
        (again,) = await queue.take_exactly(1)
        assert again.offset == 0
        assert not await queue.take()
        response = await queue.call(
            "Take", topics=[queue.topic], max_jobs=9, settlements=[pb.Settlement(receipt=again.receipt, action=DONE)]
        )
        assert (response.results, [job.offset for job in response.jobs]) == ([OK], [1])


@simulated()
async def test_delays(cluster):
    async with raw_queue(cluster) as queue:
        due_ms = int(cluster.time() * 1000) + 700
        await queue.send(b"never", headers=[("penstock.not-before", b"%d" % (due_ms + 10**9))])
        await queue.send(b"soon", headers=[("penstock.not-before", b"%d" % due_ms)])
        (job,) = await queue.take(wait=30)
        assert (job.value, cluster.time() * 1000 >= due_ms) == (b"soon", True)
        began = cluster.time()
        await queue.settle([job], AGAIN, delay=seconds(0.3))
        assert values(await queue.take(wait=30)) == [b"soon"]
        assert cluster.time() - began >= 0.299
        await queue.until(delayed=1, waiting=1, leased=1)


@simulated()
async def test_a_job_with_an_invalid_delay_is_a_dead_letter_with_its_cause(cluster):
    async with raw_queue(cluster) as queue:
        in_seconds = b"%d" % (cluster.time() + 3600)
        await queue.send(b"later", headers=[("penstock.not-before", in_seconds)])
        await queue.send(b"now", headers=[("penstock.not-before", b"0")])
        assert values(await queue.take_exactly(1)) == [b"now"]
        (letter,) = await queue.letters(1)
        assert letter.value == b"later"
        assert b"not-before is '%s', not a time" % in_seconds in dict(letter.headers)["penstock.dead-letter.message"]
        await queue.until(dying=0)
        await queue.call("RetryJobs")
        assert values(await queue.take_exactly(1)) == [b"later"]


@simulated()
async def test_only_committed_records_are_jobs(cluster):
    async with raw_queue(cluster) as queue, Producer(cluster.bootstrap, transactional_id=queue.name) as own:
        with pytest.raises(KeyError):  # noqa: PT012
            async with own.transaction() as transaction:
                await (await transaction.send(queue.topic, b"aborted"))
                assert not await queue.take()
                raise KeyError
        async with own.transaction() as transaction:
            await transaction.send(queue.topic, b"committed")
        assert values(await queue.take_exactly(1)) == [b"committed"]
        await queue.until(waiting=0)


@simulated()
async def test_a_full_queue_begins_no_further_jobs(cluster):
    async with raw_queue(cluster, max_open=3) as queue:
        await queue.send(*numbers(5))
        jobs = await queue.take_exactly(3)
        assert not await queue.take()
        summary = await queue.until(waiting=2, open=3)
        assert (summary.full, summary.counts.HasField("oldest_age")) == (True, True)
        await queue.settle(jobs[1:])
        assert values(await queue.take_exactly(2)) == [b"3", b"4"]


@simulated()
async def test_purge_spares_leased_and_newer_jobs(cluster):
    async with raw_queue(cluster) as queue:
        await queue.send(*numbers(10))
        held, back, later = await queue.take_exactly(3, worker="ann")
        await queue.settle([back], AGAIN)
        page = await queue.call("ListLeases", page_size=1)
        rest = await queue.call("ListLeases", page_token=page.next_page_token)
        assert [(one.offset, one.worker) for one in (*page.leases, *rest.leases)] == [(0, "ann"), (2, "ann")]
        plan = await queue.call("PurgeQueue", validate_only=True)
        await queue.send(b"newer")
        assert (plan.purged, (await queue.call("PurgeQueue", below=plan.below)).purged) == (8, 8)
        assert await queue.settle([held]) + await queue.settle([later], AGAIN) == [OK, OK]
        assert values(await queue.take_exactly(1)) == [b"newer"]
        await queue.until(purged=9, done=1, waiting=0)


@simulated()
async def test_trimmed_records_vanish(cluster):
    async with raw_queue(cluster) as queue, Admin(cluster.bootstrap) as admin:
        await queue.send(*numbers(10))
        await queue.settle(await queue.take_exactly(2), AGAIN)
        await admin.trim_topic(queue.topic, {0: 7})
        await queue.until(vanished=7, waiting=3)
        assert values(await queue.take_exactly(3)) == [b"7", b"8", b"9"]


@simulated()
async def test_start_reset_and_the_state_for_backups(cluster):
    async with raw_queue(cluster, create=False) as queue:
        await queue.send(*numbers(5))
        await queue.call("CreateQueue", settings=pb.QueueSettings(start=pb.QUEUE_START_LATEST), topics=[queue.topic])
        assert (await queue.call("DescribeQueue")).partitions[0].start_offset == 5
        await queue.call("ResetQueue", offsets=[pb.QueueOffset(topic=queue.topic, offset=1)])
        jobs = await queue.take_exactly(3)
        await queue.settle(jobs[1:2])
        assert (await refusal(queue.call("ResetQueue", earliest={}))).reason is Reason.QUEUE_IN_USE
        assert (await refusal(queue.call("DeleteQueue"))).reason is Reason.QUEUE_IN_USE
        state = (await queue.call("ReadQueueState")).state
        await queue.call("DeleteQueue", force=True)
        assert await queue.settle(jobs[:1]) == [GONE]
        await queue.call("CreateQueue")
        assert await queue.settle(jobs[:1]) == [GONE]
        await queue.call("RestoreQueueState", state=state)
        assert sorted(values(await queue.take_exactly(3))) == [b"1", b"3", b"4"]


@simulated()
async def test_added_partitions_and_a_topic_that_is_made_again(cluster):
    async with raw_queue(cluster, start=pb.QUEUE_START_LATEST) as queue, Admin(cluster.bootstrap) as admin:
        await admin.add_partitions(queue.topic, 2)
        await queue.send(b"added", partition=1)
        jobs = await queue.take_exactly(1)
        await admin.delete_topic(queue.topic)
        await admin.create_topic(queue.topic, partitions=2)
        await queue.send(b"again", partition=1)
        assert values(await queue.take_exactly(1)) == [b"again"]
        assert await queue.settle(jobs) == [GONE]


@simulated()
async def test_letters_wait_for_their_topic(cluster):
    async with raw_queue(cluster) as queue, Admin(cluster.bootstrap) as admin:
        await queue.send(b"bad")
        await admin.delete_topic(queue.dead)
        await queue.settle(await queue.take_exactly(1), GIVE_UP)
        async with asyncio.timeout(PATIENCE_S):  # the coordinator may learn of the deletion after the settlement
            while queue.dead not in (await queue.until(dying=1)).dead_letter_error.message:  # noqa: ASYNC110 - in a node
                await asyncio.sleep(0.02)
        await admin.create_topic(queue.dead, partitions=1)
        assert values(await queue.letters(1)) == [b"bad"]


@simulated()
async def test_what_is_refused(cluster):
    async with raw_queue(cluster) as queue:
        for reason, call in (
            (Reason.INVALID_QUEUE_NAME, queue.take(queue="")),
            (Reason.UNKNOWN_TOPIC, queue.call("Take", topics=["no-such"])),
            (Reason.INVALID_ARGUMENT, queue.call("Take")),
            (Reason.INVALID_ARGUMENT, queue.call("Take", topics=["__queues"])),
            (Reason.INVALID_ARGUMENT, queue.take(1001)),
            (Reason.INVALID_ARGUMENT, queue.take(wait=61)),
            (Reason.INVALID_ARGUMENT, queue.take(lease=seconds(0.5))),
            (Reason.INVALID_ARGUMENT, queue.call("Take", topics=[queue.dead])),
            (Reason.INVALID_ARGUMENT, queue.call("Settle", settlements=[pb.Settlement(receipt=b"x", action=DONE)])),
            (Reason.QUEUE_EXISTS, queue.call("CreateQueue")),
            (Reason.INVALID_ARGUMENT, queue.call("AlterQueue", settings=pb.QueueSettings(max_deliveries=0))),
            (Reason.INVALID_ARGUMENT, queue.call("AlterQueue", settings={"dead_letter_topic": queue.topic})),
            (Reason.UNKNOWN_TOPIC, queue.call("AlterQueue", settings={"dead_letter_topic": "no-such"})),
            (Reason.UNKNOWN_QUEUE, queue.call("DescribeQueue", queue="no-such")),
            (Reason.INVALID_ARGUMENT, queue.call("PurgeQueue")),
            (Reason.INVALID_ARGUMENT, queue.call("ListLeases", page_token="[1]")),
            (Reason.OFFSET_ABOVE_END, queue.call("ResetQueue", offsets=[{"topic": queue.topic, "offset": 1}])),
        ):
            assert (await refusal(call)).reason is reason
        with pytest.raises(PenstockError, match="is a queue"):
            async with Consumer(cluster.bootstrap, group=queue.name, topics=[queue.topic]) as consumer:
                await consumer.poll()


@simulated()
async def test_leases_and_settlements_outlive_their_coordinator(cluster):
    async with raw_queue(cluster, 3, lease=seconds(600)) as queue:
        await queue.send(*numbers(30))
        jobs = await queue.take_exactly(20)
        await queue.settle(jobs[:10])
        await queue.settle(jobs[10:12], AGAIN)
        former = await queue.coordinator()
        queue.node = former % 3 + 1
        cluster.kill(former)
        rest = await queue.take_exactly(12)
        assert sorted(values([*jobs[:10], *jobs[12:], *rest])) == sorted(numbers(30))
        assert await queue.settle(jobs) == [GONE] * 10 + [OK] * 10  # two of them late
        assert [one.counts.done for one in (await queue.call("ListQueues")).queues] == [20]


async def test_a_new_queue_is_not_full_and_a_waiting_worker_gets_a_large_job(node):
    async with raw_queue(node, create=False) as queue:
        await queue.call("CreateQueue")
        assert not (await queue.call("DescribeQueue")).summary.full
        assert not await queue.take()
        waiting = asyncio.create_task(queue.take(wait=50))
        await queue.send(bytes(3_000_000))
        assert [len(job.value) for job in await waiting] == [3_000_000]
