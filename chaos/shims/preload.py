"""Loads the libraries that fail syncs and skew clocks into a node with LD_PRELOAD, and gives access to their controls.

Tests beforehand whether the libraries work on this machine. Those that do not are left out, with the reason.
"""

import os
import shutil
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from penstock.chaos.shims import clock, faulty_disk
from penstock.chaos.shims.clock import FakeClock
from penstock.chaos.shims.compiling import ShimError, compile_shim
from penstock.chaos.shims.faulty_disk import FaultyDisk

UNWANTED = "the run's nodes were started without it"
TRIAL_TIMEOUT_S = 60.0
TRIAL_SKEW_S = 1_000_000.0
TRIAL_SLACK_S = 1_000.0
"""Tolerance for the test on a busy machine."""
_SYNC = "import os, sys; file = os.open(sys.argv[1], os.O_RDWR); os.fsync(file)"
_TIMES = "import time; print(time.time(), time.monotonic())"


@dataclass(frozen=True, slots=True)
class Preload:
    """The libraries of one node."""

    wrapper: tuple[str, ...] = ()
    """Command prefix for the server; empty: nothing is loaded."""
    disk: FaultyDisk | None = None
    clock: FakeClock | None = None


@dataclass(frozen=True, slots=True)
class Preloads:
    """The libraries that are available for all nodes."""

    disk_library: Path | None = None
    clock_library: Path | None = None
    missing_disk: str | None = UNWANTED
    """Why syncs cannot be made to fail, or None if they can."""
    missing_clock: str | None = UNWANTED
    """Why clocks cannot be changed, or None if they can."""

    def make(self, folder: Path) -> Preload:
        """Create the control files for one node, in a new folder."""
        if self.disk_library is None and self.clock_library is None:
            return Preload()
        folder.mkdir(parents=True)
        disk = FaultyDisk(folder / "disk") if self.disk_library else None
        fake_clock = FakeClock(folder / "clock") if self.clock_library else None
        return Preload(self._wrapper(disk, fake_clock), disk, fake_clock)

    def _wrapper(self, disk: FaultyDisk | None, fake_clock: FakeClock | None) -> tuple[str, ...]:
        present = os.environ.get("LD_PRELOAD", "")
        libraries = [str(path) for path in (self.disk_library, self.clock_library) if path]
        variables = {"LD_PRELOAD": ":".join([*libraries, *([present] if present else [])])}
        variables |= faulty_disk.environment(disk) if disk else {}
        variables |= clock.environment(fake_clock) if fake_clock else {}
        return ("/usr/bin/env", *(f"{name}={value}" for name, value in variables.items()))


NOTHING = Preloads()


def find(folder: Path) -> Preloads:
    """Build and test the libraries, and note which are missing. `folder` is created for them."""
    folder.mkdir(parents=True, exist_ok=True)
    disk, clock_library = None, None
    missing_disk, missing_clock = None, None
    try:
        disk = _tested_disk_library(folder)
    except ShimError as error:
        missing_disk = str(error)
    try:
        clock_library = _tested_clock_library(folder)
    except ShimError as error:
        missing_clock = str(error)
    return Preloads(disk, clock_library, missing_disk, missing_clock)


def _tested_disk_library(folder: Path) -> Path:
    library = compile_shim(faulty_disk.SOURCE, _preloadable(folder))
    preload = Preloads(disk_library=library).make(folder / "trial-disk")
    try:
        _run(preload.wrapper, _SYNC, str(folder / "trial-disk" / "disk"))
        if preload.disk is None or preload.disk.counts().calls == 0:
            raise ShimError("LD_PRELOAD does not load the failing disk here")
    finally:
        shutil.rmtree(folder / "trial-disk")
    return library


def _tested_clock_library(folder: Path) -> Path:
    library = compile_shim(clock.SOURCE, _preloadable(folder))
    preload = Preloads(clock_library=library).make(folder / "trial-clock")
    try:
        if preload.clock:
            preload.clock.skew(TRIAL_SKEW_S)
        wall, monotonic = (float(text) for text in _run(preload.wrapper, _TIMES).split())
        if abs(wall - time.time() - TRIAL_SKEW_S) > TRIAL_SLACK_S or abs(monotonic - time.monotonic()) > TRIAL_SLACK_S:
            raise ShimError(f"{library} does not change only the wall clock")
    finally:
        shutil.rmtree(folder / "trial-clock")
    return library


def _preloadable(path: Path) -> Path:
    if set(str(path.absolute())) & {" ", ":"}:
        raise ShimError(f"{path} cannot be used: LD_PRELOAD splits its paths at spaces and colons")
    return path.absolute()


def _run(wrapper: tuple[str, ...], code: str, *arguments: str) -> str:
    command = [*wrapper, sys.executable, "-I", "-S", "-c", code, *arguments]
    try:
        result = subprocess.run(  # noqa: S603  this Python with code of ours
            command, check=True, capture_output=True, text=True, timeout=TRIAL_TIMEOUT_S
        )
    except subprocess.CalledProcessError as error:
        raise ShimError(f"a process with the library loaded fails: {error.stderr.strip()[-500:]}") from error
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ShimError(f"a process with the library loaded fails: {error}") from error
    return result.stdout
