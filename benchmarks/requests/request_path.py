"""Measures what a single record costs a node between its transport and its partition, there and back.

    python -m benchmarks.request_path [--senders N] [--rounds R] [--calls]

As in the workload `senders-128`, each sender has one record in flight: by Publish, spread over three nodes that pass
calls on to each other, or by a connection to Kafka's port. Sockets, gRPC and partitions are stand-ins that do next to
nothing. Other programs change the processor time, but not the number of calls of Python functions (--calls).
"""

import argparse
import asyncio
import math
import struct
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import fields, replace
from types import FrameType, SimpleNamespace
from typing import Any
from unittest import mock

import grpc
import uvloop

from benchmarks.drive import tune_process
from benchmarks.requests.wired_nodes import NODES, TOPIC, image_of, locator_of
from penstock.cli.bench.machine import interpreter
from penstock.node.cluster.forwarding import Forwarder
from penstock.node.cluster.multiplexer import MultiplexService
from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.kafka.api import HandlerDependencies, HandlerState
from penstock.node.kafka.records import produce
from penstock.node.kafka.server.connection import KafkaConnection
from penstock.node.kafka.server.listener_state import KafkaListenerState
from penstock.node.kafka.wire import WriteBuffer, put_cdata, put_string
from penstock.node.network.in_flight_limit import InFlightLimit
from penstock.node.partitions import AppendRequest, AppendResult, Done
from penstock.node.process.clock import wall_ms
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_delivery import FORWARD_METHOD
from penstock.node.services.records.publish_fast_path import PublishFastPath
from penstock.node.services.records.publish_forwarded import ForwardedBatchHandler
from penstock.node.settings.config import NodeLimits
from penstock.protocol.batch import NewRecord, ProducerStamp, build
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.payload import to_kafka
from penstock.raft.metadata.command import SUPPORTED_LEVEL
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import common_pb2
from penstock.v1 import producer_service_pb2 as pb

PARTITIONS = 6
VALUE = bytes(100)
WARM_ROUNDS = 3
COMMIT_TURNS = 8
"""A partition acknowledges a batch after this many turns of the event loop."""

type Send = Callable[[], Awaitable[object]]
"""Sends a record, and waits for its acknowledgement."""


class Logs:
    """Stands for all partitions, which all nodes lead."""

    is_leader = True
    waiting_appends = 0

    def __init__(self) -> None:
        self.records = 0
        self._waiting: list[Done] = []
        self._loop = asyncio.get_running_loop()
        image = image_of(PARTITIONS)
        nodes = {node_id: replace(node, supported_level=SUPPORTED_LEVEL) for node_id, node in image.nodes.items()}
        self.view = MetadataCache(replace(image, nodes=nodes, feature_level=SUPPORTED_LEVEL))

    def locator(self, node_id: int) -> PartitionLocator:
        """Return a locator that finds these partitions in a node."""
        replicas: Any = SimpleNamespace(find=lambda _: self)
        return locator_of(node_id, self.view, replicas)

    def append_batch(self, request: AppendRequest, done: Done) -> None:
        """Count the records, and acknowledge them with the next commit."""
        self.records += request.header.record_count
        if not self._waiting:
            self._loop.call_soon(self._commit, COMMIT_TURNS)
        self._waiting.append(done)

    def _commit(self, turns: int) -> None:
        if turns:
            self._loop.call_soon(self._commit, turns - 1)
            return
        waiting, self._waiting = self._waiting, []
        result = AppendResult(self.records, 0, 0, 0, common_pb2.DURABILITY_UNSPECIFIED, duplicate=False)
        for done in waiting:
            done(result)


class StreamEnd:
    """One end of a gRPC stream: the client's call, or the server's context."""

    def __init__(self, incoming: asyncio.Queue[Any], outgoing: asyncio.Queue[Any]) -> None:
        self._incoming, self._outgoing = incoming, outgoing

    def read(self) -> Awaitable[Any]:
        """Return the next message of the other end."""
        return self._incoming.get()

    async def write(self, message: Any) -> None:
        """Serialize a message, and let the other end read it."""
        self._outgoing.put_nowait(message.FromString(message.SerializeToString()))

    def cancel(self) -> None:
        """Do nothing: the stream ends with the event loop."""

    def add_done_callback(self, _: object) -> None:
        """Do nothing: the stream has no status."""


