"""The order of a connection's requests, their responses, and what ends a connection; with handlers of the test."""

import asyncio
import ssl
import struct
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest

from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import EffectiveQuota
from penstock.node.kafka import throttling
from penstock.node.kafka.api import DisconnectError, EncodedResponse, KafkaApi
from penstock.node.kafka.messages.heartbeat import HEARTBEAT_REQUEST, HEARTBEAT_RESPONSE, HeartbeatResponse
from penstock.node.kafka.server import connection, listener
from penstock.node.kafka.server.connection import MAX_WAITING, KafkaConnection
from penstock.node.kafka.server.frames import FIRST_PIECE_BYTES
from penstock.node.kafka.server.listener_state import KafkaListenerState
from penstock.node.kafka.server.request_memory import STALLED_S
from penstock.node.kafka.server.versions import APIS
from penstock.node.network.in_flight_limit import LEAST_BYTES, SMALL_BYTES, InFlightLimit
from penstock.node.process.counters import NodeCounters
from penstock.node.settings.config import NodeLimits
from penstock.raft.metadata.quotas import QuotaEntity
from tests.certificates import Authority
from tests.waiting import spin_until

pytestmark = pytest.mark.long


class Server:
    """A listener whose handlers wait until the test lets them go."""

    def __init__(self) -> None:
        self.begun: list[str] = []
        self.gates: dict[str, asyncio.Future] = {}
        self.changed = asyncio.Event()
        self.passed_on: list[bytes] = []
        self.limits: dict[QuotaEntity, dict[str, float]] = {}
        services = SimpleNamespace(
            config=SimpleNamespace(limits=NodeLimits(produce_stream_bytes=1000, kafka_connections=3)),
            access=SimpleNamespace(
                audit=NoAuditLog(), authorizer=SimpleNamespace(enforces=False, is_current=lambda: True)
            ),
            locator=SimpleNamespace(counters=NodeCounters()),
            in_flight=InFlightLimit(64 << 20, now_s=lambda: 0.0),
            quotas=QuotaManager(lambda: self.limits, now_s=lambda: 1000.0),
        )
        self.shared = KafkaListenerState(services, self._pass_on)

    def _pass_on(self, transport, begun) -> None:
        self.passed_on.append(begun)
        transport.close()

    async def handle(self, request, context) -> HeartbeatResponse | None:
        name = request.group_id
        self.begun.append(name)
        self.changed.set()
        self.gates[name] = asyncio.get_running_loop().create_future()
        outcome = await self.gates[name]
        if isinstance(outcome, Exception):
            raise outcome
        return None if outcome is None else HeartbeatResponse(error_code=outcome)

    async def has_begun(self, *names: str) -> None:
        async with asyncio.timeout(60):
            while self.begun != list(names):
                self.changed.clear()
                await self.changed.wait()


@pytest.fixture
async def server(monkeypatch) -> AsyncIterator[Server]:
    found = Server()
    single = KafkaApi(12, "Heartbeat", 0, 4, HEARTBEAT_REQUEST, HEARTBEAT_RESPONSE, found.handle)
    side_by_side = {key: single._replace(key=key, side_by_side=True) for key in (0, 8)}
    monkeypatch.setattr(connection, "APIS", {**APIS, 12: single, **side_by_side})
    listener = await asyncio.get_running_loop().create_server(lambda: KafkaConnection(found.shared), "127.0.0.1", 0)
    found.port = listener.sockets[0].getsockname()[1]
    yield found
    listener.close()
    for open_one in list(found.shared.connections.values()):
        open_one.abort()
    await spin_until(lambda: not found.shared.connections)
    assert (found.shared.memory.used, found.shared.memory.arriving, found.shared.limits.responses.used) == (0, 0, 0)
    assert not found.shared.limits.polls.used
    await spin_until(lambda: found.shared.services.in_flight.used == 0)


def request(key: int, name: str, number: int = 0, *, version: int = 0) -> bytes:
    """A Heartbeat for the group `name`, as API `key`."""
    text = lambda value: struct.pack(">h", len(value)) + value.encode()  # noqa: E731
    body = struct.pack(">hhi", key, version, number) + text("me") + text(name) + struct.pack(">i", 1) + text("member")
    return struct.pack(">i", len(body)) + body


async def answer(reader: asyncio.StreamReader, fields: str = ">ih") -> tuple[int, ...]:
    """Return number and error code of the next response. From version 1 on, the pause is between them."""
    async with asyncio.timeout(60):
        size = int.from_bytes(await reader.readexactly(4), "big")
        return struct.unpack(fields, await reader.readexactly(size))


