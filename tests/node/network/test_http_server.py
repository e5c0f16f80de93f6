"""The limits that the HTTP ports of a node share, one at a time. tests/floods has them all together."""

import asyncio
import json
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import pytest
from prometheus_client import Metric

from penstock.node.console.authentication import ConsoleAuthenticator
from penstock.node.console.listener import MAX_VALUES, ConsoleListener, ConsoleListenerState
from penstock.node.console.sessions import LoginSessions
from penstock.node.guard.access.guard import CallerCredentials
from penstock.node.guard.access.identity import CallerIdentity, anonymous
from penstock.node.listeners.metrics import exporter
from penstock.node.network import budget, http_server
from penstock.node.network.budget import NodeBudget
from penstock.node.network.http_origins import OriginPolicy
from penstock.node.network.http_server import HttpLimits, HttpListener, HttpPage, HttpPageConnection
from penstock.node.schemas.rest.listener import SchemaRegistryListener
from penstock.node.settings.config import Endpoint
from penstock.protocol.bearer import MAX_TOKEN
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_QUEUE_PARTITIONS, MAX_TOPIC_NAME
from penstock.protocol.reasons import Reason
from tests.node.network.http_wire import Wire
from tests.node.schemas.schema_node import SchemaNode
from tests.waiting import spin_until

pytestmark = pytest.mark.long

ADDRESS = Endpoint("127.0.0.1", 1)
TOKEN = "t" * MAX_TOKEN
SESSION = "Cookie: other=1; session=secret"
MIB = 1 << 20


def request(start: str, body: bytes = b"", *lines: str) -> bytes:
    fields = ("Host: localhost", "Content-Type: application/json", f"Content-Length: {len(body)}", *lines)
    return "\r\n".join((f"{start} HTTP/1.1", *fields, "", "")).encode() + body


async def status(wire: Wire) -> int:
    await spin_until(lambda: wire.received)
    return int(wire.received[9:12])


class Guard:
    """Knows one token."""

    async def identify(self, shown: CallerCredentials, _: str, *, allows_everybody: bool = False) -> CallerIdentity:
        if shown.authorization == f"Bearer {TOKEN}":
            return CallerIdentity("alice", shown.host, "token")
        if allows_everybody:
            return anonymous(shown.host)
        raise PenstockError(Reason.UNAUTHENTICATED, "who are you?")


class Gateway:
    """Answers DescribeTopic with 1 MiB."""

    def __init__(self) -> None:
        self.calls: list[str] = []

    async def call(self, name: str, *_: object) -> bytes:
        self.calls.append(name)
        return bytes(MIB) if name == "DescribeTopic" else b"{}"


class Ports:
    """The console, with logins, and the registry and two pages, without."""

    def __init__(self) -> None:
        self.budget, self.node = NodeBudget(), SchemaNode()
        guard: Any = Guard()
        self.gateway: Any = Gateway()
        sessions = LoginSessions(lambda _: False)
        sessions.open("secret", CallerIdentity("alice", "127.0.0.1", "token"), 0)
        authenticator = ConsoleAuthenticator(guard, sessions, "session", lambda: 0)
        shared = ConsoleListenerState({}, authenticator, self.gateway, OriginPolicy(frozenset()))
        self.console = ConsoleListener(shared, ADDRESS, None, self.budget)
        self.registry = SchemaRegistryListener(self.node.registrar, ADDRESS, budget=self.budget)
        connect = partial(HttpPageConnection, {"/large": self._large})
        self.pages = HttpListener(connect, ADDRESS, None, HttpLimits(50, self.budget))

    async def _large(self, _: str) -> HttpPage:
        return HttpPage(200, bytes(7 * MIB))

    def call(self, name: str, body: bytes = b"{}", *, is_deaf: bool = False) -> Wire:
        return Wire(self.console, request(f"POST /api/{name}", body, SESSION), is_deaf=is_deaf)


@pytest.fixture
async def ports(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Ports]:
    """No time runs out unless a test says so."""
    for name in ("HEAD_S", "BODY_S", "SEND_S", "STALL_S", "MEMORY_WAIT_S"):
        monkeypatch.setattr(http_server, name, 1_000.0)
    monkeypatch.setattr(budget, "LOGIN_S", 1_000.0)
    monkeypatch.setattr(http_server, "LOOK_S", 0.0)
    ports = Ports()
    yield ports
    for listener in (ports.console, ports.registry, ports.pages):
        await listener.stop(0.0)
    assert (ports.budget.unauthenticated_bytes, ports.console.memory.size) == (0, 0)


@pytest.mark.parametrize("lines", [["a:"] * 300, ["a:" + " \t" * 100 + "\0"]], ids=["headers", "blanks"])
async def test_a_head_that_is_slow_to_parse_is_refused(ports: Ports, lines: list[str]) -> None:
    assert await status(Wire(ports.console, request("GET /", b"", *lines))) == 431


async def test_so_are_the_frames_of_chunks_but_not_their_content(ports: Ports) -> None:
    head = request("POST /subjects/a/versions", b"x" * 999, "Transfer-Encoding: chunked")[:-999]
    body = b"{" + b" " * 100 + b"\n" * 300 + b'"schema": "\\"int\\""}'
    chunk = b"%x\r\n%s\r\n0\r\n" % (len(body), body)
    assert await status(Wire(ports.registry, head + chunk + b"\r\n")) == 200
    assert await status(Wire(ports.registry, head + chunk + b"a:" + b" " * 100 + b"\0\r\n\r\n")) == 431


async def test_a_stranger_is_refused_before_its_body_has_come(ports: Ports) -> None:
    assert await status(Wire(ports.console, request("POST /api/Publish", b"{}")[:-2])) == 401
    assert await status(Wire(ports.console, request("POST /api/Login", bytes(40_000))[:-40_000])) == 413


