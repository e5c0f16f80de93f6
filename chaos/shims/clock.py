"""Skews the wall clock of a running node, for the chaos suite's clock faults, through a preloaded C library.

Owns the control file, which wrong_clock.c maps too; its fields are listed there. The monotonic clock and file times do
not change. It changes only what a wrong NTP server or an operator's mistake could change.

This is not libfaketime because that also replaces waiting functions: with it, nodes that communicated stopped making
progress even with a correct clock (0.9.10, gRPC 1.76).
"""

import mmap
import os
from pathlib import Path

VARIABLE = "PENSTOCK_WRONG_CLOCK"
SOURCE = Path(__file__).with_name("wrong_clock.c")
_SKEW_NS, _READS = range(2)
_BYTES = 16


class FakeClock:
    """One node's wall clock. It is right until `skew` is called, whether the node runs or not."""

    def __init__(self, path: Path) -> None:
        """Create the control file at `path`."""
        path.write_bytes(bytes(_BYTES))
        with path.open("r+b") as file:
            self._fields = memoryview(mmap.mmap(file.fileno(), _BYTES)).cast("q")
        self.path = path

    def skew(self, seconds: float) -> None:
        """Set how far ahead the clock is (negative: behind). Applies from the next time that the process reads it."""
        self._fields[_SKEW_NS] = round(seconds * 1e9)

    def asked(self) -> int:
        """Return how often processes have read the clock while it was wrong."""
        return int(self._fields[_READS])


def environment(clock: FakeClock) -> dict[str, str]:
    """Return the environment variables that the process needs in addition to LD_PRELOAD."""
    return {VARIABLE: os.fspath(clock.path)}
