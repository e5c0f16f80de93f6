"""The node's process, its store, and its connections."""

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path

from prometheus_client import Metric
from prometheus_client.core import GaugeMetricFamily

from penstock.node.listeners.metrics.families import gauge, histogram
from penstock.node.process.clock import loop_s
from penstock.node.process.usage import StoreUsage
from penstock.storage.durations import Durations
from penstock.v1 import common_pb2

LOOK_S = 1.0
"""How often the event loop's lag is measured."""
_SOCKETS = (Path("/proc/self/net/tcp"), Path("/proc/self/net/tcp6"))
_ESTABLISHED = b"01"
_STATES = {
    "ok": common_pb2.STORE_STATE_OK,
    "nearly_full": common_pb2.STORE_STATE_NEARLY_FULL,
    "full": common_pb2.STORE_STATE_FULL,
}


def store(usage: StoreUsage) -> Iterator[Metric]:
    """How full the store is."""
    for name, text, value in (
        (
            "store_used_bytes",
            "Size of the data in the store. Appends are refused when it reaches the capacity",
            usage.used_bytes,
        ),
        ("store_capacity_bytes", "Capacity of the store", usage.capacity_bytes),
        ("store_disk_bytes", "Size of the store's files on disk", usage.disk_bytes),
        ("store_free_bytes", "Free space on the store's file system", usage.free_bytes),
        (
            "retention_paused",
            "1 while nothing is deleted by age, because the node's clock may be wrong",
            usage.retention_paused,
        ),
    ):
        yield GaugeMetricFamily(f"penstock_{name}", text, value)
    rows = [((name,), usage.state == state) for name, state in _STATES.items()]
    yield gauge("penstock_store_state", "1 for the store's present state", ("state",), rows)


class LoopLag:
    """Measures how late the event loop runs what is due. All clients wait for so long."""

    def __init__(self) -> None:
        self._lateness = Durations()

    async def run(self) -> None:
        """Measure until cancelled."""
        while True:
            due_s = loop_s() + LOOK_S
            await asyncio.sleep(LOOK_S)
            self._lateness.add(max(0.0, loop_s() - due_s))

    def metrics(self) -> Iterator[Metric]:
        """Return what was measured."""
        text = "How late the node's event loop runs what is due, measured once a second"
        yield histogram("penstock_event_loop_lag_seconds", text, self._lateness)


def connections(ports: Mapping[str, int]) -> Iterator[Metric]:
    """Return the open connections of each listener. Reads files, so it is for a thread. Only on Linux."""
    files = [path for path in _SOCKETS if path.exists()]
    found: Counter[int] = Counter()
    for line in (line for path in files for line in path.read_bytes().splitlines()[1:]):
        _, local, _, state, _ = line.split(None, 4)
        if state == _ESTABLISHED:
            found[int(local.rpartition(b":")[2], 16)] += 1
    rows = [((name,), found[port]) for name, port in ports.items() if files]
    yield gauge("penstock_connections", "Open TCP connections of a listener", ("listener",), rows)
