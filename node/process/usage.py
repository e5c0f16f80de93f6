"""The resources that this process uses: processor time, memory, uptime (two system calls), and its store."""

import errno
import os
import resource
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from penstock.node.process.clock import monotonic_ms
from penstock.storage.room import RoomState
from penstock.v1 import common_pb2

STORE_STATES = {
    RoomState.OK: common_pb2.STORE_STATE_OK,
    RoomState.NEARLY_FULL: common_pb2.STORE_STATE_NEARLY_FULL,
    RoomState.FULL: common_pb2.STORE_STATE_FULL,
}
_STATM = Path("/proc/self/statm")
_BEGAN_MS = monotonic_ms()
"""When this module was loaded, shortly after the process started."""


@dataclass(frozen=True, slots=True)
class Usage:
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
        return cls(cpu_time_ms, _resident_bytes(used.ru_maxrss), monotonic_ms() - _BEGAN_MS)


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
    state: "common_pb2.StoreState.ValueType"
    retention_paused: bool
    """Nothing is deleted by time, because the node's clock may be wrong (rule 30)."""


def open_files() -> tuple[int, int]:
    """Return how many files and connections the process has open, and how many it may have. 0: unknown."""
    limit = max(0, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    try:
        return len(os.listdir("/dev/fd")), limit
    except OSError as error:
        return limit if error.errno == errno.EMFILE else 0, limit


def _resident_bytes(most: int) -> int:
    try:
        pages = int(_STATM.read_text().split()[1])
    except OSError:  # not Linux
        return most if sys.platform == "darwin" else most * 1024
    return pages * os.sysconf("SC_PAGESIZE")
