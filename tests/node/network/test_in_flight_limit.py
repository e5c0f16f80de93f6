"""How much clients may have unanswered before a node reads no more."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest

from penstock.node.guard.quotas.meter import UNLIMITED
from penstock.node.kafka.server.produce_admission import ProduceAdmission
from penstock.node.network.in_flight_limit import LEAST_BYTES, SMALL_BYTES, InFlightLimit, Reservation
from penstock.node.network.stalled_writes import StalledWrites
from penstock.node.partitions import AppendResult, Done
from penstock.node.services.records import producer_service
from penstock.node.services.records.producer_service import (
    ProduceRequestBatch,
    ProduceStreamHandler,
    ProduceStreamRequest,
)
from penstock.node.settings.config import NodeLimits
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.common_pb2 import ACKS_ALL

pytestmark = pytest.mark.long

MIB = 1 << 20


async def admitted(limit: InFlightLimit, size: int) -> Reservation:
    reservation = Reservation(limit, size)
    await reservation.wait()
    return reservation


async def settle() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


class Client:
    """A Produce stream whose batches stay unanswered until the test answers them."""

    def __init__(self, unanswered: InFlightLimit) -> None:
        self.appended: list[Done] = []
        self.responses: asyncio.Queue[pb.ProduceResponse] = asyncio.Queue()
        self._requests: asyncio.Queue[ProduceStreamRequest] = asyncio.Queue()
        context = SimpleNamespace(
            read=self._requests.get, write=lambda data: self.responses.put(pb.ProduceResponse.FromString(data))
        )
        locator = SimpleNamespace(schemas=None, check_serving=lambda: None)
        stream = ProduceStreamHandler(context, locator, unanswered, NodeLimits(), UNLIMITED.meter("", ""))
        stream._append = lambda _, __, done: self.appended.append(done)
        self.stream, self.task = stream, asyncio.create_task(stream.run())

    async def send(self, size: int, count: int = 1) -> None:
        batches = [ProduceRequestBatch(0, b"", 0, None, None, bytes(size))] * count
        self._requests.put_nowait(ProduceStreamRequest(ACKS_ALL, None, batches, names_partitions=False))
        await settle()

    async def answer(self) -> None:
        self.appended.pop(0)(AppendResult(0, 0, 0, 0, 0, duplicate=False))
        await settle()


@pytest.fixture
async def node() -> AsyncIterator[SimpleNamespace]:
    """A node's limit, its clock, and four clients."""
    made = SimpleNamespace(now_s=0.0)
    made.unanswered = InFlightLimit(64 * MIB, lambda: made.now_s)
    made.clients = [Client(made.unanswered) for _ in range(4)]
    yield made
    for client in made.clients:
        client.task.cancel()
    await asyncio.wait([client.task for client in made.clients])


def appended(node: SimpleNamespace) -> list[int]:
    return [len(client.appended) for client in node.clients]


async def test_large_requests_take_turns_and_a_little_one_passes_them(node: SimpleNamespace) -> None:
    first, second, third, small = node.clients
    for client in (first, third, second, first):
        await client.send(LEAST_BYTES + 1)
    await small.send(100)
    assert appended(node) == [1, 0, 0, 1]
    node.now_s += 10  # it takes long to answer
    await first.answer()
    assert appended(node) == [0, 0, 1, 1]
    node.now_s += 10
    await third.answer()
    assert appended(node) == [0, 1, 0, 1]


