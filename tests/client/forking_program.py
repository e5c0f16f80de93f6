"""Programs that fork, as web servers and task queues do: BOOTSTRAP NAME. Each process prints what it got."""

import asyncio
import faulthandler
import itertools
import multiprocessing
import os
import signal
import sys
import threading
import warnings
from collections.abc import Callable
from pathlib import Path

import grpc
import psutil
from grpc import insecure_channel
from grpc.aio import UsageError

import penstock.client
from penstock.client import PenstockError, TopicPartition, tls
from penstock.client.blocking import Admin, Consumer, Producer
from penstock.client.network.channels import dial
from penstock.v1.cluster_service_pb2 import GetMetadataRequest
from penstock.v1.cluster_service_pb2_grpc import ClusterServiceStub
from tests.waiting import until

BOOTSTRAP = sys.argv[1]
NODE = BOOTSTRAP.split(",")[0]
P0 = TopicPartition("orders", 0)


def say(text: object) -> None:
    os.write(1, f"{text}\n".encode())  # at once, and whole, also when several processes write


def tell(name: str, call: Callable[[], object]) -> None:
    """Call, and print the result or the error."""
    try:
        say(f"{name}: {call()}")
    except PenstockError as error:
        text = error.message.replace(str(os.getppid()), "PARENT")
        say(f"{name}: {type(error).__name__}: {text}")


def in_children(work: Callable[[], object], count: int = 1) -> None:
    """Run this in new processes, which end as Python programs do."""
    context = multiprocessing.get_context("fork")
    children = [context.Process(target=work) for _ in range(count)]
    for child in children:
        child.start()
    for child in children:
        child.join()
        say(f"exit {child.exitcode}")


def opened_and_not_used() -> None:
    """The module of a Celery task or a preloaded web application, with clients in global variables."""
    producer, admin = Producer(BOOTSTRAP), Admin(BOOTSTRAP)
    producer.open()
    admin.open()

    def work() -> None:
        tell("partition", lambda: producer.send("orders", b"from a child").result(20).partition)
        producer.send_nowait("orders", b"from a child")
        producer.flush()
        tell("topics", lambda: len(admin.list_topics()))
        producer.close()

    in_children(work, 3)
    work()


def during_the_start() -> None:
    """The fork comes right after the first `send`, while the background thread starts the producer."""
    with Producer(BOOTSTRAP) as producer:
        start, has_come, goes_on = producer._inner._start, threading.Event(), threading.Event()

        def paused() -> None:
            start()
            if not has_come.is_set():
                has_come.set()
                goes_on.wait(60)

        producer._inner._start = paused
        producer.send("orders", b"parent")
        has_come.wait(60)
        in_children(lambda: tell("send", lambda: producer.send("orders", b"child").result(20).offset))
        goes_on.set()


def closed_before() -> None:
    """A program that prepares something and then forks. The variables of the closed clients remain."""
    with Admin(BOOTSTRAP) as admin, Producer(BOOTSTRAP) as producer, Consumer(BOOTSTRAP, topics="orders") as consumer:
        admin.list_topics()
        producer.send_and_wait("orders", b"from the parent")
        while not consumer.poll():
            pass

    def work() -> None:
        with Producer(BOOTSTRAP) as fresh:
            tell("partition", lambda: fresh.send_and_wait("orders", b"from a child").partition)
        with producer, admin:
            tell("again", lambda: producer.send_and_wait("orders", b"from a child").partition)
            tell("topics", lambda: len(admin.list_topics()))

    in_children(work)


def in_use() -> None:
    """Clients that the parent uses before and after the fork."""
    with Producer(BOOTSTRAP) as producer, Consumer(BOOTSTRAP, topics="orders") as consumer, Admin(BOOTSTRAP) as admin:
        for number in range(10):
            producer.send("orders", b"%d" % number)
        producer.flush()
        admin.list_topics()
        records = iter(consumer)
        first = next(records).offset

        def work() -> None:
            tell("flush", producer.flush)
            tell("send", lambda: producer.send("orders", b"child").result().offset)
            tell("send_and_wait", lambda: producer.send_and_wait("orders", b"child").offset)
            tell("poll", consumer.poll)
            tell("next", lambda: next(records))
            tell("pause", lambda: consumer.pause(P0))
            tell("position", lambda: consumer.position(P0))
            tell("topics", lambda: len(admin.list_topics()))
            tell("new", lambda: Producer(BOOTSTRAP).__enter__().send_and_wait("orders", b"child").offset)
            with Consumer(BOOTSTRAP, topics="orders") as own:
                tell("new consumer", lambda: next(iter(own)).offset)
            for client in (producer, consumer, admin):
                client.close()

        in_children(work)
        say(f"parent: {first} {next(records).offset} {producer.send_and_wait('orders', b'more').offset}")


