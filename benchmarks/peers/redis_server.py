"""One server of Redis on loopback, at a free port."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import redis

from penstock.client.local.ports import free_ports

PROGRAM = "redis-server"
HOST = "127.0.0.1"
SYNCED = ("--appendonly", "yes", "--appendfsync", "always")
"""With these options, Redis answers a write when it is on disk."""
START_TIMEOUT_S = 60.0
ASK_EVERY_S = 0.02


class NoRedisError(Exception):
    """Redis is not installed, or did not start."""


@dataclass(frozen=True, slots=True)
class RedisServer:
    """A server that runs."""

    port: int
    pid: int
    version: str

    @property
    def url(self) -> str:
        """The address for clients."""
        return f"redis://{HOST}:{self.port}/0"


def find_program() -> str:
    """Return the server's path. Raises NoRedisError."""
    if (program := shutil.which(PROGRAM)) is None:
        raise NoRedisError(f"there is no {PROGRAM} command; Debian and conda-forge have a package of that name")
    return program


@contextmanager
def redis_server(folder: Path, *options: str) -> Iterator[RedisServer]:
    """Run a server with its files in a folder. Without options, it stores nothing. Raises NoRedisError."""
    (port,) = free_ports(1)
    command = [find_program(), "--bind", HOST, "--port", str(port), "--dir", str(folder), "--save", "", *options]
    log = folder / "redis.log"
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:  # noqa: S603 - ours
        try:
            yield RedisServer(port, process.pid, _version_once_serving(process, port, log))
        finally:
            process.kill()


def _version_once_serving(process: subprocess.Popen[bytes], port: int, log: Path) -> str:
    deadline = time.monotonic() + START_TIMEOUT_S
    while "Ready to accept connections" not in log.read_text():
        if process.poll() is not None or time.monotonic() > deadline:
            raise NoRedisError(f"{PROGRAM} did not start:\n{log.read_text()}")
        time.sleep(ASK_EVERY_S)
    with redis.Redis(HOST, port) as client:
        return str(client.info("server")["redis_version"])
