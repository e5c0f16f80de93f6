"""Builds and runs the process that has all programs of one client."""

import json
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmarks.peers.kafka import config, jars
from benchmarks.peers.kafka.brokers import tethered
from benchmarks.system import UnavailableError
from penstock.chaos.programs.prepare import JVM
from tests.suites import running
from tests.suites.programs.catalogue import PYTHON, Client

ROOT = Path(__file__).parents[3]
CLIENTS = Path(__file__).with_name("clients")
PINNED = ROOT / "tests" / "kafka" / "clients"
"""The Go module and the package.json that pin the clients' versions."""


def commands(clients: Collection[Client], folder: Path) -> dict[Client, list[str]]:
    """Fetch and build into a folder what the clients need, and return their commands. Raises UnavailableError."""
    return {client: _command(client, folder) for client in sorted(clients)}


def _command(client: Client, folder: Path) -> list[str]:
    if client in PYTHON:
        return [sys.executable, "-m", f"{__package__}.clients.with_{client.replace('-', '_')}"]
    if client is Client.JAVA:
        try:
            source = str(CLIENTS / "WithJava.java")
            jvm = [*JVM, "-Xmx384m"]  # it has dozens of clients
            return config.java_command(jars.java(), jars.fetch(), CLIENTS / "log4j2.properties", source, [], jvm)
        except UnavailableError as error:
            raise running.UnavailableError(str(error)) from error
    if client is Client.KAFKAJS:
        for file in (PINNED / "js" / "package.json", CLIENTS / "with_kafkajs.js"):
            shutil.copy(file, folder)
        running.fetched(["npm", "install", "--no-package-lock", "--no-audit", "--no-fund", "--prefer-offline"], folder)
        return ["node", str(folder / "with_kafkajs.js")]
    running.fetched(["go", "mod", "download"], PINNED / "go")
    subprocess.run(["go", "build", "-o", folder / "ordinary", "./ordinary"], cwd=PINNED / "go", check=True)
    return [str(folder / "ordinary"), client]


class Process:
    """The running process of one client. Its thread passes each event to `hear`."""

    def __init__(self, command: Sequence[str], log: Path, hear: Callable[[Mapping[str, Any]], None]) -> None:
        self._log = log
        with log.open("w") as errors:
            self._process = subprocess.Popen(
                tethered(command), cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True,
                bufsize=1, start_new_session=True, env=os.environ | {"KAFKAJS_NO_PARTITIONER_WARNING": "1"},
            )  # fmt: skip
        self._reader = threading.Thread(target=lambda: [hear(json.loads(line)) for line in self._process.stdout])
        self._reader.start()

    def check(self) -> None:
        """Raise RuntimeError if it has ended, or printed something other than events."""
        if not self._reader.is_alive():
            raise RuntimeError(f"a client's process has failed: {self._log}\n{self._log.read_text()[-2000:]}")

    def tell(self, *words: str) -> None:
        self.check()
        print(*words, file=self._process.stdin)

    def close(self) -> None:
        self._process.kill()
        self._reader.join()
        self._process.communicate()
