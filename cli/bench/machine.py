"""What commands that send much need from their process: a clock, the Python build, CPU and memory, and GC tuning."""

import gc
import platform
import sysconfig
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Self

from penstock import _system

GC_THRESHOLD = 50_000
"""Number of new objects between garbage collections. A producer creates many objects that live only briefly."""

now_ns = time.monotonic_ns
"""The same clock in all processes of the machine."""


def interpreter() -> str:
    """Name this process's Python, and how it was built where that changes its speed: "CPython 3.14.0 (optimized)"."""
    setting = sysconfig.get_config_var
    builds = {
        "optimized": "--enable-optimizations" in (setting("CONFIG_ARGS") or ""),
        "free-threaded": setting("Py_GIL_DISABLED"),
        "debug": setting("Py_DEBUG"),
    }
    name = f"{platform.python_implementation()} {platform.python_version()}"
    build = ", ".join(word for word, holds in builds.items() if holds)
    return f"{name} ({build})" if build else name


@dataclass(frozen=True, slots=True)
class ClientResourceUsage:
    """Resource use of a process."""

    cpu_s: float
    """User and system time of all threads."""
    resident_bytes: int
    """Resident memory at the end on Linux; the peak on other systems."""

    @classmethod
    def now(cls) -> Self:
        """Return the use of this process so far."""
        return cls(time.process_time(), _system.resident_bytes())

    def since(self, before: ClientResourceUsage) -> ClientResourceUsage:
        """Return the use since an earlier measurement."""
        return ClientResourceUsage(self.cpu_s - before.cpu_s, self.resident_bytes)


@contextmanager
def patient_gc() -> Iterator[None]:
    """Collect garbage only every GC_THRESHOLD objects. This raises the throughput by a third."""
    before = gc.get_threshold()
    gc.set_threshold(GC_THRESHOLD, *before[1:])
    try:
        yield
    finally:
        gc.set_threshold(*before)
