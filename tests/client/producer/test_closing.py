"""A producer that closes before all is delivered: each record left has a result, and no failure is lost."""

import asyncio
import math

import pytest

from penstock.client import (
    BufferFullError,
    ClientClosedError,
    OutcomeUnknownError,
    PenstockError,
    Producer,
    RecordTooLargeError,
    RequestTimeoutError,
    blocking,
)
from penstock.client.blocking import record_sender
from penstock.client.network.metadata import MetadataUpdater
from penstock.client.producer import lifecycle
from penstock.client.producer.dispatcher import BatchDispatcher
from penstock.client.producer.held_records import HeldRecord
from penstock.client.producer.partitioner import TopicPartitioner
from penstock.protocol.reasons import Reason
from tests.client.conftest import ServedCluster, is_ours
from tests.client.reference_server import Cluster
from tests.waiting import spin_until, until

pytestmark = pytest.mark.long


async def test_a_failure_that_nobody_got_is_raised(cluster: Cluster) -> None:
    cluster.create("orders")
    producer = Producer(cluster.bootstrap())
    await producer.open()
    await producer.send_and_wait("orders", b"0")
    cluster.hold_answers = True
    producer.send_nowait("orders", b"1")
    producer.send_nowait("orders", b"2")
    await until(lambda: len(cluster.log("orders").batches) == 2)
    with pytest.raises(OutcomeUnknownError) as caught:
        await producer.close(0.02)
    assert "2 records failed" in caught.value.__notes__[0]


@pytest.mark.parametrize("told", [True, False])
def test_the_blocking_producer_reports_what_it_had_not_begun_to_send(
    served: ServedCluster, monkeypatch: pytest.MonkeyPatch, told: bool
) -> None:
    """The memory is full, so records wait for the background thread: so many that it refuses the last ones late."""
    monkeypatch.setattr(record_sender, "RECORDS_A_TURN", 1)
    served.cluster.create("orders")
    producer = blocking.Producer(served.cluster.bootstrap(), buffer_bytes=2_000)
    producer.open()
    producer.send_and_wait("orders", b"0")
    served.cluster.hold_answers = True
    results: list[PenstockError | None] = []
    sent = [producer.send("orders", b"x" * 400) for _ in range(3_000)]
    for _ in range(3):
        on_delivery = (lambda _, error: results.append(error)) if told else None
        producer.send_nowait("orders", b"x" * 400, on_delivery=on_delivery)
    if told:
        producer.close(0.1)
        assert [type(error) for error in results] == [ClientClosedError] * 3
    else:
        with pytest.raises(ClientClosedError) as caught:
            producer.close(0.1)
        assert "3 records failed" in caught.value.__notes__[0]
    assert {type(future.exception(60)) for future in sent} <= {OutcomeUnknownError, ClientClosedError}


async def test_a_record_above_the_whole_memory_is_refused_before_its_topic_is_known(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), buffer_bytes=2_000) as producer:
        for _ in range(2):
            with pytest.raises(RecordTooLargeError, match="buffer"):
                await producer.send("orders", b"x" * 2_000)
            await producer.send_and_wait("orders", b"0")


async def test_a_producer_abandoned_at_any_moment_of_its_start_leaves_no_task(cluster: Cluster) -> None:
    """A task that went on without the connections would fail at once again and again, and stop the event loop."""
    cluster.create("orders")
    for turns in range(300):
        producer = Producer(cluster.bootstrap())
        await producer.open()
        producer.send_nowait("orders", b"0", on_delivery=lambda *_: None)
        for _ in range(turns):
            await asyncio.sleep(0)
        await producer.abandon()
        assert not [task for task in asyncio.all_tasks() if is_ours(task) and task is not asyncio.current_task()]


