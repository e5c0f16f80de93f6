"""The clusters of `benchmarks.mirror`, and its two measurements on them: a first copy, and the lag."""

import multiprocessing
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import NamedTuple

from benchmarks.common.cluster import new_cluster
from benchmarks.common.procfs import usage, usages
from benchmarks.common.quiet import wait_quiet
from benchmarks.mirrors import mirror_clients as clients
from benchmarks.mirrors.mirror_clients import LAG_PARTITIONS, STALLED_S, DataSet
from benchmarks.peers.kafka import config
from benchmarks.peers.kafka.brokers import Brokers, tethered
from benchmarks.peers.kafka.mirror_maker import MirrorMakerWorker
from penstock.cli.bench.histogram import LatencyHistogram
from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.ports import free_ports
from penstock.protocol.errors import PenstockError

RESTORE, KAFKA, PENSTOCK, MIRROR_MAKER = "backup restore", "from Kafka", "from Penstock", "MirrorMaker 2"
PENSTOCK_COMMAND = (sys.executable, "-m", "penstock")
POLL_S = 0.05
WARM_S = 3
"""The records of these first seconds are a warm-up, and their lag does not count."""


class Copier(NamedTuple):
    """The process that copies."""

    pid: int
    log: Path


class Copy(NamedTuple):
    """One copy of a data set."""

    mb_s: float
    """The speed from the arrival of the first records in the target to that of the last."""
    whole_s: float
    """The total time, including the copier's start and the creation of the topic."""
    cpu_ms_mb: dict[str, float]
    """The CPU time of each process in ms per MB, over the same period as `mb_s`."""
    peak_bytes: int
    """The copier's resident memory."""


class Lag(NamedTuple):
    """The result of mirroring a topic while it is written."""

    latency: LatencyHistogram
    rate: float
    """Records per second that the source has acknowledged."""
    cores: dict[str, float]
    """The cores that each process used on average."""