async def test_each_waits_for_the_one_before_it(server):
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(request(12, "a", 1) + request(12, "b", 2))
    await server.has_begun("a")
    server.gates["a"].set_result(5)
    assert await answer(reader) == (1, 5)
    await server.has_begun("a", "b")
    server.gates["b"].set_result(6)
    assert await answer(reader) == (2, 6)
    writer.close()


async def test_some_run_side_by_side_and_are_answered_in_order(server):
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(
        b"".join(request(key, name, number) for number, (key, name) in enumerate([(8, "a"), (8, "b"), (12, "c")]))
    )
    await server.has_begun("a", "b")
    server.gates["b"].set_result(2)
    server.gates["a"].set_result(1)
    assert [await answer(reader), await answer(reader)] == [(0, 1), (1, 2)]
    await server.has_begun("a", "b", "c")
    server.gates["c"].set_result(None)  # no response at all
    writer.write(request(12, "d", 3))
    await server.has_begun("a", "b", "c", "d")
    server.gates["d"].set_result(4)
    assert await answer(reader) == (3, 4)
    writer.close()


async def test_reading_stops_while_much_is_unanswered(server):
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    names = [str(number) for number in range(3 * MAX_WAITING)]
    writer.write(b"".join(request(12, name, int(name)) for name in names))
    await server.has_begun("0")
    held = next(iter(server.shared.connections.values()))
    assert len(held._waiting) <= MAX_WAITING
    for place, name in enumerate(names):
        await server.has_begun(*names[: place + 1])
        server.gates[name].set_result(0)
        assert await answer(reader) == (place, 0)
    writer.close()


