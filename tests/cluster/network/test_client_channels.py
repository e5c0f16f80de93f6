"""Clients on each of their libraries against real nodes: a loop that is blocked, a fork, and nodes that stop."""

import asyncio
import contextlib
import socket
import sys
from dataclasses import replace
from functools import partial
from unittest import mock

import pytest

from penstock.client import Admin, Consumer, Producer
from penstock.client.consumer import catch_up
from penstock.client.network.channels import dial, dial_with_grpcio
from penstock.client.network.connection import BrokerConnectionPool
from penstock.protocol.loop_grpc import dialing
from tests.client.test_hosts import run
from tests.cluster.conftest import CALM
from tests.cluster.groups.group_consuming import Heard, new_group, read, topic
from tests.cluster.reading import healthy, read_all
from tests.cluster.writing import Writer, check
from tests.names import new_name
from tests.nghttp2 import MISSING, OF_LOOP_CHANNELS, http2_by
from tests.waiting import wait_until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(start_cluster):
    return start_cluster(**CALM)


@pytest.fixture(scope="module")
def impatient(start_cluster):
    return start_cluster(1, **CALM, client_ping_timeout_ms=2_000)


def dial_with(library, *arguments):
    with http2_by(library):
        return (dial_with_grpcio if library == "grpcio" else dial)(*arguments)


def connections():
    """Return the clients' established sockets. psutil needs socket.inet_ntop, which importing pysyncobj breaks."""
    established = set()
    for one in list(dialing.sockets):
        with contextlib.suppress(OSError):
            if one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\1":
                established.add(one)
    return established


@pytest.mark.skipif(sys.platform != "linux", reason="it reads TCP_INFO")
@pytest.mark.parametrize("library", OF_LOOP_CHANNELS)
async def test_a_loop_that_blocks_until_the_nodes_drop_it_loses_and_doubles_nothing(impatient, library):
    boot, heard, others = impatient.bootstrap, Heard(), connections()
    with http2_by(library):
        name = await topic(boot, 1, records=2)
        async with (
            Consumer(boot, group=new_group(), topics=name, listener=heard) as member,
            Consumer(boot, queue=new_name("queue"), topics=name, start="earliest", lease_ms=600_000) as worker,
            Producer(boot, idempotence=False) as producer,
            Admin(boot) as admin,
        ):
            await producer.send_and_wait(name, b"2")
            await admin.list_topics()
            job = await anext(worker)
            assert (await read(member, 1))[0].offset == 0
            before, events, own = member.group_member, list(heard.events), connections() - others
            assert own
            wait_until(lambda: not own & connections())
            # Both would have an unknown outcome if they were written to the connections that are closed.
            sending, creating = producer.send_and_wait(name, b"3"), admin.create_topic(new_name("topic"))
            assert (await asyncio.gather(sending, creating))[0].offset == 3
            assert [record.value for record in await read(member, 3)] == [b"1", b"2", b"3"]
            await member.commit()
            assert (member.group_member, heard.events) == (before, events)
            jobs = [job, *[await anext(worker) for _ in range(3)]]
            assert [(one.offset, one.deliveries) for one in jobs] == [(offset, 1) for offset in range(4)]
            worker.done(jobs)
            await worker.commit()


@pytest.fixture
async def block(monkeypatch):
    """A function after which the event loop is as after a block of 8 s, in which it has lost its connections."""
    loop, others = asyncio.get_running_loop(), set(dialing.sockets)
    monkeypatch.setattr(catch_up, "SHARE", 60)
    monkeypatch.setattr(catch_up, "MOST_WAIT_MS", 60_000)

    def block():
        for one in set(dialing.sockets) - others:
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
        monkeypatch.setattr(loop, "time", lambda before=loop.time: before() + 8)

    return block