def again_and_again(children: str) -> None:
    """Threads send all the time, and others fork. Each child forks too. The parent prints how many it has sent."""
    # Python warns of each such fork. A child that is forked during that warning hangs when it forks itself.
    warnings.simplefilter("ignore", DeprecationWarning)
    numbers, has_ended = itertools.count(), threading.Event()

    def send() -> None:
        while not has_ended.is_set():
            futures = [producer.send("orders", b"parent %d" % next(numbers)) for _ in range(5)]
            for future in futures:
                future.result()

    def work(name: bytes, generations: int) -> None:
        producer.send_and_wait("orders", b"child " + name)
        if generations:
            forked(lambda: work(name + b"'", generations - 1))
        producer.send("orders", b"end of " + name)
        producer.close()

    def fork(names: range) -> None:
        for name in names:
            forked(lambda name=name: work(b"%d" % name, 2 if name == 0 else 0))

    with Producer(BOOTSTRAP, linger_ms=20) as producer:
        producer.send_and_wait("orders", b"parent %d" % next(numbers))
        senders = [threading.Thread(target=send) for _ in range(2)]
        forker = threading.Thread(target=fork, args=[range(1, int(children), 2)])
        for thread in (*senders, forker):
            thread.start()
        fork(range(0, int(children), 2))
        forker.join()
        has_ended.set()
        for thread in senders:
            thread.join()
    say(next(numbers))


def forked(work: Callable[[], object]) -> None:
    """Run this in a child, and say so if that fails."""
    if (pid := os.fork()) == 0:
        try:
            work()
        except BaseException as error:  # noqa: BLE001 - the test looks at it
            say(repr(error))
        os._exit(0)
    if status := os.waitpid(pid, 0)[1]:
        say(f"status {status}")


def with_asyncio() -> None:
    """A child has an event loop of its own, in which it opens its parent's producer again."""

    async def work() -> None:
        tell("inherited", lambda: producer.send_nowait("orders", b"lost"))
        async with producer:
            say((await producer.send_and_wait("orders", b"child")).offset)

    async def main() -> None:
        async with producer:
            await producer.send_and_wait("orders", b"parent")
            lingering = await producer.send("orders", b"pending at the fork")
            forked(lambda: asyncio.run(work()))
        say(lingering.result().offset)

    producer = penstock.client.Producer(BOOTSTRAP, linger_ms=60_000)
    asyncio.run(main())


def with_tls(folder: str) -> None:
    """Credentials from before the fork."""
    credentials = tls(f"{folder}/ca.pem", f"{folder}/alice.pem", f"{folder}/alice-key.pem", token="secret")
    files = [Path(folder, name).read_bytes() for name in ("ca.pem", "alice-key.pem", "alice.pem")]
    token = grpc.composite_call_credentials(*map(grpc.access_token_call_credentials, ("one", "two")))
    of_grpc = grpc.composite_channel_credentials(grpc.ssl_channel_credentials(*files), token)

    def work() -> None:
        tell("tls", lambda: producer.send_and_wait("orders", b"child").offset)
        with Producer(BOOTSTRAP, credentials=of_grpc) as other:
            tell("of grpc", lambda: other.send_and_wait("orders", b"child").offset)
        tell("own", lambda: ask(grpc.secure_channel(NODE, credentials)))

    with Producer(BOOTSTRAP, credentials=credentials) as producer:
        producer.send_and_wait("orders", b"parent")
        in_children(work)


def in_a_transaction() -> None:
    """A child must not take the transactional id from its parent."""

    def work() -> None:
        tell("send", lambda: tx.send("orders", b"lost"))
        tell("transaction", producer.transaction)

    with Producer(BOOTSTRAP, transactional_id="billing") as producer, producer.transaction() as tx:
        tx.send_and_wait("orders", b"parent")
        in_children(work)


