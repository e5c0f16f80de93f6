"""Floods at the port for Kafka's clients: of callers without a token, and of a user."""

import asyncio
import contextlib
import socket
import struct
import sys
from collections.abc import Sequence
from typing import Any

import pytest
import uvloop
from confluent_kafka import Consumer, Producer, TopicPartition

from penstock.node.kafka.server.versions import APIS
from penstock.node.kafka.wire import WriteBuffer
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.compression import COMPRESSIONS
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.payload import to_kafka
from tests.floods.flooded import CONNECTIONS, STRANGERS, TOPIC, FloodedNode
from tests.kafka.listener.generated import both_ways

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="the node's memory is read from /proc"),
]

USERS_MIB = 700
"""What docs/operations/sizing.md states for 500 connections with TLS."""
FLOOD_S = 3.0
"""A flood goes on for so long after its last connection has begun, unless the node has ended them all."""
KEYS = {api.name: api.key for api in APIS.values()}


def request(name: str, version: int, padding: int = 0, **fields: Any) -> bytes:
    layouts, out = both_ways(f"{name}Request"), WriteBuffer()
    out += struct.pack(">hhih", KEYS[name], version, 7, -1) + bytes(version >= layouts.flexible)
    layouts.writers[version](out, layouts.message(**fields))
    body = b"".join(out.buffers()) + bytes(padding)
    return struct.pack(">i", len(body)) + body


def login(mechanism: str, message: bytes) -> bytes:
    return request("SaslHandshake", 1, mechanism=mechanism) + request("SaslAuthenticate", 1, auth_bytes=message)


def produce(topic: str, batches: Sequence[bytes], padding: int = 0) -> bytes:
    data = [(topic, bytes(16), [(0, [batch]) for batch in batches])]
    return request("Produce", 9, padding, acks=1, timeout_ms=30_000, topic_data=data)


def packed(count: int) -> bytes:
    """Return a small batch of records that have 1,000 bytes each."""
    batch = build([NewRecord(b"k", bytes(1000), -1)] * count, compression=COMPRESSIONS["zstd"])
    payload = to_kafka(batch.SerializeToString(), count - 1).run()
    return kafka_prefix(0, 0, len(payload)) + payload


def fetch(partitions: Sequence[int], padding: int = 0, **fields: int) -> bytes:
    topics = [(TOPIC, bytes(16), [(index, -1, 0, -1, -1, 8 << 20, bytes(16), -1) for index in partitions])]
    return request("Fetch", 11, padding, topics=topics, max_bytes=8 << 20, **fields)


class Flood:
    """Connections that each send one of the scripts, and take no response after the login."""

    def __init__(self, node: FloodedNode, scripts: Sequence[bytes], *, logs_in: bool = False) -> None:
        self._node, self._scripts, self._context = node, scripts, node.context()
        self._login = login("PLAIN", f"\0root\0{node.token}".encode()) if logs_in else b""
        self._count = CONNECTIONS if logs_in else STRANGERS
        self._beginning = asyncio.Semaphore(32)
        self._transports: list[asyncio.WriteTransport] = []

    async def run(self, rounds: int = 1, piece: int = 256 << 10) -> None:
        """Each round has new connections. Real clients log in and work while those of the last one are there."""
        sending = []
        try:
            for _ in range(rounds):
                writers = await asyncio.gather(*(self._connect() for _ in range(self._count)))
                for number, writer in enumerate(filter(None, writers)):
                    script = memoryview(self._scripts[number % len(self._scripts)])
                    sending.append(asyncio.create_task(self._send(writer, script, piece)))
            await asyncio.gather(asyncio.to_thread(write_and_read, self._node), asyncio.wait(sending, timeout=FLOOD_S))
        finally:
            for task in sending:
                task.cancel()
            for transport in self._transports:
                transport.abort()
            await asyncio.gather(*sending, return_exceptions=True)

    async def _connect(self) -> asyncio.StreamWriter | None:
        async with self._beginning:
            try:
                port = self._node.ports.kafka_port
                reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=self._context, limit=1024)
                self._transports.append(writer.transport)
                writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 256 << 10)
                writer.write(self._login)
                for _ in range(2 if self._login else 0):
                    await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
            except OSError, EOFError, RuntimeError:  # the node may end a connection at any time
                return None
            return writer

    async def _send(self, writer: asyncio.StreamWriter, script: memoryview, piece: int) -> None:
        with contextlib.suppress(OSError, RuntimeError):
            for at in range(0, len(script), piece):
                writer.write(script[at : at + piece])
                await writer.drain()
                await asyncio.sleep(0)
            await writer.wait_closed()