@pytest.mark.parametrize("way", ["iterating", "process"])
async def test_a_member_that_blocks_for_each_record_joins_and_commits_between_them(impatient, block, monkeypatch, way):
    monkeypatch.setattr(
        "penstock.client.consumer.group.reader.ASK_INTERVAL_MS", 0
    )  # `block` moves only the loop's time
    monkeypatch.setattr("penstock.client.consumer.processing.run.TURN_MS", 0)
    name, seen = await topic(impatient.bootstrap, 1, records=4), []
    async with Consumer(impatient.bootstrap, group=new_group(), topics=name) as member:
        group = member._runtime.group
        committed, note = [0], group.committed
        group.committed = lambda offsets: (note(offsets), committed.extend(one.offset for one in offsets.values()))

        async def handle(record):
            seen.append((record.offset, member.group_member.joined, committed[-1]))
            if record.offset == 3:
                member.stop()
            else:
                block()

        if way == "process":
            await member.process(handle, concurrency=1)
        else:
            for _ in range(4):
                await handle(await anext(member))
    assert [(offset, joined) for offset, joined, _ in seen] == [(offset, True) for offset in range(4)]
    assert seen[-1][2] >= 2


async def test_no_regular_commit_follows_the_last_one(impatient, block):
    """It is due after a block, and would be refused with a warning, because the member has left."""
    name = await topic(impatient.bootstrap, 1, records=2)
    async with Consumer(impatient.bootstrap, group=new_group(), topics=name) as member:
        await anext(member)
        await anext(member)
        commits = member._runtime.group._commits
        commits.add_commit = mock.Mock(wraps=commits.add_commit)
        block()
    assert commits.add_commit.call_count == 1


async def test_a_member_that_closes_right_after_a_block_leaves_its_group(impatient, block):
    name, group = await topic(impatient.bootstrap, 1, records=1), new_group()
    async with Consumer(impatient.bootstrap, group=group, topics=name) as member:
        await anext(member)
        block()
    async with Admin(impatient.bootstrap) as admin:
        assert not (await admin.describe_group(group)).members


async def test_a_block_does_not_count_against_the_time_for_connecting(impatient, block):
    pool, before = BrokerConnectionPool(None, dial), set(dialing.sockets)
    pool._was_reached = True
    try:
        connecting = asyncio.create_task(pool.ready(impatient.bootstrap))
        while not set(dialing.sockets) - before:  # noqa: ASYNC110 - stops in the first turn with a socket
            await asyncio.sleep(0)
        block()
        assert (await connecting).is_connected
    finally:
        await pool.close()


@pytest.fixture(scope="module")
def with_orders(cluster):
    asyncio.run(topic(cluster.bootstrap, 1, records=1, name="orders"))
    return cluster.bootstrap


@pytest.mark.parametrize("host", ["gevent", "gevent-preloaded", "gevent-with-threads", "eventlet"])
def test_heartbeats_go_on_while_a_greenlet_does_not_yield(with_orders, host):
    assert run("hosted_program", with_orders, host, "heartbeats") == ["heartbeat"]


@pytest.mark.parametrize("host", ["gevent", pytest.param("eventlet", marks=pytest.mark.nightly)])
def test_leases_are_extended_while_a_greenlet_does_not_yield(with_orders, host):
    assert run("hosted_program", with_orders, host, "leases") == ["extended"]


def test_a_child_that_closes_its_parents_consumer_leaves_it_in_its_group(with_orders):
    assert run("forking_program", with_orders, "closing_the_parents_consumer") == ["True True"]


@pytest.mark.nightly
@pytest.mark.own_cluster
async def test_calls_finish_while_each_node_stops(cluster):
    async with contextlib.AsyncExitStack() as stack:
        admin, writers = await stack.enter_async_context(Admin(cluster.bootstrap)), {}
        for library in ("grpcio", "h2", *([] if MISSING else ["nghttp2"])):
            await admin.create_topic(library, assignments=[[1, 2, 3], [2, 1, 3], [3, 1, 2]])
            producer = Producer(cluster.bootstrap, linger_ms=1)
            producer._dependencies = replace(producer._dependencies, dial=partial(dial_with, library))
            writers[library] = Writer(await stack.enter_async_context(producer), library)
        for node_id in cluster.node_ids:
            await asyncio.gather(*(writer.more(100) for writer in writers.values()))
            await asyncio.to_thread(cluster.stop, [node_id])
            await asyncio.to_thread(cluster.start)
            await asyncio.to_thread(cluster.wait_serving)
            await healthy(cluster)
        for writer in writers.values():
            await writer.stop()
    for library, writer in writers.items():
        check(writer, await read_all(cluster.bootstrap, library))