def ask(channel: grpc.Channel) -> str:
    """Make a call of the program's own."""
    return type(ClusterServiceStub(channel).GetMetadata(GetMetadataRequest(), timeout=60)).__name__


async def ask_with_asyncio(then: Callable[[], object] = bool) -> str:
    async with grpc.aio.insecure_channel(NODE) as channel:
        answer = await ClusterServiceStub(channel).GetMetadata(GetMetadataRequest(), timeout=60)
        then()
    try:
        await ClusterServiceStub(channel).GetMetadata(GetMetadataRequest())
    except UsageError:
        return type(answer).__name__
    return "a closed channel works"


def own_grpc(parent: str) -> None:
    """Children and grandchildren make calls of their own. `parent` says what their parent has done with gRPC."""

    def send() -> None:
        producer.send_and_wait("orders", b"child")

    def call_around_the_client() -> None:
        signal.alarm(100)
        channels = [insecure_channel(NODE), *inherited]
        answers = [*map(ask, channels), asyncio.run(ask_with_asyncio(then=send))]
        answers += [*map(ask, channels), asyncio.run(ask_with_asyncio())]
        say(f"{len(answers)} {set(answers)}")

    def with_a_grandchild() -> None:
        send()
        forked(call_around_the_client)

    def fork() -> None:
        forked(call_around_the_client)
        forked(with_a_grandchild)

    with Producer(BOOTSTRAP) as producer:
        producer.send_and_wait("orders", b"parent")
        inherited = [insecure_channel(NODE)] if parent == "idle channel" else []
        fork()
        producer.send_and_wait("orders", b"parent")


def without_threads() -> None:
    """grpcio starts threads as soon as anything uses it, and then its fork handlers act in each child."""

    async def main() -> None:
        before = os.listdir("/proc/self/task")
        async with penstock.client.Producer(BOOTSTRAP) as producer:
            await producer.send_and_wait("orders", b"parent")
            say(os.listdir("/proc/self/task") == before)

    tls(token="secret")
    asyncio.run(main())


def sockets() -> set[tuple[str, int]]:
    """Return the local addresses of this process's connections."""
    return {one.laddr for one in psutil.Process().net_connections() if one.status == "ESTABLISHED"}


def holding_no_connection() -> None:
    """A child that kept one open would hide its parent's end from the node."""
    with Producer(BOOTSTRAP) as producer:
        producer.send_and_wait("orders", b"parent")
        before = sockets()
        forked(lambda: say(len(sockets())))
        producer.send_and_wait("orders", b"parent")
        say(bool(before) and before <= sockets())


def closing_the_parents_consumer() -> None:
    """One child closes it in a loop of its own. Another leaves the blocks that it has inherited, in their loop."""

    async def main() -> None:
        async with penstock.client.Consumer(BOOTSTRAP, topics="orders", group="g") as consumer:
            await anext(consumer)
            member, before = consumer.group_member, sockets()
            forked(lambda: asyncio.run(consumer.close()))
            if (pid := os.fork()) == 0:
                signal.alarm(1)  # asyncio cannot wake the tasks of an inherited loop, so that may never end
                sys.exit()
            await until(lambda: psutil.Process(pid).status() == psutil.STATUS_ZOMBIE)
            await consumer.commit()
            say(f"{consumer.group_member == member} {before <= sockets()}")

    asyncio.run(main())


def with_grpcios_credentials() -> None:
    """The parent's channel is grpcio's. The variable keeps grpcio's own fork handlers from crashing the child."""

    def work() -> None:
        tell("local", lambda: Producer(BOOTSTRAP, credentials=local).__enter__().send("orders", b"lost"))
        tell("plain", lambda: Producer(BOOTSTRAP).__enter__().send_and_wait("orders", b"child").offset)

    async def main() -> None:
        async with dial(NODE, local, ()):
            forked(work)

    local = grpc.local_channel_credentials()
    asyncio.run(main())


if __name__ == "__main__":
    faulthandler.dump_traceback_later(200, exit=True)
    globals()[sys.argv[2]](*sys.argv[3:])
