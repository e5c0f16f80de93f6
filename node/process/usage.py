"""The resources that this process uses: processor time, memory, uptime (two system calls), store and connections."""

import asyncio
import errno
import os
import resource
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Self

from penstock import _system
from penstock._system import established_by_port
from penstock.node.process.clock import monotonic_ms
from penstock.node.process.threads import Work, in_thread
from penstock.storage.disk_space import DiskSpaceState
from penstock.v1 import common_pb2

STORE_STATES = {
    DiskSpaceState.OK: common_pb2.STORE_STATE_OK,
    DiskSpaceState.NEARLY_FULL: common_pb2.STORE_STATE_NEARLY_FULL,
    DiskSpaceState.FULL: common_pb2.STORE_STATE_FULL,
}
_BEGAN_MS = monotonic_ms()
"""When this module was loaded, shortly after the process started."""


@dataclass(frozen=True, slots=True)
class ProcessUsage:
    """The process's usage at one moment."""

    cpu_time_ms: int
    """User and system time of all threads since the process started."""
    resident_bytes: int
    """Current resident memory on Linux, its maximum so far on other systems."""
    uptime_ms: int

    @classmethod
    def now(cls) -> Self:
        """Measure it."""
        used = resource.getrusage(resource.RUSAGE_SELF)
        cpu_time_ms = round((used.ru_utime + used.ru_stime) * 1000)
        return cls(cpu_time_ms, _system.resident_bytes(), max(0, monotonic_ms() - _BEGAN_MS))


@dataclass(frozen=True, slots=True)
class StoreUsage:
    """The store's usage when it was last measured. Sizes in bytes."""

    used_bytes: int
    """Size of all rows, including those that wait to be deleted. Appends are refused when it reaches the capacity."""
    capacity_bytes: int
    disk_bytes: int
    """Size of the store's files on disk."""
    free_bytes: int
    """Free space on the store's file system."""
    state: common_pb2.StoreState.ValueType
    retention_paused: bool
    """Whether retention by time is paused, because the node's clock may be wrong (rule 30 of
    docs/internals/replication-rules.md)."""
    checked_ms: int = 0


def open_files() -> tuple[int, int]:
    """Return how many files and connections the process has open, and how many it may have. 0: unknown."""
    limit = max(0, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    try:
        return len(os.listdir("/dev/fd")), limit
    except OSError as error:
        return limit if error.errno == errno.EMFILE else 0, limit


# ---- connections
#
# Counts the open TCP connections of a port, as the kernel lists them. gRPC does not tell how many it has.


class PortConnectionCounter:
    """The connections of some ports, for the event loop. They are counted only while `may_be_many` says so."""

    def __init__(self, ports: Collection[int], may_be_many: Callable[[], bool]) -> None:
        self._ports = ports
        self._may_be_many = may_be_many
        self._counting: asyncio.Future[Counter[int] | None] | None = None
        self._count: int | None = None

    def last_count(self) -> int | None:
        """Return what was counted last, or None, and begin to count again."""
        if self._counting is not None and self._counting.done():
            by_port = None if self._counting.exception() else self._counting.result()  # fails at the file limit
            self._count = self._count if by_port is None else sum(by_port[port] for port in self._ports)
            self._counting = None
        if not self._may_be_many():
            self._count = None
        elif self._counting is None:
            self._counting = asyncio.create_task(in_thread(Work.METRICS, established_by_port))
        return self._count
