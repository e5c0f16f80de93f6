"""Many connections send their worst to the ports of gRPC, without a token and with one."""

import asyncio
import contextlib
import gzip
import ssl
import struct
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

import grpc
import pytest

from penstock.protocol.calls import from_call
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2, producer_service_pb2, topic_service_pb2, topic_service_pb2_grpc
from tests.floods.flooded import CONNECTIONS, STRANGERS, TOPIC, FloodedNode, Toll, flooded_node
from tests.nghttp2 import OF_LOOP_CHANNELS, needs_nghttp2
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import RawClient, frame, message, reset

pytestmark = pytest.mark.long

USERS_MIB = 700
"""What docs/operations/sizing.md states for 500 connections with TLS."""
PUBLISH = "/penstock.v1.ProducerService/Publish"
REFLECT = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
CHECK = "/grpc.health.v1.Health/Check"
Headers = dict[str, str]
Flood = Callable[[Headers], Iterable[bytes]]
"""Returns what one connection sends, with these headers in each call."""


def begin(stream: int, path: str, headers: Headers) -> bytes:
    return frame(ends.HEADERS, ends.fields("", {":path": path} | headers), ends.END_HEADERS, stream)


def data(stream: int, content: bytes, *, ends_stream: bool = False) -> bytes:
    pieces = [content[at : at + 16_384] for at in range(0, len(content), 16_384)]
    last = frame(ends.DATA, b"", ends.END_STREAM, stream) if ends_stream else b""
    return b"".join(frame(ends.DATA, piece, 0, stream) for piece in pieces) + last


def again(path: str, headers: Headers, streams: range) -> Iterator[tuple[int, bytes]]:
    """Calls whose header blocks take a few bytes each, by HPACK's table."""
    named = {":path": path, ":authority": "a", "content-type": "application/grpc"} | headers
    block = b"".join(b"\x40" + ends.text(name.encode()) + ends.text(value.encode()) for name, value in named.items())
    for stream in streams:
        yield stream, frame(ends.HEADERS, b"\x83\x86" + block, ends.END_HEADERS, stream)
        block = bytes(range(0xBD + len(named), 0xBD, -1))


def empty_records(count: int) -> bytes:
    return producer_service_pb2.PublishRequest(topic=TOPIC).SerializeToString() + b"\x1a\0" * count


@cache
def packed_records(count: int) -> bytes:
    return message(gzip.compress(empty_records(count), mtime=0), 1)


def packed(headers: Headers) -> Iterator[bytes]:
    yield begin(3, PUBLISH, headers | {"grpc-encoding": "gzip"}) + data(3, packed_records(31 << 20), ends_stream=True)


def many_records(headers: Headers) -> Iterator[bytes]:
    yield begin(3, PUBLISH, headers | {"grpc-encoding": "gzip"}) + data(3, packed_records(249_000), ends_stream=True)


def half_sent(headers: Headers) -> Iterator[bytes]:
    for stream, size in zip(range(3, 35, 2), [60 << 20, 1 << 20, 60_000, 8 << 20] * 4, strict=True):
        yield begin(stream, PUBLISH, headers) + data(stream, struct.pack(">BI", 0, size) + bytes(59_000))


def resets(headers: Headers) -> Iterator[bytes]:
    yield b"".join(one + reset(stream) for stream, one in again(PUBLISH, headers, range(3, 24_000, 2)))


def idle_calls(headers: Headers) -> Iterator[bytes]:
    yield b"".join(one for _, one in again(CHECK, headers, range(3, 2_000, 2)))


def long_headers(headers: Headers) -> Iterator[bytes]:
    """Each block has 1,500 fields, and the last one never ends."""
    block = ends.fields("", {":path": CHECK} | headers) + b"\x40\x01a\0" + b"\xbe" * 1_500
    yield b"".join(frame(ends.HEADERS, block, ends.END_HEADERS, stream) for stream in range(3, 41, 2))
    yield frame(ends.HEADERS, ends.fields("", {"x-a": "a" * 60_000}), 0, 41)


def unread_responses(headers: Headers) -> Iterator[bytes]:
    symbol = b"penstock.v1.QueueService"
    request = message(b"\x22%c%b" % (len(symbol), symbol))
    yield frame(ends.SETTINGS, b"\0\4\0\0\0\0")
    yield b"".join(one + data(stream, request * 10) for stream, one in again(REFLECT, headers, range(3, 200, 2)))


def unread_refusals(headers: Headers) -> Iterator[bytes]:
    batches = [{"batch_number": number, "topic_id": b"none"} for number in range(1_000)]
    request = message(producer_service_pb2.ProduceRequest(acks=3, batches=batches).SerializeToString())
    yield frame(ends.SETTINGS, b"\0\4\0\0\0\0") + begin(3, PUBLISH.replace("Publish", "Produce"), headers)
    yield data(3, request * 5)


