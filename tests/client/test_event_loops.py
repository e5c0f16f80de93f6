"""Asyncio clients whose event loop ends, or whose tasks somebody cancels."""

import asyncio
import gc
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import psutil
import pytest

from penstock.client import Admin, ClientClosedError, Consumer, Producer, blocking
from penstock.client.tasks import LoopShutdownTask
from tests.client.conftest import ServedCluster
from tests.client.reference_server import Cluster
from tests.waiting import until

USES: dict[str, tuple[Callable[[str], Any], Callable[[Any], Awaitable[object]]]] = {
    "send": (Producer, lambda producer: producer.send_and_wait("orders", b"1")),
    "flush": (Producer, lambda producer: producer.flush()),
    "poll": (lambda at: Consumer(at, topics="orders"), lambda consumer: consumer.poll(timeout=0)),
    "iterate": (lambda at: Consumer(at, topics="orders"), anext),
    "admin": (Admin, lambda admin: admin.list_topics()),
}


def values(served: ServedCluster) -> list[bytes]:
    return [record.value for record in served.cluster.records("orders")]


@pytest.mark.parametrize("use", USES)
def test_the_next_loop_gets_an_error_that_says_what_to_do(served: ServedCluster, use: str) -> None:
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        producer.send("orders", b"0")
    make, call = USES[use]
    client = make(served.cluster.bootstrap())

    async def first() -> None:
        await client.open()
        await call(client)

    async def second() -> None:
        with pytest.raises(
            ClientClosedError, match=r"another event loop, which has ended .*penstock\.client\.blocking"
        ):
            await call(client)
        async with client:
            await call(client)

    asyncio.run(first())
    asyncio.run(second())


def connections_to(bootstrap: str) -> list[object]:
    ports = {int(address.rpartition(":")[2]) for address in bootstrap.split(",")}
    return [one for one in psutil.Process().net_connections() if one.raddr and one.raddr.port in ports]


@pytest.mark.parametrize("use", ["send", "poll", "admin"])
def test_the_connections_of_an_open_client_end_with_its_loop(served: ServedCluster, use: str) -> None:
    served.cluster.create("orders")
    make, call = USES[use]
    client = make(bootstrap := served.cluster.bootstrap())

    async def main() -> None:
        await client.open()
        await call(client)
        await until(lambda: bool(connections_to(bootstrap)))

    asyncio.run(main())
    assert connections_to(bootstrap) == []


async def test_an_admin_client_that_nothing_refers_to_disconnects(cluster: Cluster) -> None:
    admin = Admin(cluster.bootstrap())
    await admin.open()
    await admin.list_topics()
    assert connections_to(cluster.bootstrap())
    del admin
    gc.collect()
    await until(lambda: not connections_to(cluster.bootstrap()))


async def test_a_loop_in_another_thread_gets_it_too(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap()) as producer:
        for _ in ("unknown topic", "known topic"):
            with pytest.raises(ClientClosedError, match="runs in another thread"):
                await asyncio.to_thread(asyncio.run, producer.send("orders", b"lost"))
            await producer.send_and_wait("orders", b"0")
    assert [record.value for record in cluster.records("orders")] == [b"0", b"0"]


def test_a_loop_that_ends_at_any_moment_delivers_each_record_once(served: ServedCluster) -> None:
    """It cancels the producer's tasks while they look the topic up, get an id, connect or wait for an answer."""
    served.cluster.create("orders")
    moments = [0, 1, 2, 3, 5, 8, 13, 21, 34, 55, 89, 144, 233]

    async def main(turns: int) -> None:
        producer = Producer(served.cluster.bootstrap(), linger_ms=0)
        await producer.open()
        await producer.send("orders", b"%d" % turns)
        for _ in range(turns):
            await asyncio.sleep(0)

    for turns in moments:
        asyncio.run(main(turns))
    assert values(served) == [b"%d" % turns for turns in moments]


def test_a_batch_that_was_not_answered_when_the_loop_ended_is_not_written_twice(
    served: ServedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    served.cluster.create("orders")

    async def main() -> asyncio.Future[Any]:
        producer = Producer(served.cluster.bootstrap())
        await producer.open()
        served.cluster.hold_answers = True
        future = await producer.send("orders", b"0")
        await until(lambda: bool(values(served)))
        served.cluster.hold_answers = False
        return future

    assert asyncio.run(main()).result().offset == 0
    assert (values(served), caplog.messages) == ([b"0"], [])


def test_a_task_may_still_send_while_the_loop_ends(served: ServedCluster) -> None:
    served.cluster.create("orders")

    async def work(producer: Producer) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await producer.send_and_wait("orders", b"1")
            await producer.send("orders", b"2")

    async def main() -> asyncio.Task[None]:
        producer = Producer(served.cluster.bootstrap(), linger_ms=60_000)
        await producer.open()
        task = asyncio.create_task(work(producer))
        await producer.send_and_wait("orders", b"0")
        return task

    asyncio.run(main())
    assert values(served) == [b"0", b"1", b"2"]


def test_a_producer_goes_on_after_a_program_has_cancelled_all_other_tasks(served: ServedCluster) -> None:
    served.cluster.create("orders")

    async def main() -> None:
        producer = Producer(served.cluster.bootstrap(), linger_ms=60_000)
        await producer.open()
        await producer.send_and_wait("orders", b"0")
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in others:
                task.cancel()
            await asyncio.wait(others)
        await producer.send("orders", b"1")

    asyncio.run(main())
    assert values(served) == [b"0", b"1"]


def test_a_loop_that_an_exit_has_ended_keeps_the_first_code_and_no_frames() -> None:
    """Frames in a cycle would keep the program's files from being flushed."""

    async def leave() -> None:
        sys.exit(3)

    async def stay() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            for _ in range(20):
                await asyncio.sleep(0)
            sys.exit(0)

    async def main() -> None:
        loops.append(asyncio.get_running_loop())
        tasks.extend(LoopShutdownTask(partial(asyncio.sleep, 0), lambda: 60) for _ in range(2_000))
        tasks.extend([asyncio.current_task(), asyncio.create_task(stay()), asyncio.create_task(leave())])
        await asyncio.gather(*tasks[-2:])

    loops, tasks = [], []
    with pytest.raises(SystemExit, match="3"):
        asyncio.run(main())
    assert (loops[0].is_closed(), "close" in vars(loops[0])) == (True, False)
    assert [task.exception().code for task in tasks[-3:]] == [3, 0, 3]
    for task in tasks:
        task._log_destroy_pending = False