class Channel:
    """A stand-in for the channel to a node, on which other nodes pass calls on."""

    def __init__(self, batches: ForwardedBatchHandler) -> None:
        self._service = MultiplexService({}, {FORWARD_METHOD: batches.start_forwarded})
        self._handlers: list[asyncio.Task[None]] = []

    def get_state(self) -> grpc.ChannelConnectivity:
        """Report that the channel is connected."""
        return grpc.ChannelConnectivity.READY

    def stream_stream(self, *_: object, **__: object) -> Callable[[], StreamEnd]:
        """Return the only method that is called."""
        return self._open

    def _open(self) -> StreamEnd:
        requests, responses = asyncio.Queue[Any](), asyncio.Queue[Any]()
        self._handlers.append(asyncio.create_task(self._service.Multiplex(None, StreamEnd(requests, responses))))
        return StreamEnd(responses, requests)


class Caller:
    """A client's connection to a node, on which it makes the same call again and again. It stands for each call too."""

    deadline_s = math.inf

    def __init__(self, fast_path: PublishFastPath, turn: list[Any], request: pb.PublishRequest) -> None:
        """`turn` has the calls that have arrived at the node in this turn of the event loop."""
        self.message, self._turn = request.SerializeToString(), turn
        self.authorization: Any = None
        self.on_leave: Callable[[], None] | None = None
        self._loop = asyncio.get_running_loop()
        self._answer: asyncio.Future[bytes]
        fast_path.authorize_further(request, self)

    def trailing_metadata(self) -> tuple[()]:
        """Return no trailers: no quota has delayed the call."""
        return ()

    def cache_authorization(self, authorization: Any) -> None:
        """Keep the authorization, for as long as the benchmark takes."""
        self.authorization, authorization.until_s = authorization, math.inf

    def send(self) -> asyncio.Future[bytes]:
        """Return the future of the response."""
        self._answer = self._loop.create_future()
        if not self._turn:
            self._loop.call_soon(self._pass_on)
        self._turn.append(self)
        return self._answer

    def _pass_on(self) -> None:
        calls = self._turn.copy()
        self._turn.clear()
        self.authorization.take(calls)

    def respond(self, message: bytes) -> None:
        """Receive the node's response."""
        self._answer.set_result(message)

    def serve_alone(self, *why: object) -> None:
        """Fail: the benchmark would measure something else."""
        self._answer.set_exception(RuntimeError(f"a call was not served in its list {why}"))

    refuse = serve_alone


def by_publish(logs: Logs, senders: int) -> list[Send]:
    """Return senders that call Publish, spread evenly over the nodes."""
    channels: dict[int, Any] = {}
    forwarder, limits = Forwarder(channels.get, lambda _: None, lambda: False), NodeLimits()
    nodes: list[tuple[PublishFastPath, list[Any]]] = []
    for node_id in NODES:
        locator = logs.locator(node_id)
        publisher = PublishHandler(node_id, locator, forwarder, limits)
        channels[node_id] = Channel(ForwardedBatchHandler(locator, publisher, limits))
        nodes.append((PublishFastPath(publisher, locator, QuotaManager(dict), None, limits.request_objects), []))
    request = pb.PublishRequest(topic=logs.view.image.topics[TOPIC].name, records=[pb.PublishRecord(value=VALUE)])
    return [Caller(*nodes[number % len(nodes)], request).send for number in range(senders)]


