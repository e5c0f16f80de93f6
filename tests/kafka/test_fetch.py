"""Fetch requests that wait, as no client library lets a test send them."""

import socket
import struct

import pytest
from confluent_kafka.admin import AdminClient

from penstock.node.kafka.records.fetch import MAX_WAIT_MS
from penstock.node.kafka.wire import WriteBuffer
from tests.kafka.clients.python_clients import TIMEOUT_S, Sent, confluent_writes, create
from tests.kafka.listener.generated import both_ways

pytestmark = pytest.mark.long

VERSION = 11


def test_a_request_for_much_gets_what_has_come_meanwhile(kafka):
    """It asks for more than each batch has, and finds them all."""
    create(kafka.bootstrap, "slow")
    leader = AdminClient({"bootstrap.servers": kafka.bootstrap}).list_topics("slow", TIMEOUT_S)
    broker = leader.brokers[leader.topics["slow"].partitions[0].leader]
    with socket.create_connection((broker.host, broker.port), timeout=TIMEOUT_S) as connection:
        connection.sendall(fetch("slow", min_bytes=3_000, max_wait_ms=60_000))
        for number in range(3):
            confluent_writes(kafka.bootstrap, "slow", [Sent(None, b"%d" % number * 1_000, (), 1_700_000_000_000)])
        answer = received(connection)
    for number in range(3):
        assert b"%d" % number * 1_000 in answer


def test_a_request_for_no_partition_does_not_wait(kafka):
    """Java's consumer ends its fetch session with such a request, and `close` waits for the answer."""
    host, _, port = kafka.bootstrap.split(",")[0].rpartition(":")
    with socket.create_connection((host, int(port)), timeout=MAX_WAIT_MS / 2000) as connection:
        connection.sendall(fetch(min_bytes=1, max_wait_ms=MAX_WAIT_MS))
        _size, _correlation_id, _throttle_ms, error, session, topics = struct.unpack(">iiihii", received(connection))
    assert (error, session, topics) == (0, 0, 0)


def fetch(*topics: str, min_bytes: int, max_wait_ms: int) -> bytes:
    """A request for partition 0 of each topic, from its beginning."""
    layouts = both_ways("FetchRequest")
    types = layouts.writers[VERSION].__globals__
    partition = types["FetchPartition"](0, partition_max_bytes=1 << 20)
    wanted = [types["FetchTopic"](topic, partitions=[partition]) for topic in topics]
    message = layouts.message(min_bytes=min_bytes, max_wait_ms=max_wait_ms, topics=wanted)
    out = WriteBuffer()
    layouts.writers[VERSION](out, message)
    content = struct.pack(">hhih", 1, VERSION, 0, -1) + out
    return struct.pack(">i", len(content)) + content


def received(connection: socket.socket) -> bytes:
    """The next response."""
    answer = b""
    while len(answer) < 4 or len(answer) < 4 + int.from_bytes(answer[:4], "big"):
        part = connection.recv(65536)
        assert part, "the node has closed the connection"
        answer += part
    return answer
