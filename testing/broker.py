"""`LocalBroker`: starts one real node for an application's tests, and afterwards removes the node and its data.

The node runs in its own process (see `node`). It ends when this process closes the broker, or exits for any reason.
"""

import contextlib
import itertools
import os
import selectors
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Self

lazy import grpc

from penstock._extras import why_no_node
from penstock._listing import without_lazy_imports
lazy from penstock.client import blocking
lazy from penstock.client.admin.topic_config import ConfigValue
lazy from penstock.client.local import security
lazy from penstock.client.local.plan import HOST, NodePlan, make_plan, node_config
lazy from penstock.client.local.ports import free_ports

__dir__ = without_lazy_imports(globals())

START_TIMEOUT_S = 60.0
"""Generous, for busy machines."""
LOG_LINES = 15
NOT_RUNNING = "the broker does not run: use it with `with`, or call start()"
LIMITS = {
    "election_timeout_min_ms": 160,
    "election_timeout_max_ms": 180,
    "store_ballast_bytes": 1024 * 1024,
    "offsets_topic_partitions": 4,
    "transactions_topic_partitions": 4,
}
"""Settings that let one node with little data start fast."""


class BrokerStartError(RuntimeError):
    """The broker did not start. The message has the end of its log, or says what to install."""


class LocalBroker:
    """A broker on this machine, for clients of Penstock and of Kafka. Use it with `with`, or call `start` and `close`.

    It is empty at first, keeps its data in a temporary folder, and does not wait for the disk.
    """

    def __init__(
        self, start_timeout: float = START_TIMEOUT_S, *, secure: bool = False, auto_create_topics: bool = False
    ) -> None:
        """With `secure`, clients need TLS and a certificate, which `credentials` and `environment` provide.

        With `auto_create_topics`, a topic is created when a Kafka client first names it.
        """
        self._auto_create_topics = auto_create_topics
        self._start_timeout = start_timeout
        self._is_secure = secure
        self._address = ""
        self._folder: Path | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._numbers = itertools.count(1)

    @property
    def bootstrap(self) -> str:
        """The address for clients of either kind: `host:port`. Raises RuntimeError before the start."""
        if not self._address:
            raise RuntimeError(NOT_RUNNING)
        return self._address

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables with which clients connect to a secure broker.

        They are empty if it is not secure.
        """
        return security.client_environment(self._running_in()) if self._is_secure else {}

    @property
    def credentials(self) -> grpc.ChannelCredentials | None:
        """The credentials for clients in this process, or None if the broker is not secure."""
        return security.credentials(self._running_in()) if self._is_secure else None

    def _running_in(self) -> Path:
        if self._folder is None:
            raise RuntimeError(NOT_RUNNING)
        return self._folder

    def start(self) -> Self:
        """Start the broker, and return when it serves. Raises BrokerStartError."""
        if self._process is not None:
            raise RuntimeError("the broker runs already")
        if why := why_no_node():
            raise BrokerStartError(why)
        folder = self._folder = Path(tempfile.mkdtemp(prefix="penstock-test-"))
        with (folder / "node.log").open("wb") as log:
            self._process = subprocess.Popen(  # noqa: S603  our own program
                [sys.executable, "-P", "-m", "penstock.testing.node", str(folder)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,  # Ctrl-C in a terminal is for the tests, which then close the broker
            )
        try:
            address = self._configure(self._process, folder)
            self._await_serving(self._process, folder / "node.log")
        except BaseException:
            self.close()
            raise
        self._address = address
        return self

    def _configure(self, process: subprocess.Popen[bytes], folder: Path) -> str:
        """Write the settings, and notify the node's process, which is already loading its code. Return the address."""
        client, peer, kafka = free_ports(3)
        plan = make_plan([client, peer], durability="os", limits=LIMITS, auto_create_topics=self._auto_create_topics)
        node = NodePlan(1, client, peer, kafka_port=kafka)
        settings = node_config(plan, node, folder / "data")
        if self._is_secure:
            security.prepare(folder, HOST, [1])
            settings += security.settings_of(folder, 1)
        (folder / "node.toml").write_text(settings)
        if process.stdin is not None:
            with contextlib.suppress(BrokenPipeError):  # it has ended, and its log says why
                process.stdin.write(f"{plan.cluster_id}\n".encode())
                process.stdin.flush()
        return node.bootstrap

    def _await_serving(self, process: subprocess.Popen[bytes], log: Path) -> None:
        """Wait until the node's process reports that it serves."""
        deadline, output = time.monotonic() + self._start_timeout, b""
        out = process.stdout
        if out is None:
            return
        with selectors.DefaultSelector() as selector:
            selector.register(out, selectors.EVENT_READ)
            while b"\n" not in output:
                left_s = deadline - time.monotonic()
                if left_s <= 0 or not selector.select(left_s):
                    raise BrokerStartError(_story(f"the broker did not start within {self._start_timeout:g} s", log))
                chunk = os.read(out.fileno(), 100)
                if not chunk:
                    raise BrokerStartError(_story("the broker ended during its start", log))
                output += chunk

    def new_topic(self, partitions: int = 1, config: Mapping[str, ConfigValue] | None = None) -> str:
        """Create a topic that no other test has, and return its name. `config`: as for `Admin.create_topic`."""
        name = f"test-{next(self._numbers)}"
        with blocking.Admin(self.bootstrap, credentials=self.credentials) as admin:
            admin.create_topic(name, partitions, config=config)
        return name

    def close(self) -> None:
        """End the broker and remove its data. Does nothing if it does not run."""
        process, folder, self._process, self._folder = self._process, self._folder, None, None
        self._address = ""
        if process is not None:
            process.kill()  # its data is thrown away, so there is nothing to finish
            process.wait()
            for pipe in (process.stdin, process.stdout):
                if pipe is not None:
                    pipe.close()
        if folder is not None:
            shutil.rmtree(folder, ignore_errors=True)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.close()


def _story(what: str, log: Path) -> str:
    lines = log.read_text(errors="replace").strip().splitlines()[-LOG_LINES:]
    return "\n".join([what + "; its log ends with:", *(f"  {line}" for line in lines or ["(nothing)"])])
