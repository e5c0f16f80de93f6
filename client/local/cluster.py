"""Runs a cluster of penstockd processes on this machine, for `penstock dev`, the demo, the tests and the chaos suite.

Owns a folder: `cluster.json` (the plan), `certificates/` of a secure cluster, and `node-N/` with `node.toml`, `data/`,
`node.log` and `process.json`. Each node is a process in its own session, so it keeps running when the program that
started it ends. It is found again by pid and start time. All calls block, and each wait has a named limit. Never
touches a process or a file that it did not create.
"""

import fcntl
import json
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Self

from penstock import _system
from penstock._extras import why_no_node
from penstock.client.local import security
from penstock.client.local.plan import HOST, ClusterPlan, NodePlan, node_config
from penstock.client.local.ports import port_in_use
from penstock.protocol.health import serves

# ---- Processes that keep running after the program that started them has ended.
#
# Each process is identified by pid and start time, because the system reuses pids. Never signals a process whose start
# time differs from the recorded one.

_children: dict[int, subprocess.Popen[bytes]] = {}
"""Children of this process. They must be reaped before they count as ended."""


@dataclass(frozen=True, slots=True)
class DetachedProcess:
    """A process, identified by pid and start time. `started` can only be compared for equality."""

    pid: int
    started: str

    @classmethod
    def spawn(cls, command: Sequence[str], log: Path) -> Self:
        """Start `command` in its own session, and append its output to `log`."""
        with log.open("ab") as out:
            child = subprocess.Popen(  # noqa: S603  the caller's own command line, no shell
                command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True
            )
        _children[child.pid] = child
        return cls(child.pid, _system.process_start(child.pid) or "")

    @classmethod
    def load(cls, path: Path) -> Self | None:
        """Read the file that `save` has written. Returns None if it is missing or damaged."""
        try:
            fields = json.loads(path.read_text())
            return cls(int(fields["pid"]), str(fields["started"]))
        except OSError, ValueError, KeyError, TypeError:
            return None

    def save(self, path: Path) -> None:
        """Write pid and start time to `path`, atomically."""
        part = path.with_suffix(".part")
        part.write_text(json.dumps({"pid": self.pid, "started": self.started}))
        part.replace(path)

    def is_alive(self) -> bool:
        """Return whether this process still runs."""
        child = _children.get(self.pid)
        if child is not None and child.poll() is not None:
            del _children[self.pid]
        return self.started != "" and _system.process_start(self.pid) == self.started

    def send(self, number: signal.Signals) -> bool:
        """Send a signal. Returns False if the process has ended."""
        return self.is_alive() and _system.signal_process(self.pid, self.started, number)


# ---- The cluster.

PENSTOCKD = (sys.executable, "-P", "-m", "penstock.node.main")
"""The server, run by this Python. -P: do not import from the working directory."""
START_TIMEOUT_S = 120.0
"""Generous, for busy machines: a node that cannot serve at all exits immediately."""
STOP_TIMEOUT_S = 10.0
"""How long a node may take to shut down before it is killed."""
GONE_TIMEOUT_S = 60.0
"""How long a killed node may take to disappear: a thread that waits for its disk ends only when the disk answers."""
POLL_S = 0.05
PORT_WAIT_S = 1.0
FORMAT_TIMEOUT_S = 120.0
LOG_TAIL_LINES = 15
START_MARK = "-- start --"
"""Written to the log before each start of the node."""
LOG_MAX_BYTES = 32 * 1024 * 1024
"""A larger log is renamed to node.log.1 at the next start."""
_NODE_FOLDER = re.compile(r"node-([1-9][0-9]*)")
_NODE_MARKS = ("formatted", "replaced", "node.toml.planned")
"""Files that show that a node's folder is this module's work. The others have names that people choose too."""
_NODE_FILES = ("node.toml", "node.toml.former", "node.log", "node.log.1", "process.json", "process.part", *_NODE_MARKS)


class DevClusterError(Exception):
    """The request cannot be carried out; the message says why and what to do."""


class DevNodeState(StrEnum):
    """State of one node."""

    STOPPED = "stopped"
    STARTING = "starting"
    """Its process runs, but does not serve yet."""
    SERVING = "serving"


