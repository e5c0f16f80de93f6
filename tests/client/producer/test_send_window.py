"""A producer slows down while nodes tell it to wait, so that its records do not expire in its buffer."""

import asyncio
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest

from penstock.client import BufferFullError, ClientClosedError, Producer, blocking
from penstock.client.blocking.record_sender import HANDOVER_RECORDS
from penstock.client.producer import waiting_sends
from penstock.client.producer.send_window import DRAIN_MS, LEAST_BYTES, MEMORY_MS, SendWindow
from penstock.client.producer.waiting_sends import PATIENCE_MS
from penstock.v1 import producer_service_pb2 as pb
from tests.client.conftest import SkippingClock
from tests.waiting import until

pytestmark = pytest.mark.long

MIB = 1 << 20
BUFFER_BYTES = 64 * MIB
VALUE = bytes(64 * 1024)
FILLING = 2 * LEAST_BYTES // len(VALUE)
WAITS = {
    "overloaded": pb.ProduceResponse(queue_time_ms=600_000),
    "throttled": pb.ProduceResponse(throttle_time_ms=600_000),
}


def longest_wait_ms(producers, bytes_per_s, timeout_ms=120_000):
    """Producers keep their windows full. A node serves what they have sent in order, and tells them to wait."""
    windows = [SendWindow(timeout_ms) for _ in range(producers)]
    used, queue, longest, credit, size = [0] * producers, deque(), 0, 0, 256 * 1024
    for now_ms in range(0, 90_000, 100):
        credit += bytes_per_s // 10
        while queue and credit >= size:
            number, sent_ms = queue.popleft()
            used[number] -= size
            windows[number].answered_bytes += size
            credit -= size
            longest = max(longest, now_ms - sent_ms)
        assert queue or now_ms < 1_000, "the node has nothing to do"
        for number, window in enumerate(windows):
            window.on_wait(now_ms, 1_000)
            limit = min(window.review(now_ms), BUFFER_BYTES)
            while used[number] < limit:
                used[number] += size
                queue.append((number, now_ms))
    return longest


@pytest.mark.parametrize(("producers", "bytes_per_s"), [(2, 5 * MIB), (50, 40 * MIB), (200, 40 * MIB)])
def test_records_wait_a_few_seconds_however_many_producers_share_a_node(producers, bytes_per_s):
    assert DRAIN_MS / 2 < longest_wait_ms(producers, bytes_per_s) < 4 * DRAIN_MS  # whole buffers: up to 320 s


def test_a_short_delivery_timeout_keeps_less_waiting():
    assert longest_wait_ms(10, 40 * MIB, timeout_ms=4_000) < 2_000


def test_the_whole_buffer_is_there_before_a_node_says_anything_and_afterwards():
    window = SendWindow(120_000)
    limits = []
    for now_ms in (0, 1, 3_000 + MEMORY_MS, 3_001 + MEMORY_MS):
        if now_ms == 1:
            window.on_wait(now_ms, 3_000)
        limits.append(window.review(now_ms))
    assert limits == [None, LEAST_BYTES, LEAST_BYTES, None]


class StillClock(SkippingClock):
    """No wait runs out unless the test says so, however busy the machine is."""

    def __init__(self):
        super().__init__()
        self._began_ms = super().monotonic_ms()

    def monotonic_ms(self):
        return self._began_ms + self.skipped_ms


def is_told_to_wait(producer):
    """Until it knows its first topic, a producer must wait without being told."""
    return producer.must_wait() and bool(producer._dispatcher.routes)


@asynccontextmanager
async def slowed_down(cluster, says=WAITS["overloaded"]):
    """A producer whose node answers nothing, and whose window is full."""
    cluster.create("orders")
    cluster.hold_answers, cluster.says_while_holding = True, says
    producer, clock = Producer(cluster.bootstrap(), linger_ms=0, request_timeout_ms=100_000), StillClock()
    producer._dependencies = replace(producer._dependencies, clock=clock)
    async with producer:
        for _ in range(FILLING):
            producer.send_nowait("orders", VALUE)
        await until(lambda: is_told_to_wait(producer))
        try:
            yield producer, clock
        finally:
            cluster.answer_gate.set()


def small_values(cluster):
    return [record.value for record in cluster.records("orders") if record.value != VALUE]


@pytest.mark.parametrize("says", WAITS.values(), ids=WAITS)
async def test_send_waits_before_it_takes_a_record_and_goes_on_with_the_answers(cluster, says):
    async with slowed_down(cluster, says) as (producer, _):
        given_up, patient = (asyncio.create_task(producer.send("orders", value)) for value in (b"given up", b"patient"))
        await until(lambda: len(producer._dispatcher.waiting_sends) == 2)
        producer.send_nowait("orders", b"cannot wait")
        given_up.cancel()
        cluster.answer_gate.set()
        await (await patient)
    assert small_values(cluster) == [b"cannot wait", b"patient"]


