"""Checks that a benchmark writes to a real disk, and measures its fsync, on which every statistic depends."""

import os
import tempfile
import time
from pathlib import Path

from penstock.cli.bench.histogram import LatencyHistogram

MEMORY_FILESYSTEMS = {"tmpfs", "ramfs", "devtmpfs"}
SYNCS = 200
SYNC_BYTES = 4096
_OCTAL = {"\\040": " ", "\\011": "\t", "\\012": "\n", "\\134": "\\"}
"""Escapes in /proc/self/mountinfo."""


class NoDiskError(Exception):
    """The folder is not on a disk; the message says how to choose another."""


def filesystem(folder: Path, mountinfo: Path = Path("/proc/self/mountinfo")) -> str:
    """Return the type of the file system that holds `folder`, or "" if it is not known."""
    try:
        lines = mountinfo.read_text().splitlines()
    except OSError:
        return ""
    found, longest = "", -1
    for line in lines:
        fields, _, rest = line.partition(" - ")
        mount = fields.split()[4]
        for written, meant in _OCTAL.items():
            mount = mount.replace(written, meant)
        # The last mount on a path hides earlier ones.
        if folder.resolve().is_relative_to(mount) and len(mount) >= longest:
            found, longest = rest.split()[0], len(mount)
    return found


def check_disk(folder: Path) -> str:
    """Return the type of the file system. Raises NoDiskError if it is in memory, where fsync costs nothing."""
    kind = filesystem(folder)
    if kind in MEMORY_FILESYSTEMS:
        raise NoDiskError(f"{folder} is on {kind}, in memory: a benchmark of durable writes needs a disk (--folder)")
    return kind


def sync_latency(folder: Path, count: int = SYNCS) -> LatencyHistogram:
    """Measure `count` appends of 4 KiB to a temporary file, each followed by fsync."""
    histogram, block = LatencyHistogram(), os.urandom(SYNC_BYTES)
    with tempfile.NamedTemporaryFile(dir=folder, buffering=0) as file:
        for _ in range(count):
            began = time.perf_counter()
            file.write(block)
            os.fsync(file.fileno())
            histogram.record(int((time.perf_counter() - began) * 1e6))
    return histogram
