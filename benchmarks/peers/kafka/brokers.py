"""Kafka brokers on loopback, and three of them as a System of benchmarks.system.

Owns their processes and the files below the given folder. If the thread that started the brokers ends without stopping
them, they are killed.
"""

import os
import signal
import socket
import subprocess
import sys
import time
import uuid
from base64 import urlsafe_b64encode
from collections.abc import Callable, Sequence
from pathlib import Path

from benchmarks.peers.kafka import config, jars
from benchmarks.system import System
from benchmarks.warmth import WarmUp
from benchmarks.workloads import Workload
from penstock.client.local.ports import free_ports
lazy from benchmarks.peers.kafka import warming
lazy from benchmarks.peers.kafka.topics import Administrator

BROKERS = 3
LOG4J = jars.HERE / "log4j2.properties"
START_TIMEOUT_S = 90.0
FORMAT_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 30.0
"""Time for an orderly stop. Then the brokers are killed."""
_POLL_S = 0.1
_SHOWN_CHARACTERS = 2_000
"""How much of a broker's log is shown when it fails."""
_Process = subprocess.Popen[bytes]


class Brokers:
    """The processes of a Kafka cluster. Call `format`, then `launch`, and in any case `kill`."""

    def __init__(self, nodes: Sequence[config.Node], jvm: Sequence[str] = config.JVM) -> None:
        self.bootstrap = ",".join(f"127.0.0.1:{node.port}" for node in nodes)
        self._nodes = nodes
        self._jvm = jvm
        self._processes: dict[str, _Process] = {}

    def format(self, properties: Callable[[config.Node], dict[str, str]]) -> None:
        """Make each node's folder, with these server.properties. Raises RuntimeError, UnavailableError."""
        cluster_id = urlsafe_b64encode(uuid.uuid4().bytes).rstrip(b"=").decode()
        for node in self._nodes:
            node.folder.mkdir(parents=True)
            _properties_path(node).write_text(config.properties_text(properties(node)))
            options = ["format", f"--cluster-id={cluster_id}", f"--config={_properties_path(node)}"]
            self._processes[node.name] = self._spawn(node, config.FORMATTER, options)
        for node in self._nodes:
            if self._processes[node.name].wait(FORMAT_TIMEOUT_S) != 0:
                raise RuntimeError(f"{node.name} was not formatted:\n{_log_tail(node)}")
        self._processes = {}

    def launch(self) -> None:
        """Start the brokers that do not run, and wait until all are ready. Raises RuntimeError, TimeoutError."""
        for node in self._nodes:
            if node.name not in self._processes:
                self._processes[node.name] = self._spawn(node, config.MAIN, [str(_properties_path(node))])
        deadline = time.monotonic() + START_TIMEOUT_S
        for node in self._nodes:
            while not _listens(node):
                if self._processes[node.name].poll() is not None:
                    raise RuntimeError(f"{node.name} ended:\n{_log_tail(node)}")
                if time.monotonic() > deadline:
                    raise TimeoutError(f"{node.name} is not ready:\n{_log_tail(node)}")
                time.sleep(_POLL_S)
        Administrator(self.bootstrap).wait_brokers(len(self._nodes))

    def pids(self) -> dict[str, int]:
        """Return the brokers' process ids."""
        return {name: process.pid for name, process in self._processes.items()}

    def kill(self) -> None:
        """Kill the brokers."""
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait()
        self._processes = {}

    def kill_one(self, node_id: int) -> None:
        """Kill one broker. `launch` starts it again."""
        process = self._processes.pop(next(node.name for node in self._nodes if node.node_id == node_id))
        process.kill()
        process.wait()

    def end_in_order(self) -> None:
        """Stop the brokers so that they can be launched again."""
        for process in self._processes.values():
            process.send_signal(signal.SIGTERM)
        deadline = time.monotonic() + STOP_TIMEOUT_S
        for process in self._processes.values():
            try:
                process.wait(max(0.0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self._processes = {}

    def _spawn(self, node: config.Node, main: str, arguments: list[str]) -> _Process:
        """Start Java so that it ends with this thread (see `tethered`). Its output goes to the node's log."""
        command = config.java_command(jars.java(), jars.fetch(), LOG4J, main, arguments, self._jvm)
        with _log_path(node).open("ab") as log:
            return subprocess.Popen(  # noqa: S603  Java of this machine, no shell
                tethered(command),
                cwd=node.folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # Ctrl-C reaches only this program, which stops the brokers
            )


class KafkaSystem(System):
    """See the module; the contract is benchmarks.system.System's."""

    def __init__(self, name: str, *, synced: bool) -> None:
        self.name = name
        self.bootstrap = ""
        self._synced = synced
        """The brokers' default. Topics follow `name`, which changes if the brokers are shared."""
        self._brokers = Brokers([])
        self._workloads: list[Workload] = []
        self._owes_share_warm_up = False
        """Whether the brokers were warmed up, but their share groups not yet."""

    def prepare(self) -> None:
        """Find Java and the Python client, and download the jars."""
        jars.require_client()
        jars.java()
        jars.fetch()

    def start(self, folder: Path) -> None:
        """Format and start three brokers. Raises RuntimeError, TimeoutError, and then leaves no process."""
        self.prepare()
        nodes = config.make_nodes(folder, free_ports(2 * BROKERS))
        self._brokers = Brokers(nodes)
        self.bootstrap = self._brokers.bootstrap
        self._workloads = []
        try:
            self._brokers.format(lambda node: config.broker_properties(node, nodes, synced=self._synced))
            self._brokers.launch()
            self._run_in()
        except BaseException:
            self.stop()
            raise

    def warm_up(self) -> WarmUp:
        """Put load on the brokers until their latency is steady."""
        self._owes_share_warm_up = True
        return warming.warm_up(self.bootstrap)

    def create(self, workload: Workload) -> None:
        """Create the topic. It and the internal topics are flushed as this system's name says."""
        if workload.kind == "queue" and self._owes_share_warm_up:
            self._owes_share_warm_up = False
            warming.warm_up_share_groups(self.bootstrap, self.create)
        administrator = Administrator(self.bootstrap)
        synced = config.SYNCED[self.name]
        administrator.create(workload, BROKERS, synced=synced)
        administrator.check_flush(workload.name, synced=synced)
        administrator.set_internal_flush(synced=synced)
        self._workloads.append(workload)

    def restart(self) -> None:
        """Restart the brokers on their data, and restore the leaders of all topics."""
        try:
            self._brokers.end_in_order()
            self._brokers.launch()
            administrator = Administrator(self.bootstrap)
            for workload in self._workloads:
                administrator.lead_as_assigned(workload, BROKERS)
            self._run_in()
        except BaseException:
            self.stop()
            raise

    def pids(self) -> dict[str, int]:
        """Return the brokers' process ids."""
        return self._brokers.pids()

    def stop(self) -> None:
        """Kill the brokers. Their data is not needed any more."""
        self._brokers.kill()

    def _run_in(self) -> None:
        for topic in warming.TOPICS:
            if topic not in self._workloads:
                self.create(topic)
        warming.run_in(self.bootstrap)


def tethered(command: Sequence[str]) -> list[str]:
    """Return a command that runs `command`, and is killed when the thread that started it ends."""
    return [sys.executable, "-I", str(jars.HERE / "tethered.py"), str(os.getpid()), *command]


def _properties_path(node: config.Node) -> Path:
    return node.folder / "server.properties"


def _log_path(node: config.Node) -> Path:
    return node.folder / "broker.log"


def _log_tail(node: config.Node) -> str:
    return _log_path(node).read_text(errors="replace")[-_SHOWN_CHARACTERS:]


def _listens(node: config.Node) -> bool:
    """Whether the broker accepts client connections, which is the last step of its start."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", node.port)) == 0
