"""Floods at the ports of the schema registry, the console and the metrics, without a token and with one."""

import base64
import contextlib
import http.client
import json
import select
import socket
import ssl
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import cycle, islice
from typing import NamedTuple

import pytest

from tests.floods.flooded import CONNECTIONS, STRANGERS, TOPIC, FloodedNode
from tests.node.schemas.http_client import Answer

pytestmark = pytest.mark.long

USERS_MIB = 450
"""A node grows by less, whatever users send to the HTTP ports."""
ROUNDS = 3
"""At most so often a connection comes, if the node ends it."""
STAY_S = 3.0
"""A flood goes on for so long after each of its connections has had its first handshake."""
LONGEST_S = 120.0
USERS_AT_ONCE = 50
"""Handshakes. Of many more, the budget would end most before they have shown their token."""
FLOODER = "127.0.0.2"
MIB = 1 << 20


class Attack(NamedTuple):
    """What a connection sends. It reads nothing."""

    data: bytes
    trickled: bytes = b""
    """Follows a byte at a time."""


def head(start: str, *lines: str) -> bytes:
    fields = ("Host: localhost", "Content-Type: application/json", *filter(None, lines))
    return "\r\n".join((f"{start} HTTP/1.1", *fields, "", "")).encode()


def post(path: str, body: bytes, shown: str) -> bytes:
    return head(f"POST {path}", shown, f"Content-Length: {len(body)}") + body


