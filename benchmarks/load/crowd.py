"""Compares the throughput of many producers with that of four, by turns on one cluster.

    python -m benchmarks.crowd [--producers 200] [--processes 11] [--buffer-mib 1] [--seconds 2] [--turns 8]

Three nodes, and records of 1 KiB. Each turn has three rounds in a changing order: the many producers, four producers in
a process each, and these four once more as a control. In a round the producers send at full speed for some seconds, and
then wait for all results. A round counts from its first record to its last result, so it has all the work for its
records. A part of it would not: while buffers fill, the clients work for records that are acknowledged later.

Each producer has its own connections, and keeps them for all turns. A first turn warms up, and does not count.
"""

import argparse
import asyncio
import multiprocessing
import os
import signal
import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

from benchmarks.common.cluster import new_cluster
from benchmarks.common.procfs import page_faults, usage
from penstock.cli.bench.machine import interpreter, patient_gc
from penstock.client import Admin, BatchDelivery, BufferFullError, Producer

TOPIC, PARTITIONS, RETENTION_BYTES = "crowd", 12, 128 << 20
RECORD_BYTES = 1024
BLOCK_RECORDS = 128
"""A producer sends this many records before the event loop runs others."""
FEW, FEW_BUFFER_BYTES = 4, 16 << 20
ANSWER_S = 300
"""How long a process may take for its start, or for a round."""

# ---- a process of producers


class _Acknowledged:
    """What the producers of a process have written in a round."""

    def __init__(self) -> None:
        self.records = self.batches = 0
        self.error: Exception | None = None

    def add(self, batch: BatchDelivery) -> None:
        self.records += batch.record_count
        self.batches += 1
        self.error = self.error or batch.error

    def take(self) -> tuple[int, int]:
        """Return the records and batches, and begin anew. Raises the error of a batch."""
        if self.error is not None:
            raise self.error
        counts, self.records, self.batches = (self.records, self.batches), 0, 0
        return counts


async def _send(producer: Producer, values: Sequence[bytes], until_s: float) -> None:
    while time.monotonic() < until_s:
        with suppress(BufferFullError):
            for value in values:
                producer.send_nowait(TOPIC, value)
        await producer.wait_for_room()
    await producer.flush()


async def _connect(producer: Producer) -> None:
    await asyncio.gather(*[await producer.send(TOPIC, b"", partition=index) for index in range(PARTITIONS)])


async def _serve(servers: str, count: int, buffer_bytes: int, pipe: Connection) -> None:
    """Report the counts of each round, and wait for the seconds of the next. The first one only connects."""
    written, values = _Acknowledged(), [os.urandom(RECORD_BYTES) for _ in range(BLOCK_RECORDS)]
    async with AsyncExitStack() as stack:
        producers = [Producer(servers, buffer_bytes=buffer_bytes, on_batch=written.add) for _ in range(count)]
        await asyncio.gather(*map(stack.enter_async_context, producers))
        await asyncio.gather(*map(_connect, producers))
        while True:
            pipe.send(written.take())
            until_s = await asyncio.to_thread(pipe.recv) + time.monotonic()
            await asyncio.gather(*(_send(producer, values, until_s) for producer in producers))


