"""Measures a store that is large, old and not cached, on Penstock or on Kafka, through Kafka's protocol.

    python -m benchmarks.aging deleting [--gigabytes 4]      two topics are written side by side; one is deleted
    python -m benchmarks.aging catch-up [--gigabytes 4]      a second node copies one old partition of 100
    python -m benchmarks.aging small [--gigabytes 0.1]       what small batches take, and what is written for them
    python -m benchmarks.aging turnover [--gigabytes 15]     mixed batches replace what retention keeps, three times

Each record is a batch of its own, from an idempotent producer. Bytes read and written are those of the node's process
at the disk (/proc/PID/io). Both systems sync every append; a run on Kafka prints the settings that are not its
defaults. Segments have at least 1 MiB, so below about 1 GB retention returns less than it has deleted. On Penstock,
`small` needs its default size: less stays in the journal. The data is kept below --folder, a disk, and removed at the
end.
"""

import argparse
import random
import signal
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from pathlib import Path
from typing import NamedTuple

from benchmarks.common.procfs import disk_io, usage
from benchmarks.storage.aging_client import KIB, MIB, Batch, Client
from benchmarks.storage.aging_nodes import KafkaNode, Node, PenstockNode, new_node
from penstock.cli.bench.machine import interpreter

GIGABYTE = 10**9
OLD_BATCH_BYTES = 16 * KIB
LARGE_BATCH_BYTES = 256 * KIB
LARGE_TURNS, LARGE_BATCHES = 8, 100
"""The nodes that are compared take so many turns, each with so many large batches."""
WARM_UP_BYTES = 80 * MIB
"""The warm-up writes more than Penstock's journal holds, so that the journal has its full length afterwards."""
RETURNED = 0.9
"""Space counts as returned when this share of what was deleted has left the disk."""
MIXED = (KIB,) * 8 + (4 * KIB,) * 4 + (16 * KIB,) * 4 + (64 * KIB,) * 2 + (256 * KIB, 900 * KIB)
PROBE: Batch = ("probe", 0, 100)
PROBE_INTERVAL_S = 0.01
P99_SAMPLES = 1000
"""A p99 of fewer samples is marked as unreliable."""


def _say(line: str) -> None:
    print(line, flush=True)


def _p99(values: list[float]) -> float:
    return sorted(values)[int(0.99 * len(values))]


def _latencies(times: list[float]) -> str:
    count = f"{len(times)} samples" + (", too few for a p99" if len(times) < P99_SAMPLES else "")
    return f"p50 {statistics.median(times):.2f} ms, p99 {_p99(times):.2f}, max {max(times):.0f} ({count})"


def _with_progress(name: str, batches: Iterable[Batch], size: int) -> Iterator[Batch]:
    """Yield the batches, which have `size` bytes in total, and print the progress every ten seconds."""
    began = said = time.monotonic()
    done = 0
    for batch in batches:
        yield batch
        done += batch[2]
        if (now := time.monotonic()) - said >= 10:
            said, speed = now, done / (now - began)
            _say(f"    {name}: {done / size:.0%}, {speed / 1e6:.0f} MB/s, {(size - done) / speed:.0f} s left")


