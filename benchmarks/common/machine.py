"""Describes the machine and the software of a run, for its report. What cannot be determined is empty or None."""

import os
import platform
import subprocess
import sys
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

from benchmarks.common.disks import check_disk, sync_latency
from penstock import __version__
from penstock.cli.bench.machine import interpreter

PACKAGES = ("grpcio", "protobuf", "lmdb", "uvloop", "confluent-kafka")
_ROOT = Path(__file__).resolve().parents[2]


def describe(folder: Path) -> dict[str, Any]:
    """Return a JSON object about the machine, the software and the disk below `folder`, whose fsync is measured."""
    kind, syncs = check_disk(folder), sync_latency(folder)
    installed = {name: found for name in PACKAGES if (found := _version(name)) is not None}
    return {
        "cpu": _cpu_model(),
        "cores": len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count(),
        "memory_bytes": os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
        "kernel": f"{platform.system()} {platform.release()}",
        "python": platform.python_version(),
        "interpreter": interpreter(),
        "packages": {"penstock": __version__} | installed,  # a checkout may be newer than its installation
        "commit": commit(),
        "disk": {
            "filesystem": kind,
            "fsync_4k_ms": {f"p{p}": syncs.percentile(p) for p in (50, 99)} | {"max": syncs.max_us / 1000},
        },
    }


def interpreter_of(machine: dict[str, Any]) -> str:
    """Return the Python of nodes and clients, by the result of `describe`. Older results have only its version."""
    return str(machine.get("interpreter") or f"Python {machine['python']}")


def commit(checkout: Path = _ROOT) -> str | None:
    """Return the git commit of a checkout, with a + if files were changed. None without git."""
    head = _git(checkout, "rev-parse", "--short=12", "HEAD")
    if head is None:
        return None
    return head + ("+" if _git(checkout, "status", "--porcelain", "--untracked-files=no") else "")


def _git(checkout: Path, *arguments: str) -> str | None:
    command = ["git", "-C", str(checkout), *arguments]
    try:
        answer = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 - fixed commands
    except OSError:
        return None
    return answer.stdout.strip() if answer.returncode == 0 else None


def _version(package: str) -> str | None:
    try:
        return version(package)
    except PackageNotFoundError:
        return None


def _cpu_model() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        lines = []
    names = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    return next(names, platform.processor() or platform.machine() or sys.platform)