def large(name: str, number: int = 0) -> bytes:
    """A request that counts as Produce, and that is not little behind two others of its kind."""
    return request(0, name.ljust(SMALL_BYTES // 2 - 100, "."), number)


async def test_large_produce_requests_wait_for_their_turn_in_a_busy_node_and_little_ones_pass(server):
    services = server.shared.services
    services.config.limits = NodeLimits()
    services.in_flight.add(LEAST_BYTES + 1)  # of other clients
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(large("a", 1) + large("b", 2) + large("c", 3) + request(0, "d", 4))
    await spin_until(
        lambda: server.shared.connections and next(iter(server.shared.connections.values())).info.queued == 2
    )
    small_reader, small_writer = await asyncio.open_connection("127.0.0.1", server.port)
    small_writer.write(request(0, "e", 5))
    await spin_until(lambda: "e" in server.gates)
    server.gates["e"].set_result(0)
    assert await answer(small_reader) == (5, 0)
    assert [name[0] for name in server.begun] == ["a", "b", "e"]

    services.in_flight.remove(LEAST_BYTES + 1)
    await spin_until(lambda: "d" in server.gates)
    assert [name[0] for name in server.begun] == ["a", "b", "e", "c", "d"]
    for gate in server.gates.values():
        if not gate.done():
            gate.set_result(0)
    assert [(await answer(reader))[0] for _ in range(4)] == [1, 2, 3, 4]
    assert services.in_flight.used == 0
    writer.close()
    small_writer.close()


@pytest.mark.parametrize("has_turn", [False, True])
async def test_a_client_that_leaves_while_it_waits_for_its_turn_keeps_no_capacity(server, has_turn):
    services = server.shared.services
    services.config.limits = NodeLimits()
    services.in_flight.add(LEAST_BYTES + 1)
    _, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(large("a") + large("b") + large("c"))
    await spin_until(lambda: services.in_flight._large)
    held = next(iter(server.shared.connections.values()))
    held.abort()
    if has_turn:
        services.in_flight.remove(LEAST_BYTES + 1)
    await spin_until(lambda: not server.shared.connections and not services.in_flight._large)
    if not has_turn:
        services.in_flight.remove(LEAST_BYTES + 1)
    await spin_until(lambda: services.in_flight.used == 0)
    assert len(server.begun) == 2
    writer.close()


@pytest.mark.parametrize("outcome", [DisconnectError("go"), RuntimeError("a bug")])
async def test_an_error_of_a_handler_ends_this_connection_alone(server, outcome):
    reader, _ = first = await asyncio.open_connection("127.0.0.1", server.port)
    other_reader, other_writer = await asyncio.open_connection("127.0.0.1", server.port)
    first[1].write(request(12, "a"))
    other_writer.write(request(12, "b"))
    await spin_until(lambda: len(server.gates) == 2)
    server.gates["a"].set_result(outcome)
    with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
        await answer(reader)
    server.gates["b"].set_result(1)
    assert await answer(other_reader) == (0, 1)
    first[1].close()
    other_writer.close()


@pytest.mark.parametrize(
    "bytes_", [b"\x7f\xff\xff\xff", b"\0\0\0\x08" + bytes([0, 99]) + bytes(6), request(12, "a")[:-3] + b"\x7f\xff\xff"]
)
async def test_what_is_no_request_ends_the_connection(server, bytes_):
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(bytes_)
    with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
        await answer(reader)
    assert server.begun == []
    writer.close()


async def test_a_client_that_leaves_ends_its_handlers(server):
    _, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(request(12, "a"))
    await server.has_begun("a")
    writer.close()
    async with asyncio.timeout(60):
        with pytest.raises(asyncio.CancelledError):
            await server.gates["a"]


async def test_connections_have_a_limit(server):
    held = [await asyncio.open_connection("127.0.0.1", server.port) for _ in range(3)]
    await spin_until(lambda: len(server.shared.connections) == 3)
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
        await answer(reader)
    for _, one in [*held, (reader, writer)]:
        one.close()


async def test_a_grpc_connection_is_passed_on_with_what_it_sent(server):
    _, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
    await spin_until(lambda: server.passed_on)
    assert server.passed_on == [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"]
    writer.close()


async def test_an_unknown_version_of_api_versions_is_answered_in_the_first_one(server):
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(struct.pack(">ihhih", 10, 18, 99, 7, -1))
    async with asyncio.timeout(60):
        size = int.from_bytes(await reader.readexactly(4), "big")
        number, code, count = struct.unpack(">ihi", (await reader.readexactly(size))[:10])
    assert (number, code, count) == (7, 35, len(APIS))
    writer.close()


async def test_a_client_above_its_limit_is_told_and_pauses(server, monkeypatch):
    """The clock of its accounts stands still, so only the connection's timer ends the pause."""
    server.limits = {QuotaEntity("ANONYMOUS"): {"request_percentage": 100.0}}
    ticks = iter(range(1_000))
    monkeypatch.setattr(throttling, "perf_counter", lambda: next(ticks) * 1.02)
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(request(12, "a", 1, version=1) + request(12, "b", 2, version=1))
    await server.has_begun("a")
    server.gates["a"].set_result(5)
    number, pause_ms, code = await answer(reader, ">iih")
    assert (number, code) == (1, 5)
    assert 20 <= pause_ms < 1_000
    connection = next(iter(server.shared.connections.values()))
    assert server.begun == ["a"]
    assert connection._throttle.is_waiting
    await server.has_begun("a", "b")
    writer.close()


async def test_an_address_has_no_more_connections_than_it_may(server):
    server.limits = {QuotaEntity(ip=""): {"connections": 1.0}}
    first = await asyncio.open_connection("127.0.0.1", server.port)
    await spin_until(lambda: server.shared.connections)
    second, refused = await asyncio.open_connection("127.0.0.1", server.port)
    with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
        await answer(second)
    refused.close()
    first[1].close()
    await spin_until(lambda: not server.shared.connections)
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(request(12, "a", 1))
    await server.has_begun("a")
    server.gates["a"].set_result(0)
    assert await answer(reader) == (1, 0)
    writer.close()


async def test_new_connections_above_the_rate_wait_for_their_first_request(server):
    server.limits = {QuotaEntity(ip="127.0.0.1"): {"connection_creation_rate": 20.0}}
    opened = server.shared.services.quotas.accounts
    rule = EffectiveQuota("connection_creation_rate", QuotaEntity(ip="127.0.0.1"), 20.0)
    opened.charge(rule, 20, 1000.0)
    _, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(request(12, "a", 1))
    await spin_until(lambda: server.shared.connections)
    connection = next(iter(server.shared.connections.values()))
    assert connection._pause is not None
    assert server.begun == []
    await server.has_begun("a")
    writer.close()


async def test_a_client_with_tls_that_takes_no_responses_is_paused_as_soon(server, monkeypatch, tmp_path):
    async def answer_much(_, __) -> EncodedResponse:
        server.begun.append("")
        return EncodedResponse(32 << 20)

    monkeypatch.setitem(connection.APIS, 12, connection.APIS[12]._replace(handle=answer_much))
    authority = Authority(tmp_path)
    files, context = authority.issue("node"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    loop = asyncio.get_running_loop()
    listener = await loop.create_server(lambda: KafkaConnection(server.shared), "127.0.0.1", 0, ssl=context)
    port = listener.sockets[0].getsockname()[1]
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=authority.context(), limit=1)
    writer.write(b"".join(request(12, "a", number) for number in range(10)))
    await spin_until(lambda: any(not one._writer.may_write for one in server.shared.connections.values()))
    assert server.begun == [""]
    listener.close()
    writer.transport.abort()
    await spin_until(lambda: not server.shared.connections)


async def test_a_client_that_takes_no_responses_is_paused_and_dropped(server, monkeypatch):
    async def answer_much(_, __) -> EncodedResponse:
        server.begun.append("")
        return EncodedResponse(8 << 20)

    monkeypatch.setitem(connection.APIS, 12, connection.APIS[12]._replace(handle=answer_much))
    _, writer = await asyncio.open_connection("127.0.0.1", server.port, limit=1)
    writer.write(b"".join(request(12, "a", number) for number in range(50)))
    connections = server.shared.connections
    await spin_until(lambda: connections and not next(iter(connections.values()))._writer.may_write)
    assert len(server.begun) < 5  # most of it is in the buffers of the operating system
    listener.close_idle(server.shared)
    assert len(connections) == 1
    monkeypatch.setattr(listener, "IDLE_S", 0.0)
    monkeypatch.setattr(connection, "CLOSE_S", 0.0)
    listener.close_idle(server.shared)
    await spin_until(lambda: not connections)
    writer.close()


class Crowd:
    """Clients of a node that has memory for one `large` request, and whose timers come early, as uvloop's do."""

    def __init__(self, server: Server, monkeypatch) -> None:
        loop = asyncio.get_running_loop()

        def call_early(delay_s, callback, *arguments):
            handle = loop.call_soon(callback, *arguments)
            return SimpleNamespace(when=lambda: loop.time() + delay_s, cancel=handle.cancel)

        monkeypatch.setattr(loop, "call_later", call_early)
        services = server.shared.services
        services.config.limits = NodeLimits(produce_node_bytes=SMALL_BYTES // 4)
        server.shared = KafkaListenerState(services, server.shared.pass_on)
        self.server = server
        self.writers: dict[str, asyncio.StreamWriter] = {}
        self.connections: dict[str, KafkaConnection] = {}

    async def sends(self, name: str, part: slice = slice(None)) -> None:
        """Send a part of this client's request. If it is the first, wait until the node has it."""
        if name in self.writers:
            self.writers[name].write(large(name)[part])
            return
        shared = self.server.shared
        _, self.writers[name] = await asyncio.open_connection("127.0.0.1", self.server.port)
        self.writers[name].write(large(name)[part])
        number = len(self.writers)
        await spin_until(lambda: number in shared.connections and shared.connections[number]._memory.used)
        self.connections[name] = shared.connections[number]

    def reading(self) -> str:
        return "".join(name for name, connection in self.connections.items() if connection._reader.is_reading)

    async def has_begun(self, names: str) -> None:
        await spin_until(lambda: "".join(name[0] for name in self.server.begun) == names)


HEAD, REST = slice(100), slice(100, None)


@pytest.fixture
async def crowd(server, monkeypatch) -> AsyncIterator[Crowd]:
    found = Crowd(server, monkeypatch)
    await found.sends("a")  # fills the node
    for name in "bcd":
        await found.sends(name, HEAD)
    yield found
    for writer in found.writers.values():
        writer.close()


async def test_in_a_full_node_requests_arrive_one_after_the_other(crowd):
    assert crowd.reading() == "b"
    for name in "dcb":
        await crowd.sends(name, REST)
    await crowd.has_begun("abcd")


async def test_all_read_on_when_the_node_has_capacity_again(crowd, monkeypatch):
    monkeypatch.setattr(crowd.server.shared.memory, "limit", 3 * FIRST_PIECE_BYTES)
    crowd.server.gates[crowd.server.begun[0]].set_result(0)
    await spin_until(lambda: crowd.reading() == "abcd")


async def test_clients_that_leave_a_full_node_keep_nobody_waiting(crowd):
    crowd.connections["c"].abort()
    crowd.connections["b"].abort()
    await crowd.sends("d", REST)
    await crowd.has_begun("ad")


def passes(server: Server, time_s: float) -> None:
    """Let the listener look at its connections as if this time had passed."""
    listener.close_stalled(server.shared, asyncio.get_running_loop().time() + time_s)


async def test_only_a_client_that_others_wait_for_is_dropped_soon(crowd):
    shared = crowd.server.shared
    passes(crowd.server, STALLED_S + 1)
    await spin_until(lambda: len(shared.connections) == 3)
    for name in "cd":
        await crowd.sends(name, REST)
    await crowd.has_begun("acd")
    for gate in crowd.server.gates.values():
        gate.set_result(0)
    await spin_until(lambda: all(connection.is_idle for connection in shared.connections.values()))
    passes(crowd.server, STALLED_S + 1)
    assert not any(crowd.connections[name]._transport.is_closing() for name in "acd")


async def sends_on(crowd: Crowd, name: str, share: float, after_s: float) -> None:
    """Let so much of a request, whose head was sent, have arrived after this time. The client is not silent then."""
    connection, end = crowd.connections[name], int(share * len(large(name)))
    connection._reader.low_watermark.expect(0)
    connection._reader.received_s -= after_s
    connection._reader._resumed_s -= after_s
    await crowd.sends(name, slice(HEAD.stop, end))
    await spin_until(lambda: connection._frames.missing_bytes == len(large(name)) - end)
    connection._reader.received_s += 100 * STALLED_S


async def test_a_client_that_trickles_while_others_wait_is_dropped(crowd):
    await sends_on(crowd, "b", 0.1, STALLED_S + 1)
    passes(crowd.server, STALLED_S + 1)
    await crowd.sends("c", REST)
    await crowd.has_begun("ac")


async def test_a_client_that_sends_steadily_while_others_wait_is_not_dropped(crowd):
    await sends_on(crowd, "b", 0.3, STALLED_S + 1)
    passes(crowd.server, STALLED_S + 1)
    assert not any(one._transport.is_closing() for one in crowd.connections.values())


async def test_the_time_in_line_does_not_make_a_request_slow(crowd):
    waiting = crowd.connections["c"]
    waiting._reader.received_s -= 100 * STALLED_S
    crowd.connections["b"].abort()
    await spin_until(lambda: crowd.reading().endswith("c"))
    await sends_on(crowd, "c", 0.1, 0.0)
    passes(crowd.server, STALLED_S + 1)
    assert not waiting._transport.is_closing()


async def test_a_client_that_has_its_answer_waits_for_nothing(crowd, monkeypatch):
    memory, answered = crowd.server.shared.memory, crowd.connections["a"]
    monkeypatch.setattr(memory, "limit", 1)
    assert answered in memory._queue
    crowd.server.gates[crowd.server.begun[0]].set_result(0)
    await spin_until(lambda: answered.is_idle)
    assert answered not in memory._queue


async def test_a_request_that_needs_no_more_memory_waits_for_nobody(crowd):
    _, writer = await asyncio.open_connection("127.0.0.1", crowd.server.port)
    crowd.writers["e"], connections = writer, crowd.server.shared.connections
    writer.write(request(12, "e")[:10])
    await spin_until(lambda: 5 in connections and connections[5]._memory.used)
    writer.write(request(12, "e")[10:])
    await crowd.has_begun("ae")


async def test_clients_that_went_silent_before_the_node_was_full_are_dropped_together(server, monkeypatch):
    crowd = Crowd(server, monkeypatch)
    server.shared.memory.limit = 2 * FIRST_PIECE_BYTES
    for name in "ab":
        await crowd.sends(name, HEAD)
    passes(server, STALLED_S + 1)
    assert not any(one._transport.is_closing() for one in crowd.connections.values())
    await crowd.sends("c")
    passes(server, STALLED_S + 1)
    await spin_until(lambda: list(server.shared.connections.values()) == [crowd.connections["c"]])
    for writer in crowd.writers.values():
        writer.close()


async def test_a_client_that_fills_the_node_and_takes_no_responses_is_dropped_soon(server, monkeypatch):
    async def answer_much(_, __) -> EncodedResponse:
        return EncodedResponse(8 << 20)

    monkeypatch.setitem(connection.APIS, 12, connection.APIS[12]._replace(handle=answer_much))
    connections, server.shared.memory.limit = server.shared.connections, 100
    _, writer = await asyncio.open_connection("127.0.0.1", server.port, limit=1)
    writer.write(b"".join(request(12, "a", number) for number in range(50)))
    await spin_until(lambda: connections and not next(iter(connections.values()))._writer.may_write)
    passes(server, STALLED_S + 1)
    await spin_until(lambda: not connections)
    writer.close()