def attacks(page: str, path: str, shown: str = "") -> list[Attack]:
    """Return the worst for any port. `page` is asked for, `path` takes a body, `shown` is a header with credentials."""
    chunked = head(f"POST {path}", shown, "Transfer-Encoding: chunked")
    objects = b'{"records":[' + b"{}," * (2 * MIB // 3 - 10) + b"{}]}"
    return [
        Attack(post(path, bytes(2 * MIB), shown)[:-1]),
        Attack(post(path, objects, shown)),
        Attack(post(path, b'{"records":[' + b"{}," * 40_000 + b"{}]}", shown) * 4),
        Attack(head(f"POST {path}", shown, f"Content-Length: {1 << 40}") + bytes(MIB)),
        Attack(head(f"POST {path}", shown, "Content-Length: 2000"), b" " * 100),
        Attack(chunked + b"1\r\n \r\n" * 100_000),
        Attack(chunked + b"1;" + b" " * 60_000 + b"\n\r\n"),
        Attack(chunked[:-2] + b"Content-Length: 30000\r\n\r\n0\r\na:" + b" " * 15_000 + b"\0\r\n\r\n"),
        Attack(chunked + b"0\r\n" + b"a:\r\n" * 15_000 + b"\r\n"),
        Attack(head(f"GET {page}", shown) * 5_000),
        Attack(head(f"GET {page}", shown, "Accept: " + "text/plain;version=1," * 3_000) * 10),
        Attack(head(f"GET /{'a' * 60_000}?", shown) * 10),
        Attack(head(f"GET {page}?{'a=%41&' * 10_000}", shown) * 10),
        Attack(head(f"GET {page}", shown, *["a:"] * 15_000) * 10),
        Attack(head(f"GET {page}", shown, "a:" + " " * 60_000 + "\0")),
        Attack(head(f"POST {path}", shown, "Cookie: " + "=" * 60_000 + "\x80")),
        Attack(head(f"POST {path}", shown, "Origin: http://a:" + "9" * 5_000)),
        Attack(head(f"GET {page}", shown, "a: " + "a" * 60_000)[:-4], b"a" * 100),
        Attack(b""),
    ]


class Wait(NamedTuple):
    """What a connection of a flood waits for."""

    connection: socket.socket
    events: int
    is_beginning: bool = False


class Port:
    """An HTTP port of the node."""

    def __init__(self, node: FloodedNode, name: str) -> None:
        self._address = "127.0.0.1", getattr(node.ports, f"{name}_port")
        self._context = node.context()

    def request(self, method: str, path: str, body: object = None, **headers: str) -> Answer:
        data = None if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
        client = http.client.HTTPSConnection(*self._address, timeout=120, context=self._context)
        with contextlib.closing(client):
            client.request(method, path, data, {"Content-Type": "application/json"} | headers)
            answer = client.getresponse()
            return Answer(answer.status, dict(answer.getheaders()), answer.read())

    def flood(
        self, kinds: Sequence[Attack], beside: Callable[[], None] | None = None, *, logs_in: bool = False
    ) -> None:
        """Send each kind on its share of the connections. `beside` is called again and again until they are done."""
        count, at_once = (CONNECTIONS, USERS_AT_ONCE) if logs_in else (STRANGERS, STRANGERS)
        with ThreadPoolExecutor(1) as thread:
            flooding = thread.submit(drive, list(map(self._come, islice(cycle(kinds), count))), at_once)
            while beside is not None and not flooding.done():
                beside()
            flooding.result()

    def _come(self, attack: Attack) -> Generator[Wait]:
        for number in range(ROUNDS):
            with contextlib.suppress(OSError), socket.socket() as plain:
                plain.settimeout(0)
                plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
                plain.bind((FLOODER, 0))
                plain.connect_ex(self._address)
                yield Wait(plain, select.POLLOUT, is_beginning=number == 0)
                with self._context.wrap_socket(plain, False, False, server_hostname="localhost") as connection:  # noqa: FBT003  a client, which shakes hands later
                    yield from done(connection, connection.do_handshake, is_beginning=number == 0)
                    yield from send(connection, attack)


def send(connection: ssl.SSLSocket, attack: Attack) -> Iterator[Wait]:
    left = memoryview(attack.data)
    while left:
        left = left[(yield from done(connection, partial(connection.send, left))) :]
    for one in attack.trickled:
        yield Wait(connection, select.POLLOUT)
        yield from done(connection, partial(connection.send, bytes([one])))
    yield Wait(connection, select.POLLRDHUP)


def done(
    connection: ssl.SSLSocket, step: Callable[[], int | None], *, is_beginning: bool = False
) -> Generator[Wait, None, int]:
    while True:
        try:
            return step() or 0
        except ssl.SSLWantReadError:
            yield Wait(connection, select.POLLIN, is_beginning)
        except ssl.SSLWantWriteError:
            yield Wait(connection, select.POLLOUT, is_beginning)


def drive(connections: Sequence[Generator[Wait]], at_once: int) -> None:
    """Run the connections of a flood. With asyncio, they would take more time than the node."""
    waits, later = {one: next(one) for one in connections[:at_once]}, iter(connections[at_once:])
    began_s = beginning_s = time.monotonic()
    while waits and time.monotonic() < min(beginning_s + STAY_S, began_s + LONGEST_S):
        poll = select.poll()
        for wait in waits.values():
            poll.register(wait.connection, wait.events)
        ready = dict(poll.poll(100))
        for one in [one for one, wait in waits.items() if wait.connection.fileno() in ready]:
            del waits[one]
            with contextlib.suppress(StopIteration):
                waits[one] = next(one)
        beginning = sum(wait.is_beginning for wait in waits.values())
        waits |= {one: next(one) for one in islice(later, at_once - beginning)}
        if any(wait.is_beginning for wait in waits.values()):
            beginning_s = time.monotonic()
    for one in waits:
        one.close()


def session(port: Port, node: FloodedNode) -> str:
    answer = port.request("POST", "/api/Login", {"secret": node.token})
    assert answer.status == 200, answer
    return answer.headers["set-cookie"].partition(";")[0]


def test_strangers_at_the_schema_registry(shared_node: FloodedNode) -> None:
    node = shared_node
    port, path = Port(node, "schemas"), "/subjects/a/versions"
    wrong = "Authorization: Basic " + base64.b64encode(b"root:wrong").decode()

    def register() -> None:
        schema = {"schema": json.dumps({"type": "record", "name": "R", "fields": [], "doc": "x" * 100_000})}
        answer = port.request("POST", path, schema, Authorization=f"Bearer {node.token}")
        assert answer.status == 200, answer

    register()
    with node.flooded():
        port.flood([*attacks("/subjects", path), *attacks("/subjects", path, wrong)], register)


def test_strangers_at_the_console(shared_node: FloodedNode) -> None:
    node = shared_node
    port = Port(node, "console")
    wrong = Attack(post("/api/Login", b'{"user": "root", "secret": "wrong"}', "") * 1_000)
    small = Attack(post("/api/GetConsole", b'{"a":[' + b"{}," * 10_000 + b"{}]}", "") * 20)

    def look() -> None:
        assert (port.request("GET", "/")).status == 200
        assert (port.request("POST", "/api/ListBrokers", {}, Cookie=session(port, node))).status == 200

    with node.flooded():
        port.flood([*attacks("/static/views/records.js", "/api/Login"), wrong, wrong, small], look)


def test_strangers_at_the_metrics(shared_node: FloodedNode) -> None:
    node = shared_node
    port = Port(node, "metrics")

    def scrape() -> None:
        for path in ("/metrics", "/health/live", "/health/ready"):
            assert (port.request("GET", path)).status == 200

    with node.flooded():
        port.flood([*attacks("/metrics", "/metrics"), *[Attack(head("GET /metrics") * 5_000)] * 10], scrape)


@pytest.mark.nightly
@pytest.mark.parametrize("name", ["schemas", "console"])
def test_users(node: FloodedNode, name: str) -> None:
    port, bearer = Port(node, name), f"Bearer {node.token}"
    if name == "schemas":
        path, shown = "/subjects/a/versions", f"Authorization: {bearer}"
        schema = json.dumps(
            {"schema": json.dumps({"type": "record", "name": "R", "fields": [], "doc": "x" * 1_000_000})}
        ).encode()
        assert (port.request("POST", path, schema, Authorization=bearer)).status == 200
        assert len(port.request("GET", "/schemas/ids/1", Authorization=bearer).body) > 1_000_000
        unread = [head("GET /schemas/ids/1", shown) * 20, head("GET /schemas", shown) * 20, post(path, schema, shown)]
        login, kinds = head("GET /", shown), attacks("/subjects", path, shown)
    else:
        shown = f"Cookie: {session(port, node)}"
        node.write(bytes(MIB))
        asked = {"GetRecord": {"topic": TOPIC, "offset": 1}, "ReadRecords": {"topic": TOPIC}}
        unread = [post(f"/api/{call}", json.dumps(body).encode(), shown) * 20 for call, body in asked.items()]
        login, kinds = post("/api/GetConsole", b"{}", shown), attacks("/static/views/records.js", "/api/Publish", shown)
    with node.flooded(USERS_MIB):
        kinds += map(Attack, unread * 6)
        port.flood([Attack(login + data, trickled) for data, trickled in kinds], logs_in=True)
