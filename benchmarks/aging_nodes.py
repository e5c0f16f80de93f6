"""One node of Penstock or of Kafka, as `aging` needs it: its address, process and files. Both sync every append."""

import contextlib
import os
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from benchmarks.peers.kafka import config
from benchmarks.peers.kafka.brokers import Brokers
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports

KAFKA_SETTINGS = {
    "min.insync.replicas": "1",
    "log.segment.bytes": str(4 << 20),
    "log.retention.check.interval.ms": "1000",
    "log.initial.task.delay.ms": "1000",
}
"""Kafka deletes only whole segments, by default of 1 GiB and every five minutes. Partitions here are far smaller."""


class Node(ABC):
    """Call `start`, and in any case `stop`. It can be started again."""

    bootstrap: str
    data: Path

    @abstractmethod
    def start(self) -> None:
        """Start it, and wait until it serves."""

    @abstractmethod
    def stop(self) -> None:
        """Stop it in order."""

    @property
    @abstractmethod
    def pid(self) -> int:
        """Its process."""

    def disk_bytes(self) -> int:
        """Return what its partition data takes on the disk."""
        return disk_bytes(self.data)

    def start_uncached(self) -> None:
        """Start it again, with none of its partition data in the page cache."""
        self.stop()
        forget_pages(self.data)
        self.start()


def disk_bytes(folder: Path) -> int:
    """Return what the files below a folder take on the disk."""
    total = 0
    for file in _files(folder):
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_blocks * 512
    return total


def forget_pages(folder: Path) -> None:
    """Ask the system to drop the files below a folder from the page cache."""
    for file in _files(folder):
        with file.open("rb") as opened:
            os.fsync(opened.fileno())
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _files(folder: Path) -> Iterator[Path]:
    return (Path(parent) / name for parent, _, names in os.walk(folder) for name in names)


class PenstockNode(Node):
    """A cluster of one node, with its defaults."""

    def __init__(self, folder: Path) -> None:
        *ports, kafka_port = free_ports(3)
        plan = make_plan(ports)
        plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=kafka_port),))
        self._cluster = DevCluster.create(folder, plan)
        self.bootstrap = plan.nodes[0].bootstrap
        self.data = self._cluster.data_dir(1) / "store"

    def start(self) -> None:
        """See Node."""
        self._cluster.start()
        self._cluster.wait_serving()

    def stop(self) -> None:
        """See Node."""
        self._cluster.stop()

    @property
    def pid(self) -> int:
        """See Node."""
        process = self._cluster.process(1)
        if process is None:
            raise RuntimeError(f"the node has ended:\n{self._cluster.log_tail(1)}")
        return process.pid


class KafkaNode(Node):
    """One broker, with KAFKA_SETTINGS."""

    def __init__(self, folder: Path) -> None:
        nodes = config.make_nodes(folder, free_ports(2))
        self._brokers = Brokers(nodes)
        self._brokers.format(lambda node: config.broker_properties(node, nodes, synced=True) | KAFKA_SETTINGS)
        self.bootstrap = self._brokers.bootstrap
        self.data = nodes[0].folder / "data"

    def start(self) -> None:
        """See Node."""
        self._brokers.launch()

    def stop(self) -> None:
        """See Node."""
        self._brokers.end_in_order()

    @property
    def pid(self) -> int:
        """See Node."""
        return next(iter(self._brokers.pids().values()))
