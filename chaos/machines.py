"""Simulates a machine for each node of a chaos run: a network namespace with its own address and name, on a bridge.

When a proxy drops data, the kernel still answers TCP packets. A namespace can simulate a real power loss: its link goes
down first, so its connections are never closed. All this happens in the run's own namespaces, which have no route to
the outside and end with the run. Outside of them (see `isolated`) nothing is ever changed. All calls block.
"""

import functools
import os
import shutil
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from penstock.chaos.cluster import ClusterError

OUTER_VARIABLE = "PENSTOCK_CHAOS_OUTER_NAMESPACES"
"""Names the namespaces of the program that has started a run in new ones."""
COMMAND_TIMEOUT_S = 30.0
_PROGRAMS = {"ip": "iproute2", "unshare": "util-linux", "nsenter": "util-linux", "mount": "mount"}
_BRIDGE, _BRIDGE_ADDRESS = "bridge0", "10.87.255.254/16"
_ADDRESSES = 250
"""How many addresses each machine goes through before it gets its first one again."""
_HOSTS_LINE = 63
"""The length of each line of the hosts file. With lines of equal length, it can be changed in place, so readers never
see it empty."""


@functools.cache
def missing() -> str | None:
    """Return why there can be no such machines here, or None."""
    for program, package in _PROGRAMS.items():
        if shutil.which(program) is None:
            return f"`{program}` is not on PATH; it is in the package {package}"
    trial = "ip link add name b type bridge && ip link add name v type veth peer name w"
    try:
        _run(*_unshare(), "sh", "-c", f"{trial} && mount --bind /etc/hosts /etc/hosts")
    except ClusterError as error:
        return f"it needs the right to make network namespaces, as root has it outside of containers: {error}"
    return None


def isolated(command: Sequence[str]) -> tuple[list[str], Mapping[str, str]]:
    """Return the command and the environment that run a program in new namespaces, where it may use `Machines`."""
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    return [*_unshare(), *command], environment | {OUTER_VARIABLE: " ".join(_namespaces())}


def is_isolated() -> bool:
    """Return whether this program was started by `isolated`."""
    outer = os.environ.get(OUTER_VARIABLE, "").split()
    return bool(outer) and not set(outer) & set(_namespaces())


def _namespaces() -> list[str]:
    return [str(Path(f"/proc/self/ns/{kind}").readlink()) for kind in ("net", "mnt")]


def _unshare() -> tuple[str, ...]:
    return "unshare", "--net", "--mount", *(("--map-root-user",) if os.geteuid() else ())


def name_of(node_id: int) -> str:
    """Return the host name of a node's machine."""
    return f"node-{node_id}.test"


class Machines:
    """The machines of one cluster. Owns a folder with their hosts file and a file for each namespace."""

    def __init__(self, folder: Path, node_ids: Iterable[int]) -> None:
        self._folder = folder
        self._moves = dict.fromkeys(node_ids, 0)
        self._powered: set[int] = set()

    def wrapper(self, node_id: int) -> tuple[str, ...]:
        """Return the command that runs another one on a node's machine."""
        return "nsenter", f"--net={self._namespace(node_id)}"

    def open(self) -> None:
        """Make the network, and switch all machines on. Raises ClusterError."""
        if not is_isolated():
            raise ClusterError("machines are made only in the namespaces of a run")
        self._folder.mkdir(parents=True, exist_ok=True)
        (self._folder / "hosts").touch()
        self._write_names()
        _run("mount", "--bind", str(self._folder / "hosts"), "/etc/hosts")
        _ip(
            "link set lo up",
            f"link add name {_BRIDGE} address 02:57:00:00:ff:fe type bridge",
            f"address add {_BRIDGE_ADDRESS} dev {_BRIDGE}",
            f"link set {_BRIDGE} up",
        )
        for node_id in self._moves:
            self.power_on(node_id)

    def power_on(self, node_id: int) -> None:
        """Give the machine a new network namespace without connections, and map its host name to its address."""
        if node_id in self._powered:
            return
        namespace, link = self._namespace(node_id), f"node{node_id}"
        namespace.touch()
        _run("unshare", f"--net={namespace}", "true")
        mac_address = f"02:57:00:00:{self._moves[node_id]:02x}:{node_id:02x}"
        pair = ("type", "veth", "peer", "name", "eth0", "address", mac_address, "netns", str(namespace))
        _run("ip", "link", "add", "name", link, *pair)
        self._powered.add(node_id)
        _ip(f"link set {link} master {_BRIDGE} up")
        address = f"address add {self._address(node_id)}/16 dev eth0"
        _ip("link set lo up", address, "link set eth0 up", wrapper=self.wrapper(node_id))
        self._write_names()

    def power_off(self, node_id: int) -> None:
        """Take the machine off the network for good. The caller then kills its process. Its name keeps the address."""
        if node_id in self._powered:
            _ip(f"link delete node{node_id}")
            self._powered.remove(node_id)
            _run("umount", str(self._namespace(node_id)))

    def move(self, node_id: int) -> None:
        """Give a machine without a process another address. Nothing answers at the former one."""
        was_on = node_id in self._powered
        self.power_off(node_id)
        self._moves[node_id] = (self._moves[node_id] + 1) % _ADDRESSES
        if was_on:
            self.power_on(node_id)

    def _namespace(self, node_id: int) -> Path:
        return self._folder / f"network-{node_id}"

    def _address(self, node_id: int) -> str:
        return f"10.87.{self._moves[node_id]}.{node_id}"

    def _write_names(self) -> None:
        lines = ["127.0.0.1 localhost", *(f"{self._address(node_id)} {name_of(node_id)}" for node_id in self._moves)]
        with (self._folder / "hosts").open("r+") as file:
            file.write("".join(f"{line:{_HOSTS_LINE}}\n" for line in lines))


def _ip(*lines: str, wrapper: Sequence[str] = ()) -> None:
    _run(*wrapper, "ip", "-batch", "-", text="\n".join(lines) + "\n")


def _run(*command: str, text: str = "") -> None:
    try:
        result = subprocess.run(  # noqa: S603  fixed programs, no shell for anything from outside
            command, input=text, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ClusterError(f"`{command[0]}` has failed: {error}") from error
    if result.returncode:
        raise ClusterError(f"`{command[0]}` has failed: {' '.join(result.stderr.split())}")
