"""A stop or a rebalance leaves a backlog alone, and the next owner repeats and skips nothing."""

import asyncio
from contextlib import nullcontext

import pytest

from penstock.cli import run
from penstock.client import Admin, CommitPoint, Consumer, HandlerError, Producer, RebalanceListener, TopicPartition
from tests.names import new_name
from tests.simulation.scripted import simulated
from tests.waiting import until

pytestmark = pytest.mark.long

RECORDS = 41
"""The last record has the busy key."""


class Backlog:
    """A topic whose even offsets have one busy key. That key's handlers wait for `go_on`, and the others do not."""

    def __init__(self, boot):
        self.boot, self.name = boot, new_name("backlog")
        self.partition = TopicPartition(self.name, 0)
        self.done, self.go_on = [], asyncio.Event()

    def member(self, **settings):
        return Consumer(self.boot, **{"group": self.name, "topics": self.name} | settings)

    async def handle(self, record):
        if record.key == b"busy":
            await self.go_on.wait()
        self.done.append(record.offset)

    async def stop_midway(self, consumer):
        running = asyncio.create_task(consumer.process(self.handle))
        await until(lambda: len(self.done) == RECORDS // 2)
        consumer.stop()
        self.go_on.set()
        await running
        assert self.done[RECORDS // 2 :] == [0]

    async def rest(self, consumer):
        """Process until all is committed. Return the offsets of this run."""
        before = len(self.done)
        running = asyncio.create_task(consumer.process(self.handle, commit_interval_ms=20))
        await until(lambda: RECORDS - 1 in self.done[before:] and not consumer.statistics().in_flight)
        consumer.stop()
        await running
        assert (await self.committed(consumer)).offset == RECORDS
        return sorted(self.done[before:])

    async def committed(self, consumer):
        return (await consumer.committed([self.partition]))[self.partition]


@pytest.fixture(autouse=True)
def _no_time_for_gaps(monkeypatch):
    # With 0, the millisecond of the stop would count.
    monkeypatch.setattr("penstock.client.consumer.processing.run.GAPS_MS", -1)


async def filled(cluster):
    made = Backlog(cluster.bootstrap)
    async with Admin(made.boot) as admin, Producer(made.boot) as producer:
        await admin.create_topic(made.name, partitions=1)
        for offset in range(RECORDS):
            await producer.send(made.name, b"", key=b"%d" % offset if offset % 2 else b"busy")
    yield made


with_backlog = simulated(nodes=1, fixture=filled)


@with_backlog
async def test_after_a_stop_the_next_member_does_only_the_rest(backlog):
    async with backlog.member() as first:
        await backlog.stop_midway(first)
    async with backlog.member() as second:
        assert await backlog.rest(second) == list(range(2, RECORDS, 2))
        assert (await backlog.committed(second)).metadata == ""


@pytest.mark.parametrize(("asker", "step"), [("admin", 2), ("consumer", 1)])
@with_backlog
async def test_a_question_after_a_stop_counts_for_the_next_member_unless_an_admin_asks(backlog, asker, step):
    async with backlog.member() as first, Admin(backlog.boot) as admin:
        await backlog.stop_midway(first)
        await (admin.group_offsets(backlog.name) if asker == "admin" else first.lag())
    async with backlog.member() as second:
        assert await backlog.rest(second) == list(range(2, RECORDS, step))


@pytest.mark.parametrize("asker", ["admin", "consumer"])
@with_backlog
async def test_a_job_that_asks_for_the_end_before_it_joins_gets_all_records(backlog, asker):
    async with backlog.member() as first:
        await backlog.stop_midway(first)
    async with Admin(backlog.boot) as admin, Consumer(backlog.boot) as alone:
        await (admin.list_offsets(backlog.name) if asker == "admin" else alone.end_offsets([backlog.partition]))
    async with backlog.member() as job:
        assert await backlog.rest(job) == list(range(2, RECORDS))


@with_backlog
async def test_a_failure_removes_the_list_of_an_earlier_stop(backlog):
    async def fail(_):
        raise ConnectionError

    async with backlog.member() as first:
        await backlog.stop_midway(first)
    async with backlog.member() as second:
        with pytest.raises(HandlerError):
            await second.process(fail)
        assert (await backlog.committed(second))[:3:2] == (2, "")


@pytest.mark.parametrize("how", ["lag", "position", "committed", "group_lag", "group_offsets", "another member"])
@with_backlog
async def test_a_job_that_counts_its_records_gets_them_all(backlog, how):
    async def lag_of(consumer):
        await until(consumer.assignment)
        return (await consumer.lag())[backlog.partition]

    async with backlog.member() as first:
        await backlog.stop_midway(first)
    async with Admin(backlog.boot) as admin:
        if how == "group_lag":
            count = (await admin.group_lag(backlog.name)).offsets
        elif how == "group_offsets":
            count = RECORDS - (await admin.group_offsets(backlog.name))[backlog.partition].offset
    if how == "another member":
        async with backlog.member() as other:
            count = await lag_of(other)
    async with backlog.member() as job:
        if how == "lag":
            count = await lag_of(job)
        elif how == "position":
            await until(job.assignment)
            count = RECORDS - job.position(backlog.partition)
        elif how == "committed":
            count = RECORDS - (await backlog.committed(job)).offset
        assert len(await backlog.rest(job)) == count == RECORDS - 2


@with_backlog
async def test_a_job_that_waits_for_the_last_record_gets_it(backlog):
    async with Producer(backlog.boot) as producer:
        await producer.send(backlog.name, b"", key=b"the end")
    async with backlog.member() as first:
        running = asyncio.create_task(first.process(backlog.handle))
        await until(lambda: len(backlog.done) == RECORDS // 2 + 1)
        first.stop()
        backlog.go_on.set()
        await running
    offsets = []

    async def handle(record):
        offsets.append(record.offset)
        if record.key == b"the end":
            job.stop()

    async with backlog.member() as job:
        await asyncio.wait_for(job.process(handle), 60)
    assert sorted(offsets) == [*range(2, RECORDS, 2), RECORDS]


@with_backlog
async def test_a_replay_from_the_start_of_the_log_gets_all_records(backlog):
    """The command `group seek` of 0.19 commits nothing for an offset that stays."""
    async with backlog.member() as first:
        running = asyncio.create_task(first.process(backlog.handle, stop_timeout_ms=1))
        await until(lambda: len(backlog.done) == RECORDS // 2)
        first.stop()
        await running
        noted = await backlog.committed(first)
        assert (noted.offset, bool(noted.metadata)) == (0, True)
    backlog.go_on.set()
    async with backlog.member() as second:
        assert await backlog.rest(second) == list(range(RECORDS))


@with_backlog
async def test_a_member_passes_on_the_finished_records_that_it_has_not_reached(backlog):
    async def stop(_):
        second.stop()

    async with backlog.member() as first:
        await backlog.stop_midway(first)
    async with backlog.member() as second:
        assert (await second.process(stop, max_in_flight=2)).processed == 1
    async with backlog.member() as third:
        assert await backlog.rest(third) == list(range(4, RECORDS, 2))


@with_backlog
async def test_after_a_revocation_the_next_member_does_only_the_rest(backlog):
    async with backlog.member() as first, Admin(backlog.boot) as admin:
        running = asyncio.create_task(first.process(backlog.handle))
        await until(lambda: len(backlog.done) == RECORDS // 2)
        await admin.create_topic(other := new_name("other"), partitions=1)
        await first.subscribe(other)
        await until(lambda: first.processor._run._core._progress[backlog.partition].is_cut)
        backlog.go_on.set()
        await until(lambda: backlog.partition not in first.group_member.granted)
        async with backlog.member() as second:
            assert await backlog.rest(second) == list(range(2, RECORDS, 2))
        first.stop()
        await running


@with_backlog
async def test_a_listener_that_a_close_calls_sees_the_commit_of_a_revocation(backlog, monkeypatch):
    class Committing(RebalanceListener):
        async def on_revoked(self, partitions):
            await first.commit({partition: first.position(partition) for partition in partitions})

    async with backlog.member(listener=Committing()) as first, Admin(backlog.boot) as admin:
        running = asyncio.create_task(first.process(backlog.handle, commit_interval_ms=3_600_000))
        await until(lambda: len(backlog.done) == RECORDS // 2)
        commits = first._runtime.group._commits
        send, may_send = commits._send, asyncio.Event()

        async def send_when_closing(batch):
            await may_send.wait()
            await send(batch)

        monkeypatch.setattr(commits, "_send", send_when_closing)
        await admin.create_topic(other := new_name("other"), partitions=1)
        await first.subscribe(other)
        await until(lambda: first.processor._run._core._progress[backlog.partition].is_cut)
        backlog.go_on.set()
        await until(lambda: commits.waiting)
        first.stop()
        await running
        closing = asyncio.create_task(first.close())
        await until(lambda: commits.waiting > 1)
        may_send.set()
        await closing
    async with backlog.member() as second:
        assert await backlog.rest(second) == list(range(2, RECORDS))  # the listener has named the offset


@pytest.mark.parametrize("how", ["seek", "commit", "commit again", "reset", "put back", "command", "copy"])
@with_backlog
async def test_all_records_come_again_when_somebody_asks_for_them(backlog, how):
    async with backlog.member() as first, Admin(backlog.boot) as admin:
        await backlog.stop_midway(first)
        noted = await backlog.committed(first)
        assert (noted.offset, bool(noted.metadata)) == (2, True)
        if how == "seek":
            await first.seek(backlog.partition, 2)
        elif how.startswith("commit"):
            await first.commit({backlog.partition: CommitPoint(2, metadata=noted.metadata if "again" in how else "")})
        await first.close()
        group = f"{backlog.name}-copy" if how == "copy" else backlog.name
        if how == "command":
            assert run(("group", "seek", group, "--to", "2", "-b", backlog.boot)) == 0
        elif how in {"reset", "put back", "copy"}:
            point = CommitPoint(2, metadata="" if how == "reset" else noted.metadata)
            await admin.alter_offsets(group, {backlog.partition: point})
        assert (await admin.group_offsets(group))[backlog.partition].metadata == ""
    async with backlog.member(group=group) as second:
        assert await backlog.rest(second) == list(range(2, RECORDS))


@with_backlog
async def test_a_poll_gets_all_records_from_the_committed_offset_on(backlog):
    async with backlog.member() as first:
        await backlog.stop_midway(first)
    async with backlog.member() as second:
        assert [(await anext(second)).offset for _ in range(3)] == [2, 3, 4]


@pytest.mark.parametrize(("metadata", "fails"), [("", True), ("mine", True), ("mine", False)])
@with_backlog
async def test_no_list_follows_a_failure_or_replaces_the_metadata_of_the_application(backlog, metadata, fails):
    async def handle(record):
        if record.offset == 2:
            await until(lambda: len(backlog.done) == RECORDS // 2 - 1)
            if fails:
                raise ConnectionError
            second.stop()
        await backlog.handle(record)

    async with backlog.member(auto_commit=False) as first:
        await anext(first)
        await first.commit({backlog.partition: CommitPoint(2, metadata=metadata)})
    async with backlog.member() as second:
        with pytest.raises(HandlerError) if fails else nullcontext():
            await second.process(handle, stop_timeout_ms=1)
        assert (await backlog.committed(second)).metadata == metadata
    backlog.go_on.set()
    async with backlog.member() as third:
        assert await backlog.rest(third) == list(range(2, RECORDS))