async def test_a_later_send_does_not_pass_one_that_waits(cluster):
    async with slowed_down(cluster) as (producer, _):
        first = asyncio.create_task(producer.send("orders", b"first"))
        await until(lambda: bool(producer._dispatcher.waiting_sends))
        producer._dispatcher._full_at_bytes = BUFFER_BYTES  # memory is free, and the first one has not run yet
        await producer.send("orders", b"second")
        await first
    assert small_values(cluster) == [b"first", b"second"]


async def test_a_send_is_taken_in_the_end_although_others_keep_the_window_full(cluster):
    async with slowed_down(cluster) as (producer, clock):
        waiting = asyncio.create_task(producer.send("orders", b"late"))
        await until(lambda: bool(producer._dispatcher.waiting_sends))
        clock.skip(PATIENCE_MS)
        await waiting
        assert producer.must_wait()


async def test_a_waiting_send_hears_of_the_end_of_its_producer(cluster):
    async with slowed_down(cluster) as (producer, _):
        waiting = asyncio.create_task(producer.send("orders", b"late"))
        await until(lambda: bool(producer._dispatcher.waiting_sends))
        await producer.abandon()
        with pytest.raises(ClientClosedError):
            await waiting


async def test_a_node_that_falls_silent_leaves_the_whole_buffer_to_bridge_that(cluster):
    async with slowed_down(cluster, pb.ProduceResponse()) as (producer, clock):
        clock.skip(MEMORY_MS + 1)
        await producer.wait_for_room()
        assert not producer.must_wait()


async def test_what_waits_for_a_partition_without_a_leader_slows_nothing_down(cluster):
    async with slowed_down(cluster) as (producer, clock):
        (lane,) = producer._dispatcher.routes["orders"].lanes
        stream, lane.stream = lane.stream, None
        clock.skip(1_000)
        await until(lambda: not producer.must_wait())
        lane.stream = stream