def _work(servers: str, count: int, buffer_bytes: int, pipe: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent ends this process
    with patient_gc(), suppress(EOFError):
        asyncio.run(_serve(servers, count, buffer_bytes, pipe))


# ---- rounds


class Round(NamedTuple):
    """The statistics of a round. All but the first two are for one MB."""

    mb_s: float
    batch_kb: float
    nodes_ms: float
    clients_ms: float
    nodes_faults: float
    clients_faults: float


TITLES = ("MB/s", "KB in a batch", "nodes, ms/MB", "clients, ms/MB", "nodes, faults/MB", "clients, faults/MB")


class Producers:
    """Processes of producers that wait for their next round."""

    def __init__(self, pipes: dict[int, Connection], nodes: Sequence[int]) -> None:
        """`pipes` has the pipe to each process by its id, and `nodes` the ids of the nodes' processes."""
        self._pipes, self._nodes = pipes, nodes
        self._counts()

    def round(self, seconds: float) -> Round:
        """Let them send for so long, and wait for their results."""
        began, before = time.monotonic(), self._costs()
        for pipe in self._pipes.values():
            pipe.send(seconds)
        records, batches = self._counts()
        mb, took = records * RECORD_BYTES / 1e6, time.monotonic() - began
        costs = ((after - first) / mb for first, after in zip(before, self._costs(), strict=True))
        return Round(mb / took, 1000 * mb / batches, *costs)

    def _counts(self) -> tuple[int, int]:
        """Wait for the report of each process. Raises EOFError if one has failed."""
        if not all(pipe.poll(ANSWER_S) for pipe in self._pipes.values()):
            raise TimeoutError("a process of producers does not answer")
        counts = [pipe.recv() for pipe in self._pipes.values()]
        return sum(records for records, _ in counts), sum(batches for _, batches in counts)

    def _costs(self) -> list[float]:
        sides = self._nodes, list(self._pipes)
        times = [1000 * sum(usage(pid).cpu_s for pid in pids) for pids in sides]
        return [*times, *(sum(map(page_faults, pids)) for pids in sides)]


@contextmanager
def started(servers: str, producers: int, processes: int, buffer_bytes: int) -> Iterator[dict[int, Connection]]:
    """Divide the producers among new processes. Yield the pipe to each by its id, and kill them at the end."""
    context, pipes = multiprocessing.get_context("spawn"), {}
    with ExitStack() as stack:
        for index in range(processes):
            ours, theirs = context.Pipe()
            count = len(range(index, producers, processes))
            process = context.Process(target=_work, args=(servers, count, buffer_bytes, theirs))
            with theirs:
                process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            pipes[process.pid or 0] = stack.enter_context(ours)
        yield pipes


def by_turns(groups: dict[str, Producers], seconds: float, turns: int) -> dict[str, list[Round]]:
    """Return the rounds of each group, and print each as it ends."""
    for group in dict.fromkeys(groups.values()):
        group.round(seconds)
    rounds: dict[str, list[Round]] = {name: [] for name in groups}
    names = list(groups)
    _print_row("", TITLES)
    for turn in range(turns):
        for name in names:
            rounds[name].append(stats := groups[name].round(seconds))
            _print_row(f"{turn + 1}: {name}", [f"{statistic:.1f}" for statistic in stats])
        names.append(names.pop(0))
    return rounds


def report(rounds: dict[str, list[Round]]) -> None:
    """Print the medians, and the ratios to the first group within each turn."""
    for name, own in rounds.items():
        _print_row(f"median: {name}", [f"{statistics.median(column):.1f}" for column in zip(*own, strict=True)])
    (first, bases), *others = rounds.items()
    for name, own in others:
        pairs = list(zip(own, bases, strict=True))
        speed = _spread([one.mb_s / base.mb_s for one, base in pairs])
        cost = _spread([one.nodes_ms / base.nodes_ms for one, base in pairs])
        print(f"{name} over {first}: MB/s {speed}; the nodes' CPU for a MB {cost}")


def _spread(ratios: list[float]) -> str:
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def _print_row(name: str, cells: Sequence[str]) -> None:
    columns = (cell.rjust(len(title) + 2) for cell, title in zip(cells, TITLES, strict=True))
    print(name.ljust(24), *columns, flush=True)


async def _create_topic(servers: str) -> None:
    async with Admin(servers) as admin:
        await admin.create_topic(TOPIC, PARTITIONS, config={"retention_bytes": RETENTION_BYTES})


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--producers", type=int, default=200)
    parser.add_argument("--processes", type=int, default=11)
    parser.add_argument("--buffer-mib", type=int, default=1, help="the buffer of each of the many producers")
    parser.add_argument("--seconds", type=float, default=2, help="how long the producers send in a round")
    parser.add_argument("--turns", type=int, default=8)
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to use")
    asked = parser.parse_args()
    print(interpreter(), flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    with new_cluster(3, asked.path) as cluster:
        asyncio.run(_create_topic(cluster.bootstrap))
        nodes = [process.pid for process in map(cluster.process, cluster.node_ids) if process is not None]
        with (
            started(cluster.bootstrap, FEW, FEW, FEW_BUFFER_BYTES) as few_pipes,
            started(cluster.bootstrap, asked.producers, asked.processes, asked.buffer_mib << 20) as many_pipes,
        ):
            few, many = Producers(few_pipes, nodes), Producers(many_pipes, nodes)
            groups = {"four": few, f"{asked.producers} producers": many, "control": few}
            report(by_turns(groups, asked.seconds, asked.turns))


if __name__ == "__main__":
    main()