@pytest.mark.parametrize("turns", range(1, 4))
async def test_a_close_gives_each_record_a_result_whenever_all_tasks_are_cancelled(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, turns: int
) -> None:
    monkeypatch.setattr(lifecycle, "SILENCE_S", 0.05)
    cluster.create("orders")
    cluster.hold_answers, before = True, asyncio.all_tasks()
    producer = Producer(cluster.bootstrap())
    await producer.open()
    result = await producer.send("orders", b"0")
    closing = asyncio.create_task(producer.close())
    for _ in range(turns):
        await asyncio.sleep(0)
    for task in asyncio.all_tasks() - before:
        if task is closing or is_ours(task):
            task.cancel()
    await asyncio.wait([closing])
    assert closing.cancelled()
    assert isinstance(result.exception(), PenstockError)


@pytest.mark.parametrize("place", ["block", "close"])
async def test_cancellations_drop_no_record_however_many_come(cluster: Cluster, place: str) -> None:
    """A cancel scope of AnyIO cancels at each turn of the event loop."""

    async def program() -> None:
        async with Producer(cluster.bootstrap(), linger_ms=60_000) as producer:
            sent.append(await producer.send("orders", b"0"))
            if place == "block":
                await asyncio.Event().wait()

    cluster.create("orders")
    sent, task = [], asyncio.create_task(program())
    await spin_until(lambda: sent)
    await spin_until(lambda: not task.cancel())
    assert task.cancelled()
    assert sent[0].result().offset == 0


async def test_after_an_exception_the_flush_goes_on_while_a_leader_answers(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each batch is answered in the last step before the close would give up."""
    await_answer = lifecycle.ProducerLifecycle._await_answer

    async def answer_one(life: lifecycle.ProducerLifecycle, since_ms: int) -> None:
        cluster.answer_gate.set()
        cluster.answer_gate.clear()
        await until(lambda: life._dispatcher.answered_ms >= since_ms)
        await until(lambda: cluster.produce_batches > sum(map(asyncio.Future.done, sent)) + 1 or sent[-1].done())
        await_answer(life, 0, since_ms)

    def step(life: lifecycle.ProducerLifecycle, steps: int, since_ms: float = math.inf) -> None:
        if steps:
            await_answer(life, steps, since_ms)
        else:
            answers.append(asyncio.create_task(answer_one(life, since_ms)))

    async def program() -> None:
        async with Producer(cluster.bootstrap(), batch_bytes=100, max_in_flight=1) as producer:
            await producer.send_and_wait("orders", b"")
            cluster.hold_answers = True
            sent.extend([await producer.send("orders", bytes(100)) for _ in range(4)])
            await until(lambda: cluster.produce_batches == 2)
            raise KeyError("its own")

    monkeypatch.setattr(lifecycle, "SILENCE_S", 0.05)
    monkeypatch.setattr(lifecycle.ProducerLifecycle, "_await_answer", step)
    cluster.create("orders")
    sent, answers = [], []
    with pytest.raises(KeyError):
        await program()
    await asyncio.gather(*answers)
    assert [future.result().offset for future in sent] == [1, 2, 3, 4]


async def test_a_close_goes_on_if_all_other_tasks_are_cancelled(cluster: Cluster) -> None:
    cluster.create("orders")
    producer = Producer(cluster.bootstrap())
    await producer.open()
    result = await producer.send("orders", b"0")
    closing = asyncio.create_task(producer.close())
    await asyncio.sleep(0)
    for task in filter(is_ours, asyncio.all_tasks() - {closing}):
        task.cancel()
    await closing
    assert result.result().offset == 0


async def test_blocks_that_wait_for_the_same_close_lose_no_record(cluster: Cluster) -> None:
    async def use(value: bytes) -> None:
        async with producer:
            producer.send_nowait("orders", value)

    cluster.create("orders")
    async with Producer(cluster.bootstrap()) as producer:
        producer.send_nowait("orders", b"0")
        others = asyncio.gather(use(b"1"), use(b"2"))
    await others
    assert sorted(record.value for record in cluster.records("orders")) == [b"0", b"1", b"2"]


async def test_a_second_close_waits_for_the_first(cluster: Cluster) -> None:
    """Otherwise the program ends with its block, and asyncio.run cancels the close that a signal handler has begun."""
    cluster.create("orders")
    results: list[PenstockError | None] = []
    async with Producer(cluster.bootstrap()) as producer:
        producer.send_nowait("orders", b"0", on_delivery=lambda _, error: results.append(error))
        first = asyncio.create_task(producer.close())
        await asyncio.sleep(0)
    assert results == [None]
    await first


def test_a_flush_with_a_timeout_does_not_return_while_records_wait_for_the_background_thread(
    served: ServedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.cluster.create("orders")
    may_go_on, take_over = asyncio.Event(), record_sender.BlockingRecordSender._take_over

    async def later(*arguments: object) -> None:
        await may_go_on.wait()
        await take_over(*arguments)

    with blocking.Producer(served.cluster.bootstrap()) as producer:
        producer.send_and_wait("orders", b"0")
        producer.flush(0)
        monkeypatch.setattr(record_sender.BlockingRecordSender, "_take_over", later)
        producer.send_nowait("orders", b"1")
        try:
            with pytest.raises(RequestTimeoutError):
                producer.flush(0)
        finally:
            producer._thread.loop.call_soon_threadsafe(may_go_on.set)


@pytest.mark.parametrize("raised", [asyncio.CancelledError, BaseException])
@pytest.mark.parametrize("topic", ["orders", "missing"])
async def test_whatever_a_callback_raises_later_records_get_results(cluster: Cluster, topic: str, raised: type) -> None:
    def fail(*_: object) -> None:
        raise raised

    cluster.create("orders")
    async with Producer(cluster.bootstrap()) as producer:
        producer.send_nowait(topic, b"0", on_delivery=fail)
        later = await producer.send(topic, b"1")
        await producer.flush(30)
        assert (later.exception() is None) == (topic == "orders")


async def test_a_flush_does_not_wait_for_later_records(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Not even for those that wait for the same topic and for memory."""
    put = BatchDispatcher.put

    def put_first(dispatcher: BatchDispatcher, route: TopicPartitioner, record: HeldRecord) -> None:
        if b"later" in record.fields:
            raise BufferFullError(Reason.OVERLOADED, "the buffer is full")
        put(dispatcher, route, record)

    monkeypatch.setattr(BatchDispatcher, "put", put_first)
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), linger_ms=60_000) as producer:
        first = await producer.send("orders", b"first")
        flushing = asyncio.create_task(producer.flush(30))
        await asyncio.sleep(0)
        later = await producer.send("orders", b"later")
        await flushing
        assert (first.done(), later.done()) == (True, False)
        await producer.abandon()