def write_and_read(node: FloodedNode) -> None:
    """Let librdkafka log in, write a record, and read it."""
    settings = {
        "bootstrap.servers": f"127.0.0.1:{node.ports.kafka_port}",
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(node.clients.path),
        "sasl.mechanism": "PLAIN",
        "sasl.username": "root",
        "sasl.password": node.token,
    }
    producer, results = Producer(settings | {"message.timeout.ms": 120_000}), []
    producer.produce(TOPIC, b"real", on_delivery=lambda error, record: results.append((error, record.offset())))
    while producer.flush(1):
        assert node.mib()  # it is still there
    assert results[0][0] is None
    with contextlib.closing(Consumer(settings | {"group.id": "real", "enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition(TOPIC, 0, results[0][1])])
        assert consumer.poll(120).value() == b"real"


def test_strangers_with_large_half_sent_and_pipelined_requests(shared_node: FloodedNode) -> None:
    scripts = (
        *[produce(TOPIC, [bytes(500_000)])[:-1]] * 4,
        produce(TOPIC, [b""] * 80_000),
        request("ApiVersions", 0) * 40_000,
        login("OAUTHBEARER", bytes(500_000))[:-1],
        login("PLAIN", b"\0root\0wrong") + request("ApiVersions", 0, 400_000) * 4,
    )
    with shared_node.flooded():
        uvloop.run(Flood(shared_node, scripts).run(rounds=2))


def test_strangers_that_trickle_and_fail_within_the_limits(shared_node: FloodedNode) -> None:
    scripts = (
        login("OAUTHBEARER", bytes(40_000))[:-1],
        login("SCRAM-SHA-512", b"n,,n=root,r=" + b"r" * 16_000) * 5,
        login("PLAIN", b"\0root\0wrong") * 9,
        request("ApiVersions", 0) * 19,
    )
    with shared_node.flooded():
        uvloop.run(Flood(shared_node, scripts).run(piece=500))


@pytest.mark.nightly
def test_a_user_with_requests_that_are_half_sent_or_wait(node: FloodedNode) -> None:
    waiting = fetch([0], (4 << 20) - 200, max_wait_ms=60_000, min_bytes=1 << 30)
    scripts = (*[waiting] * 8, request("ApiVersions", 0) * 40_000, produce(TOPIC, [bytes(1 << 20)])[:-1])
    with node.flooded(USERS_MIB):
        uvloop.run(Flood(node, scripts, logs_in=True).run())


@pytest.mark.nightly
def test_a_user_that_takes_no_responses(node: FloodedNode) -> None:
    for _ in range(16):
        node.write(bytes(500_000))
    with node.flooded(USERS_MIB):
        uvloop.run(Flood(node, [fetch([0]) * 3], logs_in=True).run())


@pytest.mark.nightly
def test_a_user_with_requests_that_are_small_and_cost_much(node: FloodedNode) -> None:
    compacted = ("keys", 1, 1, [], [("cleanup.policy", "compact")])
    creation = request("CreateTopics", 4, topics=[compacted], timeout_ms=30_000)
    scripts = (
        produce(TOPIC, [b""] * 1_000_000),
        produce(TOPIC, [b""] * 30_000),
        produce("\1" * 30_000, [b""] * 30_000),
        creation + produce("keys", [packed(30_000)] * 10),
        request("Metadata", 1, topics=[(bytes(16), TOPIC)] * 30_000),
        request("DescribeConfigs", 1, resources=[(2, TOPIC, None)] * 30_000),
        fetch(range(10_000), session_epoch=0),
    )
    with node.flooded(USERS_MIB):
        uvloop.run(Flood(node, scripts, logs_in=True).run())
