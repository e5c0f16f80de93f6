"""Measures what a small batch costs on its way through a leader and two followers, without gRPC.

    python -m benchmarks.data_path [--partitions N] [--rounds R] [--bytes B] [--path DIR] [--calls]

Each partition has one batch of one record in flight, as in the workload `parallel-1000`. Three nodes share one process
(see `wired_nodes`), so there are no sessions that a busy machine could interrupt. Other programs still change the
processor time. They do not change the number of calls of Python functions in the nodes' event loops (--calls).
"""

import argparse
import asyncio
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path
from types import FrameType, SimpleNamespace
from typing import Any

import uvloop

from benchmarks.drive import tune_process
from benchmarks.requests.wired_nodes import TOPIC, WiredNode, image_of, leader_of, locator_of, start, wires
from penstock.cli.bench.machine import interpreter
from penstock.internal.v1 import data_pb2 as twin
from penstock.node.guard.quotas.meter import UNLIMITED
from penstock.node.network.in_flight_limit import InFlightLimit
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.node.services.records.producer_service import ProduceStreamHandler, read_request
from penstock.node.settings.config import NodeLimits
from penstock.protocol.batch import NewRecord, ProducerStamp, build
from penstock.v1 import common_pb2, record_pb2
from penstock.v1 import producer_service_pb2 as pb

WARM_ROUNDS = 3
BATCHES_PER_TICK = 500
"""Real nodes tick by the clock. These tick by batches, or a busy machine would have more ticks for each batch."""


class Load:
    """All batches, made in advance, and how many of them are acknowledged."""

    def __init__(self, nodes: dict[int, WiredNode], partitions: int, rounds: int, size: int) -> None:
        value, now_ms = os.urandom(size), wall_ms()
        self.batches = [
            build([NewRecord(None, value, now_ms)], record_pb2.COMPRESSION_NONE, ProducerStamp(1, 0, number))
            for number in range(rounds)
        ]
        self.payloads = [batch.SerializeToString() for batch in self.batches]
        self.next = [0] * partitions
        self.until = 0
        self.left = 0
        self.done = asyncio.Event()
        self._nodes = nodes
        self._settled = 0

    def settle(self, partition: int) -> bool:
        """Count an acknowledgement. Return whether the partition gets another batch."""
        self.left -= 1
        self._settled += 1
        if self._settled % BATCHES_PER_TICK == 0:
            for node in self._nodes.values():
                node.replicas.tick(monotonic_ms())
        if not self.left:
            self.done.set()
        return self.next[partition] < self.until


class Client:
    """The stream of a producer to one leader."""

    def __init__(self, node: WiredNode, view: Any, load: Load) -> None:
        server: Any  # it stands in for gRPC's context of the stream
        self._wire, server = wires(read_request, pb.ProduceResponse.FromString)
        self._load = load
        self._due: list[int] = []
        self._changed = asyncio.Event()
        locator, limits = locator_of(node.node_id, view, node.replicas), NodeLimits()
        unanswered, meter = InFlightLimit(limits.produce_stream_bytes), UNLIMITED.meter("", "")
        stream = ProduceStreamHandler(server, locator, unanswered, limits, meter)
        self._tasks = [asyncio.create_task(part) for part in (stream.run(), self._write(), self._read())]

    def send(self, partition: int) -> None:
        """Send the partition's next batch, together with those of others."""
        self._due.append(partition)
        self._changed.set()

    async def _write(self) -> None:
        load = self._load
        while await self._changed.wait():
            self._changed.clear()
            due, self._due = self._due, []
            request = twin.ProduceRequest(acks=common_pb2.ACKS_ALL)
            for partition in due:
                payload = load.payloads[load.next[partition]]
                load.next[partition] += 1
                request.batches.add(batch_number=partition, topic_id=TOPIC, partition=partition, batch=payload)
            await self._wire.write(request)

    async def _read(self) -> None:
        while True:
            for result in (await self._wire.read()).results:
                if not result.HasField("appended"):
                    raise RuntimeError(f"partition {result.batch_number}: {result.error.message}")
                if self._load.settle(result.batch_number):
                    self.send(result.batch_number)


async def run(folder: Path, asked: argparse.Namespace) -> None:
    """Start the nodes, measure, and print the result."""
    partitions, image = asked.partitions, image_of(asked.partitions)
    nodes = await start(folder, image, in_loop=asked.calls)
    load = Load(nodes, partitions, WARM_ROUNDS + asked.rounds, asked.bytes)
    clients = {node_id: Client(node, SimpleNamespace(image=image), load) for node_id, node in nodes.items()}

    async def send(rounds: int) -> None:
        load.until, load.left = load.until + rounds, rounds * partitions
        load.done.clear()
        for partition in range(partitions):
            clients[leader_of(partition)].send(partition)
        await load.done.wait()

    calls = 0

    def count_call(frame: FrameType, event: str, _: object) -> None:
        nonlocal calls
        calls += event == "call" and not frame.f_globals.get("__name__", "").startswith(("benchmarks.", "__main__"))

    await send(WARM_ROUNDS)
    commits, process_s, loop_s = _commits(nodes), time.process_time(), time.thread_time()
    sys.setprofile(count_call if asked.calls else None)
    await send(asked.rounds)
    sys.setprofile(None)
    count, loop_s, process_s = asked.rounds * partitions, time.thread_time() - loop_s, time.process_time() - process_s
    in_a_commit = 3 * count / (_commits(nodes) - commits)
    times = f"{loop_s / count * 1e6:.0f} us in the event loop, {(process_s - loop_s) / count * 1e6:.0f} in the writers"
    cost = f"{calls / count:.0f} calls" if asked.calls else times
    sys.stdout.write(f"a batch: {cost}; {in_a_commit:.0f} batches in a commit\n")


def _commits(nodes: dict[int, WiredNode]) -> int:
    return sum(node.commits for node in nodes.values())


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--partitions", type=int, default=1_000)
    parser.add_argument("--rounds", type=int, default=10, help="measured batches of each partition")
    parser.add_argument("--bytes", type=int, default=100, help="size of a record")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    parser.add_argument("--calls", action="store_true", help="count calls of Python functions instead of time")
    asked = parser.parse_args()
    sys.stdout.write(f"{interpreter()}\n")
    tune_process()
    folder = Path(tempfile.mkdtemp(prefix="penstock-bench-", dir=asked.path))
    try:
        uvloop.run(run(folder, asked))
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    sys.stdout.flush()
    os._exit(0)  # the writers' threads and the streams have nothing to finish


if __name__ == "__main__":
    main()
