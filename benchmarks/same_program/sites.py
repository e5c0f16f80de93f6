"""The clusters that take turns. Both modes of Kafka share three brokers."""

from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.common.checkout import Checkout
from benchmarks.peers.kafka import config, warming
from benchmarks.peers.kafka.brokers import BROKERS, Brokers
from benchmarks.peers.kafka.topics import Administrator
from benchmarks.registry import BASELINE
from benchmarks.same_program.plan import KAFKA, KAFKA_SYNCED
from benchmarks.same_program.topics import Topics, wait
from benchmarks.systems.penstock import BaselineSystem, PenstockSystem
from benchmarks.warmth import WarmUp
from penstock.client.local.ports import free_ports

BROKER_SETTINGS = {
    # As in Kafka's own server.properties. Otherwise each new group waits 3 s.
    "group.initial.rebalance.delay.ms": "0",
    # The files of a deleted topic go at once, before the kernel writes them to the disk in another system's turn.
    "log.segment.delete.delay.ms": "50",
    "log.initial.task.delay.ms": "0",
}


class Site:
    """A running cluster, as one system."""

    def __init__(self, bootstrap: str, pids: Mapping[str, int]) -> None:
        self.bootstrap = bootstrap
        self.pids = pids
        self.topics = Topics(bootstrap)

    def begin_turn(self) -> None:
        """Give the servers this system's settings."""

    def wait_deleted(self, topics: Collection[str]) -> None:
        """Wait until deleted topics can cause no more writes to the disk."""


class KafkaSite(Site):
    """Kafka's brokers in one mode."""

    def __init__(self, brokers: Brokers, folder: Path, *, synced: bool) -> None:
        super().__init__(brokers.bootstrap, brokers.pids())
        self._folder = folder
        self._synced = synced
        self._administrator = Administrator(self.bootstrap)

    def begin_turn(self) -> None:
        """Set whether the brokers sync: all topics, so also those of offsets and transactions."""
        self._administrator.set_default_flush(BROKERS, synced=self._synced)

    def wait_deleted(self, topics: Collection[str]) -> None:
        """Wait until the brokers have removed the files of deleted topics."""
        patterns = [f"*/data/{topic}-[0-9]*" for topic in topics]
        wait(lambda: not any(any(self._folder.glob(pattern)) for pattern in patterns), "Kafka to remove deleted topics")

    def warm_up(self) -> WarmUp:
        """Put load on the brokers until their latency is steady."""
        for topic in warming.TOPICS:
            self._administrator.create(topic, BROKERS, synced=False)
        result = warming.warm_up(self.bootstrap)
        names = [topic.name for topic in warming.TOPICS]
        self.topics.delete(names)
        self.wait_deleted(names)
        return result


@contextmanager
def running(systems: Collection[str], folder: Path, baseline: Checkout | None) -> Iterator[dict[str, Site]]:
    """Run the systems' clusters below `folder`. Raises UnavailableError, RuntimeError, TimeoutError."""
    sites: dict[str, Site] = {}
    with ExitStack() as stack:
        if modes := [name for name in systems if name in (KAFKA, KAFKA_SYNCED)]:
            nodes = config.make_nodes(folder / KAFKA, free_ports(2 * BROKERS))
            brokers = Brokers(nodes)
            stack.callback(brokers.kill)
            brokers.format(lambda node: config.broker_properties(node, nodes, synced=False) | BROKER_SETTINGS)
            brokers.launch()
            sites |= {name: KafkaSite(brokers, folder / KAFKA, synced=config.SYNCED[name]) for name in modes}
        for name in systems:
            if name not in modes:
                system = BaselineSystem(baseline) if name == BASELINE else PenstockSystem(name)
                stack.callback(system.stop)
                system.start(folder / name)
                sites[name] = Site(system.bootstrap, system.pids())
        yield sites