async def test_the_largest_token_logs_in(ports: Ports) -> None:
    assert await status(Wire(ports.console, request("POST /api/Login", json.dumps({"secret": TOKEN}).encode()))) == 200


async def test_only_schemas_and_records_may_be_large(ports: Ports) -> None:
    body = json.dumps({"schema": json.dumps({"type": "int", "doc": "x" * 40_000})}).encode()
    assert await status(Wire(ports.registry, request("POST /subjects/a/versions", body))) == 200
    assert await status(Wire(ports.registry, request("PUT /config", body))) == 422
    assert [await status(ports.call(name, body)) for name in ("Publish", "CreateTopic")] == [200, 413]


async def test_values_are_counted_before_they_are_parsed(ports: Ports) -> None:
    assert await status(ports.call("Publish", b'{"records":[' + b"{}," * MAX_VALUES + b"{}]}")) == 400
    assert await status(ports.call("GetConsole", b'{"a":[' + b"{}," * 100 + b"{}]}")) == 400
    assert not ports.gateway.calls
    spans = [{"partition": number, "start": "0", "end": "1"} for number in range(10_000)]
    assert await status(ports.call("ReadRecords", json.dumps({"topic": "a", "spans": spans}).encode())) == 200


async def test_the_largest_queue_can_be_purged(ports: Ports) -> None:
    one = {"topic": "t" * MAX_TOPIC_NAME, "partition": 9999, "offset": str(2**63 - 1), "topic_id": "A" * 22 + "=="}
    body = json.dumps({"queue": "q", "below": [one] * MAX_QUEUE_PARTITIONS, "validate_only": True}).encode()
    assert await status(ports.call("PurgeQueue", body)) == 200


async def test_another_encoding_hides_no_values(ports: Ports) -> None:
    body = ('{"a":"\u2200","b":[' + "[]," * 100_000 + "[]]}").encode("utf-16-le")  # a byte of this sign is a quote
    assert await status(Wire(ports.registry, request("POST /subjects/a/versions", body))) == 400


async def test_only_a_connection_without_a_login_has_a_time_for_it(
    ports: Ports, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budget, "LOGIN_S", 0.0)
    user, unguarded, stranger = ports.call("ListBrokers"), Wire(ports.registry), Wire(ports.console)
    assert await status(user) == 200
    await spin_until(stranger.is_closing)
    assert not user.is_closing()
    assert not unguarded.is_closing()


async def test_a_scraper_keeps_its_connection_without_a_login(ports: Ports) -> None:
    scraper = Wire(ports.pages, request("GET /nothing"))
    assert await status(scraper) == 404
    scraper.connection._expire()
    assert not scraper.is_closing()


async def test_only_users_take_the_places_of_a_port(ports: Ports) -> None:
    ports.console.limits = ports.console.limits._replace(slots=1)
    for _ in range(3):
        Wire(ports.console, b"GET /")
    assert await status(ports.call("DescribeTopic", is_deaf=True)) == 200
    refused = ports.call("CreateTopic")
    assert await status(refused) == 503
    await spin_until(lambda: b"nothing was done" in refused.received)
    assert ports.gateway.calls == ["DescribeTopic"]


async def test_the_ports_share_their_memory_and_a_body_waits_for_it(
    ports: Ports, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "MAX_HELD_BYTES", MIB)
    half = Wire(ports.registry, request("POST /subjects/a", bytes(MIB))[: MIB // 2])
    await spin_until(lambda: ports.console.memory.size)
    waiting = ports.call("Publish", b" " * 5_000)
    assert await status(ports.call("ListBrokers")) == 200
    await spin_until(lambda: not waiting.connection._unread)
    assert not waiting.received
    half.close()
    assert await status(waiting) == 200


async def test_a_response_that_finds_no_memory_in_time_is_refused(
    ports: Ports, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "MAX_HELD_BYTES", 2 * MIB)
    monkeypatch.setattr(http_server, "MEMORY_WAIT_S", 0.0)
    assert [await status(ports.call("DescribeTopic", is_deaf=True)) for _ in range(3)] == [200, 200, 503]


async def test_a_client_that_stalls_gives_way(ports: Ports, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "MAX_HELD_BYTES", MIB)
    monkeypatch.setattr(http_server, "STALL_S", 0.0)
    deaf = ports.call("DescribeTopic", is_deaf=True)
    await spin_until(deaf.connection.is_stalled)
    assert not deaf.is_closing()
    assert await status(ports.call("DescribeTopic")) == 200
    assert deaf.is_closing()


async def test_old_pages_are_not_kept_for_those_who_do_not_read_them(ports: Ports) -> None:
    wires = []
    for _ in range(4):
        wires.append(Wire(ports.pages, request("GET /large"), is_deaf=True))
        await status(wires[-1])
    assert [wire.is_closing() for wire in wires] == [True, True, False, False]


async def test_scrapes_at_once_share_a_page_also_if_the_first_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exporter, "FRESH_S", 1_000.0)
    metrics = exporter.PrometheusExporter([lambda: [Metric("a", "", "gauge")]])
    accepts = ["", "text/plain", *(f"application/openmetrics-text;version=1.0.{patch}" for patch in range(9))]
    first, *others = (asyncio.create_task(metrics.page(accept)) for accept in ["", *accepts])
    await spin_until(lambda: metrics._pages)
    first.cancel()
    assert len({id(page.body) for page in await asyncio.gather(*others)}) == 2


def test_a_port_of_many_digits_is_foreign() -> None:
    assert OriginPolicy(frozenset()).refuses_call({"origin": "http://a:" + "9" * 5_000})
