"""A producer slows down while nodes tell it to wait, so that its records do not expire in its buffer."""

import asyncio
from collections import deque

import pytest

from penstock.client import Producer, blocking
from penstock.client.producer.send_window import DRAIN_MS, LEAST_BYTES, MEMORY_MS, SendWindow
from penstock.v1 import producer_service_pb2 as pb
from tests.client.conftest import until, with_clock

MIB = 1 << 20
BUFFER_BYTES = 64 * MIB
VALUE = bytes(64 * 1024)
WAITS = {
    "overloaded": pb.ProduceResponse(queue_time_ms=600_000),
    "throttled": pb.ProduceResponse(throttle_time_ms=600_000),
}


def longest_wait_ms(producers, bytes_per_s, timeout_ms=120_000):
    """Producers keep their windows full. A node serves what they have sent in order, and tells them to wait."""
    windows = [SendWindow(BUFFER_BYTES, timeout_ms) for _ in range(producers)]
    used, released, queue, longest, credit, size = [0] * producers, [0] * producers, deque(), 0, 0, 256 * 1024
    for now_ms in range(0, 90_000, 100):
        credit += bytes_per_s // 10
        while queue and credit >= size:
            number, sent_ms = queue.popleft()
            used[number] -= size
            released[number] += size
            credit -= size
            longest = max(longest, now_ms - sent_ms)
        assert queue or not now_ms, "the node has nothing to do"
        for number, window in enumerate(windows):
            window.on_wait(now_ms, 1_000)
            window.review(now_ms, released[number])
            while used[number] < window.limit_bytes:
                used[number] += size
                queue.append((number, now_ms))
    return longest


@pytest.mark.parametrize(("producers", "bytes_per_s"), [(2, 5 * MIB), (50, 40 * MIB), (200, 40 * MIB)])
def test_records_wait_a_few_seconds_however_many_producers_share_a_node(producers, bytes_per_s):
    assert DRAIN_MS / 2 < longest_wait_ms(producers, bytes_per_s) < 4 * DRAIN_MS  # whole buffers: up to 320 s


def test_a_short_delivery_timeout_keeps_less_waiting():
    assert longest_wait_ms(10, 40 * MIB, timeout_ms=4_000) < 2_000


def test_the_whole_buffer_is_there_before_a_node_says_anything_and_afterwards():
    window = SendWindow(BUFFER_BYTES, 120_000)
    limits = []
    for now_ms in (0, 1, 3_000 + MEMORY_MS, 3_001 + MEMORY_MS):
        if now_ms == 1:
            window.on_wait(now_ms, 3_000)
        window.review(now_ms, 0)
        limits.append(window.limit_bytes)
    assert limits == [BUFFER_BYTES, LEAST_BYTES, LEAST_BYTES, BUFFER_BYTES]


async def told_to_wait(cluster, producer, says):
    """Fill the window of a producer whose node answers nothing."""
    cluster.create("orders")
    cluster.hold_answers, cluster.says_while_holding = True, says
    for _ in range(2 * LEAST_BYTES // len(VALUE)):
        producer.send_nowait("orders", VALUE)
    await until(producer.must_wait)


@pytest.mark.parametrize("says", WAITS.values(), ids=WAITS)
async def test_send_waits_before_it_takes_a_record_and_goes_on_with_the_answers(cluster, says):
    async with Producer(cluster.bootstrap()) as producer:
        await told_to_wait(cluster, producer, says)
        given_up, patient = (asyncio.create_task(producer.send("orders", value)) for value in (b"given up", b"patient"))
        producer.send_nowait("orders", b"cannot wait")
        await until(lambda: len(producer._dispatcher._waits._room) == 2)
        given_up.cancel()
        cluster.answer_gate.set()
        await (await patient)
    assert [record.value for record in cluster.records("orders") if record.value != VALUE] == [
        b"cannot wait",
        b"patient",
    ]


async def test_a_node_that_falls_silent_leaves_the_whole_buffer_to_bridge_that(cluster):
    async with with_clock(Producer(cluster.bootstrap(), request_timeout_ms=100_000)) as (producer, clock):
        await told_to_wait(cluster, producer, pb.ProduceResponse())  # as nodes before 0.10 say it
        waiting = asyncio.create_task(producer.send("orders", VALUE))
        await until(lambda: bool(producer._dispatcher._waits._room))
        clock.skip(MEMORY_MS + 1)
        await waiting
        assert not producer.must_wait()
        cluster.answer_gate.set()


def test_the_blocking_producer_passes_nothing_on_meanwhile(served):
    cluster = served.cluster
    served.run(asyncio.to_thread(cluster.create, "orders"))
    cluster.hold_answers, cluster.says_while_holding = True, WAITS["overloaded"]
    with blocking.Producer(cluster.bootstrap()) as producer:
        inner = producer._inner
        for _ in range(2 * LEAST_BYTES // len(VALUE)):
            producer.send("orders", VALUE)
        served.run(until(inner.must_wait))
        producer.send("orders", b"first")
        served.run(until(lambda: bool(inner._dispatcher._waits._room)))
        used_bytes = inner._accumulator.used_bytes
        last = producer.send("orders", b"last")
        assert (inner._accumulator.used_bytes, producer._handed[-1][1]) == (used_bytes, b"last")
        served.loop.call_soon_threadsafe(cluster.answer_gate.set)
        assert last.result().offset == 2 * LEAST_BYTES // len(VALUE) + 1