class Socket(asyncio.Transport):
    """A client's connection to Kafka's port, on which it sends the same request again and again."""

    def __init__(self, shared: KafkaListenerState[KafkaConnection], request: bytes) -> None:
        super().__init__()
        self._request = request
        self._loop = asyncio.get_running_loop()
        self._answer: asyncio.Future[bytes]
        self._connection = KafkaConnection(shared)
        self._connection.connection_made(self)

    def send(self) -> asyncio.Future[bytes]:
        """Return the future of the response."""
        self._answer = self._loop.create_future()
        self._connection.get_buffer(-1)[: len(self._request)] = self._request
        self._connection.buffer_updated(len(self._request))
        return self._answer

    def writelines(self, list_of_data: Any) -> None:
        """Receive the node's response."""
        self._answer.set_result(b"".join(list_of_data))

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing: there is no buffer."""


def produce_request(batch: bytes) -> bytes:
    """Return a Produce of version 13, with acks -1 and this batch for the topic's first partition."""
    out = WriteBuffer()
    out += struct.pack(">hhi", 0, 13, 1)
    put_string(out, "benchmark")
    out += struct.pack(">BBhiB16sBi", 0, 0, -1, 30_000, 2, TOPIC, 2, 0)
    put_cdata(out, batch)
    out += bytes(3)  # no tagged fields
    return struct.pack(">i", len(out)) + out


def by_kafka(logs: Logs, senders: int) -> list[Send]:
    """Return idempotent producers, each with its own connection to one node."""
    limits, view = NodeLimits(), logs.view
    used = {
        "config": SimpleNamespace(limits=limits),
        "view": view,
        "locator": logs.locator(NODES[0]),
        "access": SimpleNamespace(audit=NoAuditLog(), authorizer=SimpleNamespace(enforces=False)),
        "quotas": QuotaManager(lambda: view.image.quotas),
        "in_flight": InFlightLimit(limits.produce_node_bytes),
    }
    parts: dict[str, Any] = {field.name: used.get(field.name) for field in fields(HandlerDependencies)}
    parts["state"] = HandlerState()
    services = HandlerDependencies(**parts)
    shared = KafkaListenerState[KafkaConnection](services, lambda *_: None)
    batch = build([NewRecord(None, VALUE, wall_ms())], stamp=ProducerStamp(1, 0, 0))
    payload = to_kafka(batch.SerializeToString(), 0).run()
    request = produce_request(kafka_prefix(0, 0, len(payload)) + payload)
    return [Socket(shared, request).send for _ in range(senders)]


WAYS = {"Publish": by_publish, "Kafka's protocol": by_kafka}


async def cost(way: Callable[[Logs, int], list[Send]], senders: int, rounds: int, *, counts: bool) -> float:
    """Return the processor time for a record in µs, or else the calls of Python functions outside the stand-ins."""
    logs, calls = Logs(), 0
    sends = way(logs, senders)

    def count(frame: FrameType, event: str, _: object) -> None:
        nonlocal calls
        calls += event == "call" and frame.f_globals is not globals()

    # Kafka's port hands its checks to threads when they take long. For a count its clock stands still, at `float()`.
    with mock.patch.object(produce, "perf_counter", float if counts else time.perf_counter):
        await asyncio.gather(*(_repeat(send, WARM_ROUNDS) for send in sends))
        began_s, former = time.thread_time(), sys.getprofile()
        sys.setprofile(count if counts else former)
        try:
            await asyncio.gather(*(_repeat(send, rounds) for send in sends))
        finally:
            sys.setprofile(former)
    if logs.records != senders * (WARM_ROUNDS + rounds):
        raise RuntimeError(f"only {logs.records} records were appended")
    return (calls if counts else 1e6 * (time.thread_time() - began_s)) / (senders * rounds)


async def _repeat(send: Send, rounds: int) -> None:
    for _ in range(rounds):
        await send()


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--senders", type=int, default=128)
    parser.add_argument("--rounds", type=int, default=100, help="measured records of each sender")
    parser.add_argument("--calls", action="store_true", help="count calls of Python functions instead of time")
    asked = parser.parse_args()
    print(interpreter(), flush=True)
    tune_process()
    for name, way in WAYS.items():
        found = uvloop.run(cost(way, asked.senders, asked.rounds, counts=asked.calls))
        print(f"a record by {name}: {found:.1f} {'calls' if asked.calls else 'us'}")


if __name__ == "__main__":
    main()
