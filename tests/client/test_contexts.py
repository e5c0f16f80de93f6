"""Callbacks, listeners and records have their own contexts, and the client works with eager tasks."""

import asyncio
import logging
from contextvars import ContextVar, copy_context

import pytest

from penstock.client import Consumer, DeadLetter, Producer, Retry, Skip, blocking, contexts
from penstock.client.consumer.processing.policies import unintended_span_ms
from tests.client.conftest import ServedCluster
from tests.client.consumer.processing.test_process import fill
from tests.client.network.test_dependencies import ROOT
from tests.client.reference_server import Cluster

TENANT: ContextVar[object] = ContextVar("tenant", default=None)


class Pieces:
    """Work that notes the tenant that it begins with, and sets another."""

    def __init__(self) -> None:
        self.inherited: list[object] = []

    def __call__(self, *_: object) -> None:
        self.inherited.append(TENANT.get())
        TENANT.set("piece")


async def test_work_keeps_its_context_through_waits_and_a_cancellation() -> None:
    async def work() -> object:
        TENANT.set("piece")
        asyncio.current_task().cancel()
        with pytest.raises(asyncio.CancelledError):
            await asyncio.Event().wait()
        asyncio.current_task().uncancel()
        return TENANT.get()

    assert (await contexts.run_in(contexts.fresh(), work()), TENANT.get()) == ("piece", None)


@pytest.mark.parametrize("kind", ["coroutine", "plain", "lambda"])
async def test_each_attempt_at_a_record_begins_with_the_context_of_process(cluster: Cluster, kind: str) -> None:
    cluster.create("orders")
    fill(cluster, [b"a", b"b", b"c"])
    pieces = Pieces()

    def plain(record: object) -> None:
        pieces()
        if len(pieces.inherited) == 6:
            consumer.stop()
        raise ValueError

    async def coroutine(record: object) -> None:
        plain(record)

    handler = {"coroutine": coroutine, "plain": plain, "lambda": lambda record: coroutine(record)}[kind]  # noqa: PLW0108 - the case
    async with Consumer(cluster.bootstrap(), topics=["orders"]) as consumer:
        TENANT.set("caller")
        await consumer.process(handler, concurrency=1, on_failure=Retry(2, 0, then=Skip()))
    assert pieces.inherited == ["caller"] * 6


async def test_delivery_callbacks_begin_with_the_context_of_the_opening(cluster: Cluster) -> None:
    cluster.create("orders")
    pieces, batches = Pieces(), Pieces()
    TENANT.set("opener")
    async with Producer(cluster.bootstrap(), on_batch=batches) as producer:
        TENANT.set("sender")
        for topic in ("orders", "orders", "missing", "missing"):
            producer.send_nowait(topic, b"", on_delivery=pieces)
    assert (pieces.inherited, set(batches.inherited)) == (["opener"] * 4, {"opener"})


def test_a_blocking_producer_does_not_keep_the_context_of_its_first_sender(served: ServedCluster) -> None:
    served.cluster.create("orders")
    pieces = Pieces()

    def job() -> None:
        TENANT.set("sender")
        for _ in range(2):
            producer.send_nowait("orders", b"", on_delivery=pieces)

    with blocking.Producer(served.cluster.bootstrap()) as producer:
        copy_context().run(job)
    assert pieces.inherited == [None, None]


@pytest.mark.parametrize("policy", [Skip(), DeadLetter("dead")])
async def test_a_record_that_is_given_up_is_an_error(cluster: Cluster, policy, caplog) -> None:
    cluster.create("orders")
    cluster.create("dead")
    fill(cluster, [b"a", b"a"])

    async def handle(record) -> None:
        if record.offset == 0:
            raise ValueError("no such mailbox")
        consumer.stop()

    async with Consumer(cluster.bootstrap(), topics=["orders"]) as consumer:
        await consumer.process(handle, on_failure=Retry(2, 0, then=policy))
    assert [str(line.exc_info[1]) for line in caplog.records if line.levelno == logging.ERROR] == ["no such mailbox"]


async def test_a_record_that_a_producer_loses_is_an_error(cluster: Cluster, caplog) -> None:
    async with Producer(cluster.bootstrap()) as producer:
        kept = await producer.send("missing", b"")
    assert kept.done()
    assert [line.levelname for line in caplog.records if "gave up 1 record" in line.message] == ["ERROR"]


@pytest.mark.parametrize(
    ("policy", "span_ms"),
    [
        (Retry(max_backoff_ms=3_600_000), 1500),
        (Retry(max_backoff_ms=10_000), None),
        (Retry(attempts=20, max_backoff_ms=3_600_000), None),
        (Retry(attempts=1, max_backoff_ms=3_600_000), None),
        (Retry(backoff_ms=100, max_backoff_ms=3_600_000), None),
        (Retry(), None),
    ],
)
def test_a_span_is_unintended_if_only_a_limit_that_is_never_reached_was_given(policy, span_ms) -> None:
    assert unintended_span_ms(policy) == span_ms


async def test_process_warns_of_an_unintended_span(cluster: Cluster, caplog) -> None:
    cluster.create("orders")
    fill(cluster, [b"a"])
    async with Consumer(cluster.bootstrap(), topics=["orders"]) as consumer:
        await consumer.process(lambda _: consumer.stop(), on_failure=Retry(max_backoff_ms=3_600_000))
    assert [line.levelname for line in caplog.records if "end within 1.5 s" in line.message] == ["WARNING"]


def test_the_client_works_with_a_task_factory(served: ServedCluster) -> None:
    served.cluster.create("orders")

    async def main() -> int:
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        async with Producer(served.cluster.bootstrap()) as producer:
            await producer.send_and_wait("orders", b"")
        async with Consumer(served.cluster.bootstrap(), topics=["orders"]) as consumer:
            return (await consumer.process(lambda _: consumer.stop())).processed

    assert asyncio.run(main()) == 1


def test_no_task_of_a_client_is_made_by_the_programs_task_factory() -> None:
    folders = ("admin", "blocking", "consumer", "network", "producer", "schemas")
    files = [file for folder in folders for file in (ROOT / "client" / folder).rglob("*.py")]
    assert [file.name for file in files if "create_task(" in file.read_text()] == []