class DevCluster:
    """The nodes of one folder. Not thread-safe; `locked` protects it from other programs."""

    def __init__(self, home: Path, plan: ClusterPlan, program: Sequence[str] = PENSTOCKD) -> None:
        self.home = home
        self.plan = plan
        self.program = program

    @classmethod
    def create(cls, home: Path, plan: ClusterPlan, program: Sequence[str] = PENSTOCKD) -> Self:
        """Create the folder of a new cluster; `start` formats the nodes.

        Raises DevClusterError if a cluster exists, or if formatting would delete files.
        """
        home.mkdir(parents=True, exist_ok=True)
        if (home / "cluster.json").exists():
            raise DevClusterError(f"{home} already contains a cluster")
        cluster = cls(home, plan, program)
        for node_id in cluster.node_ids:
            data_dir = cluster.data_dir(node_id)
            if not (cluster.node_dir(node_id) / "formatted").exists() and data_dir.is_dir() and any(data_dir.iterdir()):
                raise DevClusterError(f"{data_dir} is not empty; move it away, or choose another folder")
        cluster.save_plan(plan)
        return cluster

    @classmethod
    def find(cls, home: Path, program: Sequence[str] = PENSTOCKD) -> Self | None:
        """Return the cluster in a folder, or None. Raises DevClusterError if its plan cannot be read."""
        try:
            return cls(home, ClusterPlan.from_json((home / "cluster.json").read_text()), program)
        except FileNotFoundError:
            return None
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise DevClusterError(
                f"cannot read {home / 'cluster.json'} ({error}); `penstock dev reset` removes the cluster"
            ) from error

    def save_plan(self, plan: ClusterPlan) -> None:
        """Save `plan`. It applies to each node from its next start on."""
        part = self.home / "cluster.json.part"
        part.write_text(plan.to_json())
        part.replace(self.home / "cluster.json")
        self.plan = plan

    @property
    def bootstrap(self) -> str:
        """Client addresses of all nodes, comma separated."""
        return ",".join(node.bootstrap for node in self.plan.nodes)

    @property
    def client_environment(self) -> dict[str, str]:
        """The environment variables that clients need, beside the address."""
        return security.client_environment(self.home) if self.plan.secure else {}

    @property
    def node_ids(self) -> tuple[int, ...]:
        """All node ids."""
        return tuple(node.node_id for node in self.plan.nodes)

    def node_dir(self, node_id: int) -> Path:
        """Folder of one node."""
        return self.home / f"node-{node_id}"

    def data_dir(self, node_id: int) -> Path:
        """Data directory of one node."""
        return Path(self._planned(node_id).data_dir or self.node_dir(node_id) / "data")

    def _planned(self, node_id: int) -> NodePlan:
        return next(node for node in self.plan.nodes if node.node_id == node_id)

    def log_path(self, node_id: int) -> Path:
        """Log of one node."""
        return self.node_dir(node_id) / "node.log"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Lock the cluster, so that no other program starts, stops or removes it. Raises instead of waiting."""
        with (self.home / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as error:
                raise DevClusterError(f"another `penstock dev` command is using {self.home}") from error
            yield

    def start(self, node_ids: Collection[int] | None = None) -> list[int]:
        """Start those of these nodes (default: all) that do not run, and format new ones. Returns the ids started."""
        wanted = self.node_ids if node_ids is None else node_ids
        stopped = [node for node in self.plan.nodes if node.node_id in wanted and not self.is_running(node.node_id)]
        if stopped:
            _check_installed()
        for node in stopped:
            self._check_ports(node)
        if stopped and self.plan.secure:
            security.prepare(self.home, HOST, self.node_ids)
        self._format(stopped)
        for node in stopped:
            self._spawn(node)
        return [node.node_id for node in stopped]

    def _check_ports(self, node: NodePlan) -> None:
        """Check that the node's ports are free. A port may stay in use for a moment after its process has ended."""
        deadline = time.monotonic() + PORT_WAIT_S
        for port in filter(None, node.ports):
            while port_in_use(port):
                if time.monotonic() < deadline:
                    time.sleep(POLL_S)
                    continue
                raise DevClusterError(
                    f"port {port} of node {node.node_id} is in use by another program; "
                    "stop that program, or choose other ports with --base-port"
                )

    def _format(self, nodes: Collection[NodePlan]) -> None:
        """Format the nodes without a `formatted` file. Removes what an interrupted attempt has left."""
        running: list[tuple[NodePlan, subprocess.Popen[str]]] = []
        for node in nodes:
            folder = self.node_dir(node.node_id)
            if (folder / "formatted").exists():
                continue
            data_dir = self.data_dir(node.node_id)
            shutil.rmtree(data_dir, ignore_errors=True)
            folder.mkdir(exist_ok=True)
            is_founder = node in self.plan.voters and not (folder / "replaced").exists()
            mode_option = "--new-cluster" if is_founder else "--join"
            options = ["--data-dir", str(data_dir), "--node-id", str(node.node_id)]
            command = [*self.program, "format", *options, "--cluster-id", self.plan.cluster_id, mode_option]
            quiet = subprocess.DEVNULL
            process = subprocess.Popen(command, stdout=quiet, stderr=subprocess.PIPE, text=True)  # noqa: S603  ours
            running.append((node, process))
        for node, process in running:
            _, message = process.communicate(timeout=FORMAT_TIMEOUT_S)
            if process.returncode != 0:
                raise DevClusterError(f"cannot format node {node.node_id}: {message.strip()}")
            (self.node_dir(node.node_id) / "formatted").touch()

    def _write_settings(self, node: NodePlan) -> None:
        """Write the node's configuration file if the plan has changed. Otherwise it stays as people have left it."""
        folder = self.node_dir(node.node_id)
        settings = security.settings_of(self.home, node.node_id) if self.plan.secure else ""
        text = node_config(self.plan, node, self.data_dir(node.node_id)) + settings
        file, planned = folder / "node.toml", folder / "node.toml.planned"
        last_planned = planned.read_text() if planned.exists() and file.exists() else None
        if last_planned == text:
            return
        if last_planned is not None and file.read_text(errors="replace") != last_planned:
            file.replace(folder / "node.toml.former")
        file.write_text(text)
        planned.write_text(text)

    def _spawn(self, node: NodePlan) -> None:
        folder = self.node_dir(node.node_id)
        self._write_settings(node)
        log = self.log_path(node.node_id)
        if log.exists() and log.stat().st_size > LOG_MAX_BYTES:
            log.replace(folder / "node.log.1")
        with log.open("a") as file:
            file.write(START_MARK + "\n")
        command = [*node.wrapper, *self.program, "start", "--config", str(folder / "node.toml")]
        process = DetachedProcess.spawn(command, log)
        process.save(folder / "process.json")

    def process(self, node_id: int) -> DetachedProcess | None:
        """Return the process that was started last for this node, running or not."""
        return DetachedProcess.load(self.node_dir(node_id) / "process.json")

    def is_running(self, node_id: int) -> bool:
        """Return whether the node's process runs."""
        process = self.process(node_id)
        return process is not None and process.is_alive()

    def state(self, node_id: int) -> DevNodeState:
        """Return the node's state, from its health check. A node of another cluster on its port does not count."""
        if not self.is_running(node_id):
            return DevNodeState.STOPPED
        credentials = security.credentials(self.home) if self.plan.secure else None
        is_serving = serves(self._planned(node_id).client, credentials, self.plan.cluster_id)
        return DevNodeState.SERVING if is_serving else DevNodeState.STARTING

    def wait_serving(self, node_ids: Collection[int] | None = None, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until these nodes (default: all) serve. Raises DevClusterError if one exits or takes too long."""
        deadline = time.monotonic() + timeout_s
        waiting = list(self.node_ids if node_ids is None else node_ids)
        while waiting:
            state = self.state(waiting[0])
            if state is DevNodeState.SERVING:
                waiting.pop(0)
                continue
            ended = [node_id for node_id in waiting if not self.is_running(node_id)]
            if ended:
                raise DevClusterError(f"node {ended[0]} exited during startup\n{self.log_tail(ended[0])}")
            if time.monotonic() > deadline:
                raise DevClusterError(
                    f"node {waiting[0]} is not serving after {timeout_s:.0f} s\n{self.log_tail(waiting[0])}"
                )
            time.sleep(POLL_S)

    def log_tail(self, node_id: int) -> str:
        """Return the last lines that the node has logged since its last start, below the path of the log."""
        path = self.log_path(node_id)
        try:
            lines = path.read_text(errors="replace").rpartition(START_MARK)[2].strip().splitlines()[-LOG_TAIL_LINES:]
        except OSError:
            lines = []
        return "\n".join([f"last lines of {path}:", *(f"  {line}" for line in lines or ["(empty)"])])

    def signal(self, node_id: int, number: signal.Signals) -> bool:
        """Send a signal to the node's process. Returns False if it does not run."""
        process = self.process(node_id)
        return process is not None and process.send(number)

    def kill(self, node_id: int) -> None:
        """Kill the node with SIGKILL and wait until it is gone. Raises DevClusterError if it does not end."""
        self.signal(node_id, signal.SIGKILL)
        self._check_gone([node_id])

    def stop(self, node_ids: Collection[int] | None = None, timeout_s: float = STOP_TIMEOUT_S) -> list[int]:
        """Stop these nodes (default: all) with SIGTERM, after `timeout_s` with SIGKILL. Returns the ids killed."""
        running = [n for n in (self.node_ids if node_ids is None else node_ids) if self.signal(n, signal.SIGTERM)]
        still_running = self._wait_gone(running, timeout_s)
        for node_id in still_running:
            self.signal(node_id, signal.SIGKILL)
        self._check_gone(still_running)
        return still_running

    def _check_gone(self, killed: Collection[int]) -> None:
        if left := self._wait_gone(killed, GONE_TIMEOUT_S):
            raise DevClusterError(f"nodes {left} are still running after SIGKILL")

    def _wait_gone(self, node_ids: Collection[int], timeout_s: float) -> list[int]:
        deadline = time.monotonic() + timeout_s
        left = list(node_ids)
        while left := [node_id for node_id in left if self.is_running(node_id)]:
            if time.monotonic() > deadline:
                break
            time.sleep(POLL_S)
        return left

    def replace_disk(self, node_id: int) -> None:
        """Kill the node and give it an empty data directory, formatted with --join, as after the loss of its disk."""
        self.kill(node_id)
        folder = self.node_dir(node_id)
        (folder / "replaced").touch()  # first: if this is interrupted, the voter must not found the cluster again
        (folder / "formatted").unlink(missing_ok=True)
        self._format([self._planned(node_id)])

    def delete(self) -> None:
        """Stop the nodes and remove all files of this cluster."""
        self.stop()
        remove(self.home, self.node_ids)


def remove(home: Path, node_ids: Collection[int] = ()) -> None:
    """Kill the nodes of the cluster in `home` and remove its files, and no others.

    `node_ids` are those of the plan, if it can be read. Other nodes are recognized by their files.
    """
    for folder in list(home.glob("node-*")):
        name = _NODE_FOLDER.fullmatch(folder.name)
        if (
            name
            and folder.is_dir()
            and (int(name[1]) in node_ids or any((folder / one).exists() for one in _NODE_MARKS))
        ):
            _remove_node(folder)
    security.remove_certificates(home)
    (home / "cluster.json").unlink(missing_ok=True)


def _remove_node(folder: Path) -> None:
    process = DetachedProcess.load(folder / "process.json")
    if process is not None:
        process.send(signal.SIGKILL)
        while process.is_alive():
            time.sleep(POLL_S)
    if (data_dir := folder / "data").is_symlink():
        data_dir.unlink()
    elif data_dir.exists():
        shutil.rmtree(data_dir)
    for name in _NODE_FILES:
        (folder / name).unlink(missing_ok=True)
    with suppress(OSError):  # it stays if people have put files there
        folder.rmdir()


def _check_installed() -> None:
    if why := why_no_node():
        raise DevClusterError(why)
