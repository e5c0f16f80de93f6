"""What a connection may cost: before its login, in time of the loop, and in responses that are not taken."""

import asyncio
import contextlib
import struct
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest

from penstock.node.kafka.api import DisconnectError, EncodedResponse
from penstock.node.kafka.messages.fetch import PartitionData
from penstock.node.kafka.records import fetch
from penstock.node.kafka.server import connection, frames, listener
from penstock.node.kafka.server.connection import STRANGER_REQUESTS
from penstock.node.kafka.server.listener_state import BASE_ITEMS
from penstock.node.kafka.server.reading import ARRIVAL_S
from penstock.node.kafka.server.request_memory import STALLED_S
from penstock.node.kafka.server.versions import APIS
from penstock.node.kafka.shared_limits import LIGHT_ITEMS
from penstock.node.network import budget
from penstock.node.process.counters import UNKNOWN_RACK
from tests.floods.test_kafka import login, produce
from tests.floods.test_kafka import request as written
from tests.kafka.listener.server.test_connection import Server, answer, large, request, server
from tests.waiting import spin_until

pytestmark = pytest.mark.long

__all__ = ["server"]

VERSIONS = written("ApiVersions", 0)


@contextlib.asynccontextmanager
async def sent(server: Server, data: bytes) -> AsyncIterator[SimpleNamespace]:
    """Connect, and send once the node knows the connection."""
    number = server.shared.opened + 1
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port, limit=1024)
    await spin_until(lambda: number in server.shared.connections)
    writer.write(data)
    try:
        yield SimpleNamespace(reader=reader, writer=writer, served=server.shared.connections[number])
    finally:
        writer.transport.abort()


async def has_ended(client: SimpleNamespace) -> None:
    await spin_until(lambda: client.served._phase is connection._CLOSED)


@pytest.fixture
def guarded(server: Server, monkeypatch) -> Server:
    """All clients must log in, and have time for it."""
    monkeypatch.setattr(budget, "LOGIN_S", 600.0)
    monkeypatch.setattr(server.shared.authenticator, "must_log_in", lambda _: True)
    server.shared.services.config.access = SimpleNamespace(sasl_mechanisms=("PLAIN", "OAUTHBEARER"))
    return server


@pytest.mark.parametrize(
    ("mechanism", "most"),
    [("", frames.MAX_STRANGER_BYTES), ("PLAIN", frames.MAX_PASSWORD_BYTES), ("OAUTHBEARER", frames.MAX_LOGIN_BYTES)],
)
async def test_a_strangers_request_is_as_large_as_its_mechanism_needs(guarded, mechanism, most):
    handshake = written("SaslHandshake", 1, mechanism=mechanism)
    async with sent(guarded, handshake + written("ApiVersions", 0, most - 10)) as client:
        await spin_until(lambda: client.served._stranger_requests == 2)
        assert guarded.shared.budget.unauthenticated_bytes > most
        client.writer.write(struct.pack(">i", most + 1))
        await has_ended(client)
    assert guarded.shared.budget.unauthenticated_bytes == 0


async def test_a_stranger_has_few_requests(guarded):
    async with sent(guarded, VERSIONS * 100) as client:
        await has_ended(client)
    assert client.served._stranger_requests == STRANGER_REQUESTS


async def test_a_stranger_has_little_time_although_it_is_not_idle(guarded, monkeypatch):
    monkeypatch.setattr(budget, "LOGIN_S", 0.0)
    reader, writer = await asyncio.open_connection("127.0.0.1", guarded.port)
    with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
        await answer(reader)
    writer.close()


async def test_a_strangers_request_is_refused_unparsed(guarded, monkeypatch):
    def refuse(*_: object) -> None:
        raise DisconnectError("who are you?")

    parsed = []
    monkeypatch.setattr(guarded.shared.authenticator, "permissions", refuse)
    monkeypatch.setitem(APIS[12].request.readers, 0, lambda *given: parsed.append(given))
    async with sent(guarded, request(12, "a")) as client:
        await has_ended(client)
    assert not parsed


async def test_a_login_lifts_the_limits_also_for_what_was_sent_behind_it(guarded):
    async def by_password(*_: object) -> SimpleNamespace:
        return SimpleNamespace(user="ada", expires_ms=0)

    guarded.shared.services.access.authenticator = SimpleNamespace(by_password=by_password)
    async with sent(guarded, login("PLAIN", b"\0ada\0secret") + large("a")):
        await spin_until(lambda: guarded.begun)
        assert guarded.shared.budget.unauthenticated_bytes == 0
        assert guarded.shared.memory.used > len(large("a"))


async def test_a_request_waits_unparsed_for_a_turn_with_capacity_and_outlasts_its_connection(server, monkeypatch):
    turn = server.shared.budget.turn
    monkeypatch.setattr(turn, "renew_soon", lambda: None)
    turn.left_us, begun = 0, []

    async def handle(message, _) -> None:
        begun.append(message.acks)

    monkeypatch.setitem(connection.APIS, 0, APIS[0]._replace(handle=handle))
    async with sent(server, written("Produce", 3, acks=0) * 3) as client:
        await spin_until(lambda: turn.line)
        assert (begun, client.served._reader.is_reading) == ([], False)
        client.served._transport.abort()
        await spin_until(lambda: client.served._phase is connection._DRAINING)
        turn._renew()
        await has_ended(client)
    assert begun == [0, 0, 0]


