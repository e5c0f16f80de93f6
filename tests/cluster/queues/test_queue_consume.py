"""When `penstock consume --queue --exit-at-end` ends, and that it keeps its leases until then."""

import asyncio
from datetime import timedelta

import pytest

from penstock.client import Admin, Producer, not_before
from penstock.client.consumer.queue.coordinator import QueueCoordinatorClient
from tests.cluster.conftest import CALM
from tests.cluster.queues.queueing import OK, raw_queue, seconds
from tests.cluster.queues.test_queue_workers import numbers
from tests.commands import Commands
from tests.simulation.scripted import simulated
from tests.waiting import until

pytestmark = pytest.mark.long


def consume(capsys, queue, code=0):
    shell = Commands(capsys, queue.cluster.bootstrap)
    return shell.run("consume", queue.topic, "--queue", queue.name, "--exit-at-end", code=code)


async def has_seen_the_end(admin, name):
    await until(lambda: admin.describe_queue(name), lambda found: found.partitions[0].end_offset == 0)


@simulated(nodes=1)
async def test_it_keeps_its_lease_while_the_output_is_slow(cluster, capsys, monkeypatch):
    def write(_, data):
        if not printed:
            cluster.sleep(3 * lease_s)
        printed.extend(data.split())

    printed, lease_s = [], 4
    monkeypatch.setattr("penstock.cli.records.printing.RecordPrinter.write", write)
    async with raw_queue(cluster, lease=seconds(lease_s)) as queue:
        await queue.send(*numbers(3))
        consume(capsys, queue)
        assert sorted(printed) == numbers(3)
        await queue.until(done=3, expired=0)


@pytest.mark.parametrize("settings", [{"ordered": True}, {"max_open": 1}], ids=["key", "full"])
@simulated(nodes=1)
async def test_it_ends_when_jobs_wait_behind_delayed_ones(cluster, capsys, settings):
    async with raw_queue(cluster, **settings) as queue:
        await queue.send(b"0")
        await queue.send(b"later", key=b"k", headers=[not_before(timedelta(days=1))])
        await queue.send(b"behind", key=b"k")
        assert consume(capsys, queue).out.split() == ["0"]
        await queue.until(waiting=2, delayed=1)


@simulated(nodes=1)
async def test_it_fails_when_an_open_transaction_holds_jobs_back(cluster, capsys, monkeypatch):
    monkeypatch.setattr("penstock.client.consumer.open_transactions.BLOCKED_WAIT_MS", 1)
    async with raw_queue(cluster) as queue, Admin(cluster.bootstrap) as admin:
        await queue.send(b"0")
        async with Producer(cluster.bootstrap, transactional_id=queue.name) as own, own.transaction() as transaction:
            await transaction.send_and_wait(queue.topic, b"open")
            await queue.send(b"behind")
            done = consume(capsys, queue, code=10)
            assert done.out.split() == ["0"]
            assert f"holds back records of the range in {queue.topic}-0" in done.err
        await until(lambda: admin.list_offsets(queue.topic, isolation="read_committed"), lambda at: at[0].offset > 2)
        assert sorted(consume(capsys, queue).out.split()) == ["behind", "open"]


@simulated(nodes=1)
async def test_it_does_not_end_before_its_worker_has_asked(cluster, capsys, monkeypatch):
    async def late(self, needs, **options):
        await has_looked.wait()
        await asyncio.sleep(0.5)  # time enough to end, on the virtual clock
        return await prepare(self, needs, **options)

    async def described(self, name):
        found = await describe(self, name)
        has_looked.set()
        return found

    prepare, describe, has_looked = QueueCoordinatorClient.prepare, Admin.describe_queue, asyncio.Event()
    async with raw_queue(cluster) as queue, Admin(cluster.bootstrap) as admin:
        await has_seen_the_end(admin, queue.name)
        await queue.send(b"0")  # a queue without workers looks at its topic once a second
        monkeypatch.setattr(QueueCoordinatorClient, "prepare", late)
        monkeypatch.setattr(Admin, "describe_queue", described)
        assert consume(capsys, queue).out.split() == ["0"]


@simulated(nodes=4, queues_topic_partitions=1, **CALM)
async def test_it_does_not_end_while_the_leader_of_its_jobs_is_silent(cluster, capsys):
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
        await admin.create_queue("first")  # it makes `__queues`
        (state,) = (await admin.describe_topic("__queues")).partitions
        (leader,) = set(cluster.node_ids) - set(state.replicas)
        await admin.create_topic("jobs", assignments=[[leader]])
        await admin.create_queue("jobs", ["jobs"])
        await has_seen_the_end(admin, "jobs")
        await producer.send_and_wait("jobs", b"0")
    cluster.cut(leader, state.leader, 1.5)  # the command hears of the job from its leader, but the queue does not
    shell = Commands(capsys, cluster.bootstrap.split(",")[state.leader - 1])
    assert shell.run("consume", "jobs", "--queue", "jobs", "--exit-at-end").out.split() == ["0"]


@simulated(nodes=1)
async def test_a_pause_is_shown_and_not_taken_for_the_end(cluster, capsys):
    shell = Commands(capsys, cluster.bootstrap)
    async with raw_queue(cluster, lease=seconds(600)) as queue, Admin(cluster.bootstrap) as admin:
        await queue.send(*numbers(3))
        held, name = await queue.take_exactly(1), queue.name
        assert "could be paused" in shell.run("queue", "pause", name, "--dry-run").out
        assert not (await admin.describe_queue(name)).summary.paused
        assert "workers still hold 1 job" in shell.run("queue", "pause", name).out
        assert shell("queue", "pause", name) == {"queue": name, "was_paused": True, "leased": 1, "dry_run": False}
        assert next(line for line in shell.run("queue", "list").out.splitlines() if name in line).endswith("paused")
        assert f"until `penstock queue resume {name}`" in shell.run("queue", "describe", name).out
        assert shell("queue", "describe", name)["queues"][0]["paused"]
        assert await queue.settle(held) == [OK]
        stopped = consume(capsys, queue, code=10)
        assert (stopped.out, "is paused, and still has 2 jobs" in stopped.err) == ("", True)
        assert "resumed" in shell.run("queue", "resume", name).out
        assert "is not paused" in shell.run("queue", "resume", name).out
        assert consume(capsys, queue).out.split() == ["1", "2"]
