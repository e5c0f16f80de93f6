"""Connections that have made no call, at a server that demands credentials."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

import pytest

from penstock.client.local.ports import free_ports
from penstock.node.network import budget
from penstock.node.network.accepted_tls import TINY_READ_BYTES
from penstock.node.network.budget import NodeBudget
from penstock.node.network.loop_grpc.quiet import MAX_GREETING_BYTES, QuietFrames
from penstock.node.network.loop_grpc.server import LoopServer, ServerTls, SharedLimits
from penstock.node.services.rpc.server import new_server
from penstock.protocol.address import Address
from tests.certificates import Authority
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import PREFACE, RawClient, call, frame, message
from tests.waiting import spin_until

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("each_library")]

GREETING = PREFACE + frame(ends.SETTINGS, b"\0\4\0\0\0\7") + frame(ends.WINDOW_UPDATE, b"\0\1\0\0")
"""It sets the window of streams to 7 bytes."""
PING = frame(ends.PING, b"12345678")


class Port(NamedTuple):
    server: LoopServer
    budget: NodeBudget
    number: int
    context: ssl.SSLContext | None
    clients: list[RawClient]

    async def connect(self, greeting: bytes = PREFACE + frame(ends.SETTINGS)) -> RawClient:
        client = RawClient(*await asyncio.open_connection("127.0.0.1", self.number, ssl=self.context))
        self.clients.append(client)
        client.writer.write(greeting)
        assert (await client.next(ends.SETTINGS)).flags == 0
        return client


@pytest.fixture(params=["TLS", "plain"])
async def port(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Port]:
    authority, context = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    files, (number,), shared = authority.issue("node"), free_ports(1), NodeBudget(most_quiet=3)
    context.load_cert_chain(files.certificate, files.key)
    has_tls, server = request.param == "TLS", new_server((), ends.options(**ends.PATIENT), on_loop=True)
    server.share_limits(SharedLimits(shared, lambda _: False))
    server.add_generic_rpc_handlers((ends.Service().handler(),))
    server.listen(Address("127.0.0.1", number), ServerTls(lambda: context, plaintext=False) if has_tls else None)
    await server.start()
    made = Port(server, shared, number, authority.context() if has_tls else None, [])
    yield made
    await server.stop(None)
    for client in made.clients:
        client.writer.transport.abort()
    await spin_until(lambda: not shared.unauthenticated_bytes and not shared._lines)
    assert (shared.quiet_count, server.quiet) == (0, set())


@pytest.mark.parametrize("size", [1, 7, 1_000])
def test_frames_are_taken_up_to_the_first_call_however_they_are_cut(size: int) -> None:
    frames, answers, acknowledged = QuietFrames(), [], frame(ends.SETTINGS, flags=ends.ACK)
    sent = GREETING + PING + acknowledged + PING + call(1, "Echo") + PING
    for at in range(0, len(sent), size):
        answers += frames.take(sent[at : at + size])
    assert b"".join(answers) == acknowledged + frame(ends.PING, b"12345678", ends.ACK) * 2
    assert (frames.greeting, frames.rest, frames.needs_session) == (
        GREETING + acknowledged,
        call(1, "Echo") + PING,
        True,
    )


@pytest.mark.parametrize(
    "sent",
    [b"GET /", PREFACE + PING, GREETING + frame(ends.SETTINGS) * 100, GREETING + frame(ends.PING, bytes(9))],
    ids=["no preface", "no settings", "many settings", "a long ping"],
)
def test_anything_else_is_left_to_a_session(sent: bytes) -> None:
    frames = QuietFrames()
    frames.take(sent)
    assert frames.needs_session
    assert len(frames.greeting) <= MAX_GREETING_BYTES


async def test_a_quiet_connection_has_no_deadline_and_takes_nothing_from_logins(port: Port) -> None:
    client = await port.connect()
    assert await client.round_trip()
    await spin_until(lambda: not port.budget.unauthenticated_bytes)
    (quiet,) = port.server.quiet
    assert (quiet._timer, quiet._account._login, port.server.connections) == (None, None, set())


async def test_the_first_call_finds_the_settings_which_are_acknowledged_once(port: Port) -> None:
    client = await port.connect(GREETING)
    assert (await client.next(ends.SETTINGS)).flags == ends.ACK
    client.writer.write(frame(ends.SETTINGS, flags=ends.ACK) + call(1, "Echo", message(b"abcdef")))
    assert await client.next(ends.SETTINGS, ends.DATA) == (ends.DATA, 0, 1, message(b"abcdef")[:7])
    (connection,) = port.server.connections
    assert (port.budget.quiet_count, connection.account.is_authenticated) == (0, False)


async def test_a_first_call_waits_unread_for_capacity(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    client = await port.connect()
    assert await client.round_trip()
    with monkeypatch.context() as patch:
        patch.setattr(budget, "PROMISED_BYTES", 0)
        pieces = frame(ends.DATA, message(bytes(30_000))[:15_000], 0, 1), frame(ends.DATA, bytes(15_005), 1, 1)
        client.writer.write(call(1, "Size") + b"".join(pieces))
        await spin_until(lambda: port.budget.refusals._last)
        (quiet,) = port.server.quiet
        assert len(quiet._frames.rest) + len(getattr(quiet._transport, "unfinished", b"")) <= TINY_READ_BYTES
    assert (await client.next(ends.DATA)).payload == message(b"30000")


async def test_one_that_must_give_way_is_told_that_no_call_has_begun(port: Port) -> None:
    oldest, *others = [await port.connect() for _ in range(4)]
    assert (await oldest.next(ends.GOAWAY)).payload == bytes(8)
    assert [await one.round_trip() for one in (oldest, *others)] == [False, True, True, True]


async def test_pings_wait_for_the_turn_of_strangers(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    client, turn = await port.connect(), port.budget.unauthenticated_turn
    assert await client.round_trip()
    with monkeypatch.context() as patch:
        patch.setattr(turn, "renew_soon", lambda: None)
        for _ in range(200):
            client.writer.write(PING * 5)
        await spin_until(lambda: turn.line)
        assert turn.left_us > -turn.limit_us
    turn.renew_soon()
    assert await client.round_trip()
    assert not port.server.connections


async def test_a_client_that_does_not_greet_has_a_deadline(port: Port) -> None:
    port.server._quiet_port = port.server._quiet_port._replace(patience_s=0)
    client = await port.connect(PREFACE)
    assert await client.next(ends.PING) is None


@pytest.mark.parametrize("port", ["TLS"], indirect=True)
async def test_a_handshake_that_leaves_much_in_memory_is_not_kept_as_quiet(port: Port) -> None:
    port.context.set_alpn_protocols([f"{number:0200}" for number in range(50)])
    assert await (await port.connect()).round_trip()
    (connection,) = port.server.connections
    assert (port.budget.quiet_count, connection.account.promised_bytes) == (0, 0)