def test_the_blocking_send_waits_and_its_send_nowait_has_the_whole_buffer(served):
    cluster, many = served.cluster, 2 * HANDOVER_RECORDS
    served.run(asyncio.to_thread(cluster.create, "orders"))
    cluster.hold_answers, cluster.says_while_holding = True, WAITS["overloaded"]
    with blocking.Producer(cluster.bootstrap(), request_timeout_ms=100_000) as producer, ThreadPoolExecutor() as pool:
        try:
            for _ in range(FILLING):
                producer.send_nowait("orders", VALUE)
            served.run(until(lambda: is_told_to_wait(producer._inner)))
            for _ in range(many // 1_000):
                assert producer.send_many_nowait("orders", [b"x"] * 1_000) == 1_000
                served.run(until(lambda: not producer._handed))
            last = pool.submit(producer.send, "orders", b"last")
            served.run(until(lambda: bool(producer._inner._dispatcher.waiting_sends)))
        finally:
            served.loop.call_soon_threadsafe(cluster.answer_gate.set)
        assert last.result().result().offset == FILLING + many


async def test_a_flush_includes_the_sends_that_wait(cluster):
    async with slowed_down(cluster) as (producer, _):
        waiting = asyncio.create_task(producer.send("orders", b"before the flush"))
        await until(lambda: bool(producer._dispatcher.waiting_sends))
        flushing = asyncio.create_task(producer.flush())
        await asyncio.sleep(0)
        assert producer._dispatcher.unsettled_records() == FILLING + 1
        cluster.answer_gate.set()
        await flushing
        assert (await waiting).done()


async def test_closing_delivers_the_sends_that_wait(cluster):
    async with slowed_down(cluster) as (producer, _):
        sends = [asyncio.create_task(producer.send("orders", value)) for value in (b"first", b"given up", b"second")]
        await until(lambda: len(producer._dispatcher.waiting_sends) == 3)
        sends[1].cancel()
    await asyncio.wait(sends)
    assert small_values(cluster) == [b"first", b"second"]


def test_the_end_of_the_loop_delivers_the_sends_that_wait(served, monkeypatch):
    monkeypatch.setattr(waiting_sends, "PATIENCE_MS", 600_000)
    cluster = served.cluster
    served.run(asyncio.to_thread(cluster.create, "orders"))
    cluster.hold_answers, cluster.says_while_holding = True, WAITS["overloaded"]

    async def main():
        producer = Producer(cluster.bootstrap(), request_timeout_ms=100_000)
        await producer.open()
        for _ in range(FILLING):
            producer.send_nowait("orders", VALUE)
        await until(producer.must_wait)
        sends = [asyncio.create_task(producer.send("orders", value)) for value in (b"first", b"given up", b"second")]
        await until(lambda: len(producer._dispatcher.waiting_sends) == 3)
        sends[1].cancel()
        await asyncio.wait([sends[1]])
        sends[0].add_done_callback(lambda _: served.loop.call_soon_threadsafe(cluster.answer_gate.set))

    asyncio.run(main())
    assert small_values(cluster) == [b"first", b"second"]


async def test_batches_do_not_linger_while_a_send_waits_for_them(cluster):
    cluster.create("orders")
    cluster.hold_answers, cluster.says_while_holding = True, WAITS["overloaded"]
    producer = Producer(cluster.bootstrap(), linger_ms=60_000, batch_bytes=MIB, request_timeout_ms=100_000)
    producer._dependencies = replace(producer._dependencies, clock=(clock := StillClock()))
    async with producer:
        first = asyncio.create_task(producer.send_and_wait("orders", b"first"))
        await until(lambda: producer._dispatcher._full_at_bytes < BUFFER_BYTES)
        cluster.answer_gate.set()
        await first
        while not producer.must_wait():
            producer.send_nowait("orders", VALUE)
        waiting = asyncio.create_task(producer.send("orders", b"late"))
        await until(lambda: bool(producer._dispatcher.waiting_sends))
        clock.skip(PATIENCE_MS // 10)
        await until(waiting.done)
    assert small_values(cluster) == [b"first", b"late"]


def run_slowed_down(served, monkeypatch, program):
    """Run `program(producer)` with asyncio.run and a full window. The node answers when the producer closes."""
    monkeypatch.setattr(waiting_sends, "PATIENCE_MS", 600_000)
    cluster = served.cluster
    served.run(asyncio.to_thread(cluster.create, "orders"))
    cluster.hold_answers, cluster.says_while_holding = True, WAITS["overloaded"]

    async def main():
        producer = Producer(cluster.bootstrap(), buffer_bytes=4 * MIB, request_timeout_ms=100_000)
        await producer.open()
        refuse = producer._lifecycle._refuse
        producer._lifecycle._refuse = lambda why: (
            refuse(why),
            served.loop.call_soon_threadsafe(cluster.answer_gate.set),
        )
        for _ in range(FILLING):
            producer.send_nowait("orders", VALUE)
        await until(producer.must_wait)
        await program(producer)

    with suppress(SystemExit):
        asyncio.run(main())
    return small_values(cluster)


def test_a_send_that_was_cancelled_just_before_the_exit_is_not_delivered(served, monkeypatch):
    async def program(producer):
        sends = [asyncio.create_task(producer.send("orders", value)) for value in (b"given up", b"patient")]
        await until(lambda: len(producer._dispatcher.waiting_sends) == 2)
        sends[0].cancel()
        raise SystemExit

    assert run_slowed_down(served, monkeypatch, program) == [b"patient"]


def test_a_send_that_times_out_while_the_loop_ends_is_not_delivered(served, monkeypatch):
    async def work(producer):
        try:
            await asyncio.Event().wait()
        finally:
            try:
                async with asyncio.timeout(0):
                    await producer.send("orders", b"last")
            except TimeoutError:
                producer.send_nowait("orders", b"last")

    async def program(producer):
        tasks.append(asyncio.create_task(work(producer)))
        await asyncio.sleep(0)

    tasks = []
    assert run_slowed_down(served, monkeypatch, program) == [b"last"]


def test_what_a_task_sends_at_the_end_of_the_loop_does_not_pass_its_send_that_waited(served, monkeypatch):
    async def work(producer):
        try:
            await producer.send("orders", b"first")
        finally:
            producer.send_nowait("orders", b"last")

    async def program(producer):
        tasks.append(asyncio.create_task(work(producer)))
        await until(lambda: bool(producer._dispatcher.waiting_sends))

    tasks = []
    assert run_slowed_down(served, monkeypatch, program) == [b"first", b"last"]


def test_the_end_of_the_loop_warns_of_a_waiting_send_for_which_there_is_no_memory(served, monkeypatch, caplog):
    async def program(producer):
        tasks.append(asyncio.create_task(producer.send("orders", b"x" * len(VALUE))))
        await until(lambda: bool(producer._dispatcher.waiting_sends))
        with suppress(BufferFullError):
            while True:
                producer.send_nowait("orders", VALUE)

    tasks = []
    assert run_slowed_down(served, monkeypatch, program) == []
    assert "a producer gave up 1 record" in caplog.text