async def test_light_requests_pass_heavy_ones_that_wait(server, monkeypatch):
    heavy, begun = server.shared.limits.heavy, []

    async def handle(message, _) -> None:
        begun.append(len(message.topic_data[0].partition_data))

    monkeypatch.setitem(connection.APIS, 0, APIS[0]._replace(handle=handle))
    heavy.left_us = 0
    async with sent(server, produce("t", [b""] * LIGHT_ITEMS)):
        await spin_until(lambda: heavy._line)
        async with sent(server, produce("t", [b""])):
            await spin_until(lambda: begun == [1])
        heavy.spend(0)
        await spin_until(lambda: begun == [1, LIGHT_ITEMS])


async def test_a_request_with_too_many_items_ends_the_connection(server):
    async with sent(server, written("DescribeGroups", 0, groups=[""] * (BASE_ITEMS + 1))) as client:
        await has_ended(client)
    assert not server.shared.services.locator.counters.requests


@pytest.mark.parametrize(
    ("arriving_s", "silent_s", "ends"), [(0, ARRIVAL_S + 1, True), (ARRIVAL_S + 301, 0, True), (200, 0, False)]
)
async def test_a_request_must_arrive_at_some_pace(server, arriving_s, silent_s, ends):
    async with sent(server, produce("t", [bytes(1 << 20)])[:100]) as client:
        served = client.served
        await spin_until(lambda: served._memory.arriving)
        served._frames._filled, served._reader._arriving_s = 300 << 10, arriving_s
        served._reader.received_s -= silent_s
        served._reader._resumed_s = served._reader.received_s
        listener.close_idle(server.shared)
        assert served._phase is (connection._ABORTED if ends else connection._OPEN)


@pytest.fixture
def talkative(server: Server, monkeypatch) -> Server:
    """Each response has 32 MiB."""

    async def answer_much(_, __) -> EncodedResponse:
        return EncodedResponse(32 << 20)

    monkeypatch.setitem(connection.APIS, 12, connection.APIS[12]._replace(handle=answer_much))
    return server


async def test_unread_responses_have_a_sum(talkative, monkeypatch):
    monkeypatch.setattr("penstock.node.kafka.server.responses.MAX_RESPONSES_BYTES", 48 << 20)
    responses = talkative.shared.limits.responses
    async with sent(talkative, request(12, "a")) as first:
        await spin_until(lambda: responses.used)
        async with sent(talkative, request(12, "b")) as second:
            await has_ended(first)
            await second.reader.readexactly(8 + (32 << 20))
            await spin_until(lambda: not responses.used)


async def test_when_memory_for_responses_is_short_only_who_takes_nothing_is_dropped(talkative, monkeypatch):
    monkeypatch.setattr(listener, "SHORT_RESPONSE_BYTES", 0)
    shared, now_s = talkative.shared, asyncio.get_running_loop().time()
    async with sent(talkative, request(12, "a")) as silent, sent(talkative, request(12, "b")) as slow:
        await spin_until(lambda: len(shared.blocked) == 2)
        await slow.reader.readexactly(12 << 20)
        silent.served._writer._unread = 0  # what the sockets' buffers have taken meanwhile is no progress
        listener.close_unread(shared, now_s + 100 * STALLED_S)
        assert (silent.served._phase, slow.served._phase) == (connection._ABORTED, connection._OPEN)


@pytest.fixture
def empty(server: Server, monkeypatch) -> Server:
    """No partition has a record, or will get one."""

    async def read_nothing(_, place, __) -> PartitionData:
        return PartitionData(place.partition)

    monkeypatch.setattr(fetch._DelayedFetch, "_read_one", read_nothing)
    monkeypatch.setattr(fetch, "endpoints", lambda *_: [])
    server.shared.services.image = None
    server.shared.services.locator.locality_of = lambda _: UNKNOWN_RACK
    return server


def long_poll(partitions: int) -> bytes:
    topics = [("t", bytes(16), [(index, -1, 0, -1, -1, 1, bytes(16), -1) for index in range(partitions)])]
    return written("Fetch", 11, max_wait_ms=60_000, min_bytes=1, topics=topics)


async def test_a_fetch_that_waits_takes_no_memory_of_producers_and_keeps_its_connection(empty):
    empty.shared.memory.limit = 1000
    async with sent(empty, long_poll(1000)) as client:
        await spin_until(lambda: client.served.info.on_next)
        assert empty.shared.memory.used == 0
        assert client.served.stalled_s(client.served._reader.received_s + 2 * STALLED_S) == 0
        client.writer.write(VERSIONS)
        await spin_until(lambda: not empty.shared.limits.polls.used)


async def test_a_fetch_without_capacity_to_wait_is_answered_and_its_connection_rests(empty, monkeypatch):
    monkeypatch.setattr(connection, "LARGE_POLLS_BYTES", 0)
    monkeypatch.setattr(fetch, "REST_S", 600.0)
    monkeypatch.setattr(fetch, "MAX_REST_S", 600.0)
    async with sent(empty, long_poll(1000)) as wide, sent(empty, long_poll(1)) as narrow:
        await wide.reader.readexactly(int.from_bytes(await wide.reader.readexactly(4), "big"))
        await spin_until(lambda: narrow.served.info.on_next)
        assert (wide.served._reader.is_reading, empty.shared.memory.used) == (False, 0)
        wide.writer.write(VERSIONS)
        wide.served._pause.cancel()
        wide.served._resume()
        assert await wide.reader.readexactly(4)


async def test_a_connection_with_unread_responses_is_not_passed_on_and_stops_counting(talkative):
    async with sent(talkative, request(12, "a")) as client:
        await spin_until(lambda: talkative.shared.blocked)
        client.writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        await has_ended(client)
    assert (talkative.shared.blocked, talkative.passed_on) == ({}, [])