async def test_many_little_requests_of_one_stream_are_a_large_one(node: SimpleNamespace) -> None:
    heavy, other, *_ = node.clients
    await heavy.send(LEAST_BYTES + 1)
    for _ in range(3):
        await other.send(SMALL_BYTES // 2)
    assert appended(node) == [1, 2, 0, 0]


async def test_little_requests_wait_above_the_limit(node: SimpleNamespace) -> None:
    heavy, small, *_ = node.clients
    await heavy.send(64 * MIB + 1)
    await small.send(100)
    assert appended(node) == [1, 0, 0, 0]
    await heavy.answer()
    assert appended(node) == [0, 1, 0, 0]


@pytest.mark.parametrize(("answered_mib", "capacity_mib"), [(4, 8), (40, 20), (400, 64)])
def test_there_is_capacity_for_what_the_node_answers_in_half_a_second(answered_mib: int, capacity_mib: int) -> None:
    now_s = 0.0
    unanswered = InFlightLimit(64 * MIB, lambda: now_s)
    while unanswered.enter(MIB, is_small=False):
        pass
    unanswered.add(answered_mib * MIB)
    unanswered.remove(answered_mib * MIB)
    now_s = 1.0
    while unanswered.enter(MIB, is_small=False):
        pass
    assert unanswered.used == (capacity_mib + 1) * MIB, "the last one may exceed it"


async def test_who_waits_hears_that_the_node_lives_and_leaves_nothing_behind(
    node: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(producer_service, "ALIVE_S", 0.001)
    heavy, waiting, due, _ = node.clients
    for client in (heavy, waiting, due):
        await client.send(LEAST_BYTES + 1)
    response = await waiting.responses.get()
    assert (response.queue_time_ms > 0, list(response.results)) == (True, [])
    waiting.task.cancel()
    await settle()
    heavy.appended.pop()(AppendResult(0, 0, 0, 0, 0, duplicate=False))
    due.task.cancel()  # in the moment in which its turn has come
    await settle()
    assert (appended(node), node.unanswered.used) == ([0, 0, 0, 0], 0)


async def test_who_will_wait_long_is_told_at_once_how_long(
    node: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(producer_service, "ALIVE_S", 2.0)
    monkeypatch.setattr(asyncio, "wait", lambda calls, timeout=None, wait=asyncio.wait: wait(calls))  # no time passes
    heavy, first, second, third = node.clients
    await heavy.send(LEAST_BYTES + 1)
    for client in (first, second, third):
        await client.send(3 * LEAST_BYTES)  # each takes 1.5 s
    assert (first.responses.qsize(), second.responses.qsize()) == (0, 0)
    assert third.responses.get_nowait() == pb.ProduceResponse(queue_time_ms=3_000)
    for client in (first, second, third):
        client.task.cancel()
    await settle()
    assert node.unanswered.queue_time_s() == 0


async def test_calls_wait_their_turn_and_only_as_many_go_on_as_there_is_capacity_for() -> None:
    unanswered, served = InFlightLimit(1000), []
    ends = [asyncio.Event() for _ in range(6)]

    async def call(number: int) -> None:
        reservation = await admitted(unanswered, 400)
        served.append(number)
        await ends[number].wait()
        reservation.release()

    calls = [asyncio.create_task(call(number)) for number in range(6)]
    await settle()
    assert served == [0, 1, 2], "the last one may exceed the limit"
    calls[3].cancel()
    ends[1].set()
    await settle()
    assert served == [0, 1, 2, 4]
    for end in ends:
        end.set()
    await asyncio.wait(calls)
    assert served == [0, 1, 2, 4, 5]
    assert unanswered.used == 0


async def test_a_partition_that_stands_still_does_not_keep_the_others_out() -> None:
    now_s = 0.0
    unanswered = InFlightLimit(64 * MIB, lambda: now_s)
    assert unanswered.enter(2 * LEAST_BYTES, is_small=False)  # and is never answered
    assert not unanswered.enter(MIB, is_small=False)

    def wait_on() -> None:
        nonlocal now_s
        now_s += 1
        assert now_s <= 2

    await unanswered.wait(MIB, is_small=False, every_s=0, waits_on=wait_on)
    assert unanswered.used == 2 * LEAST_BYTES + MIB


async def test_little_requests_take_no_capacity_from_large_ones(node) -> None:
    large, little, *_ = node.clients
    for _ in range(500):
        await admitted(node.unanswered, 60_000)
    await little.send(100)
    await large.send(100_000)
    assert appended(node) == [1, 1, 0, 0]
    await little.answer()
    await large.answer()
    assert (node.unanswered.used, node.unanswered._large_bytes) == (500 * 60_000, 0)


async def test_at_the_limit_little_and_large_requests_take_turns() -> None:
    unanswered = InFlightLimit(MIB)
    little = [asyncio.create_task(admitted(unanswered, 60_000)) for _ in range(30)]
    large = [asyncio.create_task(admitted(unanswered, 100_000)) for _ in range(3)]

    async def entered() -> tuple[int, int]:
        await settle()
        return sum(call.done() for call in little), sum(call.done() for call in large)

    assert await entered() == (18, 0)
    little[0].result().release()
    assert await entered() == (19, 1)
    large[0].result().release()
    little[1].result().release()
    assert await entered() == (20, 2)
    for call in (*little, *large):
        call.cancel()
    await settle()


async def test_answers_to_little_requests_do_not_hide_a_partition_that_stands_still() -> None:
    now_s = 0.0
    unanswered = InFlightLimit(64 * MIB, lambda: now_s)
    assert unanswered.enter(2 * LEAST_BYTES, is_small=False)  # and is never answered
    assert not unanswered.enter(MIB, is_small=False)
    for _ in range(100):
        (await admitted(unanswered, 60_000)).release()
    now_s += 1
    assert unanswered.enter(MIB, is_small=False)


async def test_a_kafka_connection_gives_back_each_request_as_what_it_was_counted() -> None:
    unanswered = InFlightLimit(64 * MIB)
    turns, begun = ProduceAdmission(unanswered, lambda: None), []
    for size in (100, 200, MIB, 300):
        assert turns.may_begin(size)
        begun.append(turns.begin())
    assert [one.is_small for one in begun] == [True, True, False, False]
    turns.answered(begun[0])
    turns.answered(begun[2])
    assert turns.may_begin(400)
    assert (unanswered.used, unanswered._large_bytes) == (900, 300)
    turns.close()
    assert (unanswered.used, unanswered._large_bytes) == (0, 0)


async def test_a_stream_whose_client_takes_no_refusals_stops_and_holds_no_capacity() -> None:
    unanswered, requests, responses = InFlightLimit(64 * MIB), asyncio.Queue(), asyncio.Queue(1)
    errors: Counter[object] = Counter()
    locator = SimpleNamespace(schemas=None, explain=lambda error, *_: error, counters=SimpleNamespace(errors=errors))
    context = SimpleNamespace(read=requests.get, write=responses.put)
    stream = ProduceStreamHandler(context, locator, unanswered, NodeLimits(), UNLIMITED.meter("", ""))
    batches = [ProduceRequestBatch(number, b"", 0, None, None, bytes(1_000)) for number in range(5_000)]
    requests.put_nowait(ProduceStreamRequest(99, None, batches, names_partitions=False))
    task = asyncio.create_task(stream.run())
    await settle()
    assert 0 < errors.total() <= 3 * (producer_service.MAX_REFUSALS + 1)
    assert unanswered.used == 0
    numbers: list[int] = []
    while len(numbers) < len(batches):
        numbers += [result.batch_number for result in pb.ProduceResponse.FromString(await responses.get()).results]
    assert (numbers, unanswered.used) == (list(range(5_000)), 0)
    task.cancel()


async def test_the_bytes_of_a_reservation_count_in_one_place_and_are_released_once() -> None:
    stalled = StalledWrites(64 * MIB)
    stalled.is_stalled = lambda key: key == (b"stalled", 0)
    limit = InFlightLimit(64 * MIB, stalled=stalled)
    request = Reservation(limit, 3 * MIB)
    first, second = request.split(MIB), request.split(MIB)
    assert (limit.used, stalled.budget.used) == (3 * MIB, 0)
    assert not first.transfer((b"healthy", 0), "")
    assert [second.transfer((b"stalled", 0), "") for _ in range(2)] == [True, False]
    assert (limit.used, stalled.budget.used) == (2 * MIB, MIB)
    request.suspend()
    assert not request.transfer((b"stalled", 0), "")
    assert (limit.used, stalled.budget.used) == (MIB, MIB)
    request.resume()
    assert limit.used == 2 * MIB
    for reservation in (request, first, second) * 2:
        reservation.release()
    assert (limit.used, limit._large_bytes, stalled.budget.charges) == (0, 0, {})


async def test_a_stream_that_is_cancelled_amid_a_request_keeps_only_the_bytes_of_the_batches_that_began() -> None:
    limit = InFlightLimit(64 * MIB)
    client = Client(limit)

    def append_and_cancel(_, __, done):
        client.appended.append(done)
        raise asyncio.CancelledError

    client.stream._append = append_and_cancel
    await client.send(1_000, count=3)
    assert (client.task.cancelled(), limit.used) == (True, 1_000)
    await client.answer()
    assert limit.used == 0
