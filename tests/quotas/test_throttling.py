"""When requests of clients above a limit begin, at real connections and by a clock that the test moves."""

import asyncio
import socket
import struct
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED, REQUESTS
from penstock.node.guard.quotas.throttling import paid, turn_to_write
from penstock.node.kafka.messages.produce import ProduceResponse
from penstock.node.kafka.server import connection as module
from penstock.node.kafka.server.connection import THROTTLED_BYTES, KafkaConnection
from penstock.node.kafka.server.listener_state import KafkaListenerState
from penstock.node.kafka.server.requests import ITEM_BYTES
from penstock.node.kafka.server.send_times import BUFFERED_BYTES, CAUGHT_UP_S, SendTimeEstimator
from penstock.node.kafka.server.versions import APIS
from penstock.node.kafka.throttling import LONGEST_WAIT_S, fetch_bytes
from penstock.node.network.in_flight_limit import InFlightLimit
from penstock.node.process.counters import NodeCounters
from penstock.node.settings.config import NodeLimits
from penstock.raft.metadata.quotas import QuotaEntity
from tests.waiting import spin_until

STEP_S = 1 / 32
WEIGHT = 1_000 + 3 * ITEM_BYTES
"""The memory of a request that `produce` makes."""
LARGE = THROTTLED_BYTES + 1_000


def produce(name: str, size: int = 1_000, *, acks: int = 1, client: bytes = b"me") -> bytes:
    """A request of version 3 with so many bytes and a timeout of 30 s."""
    head = struct.pack(">hhih", 0, 3, 7, len(client)) + client + struct.pack(">hhiih", -1, acks, 30_000, 1, len(name))
    head += name.encode() + struct.pack(">ii", 1, 0)
    rest = size - len(head) - 4
    return struct.pack(">i", size) + head + struct.pack(">i", rest) + bytes(rest)


class Node:
    """A listener that answers each Produce at once."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.begun: dict[str, int] = {}
        """In which second."""
        self.table: dict[QuotaEntity, dict[str, float]] = {}
        self.quotas = QuotaManager(lambda: self.table, lambda: self.now_s)
        self.meter = self.quotas.meter("ANONYMOUS", "me")
        self.services: Any = SimpleNamespace(
            config=SimpleNamespace(limits=NodeLimits()),
            access=SimpleNamespace(
                audit=NoAuditLog(), authorizer=SimpleNamespace(enforces=False, is_current=lambda: True)
            ),
            locator=SimpleNamespace(counters=NodeCounters()),
            in_flight=InFlightLimit(64 << 20, now_s=lambda: 0.0),
            quotas=self.quotas,
        )
        self.shared = KafkaListenerState(self.services, lambda *_: None)
        self.port = 0
        self.writers: list[asyncio.StreamWriter] = []

    def limit(self, rate: float, key: str = PRODUCED) -> None:
        self.table = {QuotaEntity(None, "me"): {key: rate}}

    async def handle(self, request: Any, _: object) -> ProduceResponse | None:
        self.begun[request.topic_data[0].name] = round(self.now_s)
        return ProduceResponse([], 0) if request.acks else None

    async def sent(self, *requests: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect and send. Return when a request waits."""
        number = self.shared.opened + 1
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.writers.append(writer)
        writer.write(b"".join(requests))
        await spin_until(lambda: (one := self.shared.connections.get(number)) and one.info.queued and one.has_answered)
        return reader, writer

    async def run_until(self, end_s: float) -> None:
        while self.now_s < end_s:
            for _ in range(5):
                await asyncio.sleep(0)
            self.now_s += STEP_S