async def test_no_record_lingers_while_a_flush_waits_for_another_topic(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), linger_ms=60_000) as producer:
        await producer.send_and_wait("orders", b"0")
        monkeypatch.setattr(MetadataUpdater, "topic", lambda *_: asyncio.Event().wait())
        producer.send_nowait("unknown", b"")
        lingering = await producer.send("orders", b"1")
        flushing = asyncio.create_task(producer.flush())
        await asyncio.wait_for(lingering, 30)
        flushing.cancel()
        await producer.abandon()


async def test_the_end_of_the_process_brings_the_deadline_of_a_close_forward(cluster: Cluster) -> None:
    cluster.create("orders")
    cluster.hold_answers = True
    producer = Producer(cluster.bootstrap())
    await producer.open()
    result = await producer.send("orders", b"0")
    closing = asyncio.create_task(producer.close(float("inf")))
    await until(lambda: bool(cluster.records("orders")))
    producer._lifecycle.exit_hooks.close(0, "the program ended")
    await closing
    assert isinstance(result.exception(), OutcomeUnknownError)


async def test_a_further_close_does_not_shorten_the_first(cluster: Cluster) -> None:
    cluster.create("orders")
    cluster.hold_answers = True
    producer = Producer(cluster.bootstrap())
    await producer.open()
    result = await producer.send("orders", b"0")
    closing = asyncio.create_task(producer.close(600))
    await until(lambda: bool(cluster.records("orders")))
    await producer.close(0)
    await producer.abandon()
    cluster.answer_gate.set()
    await closing
    assert result.result().offset == 0


def test_no_state_is_entered_twice() -> None:
    assert all(after.value > before.value for (before, _), after in lifecycle.TRANSITIONS.items())
