"""The clients work where greenlets stand in for threads, and where a test has set the clock."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.client.conftest import ServedCluster

pytestmark = pytest.mark.long

PROJECT = Path(__file__).parents[2]


def run(module: str, *arguments: str) -> list[str]:
    """Run a program in a process of its own: its patches would reach this one's server too."""
    command = [sys.executable, "-m", f"tests.client.{module}", *arguments]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


@pytest.mark.parametrize(
    "host",
    [
        "gevent",
        "gevent-preloaded",
        "gevent-with-threads",
        "eventlet",
    ],
)
def test_greenlets(served: ServedCluster, host: str) -> None:
    served.cluster.create("orders")
    served.cluster.create("children")
    said = run("hosted_program", served.cluster.bootstrap(), host)
    assert said[4:] == ["child 0 1", "child 0 3", "child 0 5"]
    assert said[:4] == ["topics 2", "offsets True loop False", "loop during a callback False", "read b'awaited'"]
    assert [record.value for record in served.cluster.records("orders")] == [b"0"] * 20 + [b"awaited", b"last"]


@pytest.mark.parametrize("library", ["freezegun", "time_machine"])
def test_a_set_clock(served: ServedCluster, library: str) -> None:
    """Records get the time that was set. Lingering, polls and the time limits of calls still end."""
    served.cluster.create("orders")
    said = run("clocked_program", served.cluster.bootstrap(), library)
    stamps = [f"{client} {stamp} []" for stamp in (1577836800000, 4102444800000) for client in ("blocking", "asyncio")]
    assert said == [
        *stamps,
        "opened before 1577836800000",
        "opened before 4102444800000",
        "no answer RequestTimeoutError",
    ]