def _fill(client: Client, topics: list[str], partitions: int, size: int) -> int:
    """Write `size` bytes to each topic, to all partitions in turn. Return the number of batches in a partition."""
    each = max(1, size // partitions // OLD_BATCH_BYTES)
    batches = [(topic, partition, OLD_BATCH_BYTES) for partition in range(partitions) for topic in topics]
    total, began = each * len(batches) * OLD_BATCH_BYTES, time.monotonic()
    client.write(_with_progress("writing", islice(cycle(batches), each * len(batches)), total))
    _say(f"wrote {total / GIGABYTE:.2f} GB in batches of 16 KiB: {total / 1e6 / (time.monotonic() - began):.0f} MB/s")
    return each


def _read_by(node: Node, action: Callable[[], None]) -> int:
    """Return the bytes that the node reads from its disk during an action."""
    before = disk_io(node.pid).read
    action()
    return disk_io(node.pid).read - before


# ---- deleting


def deleting(node: Node, size: int) -> None:
    """Write two topics of this size, then read, delete and shorten them, each time without the cache."""
    partitions = 50
    node.create(partition_bytes=size // partitions)
    client = Client(node.bootstrap)
    for topic, count in (("kept", partitions), ("deleted", partitions), ("probe", 1)):
        client.create(topic, count)
    each = _fill(client, ["kept", "deleted"], partitions, size)
    size = each * partitions * OLD_BATCH_BYTES
    node.start_uncached()
    read = _read_by(node, lambda: Client(node.bootstrap).read("kept", 7, each))
    _say(f"one old partition of 100, bytes read for each: {read / each / OLD_BATCH_BYTES:.2f}")
    with new_node(type(node), node.folder.parent) as fresh:
        fresh.create(partition_bytes=size // partitions)
        client = _remove("deleting a topic", node, size, lambda client: client.delete("deleted"))
        _say(compared(*_large_by_turns(client, Client(fresh.bootstrap))))
    _remove("retention of a fifth", node, size * 4 // 5, lambda client: client.retain("kept", size // 5 // partitions))


def _restarted(node: Node) -> tuple[Client, list[float]]:
    """Restart the node with a cold page cache and warm it up. Return a client and the latencies of small batches."""
    node.start_uncached()
    client = Client(node.bootstrap)
    _probe_for(3, client)
    return client, _probe_for(3, client)


def _large_by_turns(*clients: Client) -> list[list[float]]:
    """Return for each client the median ms of a large batch in each turn, after a warm-up.

    The nodes take turns, because the speed of a disk can change more within a minute than their age changes it.
    """
    for client in clients:
        client.create("large", 1)
        _large_ms(client, WARM_UP_BYTES // LARGE_BATCH_BYTES)
    turns = [[_large_ms(client, LARGE_BATCHES) for client in clients] for _ in range(LARGE_TURNS)]
    return [list(times) for times in zip(*turns, strict=True)]


def _large_ms(client: Client, count: int) -> float:
    return statistics.median(client.timed(("large", 0, LARGE_BATCH_BYTES)) for _ in range(count))


def compared(aged_ms: list[float], fresh_ms: list[float]) -> str:
    """Say how the times of two nodes compare within each turn."""
    ratios = [aged / fresh for aged, fresh in zip(aged_ms, fresh_ms, strict=True)]
    times = f"{statistics.median(aged_ms):.2f} ms afterwards, {statistics.median(fresh_ms):.2f} on a fresh node"
    return f"a batch of 256 KiB, p50: {times}: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def _probe_for(seconds: float, client: Client) -> list[float]:
    """Write small batches, one after the other. Return the latency of each in ms."""
    deadline, times = time.monotonic() + seconds, [client.timed(PROBE)]
    while time.monotonic() < deadline:
        times.append(client.timed(PROBE))
    return times


def _remove(name: str, node: Node, size: int, remove: Callable[[Client], None]) -> Client:
    """Remove `size` bytes, and write small batches until the disk space is free or stops being freed."""
    client, calm = _restarted(node)
    disk, read, began = node.disk_bytes(), disk_io(node.pid).read, time.monotonic()
    remove(client)
    busy, samples, share, seconds = list[float](), 0, 0.0, 0.0
    while share < RETURNED and time.monotonic() - began < seconds + node.deletes_within_s:
        busy += _probe_for(0.5, client)
        if (now := (disk - node.disk_bytes()) / size) >= min(RETURNED, share + 0.01):
            samples, share, seconds = len(busy), now, time.monotonic() - began
    returned = f"{share:.0%} after {seconds:.1f} s" if share else "none"
    if share < RETURNED:
        returned += f", and no more within {node.deletes_within_s} s"
    _say(f"{name}: bytes read for each {(disk_io(node.pid).read - read) / size:.4f}; space returned: {returned}")
    _say(f"    small batches before: {_latencies(calm)}")
    if samples:
        _say(f"    small batches until then: {_latencies(busy[:samples])}")
    return client


# ---- a replica that catches up


def catch_up(node: Node, size: int) -> None:
    """Write this much to 100 partitions. Then a second node copies one of them from a leader without its cache."""
    partitions = 100
    node.create(partition_bytes=size // partitions)
    client = Client(node.bootstrap)
    client.create("old", partitions)
    copied = _fill(client, ["old"], partitions, size) * OLD_BATCH_BYTES
    node.start_uncached(nodes=2)
    client = Client(node.bootstrap)
    client.wait_for("old", partitions, nodes=2)
    began = time.monotonic()
    read = _read_by(node, lambda: client.replicate("old", 7))
    took = f"{copied / 1e6:.1f} MB, in sync after {time.monotonic() - began:.1f} s"
    _say(f"a replica catches up on one old partition of 100 ({took}), bytes read for each: {read / copied:.2f}")


# ---- small batches


def small(node: Node, size: int) -> None:
    """Write this much in batches of 1 KiB, ten at a time, and a fifth of it in batches of 100 B."""
    partitions = 10
    node.create(partition_bytes=size // partitions)
    client = Client(node.bootstrap)
    _warm_up(client)
    for batch_bytes, total, at_once in ((KIB, size, 10), (100, size // 5, 1000)):
        topic, rounds = f"of-{batch_bytes}", max(1, total // batch_bytes // at_once)
        client.create(topic, partitions)
        batches = [(topic, index % partitions, batch_bytes) for index in range(at_once)]
        for _ in range(rounds):  # until the journal is as full as it usually is
            client.write(batches)
        disk, written = node.disk_bytes(), disk_io(node.pid).written
        for _ in range(rounds):
            client.write(batches)
        values = rounds * at_once * batch_bytes
        taken, wrote = (node.disk_bytes() - disk) / values, (disk_io(node.pid).written - written) / values
        _say(f"values of {batch_bytes} B, {at_once} at a time: times on the disk {taken:.2f}, written {wrote:.1f}")


def _warm_up(client: Client) -> None:
    partitions = 10
    client.create("warm-up", partitions)
    client.write(("warm-up", n % partitions, OLD_BATCH_BYTES) for n in range(WARM_UP_BYTES // OLD_BATCH_BYTES))


# ---- turnover


class Round(NamedTuple):
    """What was measured while one store's worth of batches was written at full speed."""

    mb_per_s: float
    times_ms: list[float]
    """The latencies of another producer, which sends one small batch at a time, at most one in PROBE_INTERVAL_S."""
    memory_mib: list[float]
    """The node's resident memory without mapped files, every tenth of a second."""

    def __str__(self) -> str:
        memory = f"mean {statistics.fmean(self.memory_mib):.0f} MiB, max {max(self.memory_mib):.0f}"
        return f"{self.mb_per_s:.0f} MB/s; small batches {_latencies(self.times_ms)}; own memory {memory}"

    def over(self, other: Round) -> str:
        """Return the ratios to another round."""
        speed, p99 = self.mb_per_s / other.mb_per_s, _p99(self.times_ms) / _p99(other.times_ms)
        memory = statistics.fmean(self.memory_mib) / statistics.fmean(other.memory_mib)
        return f"throughput {speed:.2f}, p99 {p99:.2f}, mean memory {memory:.2f}"


def turnover(node: Node, size: int) -> None:
    """Fill 200 partitions, then write as much in each of three rounds.

    The rounds do the same work: one of ten topics is deleted and made anew, the same batches are written, and retention
    deletes from the others as much as they get. The filling deletes nothing.
    """
    topics, partitions = [f"topic-{index}" for index in range(10)], 20
    kept = size // len(topics) // partitions
    node.create(partition_bytes=kept)
    client, settings = Client(node.bootstrap), {"retention.bytes": str(kept)}
    client.create("probe", 1)
    for topic in topics:
        client.create(topic, partitions, settings)
    _warm_up(client)
    _probe_for(3, client)
    rounds = []
    for number, name in enumerate(("filling", "round 1 of 3", "round 2 of 3", "round 3 of 3")):
        if number:
            client.delete(topics[number])
            topics[number] += "-again"
            client.create(topics[number], partitions, settings)
        # Every producer learns of its partitions before the time is taken.
        client.write((topic, partition, 100) for topic in topics for partition in range(partitions))
        rounds.append(_round(node, client, _with_progress(name, _mixed(topics, partitions, size), size), size))
        _say(f"{name} ended: {rounds[-1]}; disk over retention {node.disk_bytes() / size:.2f}")
    _say(f"last round over first (the same work): {rounds[-1].over(rounds[1])}")
    _say(f"last round over the filling (which deletes nothing): {rounds[-1].over(rounds[0])}")


def _round(node: Node, client: Client, batches: Iterator[Batch], size: int) -> Round:
    ended, pid = threading.Event(), node.pid
    with ThreadPoolExecutor(2) as threads:
        times = threads.submit(_sample, lambda: client.timed(PROBE), PROBE_INTERVAL_S, ended)
        memory = threads.submit(_sample, lambda: usage(pid).rss_anon / MIB, 0.1, ended)
        began = time.perf_counter()
        try:
            client.write(batches)
        finally:
            ended.set()
        return Round(size / 1e6 / (time.perf_counter() - began), times.result(), memory.result())


def _sample(measure: Callable[[], float], interval_s: float, ended: threading.Event) -> list[float]:
    """Measure until `ended` is set: at least once, and at most once in an interval."""
    samples = []
    while True:
        due = time.monotonic() + interval_s
        samples.append(measure())
        if ended.wait(due - time.monotonic()):
            return samples


def _mixed(topics: list[str], partitions: int, size: int) -> Iterator[Batch]:
    chance = random.Random(2)  # noqa: S311  each round writes the same batches
    while size > 0:
        batch = chance.choice(topics), chance.randrange(partitions), chance.choice(MIXED)
        size -= batch[2]
        yield batch


MEASUREMENTS = {
    "deleting": (deleting, 4.0),
    "catch-up": (catch_up, 4.0),
    "small": (small, 0.1),
    "turnover": (turnover, 15.0),
}
"""Each measurement has a function and a default size in GB."""
KAFKA_GIGABYTES = {"small": 0.005}
"""Kafka syncs once for each batch, which takes long. It has no journal to fill, so less gives the same ratios."""


def main(arguments: argparse.Namespace) -> None:
    """Run one measurement on a new node."""
    measure, gigabytes = MEASUREMENTS[arguments.what]
    if arguments.system == "kafka":
        gigabytes = KAFKA_GIGABYTES.get(arguments.what, gigabytes)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the node is stopped
    with new_node(KafkaNode if arguments.system == "kafka" else PenstockNode, Path(arguments.folder)) as node:
        measure(node, int((arguments.gigabytes or gigabytes) * GIGABYTE))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=MEASUREMENTS)
    parser.add_argument("--system", choices=("penstock", "kafka"), default="penstock")
    parser.add_argument("--gigabytes", type=float)
    parser.add_argument("--folder", default=tempfile.gettempdir())
    asked = parser.parse_args()
    print(interpreter(), flush=True)
    main(asked)