def other_frames(_: Headers) -> Iterator[bytes]:
    yield frame(ends.PRIORITY, bytes(5), 0, 1) * 10_000 + frame(99, bytes(500_000))


FLOODS = (packed, half_sent, resets, idle_calls, long_headers, unread_responses, other_frames)
IN_CI = {"nghttp2": (packed, half_sent, resets, unread_responses), "h2": (half_sent, resets)}
libraries = pytest.mark.parametrize("library", OF_LOOP_CHANNELS, indirect=True)


class Crowd(NamedTuple):
    """Connections to one port. Each sends `login` as soon as it has connected."""

    port: int
    context: ssl.SSLContext
    count: int
    login: bytes = b""


def strangers(node: FloodedNode, count: int = STRANGERS) -> Crowd:
    return Crowd(node.ports.client_port, node.context("h2"), count)


def token_of(node: FloodedNode) -> Headers:
    return {"authorization": f"Bearer {node.token}"}


def users(node: FloodedNode) -> Crowd:
    login = begin(1, CHECK, token_of(node)) + data(1, message(b""), ends_stream=True)
    return strangers(node, CONNECTIONS)._replace(login=login)


async def flood(crowd: Crowd, pieces: list[bytes], is_over: Callable[[], bool]) -> None:
    """Connect all, let all send at once, and stay until `is_over`. Then all leave at once."""
    port, context, count, login = crowd
    at_once, clients = asyncio.Semaphore(16), list[RawClient]()

    async def connect() -> None:
        with contextlib.suppress(OSError):
            async with at_once:
                client = RawClient(*await asyncio.open_connection("127.0.0.1", port, ssl=context))
            client.writer.write(ends.PREFACE + frame(ends.SETTINGS) + frame(ends.SETTINGS, flags=ends.ACK) + login)
            clients.append(client)

    async def send(client: RawClient) -> None:
        with contextlib.suppress(OSError):
            for piece in pieces:
                client.writer.write(piece)
                await client.writer.drain()
            await client.round_trip()

    connecting = asyncio.gather(*(connect() for _ in range(count)))
    while not (await asyncio.wait([connecting], timeout=5))[0]:
        for client in clients:  # on a busy machine, the node would drop the first as silent before the last are there
            if not client.writer.is_closing():
                client.writer.write(frame(ends.PING, bytes(8), ends.ACK))
    await connecting
    sending = {asyncio.create_task(send(client)) for client in clients}
    try:
        async with asyncio.timeout(200):
            while not is_over():
                await asyncio.wait([asyncio.Future()], timeout=0.1)
    finally:
        for client in clients:
            client.writer.transport.abort()
        await asyncio.gather(*sending)


def run(node: FloodedNode, crowd: Crowd, pieces: Iterable[bytes], toll: Toll, work_s: float) -> None:
    """Flood until the node has nothing left to do, or has worked on it for so long."""
    seen = {"began_s": None, "writes": 0, "loop_s": 0.0}

    def is_over() -> bool:
        now_s = node.loop_s()
        if seen["began_s"] is None:
            seen.update(began_s=now_s, writes=toll.writes, loop_s=now_s)
        if toll.writes < seen["writes"] + 20:
            return now_s - seen["began_s"] > work_s and toll.writes > seen["writes"]
        is_calm = now_s - seen["loop_s"] < 0.1
        seen.update(writes=toll.writes, loop_s=now_s)
        return is_calm

    asyncio.run(flood(crowd, list(pieces), is_over))


def case(library: str, worst: Flood) -> object:
    marks = [needs_nghttp2] * (library == "nghttp2") + [pytest.mark.nightly] * (worst not in IN_CI[library])
    return pytest.param(library, worst, marks=marks)


@pytest.mark.parametrize(
    ("library", "worst"), [case(library, worst) for library in IN_CI for worst in FLOODS], indirect=["library"]
)
@pytest.mark.usefixtures("library")
def test_callers_without_a_token(request: pytest.FixtureRequest, worst: Flood) -> None:
    node = request.getfixturevalue("node" if worst in {long_headers, unread_responses} else "shared_node")
    with node.flooded() as toll:
        run(node, strangers(node, CONNECTIONS if worst is half_sent else STRANGERS), worst({}), toll, 2)


async def end_of_a_half_sent_call(node: FloodedNode) -> ends.Frame | None:
    """Send ten bytes of a message without a token, and then only answer pings. None: the connection has ended."""
    client = RawClient(*await asyncio.open_connection("127.0.0.1", node.ports.client_port, ssl=node.context("h2")))
    try:
        client.writer.write(ends.PREFACE + frame(ends.SETTINGS) + frame(ends.SETTINGS, flags=ends.ACK))
        client.writer.write(begin(1, CHECK, {}) + data(1, message(bytes(100))[:15]))
        async with asyncio.timeout(ends.WAIT_S):
            while (found := await client.next(ends.PING, ends.HEADERS)) and found.kind == ends.PING:
                client.writer.write(frame(ends.PING, found.payload, ends.ACK))
    finally:
        client.writer.transport.abort()
    return found