@pytest.fixture
async def node(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    made, loop = Node(), asyncio.get_running_loop()
    monkeypatch.setattr(module, "APIS", {**APIS, 0: APIS[0]._replace(handle=made.handle)})
    monkeypatch.setattr(loop, "time", lambda: made.now_s)
    listener = await loop.create_server(lambda: KafkaConnection(made.shared), "127.0.0.1", 0)
    made.port = listener.sockets[0].getsockname()[1]
    yield made
    listener.close()
    for connection in list(made.shared.connections.values()):
        connection.abort()
    for writer in made.writers:
        writer.transport.abort()
    await spin_until(lambda: not made.shared.connections)
    assert (made.shared.memory.used, made.services.in_flight.used) == (0, 0)


async def told_ms(reader: asyncio.StreamReader) -> int:
    """Return the pause in the next response."""
    size, number, _, pause_ms = struct.unpack(">iiii", await reader.readexactly(16))
    assert (size, number) == (12, 7)
    return int(pause_ms)


async def test_a_produce_begins_when_those_before_it_are_paid(node: Node) -> None:
    node.limit(200)
    await node.sent(*map(produce, "abcd"))
    await node.run_until(20)
    assert node.begun == {"a": 0, "b": 4, "c": 9, "d": 14}


async def test_connections_and_streams_of_one_account_take_turns(node: Node) -> None:
    node.limit(500)
    await node.sent(*map(produce, "abc"))
    await node.sent(*map(produce, "xy"))
    stream = asyncio.create_task(turn_to_write(node.meter, 1_000, lambda *_: None))
    stream.add_done_callback(lambda _: node.begun.update(stream=round(node.now_s)))
    await node.run_until(12)
    assert node.begun == {"a": 0, "b": 1, "x": 3, "stream": 5, "c": 7, "y": 9}


async def test_others_do_not_wait(node: Node) -> None:
    node.limit(1)
    await node.sent(*map(produce, "ab"))
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
    node.writers.append(writer)
    writer.write(produce("x", client=b"other") + produce("y", client=b"other"))
    assert [await told_ms(reader), await told_ms(reader)] == [0, 0]


async def test_the_connection_ends_before_its_client_gives_up_a_request(node: Node) -> None:
    """All that was written is answered, so the client repeats exactly the rest. That is not free either."""
    node.limit(50)
    reader, _ = await node.sent(*map(produce, "abcd"))
    await node.run_until(25)
    assert not node.shared.connections
    assert node.begun == {"a": 0, "b": 19}
    assert [await told_ms(reader) > 0, await told_ms(reader) > 0, await reader.read()] == [True, True, b""]
    await node.sent(*map(produce, "cd"))
    await node.run_until(45)
    assert node.begun == {"a": 0, "b": 19, "c": 39}


async def test_requests_that_wait_leave_half_of_the_memory_to_others(node: Node) -> None:
    node.limit(200)
    node.shared.memory.limit = 4 * WEIGHT
    await node.sent(*map(produce, "ab"))
    await node.sent(produce("c"))
    await node.run_until(1)
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
    node.writers.append(writer)
    writer.write(produce("x"))
    await spin_until(lambda: any(one._has_shed for one in node.shared.connections.values()))
    assert node.shared.memory.used == 2 * WEIGHT
    await node.run_until(20)
    assert (node.begun, await reader.read()) == ({"a": 0, "b": 4, "c": 9}, b"")


async def test_requests_that_were_not_read_grow_old_too(node: Node) -> None:
    node.limit(LARGE / 8)
    await node.sent(*(produce(name, LARGE) for name in "abcdef"))
    for second, count in ((8, 2), (16, 3)):
        await node.run_until(second)
        assert len(node.begun) == count
        await spin_until(lambda: next(iter(node.shared.connections.values())).info.queued)
    await node.run_until(29)
    assert node.begun == {"a": 0, "b": 7, "c": 15}
    assert not node.shared.connections


async def test_nothing_begins_of_a_client_that_has_given_up(node: Node) -> None:
    """The node does not read, so it cannot see the end of the connection. What was charged is given back."""
    node.limit(LARGE / 8)
    reader, writer = await node.sent(produce("a", LARGE), produce("b", LARGE))
    await told_ms(reader)
    writer.close()
    await writer.wait_closed()
    (connection,) = node.shared.connections.values()
    await node.run_until(7 - STEP_S / 2)
    await spin_until(lambda: connection._writer._has_sent_first_byte)
    await spin_until(lambda: _is_disconnected(connection._transport.get_extra_info("socket")))
    await node.run_until(8)
    assert (node.begun, node.shared.connections, node.meter.pause_s(PRODUCED)) == ({"a": 0}, {}, 0)


def _is_disconnected(wrapped: Any) -> bool:
    with socket.fromfd(wrapped.fileno(), wrapped.family, wrapped.type) as same:
        try:
            same.getpeername()
        except OSError:
            return True
    return False


async def test_a_client_that_is_still_there_gets_a_whole_response(node: Node) -> None:
    node.limit(LARGE / 8)
    reader, _ = await node.sent(produce("a", LARGE), produce("b", LARGE))
    await node.run_until(8)
    assert await told_ms(reader) >= 7_000
    assert round(await told_ms(reader), -3) == 8_000


async def test_requests_without_acknowledgements_go_on_when_their_connection_is_lost(node: Node) -> None:
    """As with TLS, which reads on to the connection's end."""
    node.limit(500)
    await node.sent(produce("a", acks=0), produce("b", acks=0), produce("x"), produce("c", acks=0))
    (connection,) = node.shared.connections.values()
    await spin_until(lambda: connection.info.queued == 3)
    connection._transport.abort()
    await node.run_until(4)
    assert (node.begun, node.shared.connections) == ({"a": 0, "b": 1, "c": 3}, {})


async def test_requests_without_acknowledgements_wait_even_after_their_client_has_gone(node: Node) -> None:
    node.limit(25)
    _, writer = await node.sent(*(produce(name, acks=0) for name in "abc"))
    writer.close()
    await node.run_until(80)
    assert node.begun == {"a": 0, "b": 39, "c": 79}


async def test_requests_without_acknowledgements_leave_half_of_the_memory_too(node: Node) -> None:
    """Nobody would send them again. So one begins early, and its connection is not read until that is paid."""
    node.limit(200)
    node.shared.memory.limit = 3 * WEIGHT
    await node.sent(*(produce(name, acks=0) for name in "ab"))
    await node.sent(produce("c", acks=0))
    _, writer = await asyncio.open_connection("127.0.0.1", node.port)
    node.writers.append(writer)
    writer.write(produce("x", acks=0))
    await spin_until(lambda: (one := node.shared.connections.get(3)) and one.info.client_id + "." * one.info.queued)
    writer.write(produce("y", acks=0))
    writer.close()
    await node.run_until(1)
    assert node.shared.memory.used == 2 * WEIGHT
    await node.run_until(21)
    assert node.begun == {"a": 0, "x": 0, "b": 4, "c": 9, "y": 19}


async def test_requests_without_acknowledgements_outlast_their_connection_behind_any_request(node: Node) -> None:
    node.limit(100, REQUESTS)
    node.meter.charge_time(4)
    list_groups = struct.pack(">ihhih", 12, 16, 0, 7, 2) + b"me"
    _, writer = await node.sent(list_groups, produce("a", acks=0), produce("b", acks=0))
    (connection,) = node.shared.connections.values()
    writer.close()
    await spin_until(connection._transport.is_closing)
    await node.run_until(5)
    assert (node.begun, node.shared.connections) == ({"a": 3, "b": 3}, {})


async def test_a_raised_limit_ends_a_long_wait(node: Node) -> None:
    node.limit(0.1)
    await node.sent(*map(produce, "ab"))
    stream = asyncio.create_task(paid(node.meter, PRODUCED))
    await node.run_until(2.5)
    assert (list(node.begun), stream.done()) == (["a"], False)
    node.limit(1e6)
    await node.run_until(5)
    assert (node.begun, stream.done()) == ({"a": 0, "b": 3}, True)


async def test_a_produce_waits_for_the_time_that_its_client_has_used(node: Node) -> None:
    node.limit(100, REQUESTS)
    node.meter.charge_time(4)
    await node.sent(produce("a"))
    await node.run_until(4)
    assert node.begun == {"a": 3}


async def test_a_fetch_waits_a_little_or_gets_nothing(node: Node) -> None:
    node.limit(100, CONSUMED)
    node.meter.charge(CONSUMED, 100 * (LONGEST_WAIT_S + 2))
    connection = SimpleNamespace(meter=None, identity=None, host="", id=1)
    context: Any = SimpleNamespace(services=node.services, connection=connection, client_id="me")
    assert await fetch_bytes(context, 5_000) is None
    await node.run_until(2)
    fetch = asyncio.create_task(fetch_bytes(context, 5_000))
    await node.run_until(LONGEST_WAIT_S + 0.9)
    assert not fetch.done()
    await node.run_until(LONGEST_WAIT_S + 1.1)
    assert fetch.result() == 100


def test_what_is_read_after_a_stop_is_as_old_as_the_stop() -> None:
    backlog = SendTimeEstimator()
    backlog.received(100, 0.0)
    assert backlog.sent_s(1.0) == 1.0
    for second in range(2, 40):
        backlog.stopped(second)
        backlog.received(BUFFERED_BYTES // 4, 0.0)
        assert backlog.sent_s(second + 1) == max(2, second - 3)
    backlog.received(1, CAUGHT_UP_S + 0.1)
    assert backlog.sent_s(50.0) == 50.0