class Sites(ExitStack):
    """A target of three nodes, a Kafka broker and a Penstock node as sources, and the copiers between them."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self._folder = folder
        self._prefixes = (f"copy{number}" for number in count(1))
        self._worker: MirrorMakerWorker | None = None

    def start(self) -> None:
        """Start the clusters. Raises UnavailableError."""
        nodes = config.make_nodes(self._folder, free_ports(2))
        self._kafka = Brokers(nodes)
        self.callback(self._kafka.kill)
        alone = {"min.insync.replicas": "1", "offsets.topic.num.partitions": "1"}
        self._kafka.format(lambda node: config.broker_properties(node, nodes, synced=False) | alone)
        self._kafka.launch()
        self._source = self.enter_context(new_cluster(1, self._folder, kafka=True))
        self._target = self.enter_context(new_cluster(3, self._folder, kafka=True))
        self._admin = self.enter_context(blocking.Admin(self._target.bootstrap))
        self._servers = {KAFKA: self._kafka.bootstrap, PENSTOCK: self._source.bootstrap}

    @contextmanager
    def mirror_maker(self) -> Iterator[None]:
        """Run MirrorMaker's worker, which `copy` needs for that way."""
        self._worker = MirrorMakerWorker(self._folder, self._kafka.bootstrap, self._target.bootstrap)
        try:
            self._worker.wait_ready()
            yield
        finally:
            self._worker.kill()
            self._worker = None

    def fill(self, data: DataSet) -> None:
        """Write a data set to Kafka."""
        clients.fill(self._kafka.bootstrap, data)

    def spread(self, data: DataSet) -> None:
        """Copy Kafka's batches unchanged to the Penstock source, and from there into a backup."""
        source = self._source.bootstrap
        with blocking.Admin(source) as admin, self._command(source, *self._mirror(KAFKA, data.topic)) as copier:
            _wait_for(lambda: _records(admin, data.topic), data.records, copier)
        for arguments in (
            ["mirror", "promote", data.topic, "--force", "--yes"],
            ["backup", "create", *self._backup(data)],
        ):
            subprocess.run([*PENSTOCK_COMMAND, *arguments, "-b", source], capture_output=True, check=True)  # noqa: S603  ours

    def copy(self, way: str, data: DataSet, options: Sequence[str] = ()) -> Copy:
        """Copy a data set into a new topic of the target, and delete that. `options` go to `penstock mirror run`."""
        prefix = next(self._prefixes)
        name = f"{prefix}.{data.topic}"
        self._settle()
        started = time.monotonic()
        with self._copier(way, data, prefix, options) as copier:
            pids = self._pids(way, copier)
            first = _wait_for(lambda: _records(self._admin, name), 1, copier)
            began, before = time.monotonic(), usages(pids)
            last = _wait_for(lambda: _records(self._admin, name), data.records, copier)
            ended, after = time.monotonic(), usages(pids)
        if last != data.records or first == last:
            raise RuntimeError(f"{way}: {first}, then {last} of {data.records} records; too few to measure, or doubled")
        self._admin.delete_topic(name)
        megabytes = data.megabytes * (last - first) / last
        cpu = {process: (after[process].cpu_s - before[process].cpu_s) * 1000 / megabytes for process in pids}
        return Copy(megabytes / (ended - began), ended - started, cpu, after["copier"].rss_peak)

    def follow(self, way: str, rate: int, seconds: float) -> Lag:
        """Mirror a topic while it is written at a fixed rate, and read its copy."""
        topic, records = f"{next(self._prefixes)}.lag", int(rate * (WARM_S + seconds))
        clients.create(self._servers[way], topic, LAG_PARTITIONS)
        with (
            self._command(self._target.bootstrap, *self._mirror(way, topic), "--replication-factor=3") as copier,
            ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as pool,
        ):
            _wait_for(lambda: sum(one.name == topic for one in self._admin.list_topics()), 1, copier)
            reading = pool.submit(clients.read_all, self._target.bootstrap, topic, records)
            self._settle()
            pids = self._pids(way, copier)
            before = usages(pids)
            written = pool.submit(clients.write_paced, self._servers[way], topic, rate, records).result()
            after, read = usages(pids), reading.result()
        self._admin.delete_topic(topic)
        latency, times = LatencyHistogram(), list(written.at.values())
        for partition_and_offset, at in list(written.at.items())[rate * WARM_S :]:
            latency.record(int((read.at[partition_and_offset] - at) * 1e6))
        cpu_s = {process: after[process].cpu_s - before[process].cpu_s for process in pids}
        cpu_s |= {"producer": written.cpu_s, "consumer": read.cpu_s}
        took_s = times[-1] - times[0]
        return Lag(latency, records / took_s, {process: used / took_s for process, used in cpu_s.items()})

    @contextmanager
    def _copier(self, way: str, data: DataSet, prefix: str, options: Sequence[str]) -> Iterator[Copier]:
        if way == MIRROR_MAKER and self._worker is not None:
            self._admin.create_topic(f"{prefix}.{data.topic}", data.partitions, 3)
            with self._worker.copying(data.topic, prefix):
                yield Copier(self._worker.process.pid, self._worker.log)
            return
        job = ["backup", "restore", *self._backup(data)] if way == RESTORE else self._mirror(way, data.topic)
        where = [f"--rename={data.topic}={prefix}.{data.topic}", "--replication-factor=3"]
        with self._command(self._target.bootstrap, *job, *where, *options) as copier:
            yield copier

    def _mirror(self, way: str, topic: str) -> list[str]:
        return ["mirror", "run", "--from-kafka" if way == KAFKA else "--from", self._servers[way], "--topics", topic]

    def _backup(self, data: DataSet) -> list[str]:
        return [str(self._folder / f"backup-{data.topic}"), "--topics", data.topic]

    @contextmanager
    def _command(self, bootstrap: str, *arguments: str) -> Iterator[Copier]:
        """Run a command of `penstock`. If it ends by itself, its CPU time can still be read."""
        log = self._folder / "copier.log"
        with log.open("wb") as output:
            command = tethered([*PENSTOCK_COMMAND, *arguments, "-b", bootstrap])
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)  # noqa: S603  ours
        try:
            yield Copier(process.pid, log)
        finally:
            process.kill()
            process.wait()

    def _pids(self, way: str, copier: Copier) -> dict[str, int]:
        pids = {"copier": copier.pid}
        if way != RESTORE:
            (pids["source"],) = (_node_pids(self._source) if way == PENSTOCK else self._kafka.pids()).values()
        return {**pids, **_node_pids(self._target)}

    def _settle(self) -> None:
        """Let the disk and the target finish what the last step has left."""
        os.sync()
        wait_quiet(_node_pids(self._target))


def _node_pids(cluster: DevCluster) -> Mapping[str, int]:
    return {f"node {node}": process.pid for node in cluster.node_ids if (process := cluster.process(node))}


def _records(admin: blocking.Admin, topic: str) -> int:
    """Return how many records a topic has committed; 0 if it has no leaders yet."""
    try:
        return sum(one.offset for one in admin.list_offsets(topic))
    except PenstockError:
        return 0


def _wait_for(progress: Callable[[], int], goal: int, copier: Copier) -> int:
    """Return the progress as soon as it has reached the goal. Raises RuntimeError if the copier ends or stalls."""
    reached, deadline = 0, time.monotonic() + STALLED_S
    while True:
        has_ended = usage(copier.pid).rss == 0
        if (now := progress()) >= goal:
            return now
        if now > reached:
            reached, deadline = now, time.monotonic() + STALLED_S
        if has_ended or time.monotonic() > deadline:
            raise RuntimeError(f"the copy stays at {now} of {goal}:\n{copier.log.read_text(errors='replace')[-2_000:]}")
        time.sleep(POLL_S)