@pytest.mark.parametrize("library", ["h2"], indirect=True)
def test_a_node_without_its_compiled_modules_serves_with_h2_and_ends_a_half_sent_call(shared_node: FloodedNode) -> None:
    assert "gRPC runs on the event loop, with h2" in shared_node.log()
    end = asyncio.run(end_of_a_half_sent_call(shared_node))
    if end is not None:  # on a busy machine, the time for the login may be over first
        assert end.flags & ends.END_STREAM
        assert b"a request has arrived too slowly" in end.payload


@pytest.fixture(scope="module")
def node_of_users(tmp_path_factory: pytest.TempPathFactory, library: str) -> Iterator[FloodedNode]:
    with flooded_node(tmp_path_factory.mktemp("users"), library) as running:
        yield running


@pytest.mark.nightly
@libraries
@pytest.mark.parametrize("worst", [packed, resets, idle_calls, long_headers, other_frames])
def test_callers_with_a_token_whose_floods_peak_early(node_of_users: FloodedNode, worst: Flood) -> None:
    with node_of_users.flooded(USERS_MIB) as toll:
        run(node_of_users, users(node_of_users), worst(token_of(node_of_users)), toll, 2)


@pytest.mark.nightly
@libraries
@pytest.mark.parametrize("worst", [half_sent, unread_responses, many_records, unread_refusals])
def test_callers_with_a_token(node: FloodedNode, worst: Flood) -> None:
    with node.flooded(USERS_MIB) as toll:
        run(node, users(node), worst(token_of(node)), toll, 4)


@pytest.mark.nightly
@libraries
def test_consumers_that_take_nothing(node: FloodedNode) -> None:
    for _ in range(8):
        node.write(bytes(900_000))
    token = token_of(node)
    with node.channel() as channel:
        describe = topic_service_pb2_grpc.TopicServiceStub(channel).DescribeTopic
        topic = describe(topic_service_pb2.DescribeTopicRequest(name=TOPIC), metadata=tuple(token.items())).topic
    requests = [
        {"start": {"isolation": 1}},
        {"assign": {"positions": [{"assignment_id": 1, "topic_id": topic.topic_id}]}},
        {"credit": {"records": 1 << 30, "bytes": 1 << 30}},
    ]
    sent = b"".join(message(consumer_service_pb2.ConsumeRequest(**one).SerializeToString()) for one in requests)
    consume = begin(3, "/penstock.v1.ConsumerService/Consume", token) + data(3, sent)
    with node.flooded(USERS_MIB):  # until the sum is full, and further consumers get the memory of the first ones
        asyncio.run(flood(users(node), [consume], lambda: "a response has not been taken" in node.log()))


@pytest.mark.nightly
@libraries
def test_callers_at_the_port_for_nodes_whose_certificate_is_not_a_nodes(node: FloodedNode) -> None:
    context = node.nodes.issue("other", "elsewhere.example").context(node.nodes.path)
    context.set_alpn_protocols(["h2"])
    forward = {":path": "/penstock.internal.v1.ForwardService/ForwardPublish"}
    with node.flooded() as toll:
        for worst in (packed, half_sent):
            run(node, Crowd(node.ports.peer_port, context, STRANGERS), worst(forward), toll, 2)


@pytest.mark.parametrize(
    "library", [pytest.param("nghttp2", marks=needs_nghttp2), "grpcio", pytest.param("h2", marks=pytest.mark.nightly)]
)
def test_a_request_is_neither_unpacked_before_its_caller_is_known_nor_parsed_if_it_has_too_many_records(
    tmp_path: Path, library: str
) -> None:
    def refusal(path: str, request: bytes, *metadata: tuple[str, str]) -> Reason:
        with pytest.raises(grpc.RpcError) as refused:
            channel.unary_unary(path)(request, metadata=metadata, compression=grpc.Compression.Gzip, timeout=120)
        return from_call(refused.value).reason

    with flooded_node(tmp_path, library) as node, node.channel() as channel:
        token = ("authorization", f"Bearer {node.token}")
        with node.flooded(most_mib=20):
            assert refusal(PUBLISH, empty_records(31 << 20)) is Reason.UNAUTHENTICATED
        with node.flooded(most_mib=300):
            assert refusal(PUBLISH, empty_records(31 << 20), token) is Reason.REQUEST_TOO_LARGE
            assert refusal(CHECK, bytes(5_000)) is Reason.REQUEST_TOO_LARGE
            assert refusal("/penstock.v1.TopicService/ListTopics", bytes(5 << 20), token) is Reason.REQUEST_TOO_LARGE
            assert refusal(CHECK, b"\x7b\x7c" * 2_000) is Reason.REQUEST_TOO_LARGE
            assert refusal(PUBLISH, b"\xff", token) is Reason.INVALID_ARGUMENT
