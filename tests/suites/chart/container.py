"""A container without an engine: its own network, processes and read-only root, and no privileges.

The image is this checkout with its Python, laid out as the Dockerfile does. The tags in COMMITS are older commits.
"""

import itertools
import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tests.suites.chart.control_plane import HOST, shell
from tests.suites.chart.suite import COMMITS, HOME, ROOT

IMAGE_COMMAND = ("python", "/opt/penstock/container.py", "start")
IMAGE_VARIABLES = {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin", "HOME": "/run/penstock"}
BYTECODE = "/bytecode"
"""pip compiles what is in the real image. Here the first container does, into a folder that later ones share."""
_SYSTEM = (
    "/usr", "/bin", "/lib", "/lib64", "/etc/ld.so.cache", "/etc/nsswitch.conf", "/etc/ssl/certs", sys.base_prefix,
)  # fmt: skip
_numbers = itertools.count(1)


class Mount(NamedTuple):
    """A file or folder in a container."""

    source: Path
    target: str
    is_writable: bool = False


class Network:
    """A network namespace with one address, and a route to each of `reaches`."""

    def __init__(self, reaches: Sequence[str] = ("default",)) -> None:
        number = next(_numbers)
        self.name, self.address = f"pod{number}", f"10.244.0.{number}"
        inside = f"ip -n {self.name}"
        shell(
            f"ip netns add {self.name}",
            f"ip link add {self.name} up type veth peer name eth0 netns {self.name}",
            f"ip route add {self.address} dev {self.name} src {HOST}",
            f"{inside} link set lo up",
            f"{inside} link set eth0 up",
            f"{inside} address add {self.address}/32 dev eth0",
            *(f"{inside} route add {target} via {HOST} dev eth0 onlink" for target in reaches),
        )

    def remove(self) -> None:
        """Take the address away."""
        shell(f"ip link delete {self.name}", f"ip netns delete {self.name}")


class Container:
    """A command that runs as the first process of its namespaces."""

    def __init__(self, tag: str, network: Network, mounts: Sequence[Mount], variables: Mapping[str, str], user: int):
        variables = {**IMAGE_VARIABLES, "PYTHONPYCACHEPREFIX": BYTECODE, **variables}
        self._variables = [f"{name}={value}" for name, value in variables.items()]
        self._user = user
        source = HOME / tag if tag in COMMITS else ROOT
        with suppress(ValueError):
            (source / Path(sys.prefix).relative_to(ROOT)).mkdir(exist_ok=True)
        bytecode = HOME.with_name("chart-bytecode") / f"{source.name}-{user}"
        bytecode.mkdir(parents=True, exist_ok=True)
        os.chown(bytecode, user, user)
        image = [
            Mount(bytecode, BYTECODE, is_writable=True),
            *(Mount(Path(path), path) for path in _SYSTEM if Path(path).exists()),
            Mount(source, str(ROOT)),
            Mount(Path(sys.prefix), sys.prefix),
            Mount(source / "deploy" / "docker" / "container.py", "/opt/penstock/container.py"),
        ]
        self._start = ["nsenter", f"--net=/run/netns/{network.name}", "bwrap", "--unshare-pid", "--as-pid-1"]
        for one in sorted([*mounts, *image], key=lambda one: one.target):
            for parent in reversed(Path(one.target).parents[:-1]):
                self._start += ["--dir", str(parent)]  # or only root could enter it
            self._start += ["--bind" if one.is_writable else "--ro-bind", str(one.source), one.target]
        self._start += ["--proc", "/proc", "--dev", "/dev", "--remount-ro", "/", "--chdir", "/"]

    def _as_user(self, command: Sequence[str]) -> list[str]:
        ids = (f"--reuid={self._user}", f"--regid={self._user}", "--clear-groups", "--no-new-privs")
        return ["setpriv", *ids, "env", "--ignore-environment", *self._variables, *command]

    def start(self, command: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
        """Start the first process."""
        read, write = os.pipe()
        with log.open("ab") as output, open(read) as info:
            os.fchown(output.fileno(), self._user, 0)  # as runc does
            whole = [*self._start, "--info-fd", str(write), *self._as_user(command)]
            process = subprocess.Popen(whole, stdin=subprocess.DEVNULL, stdout=output, stderr=output, pass_fds=[write])
            os.close(write)
            self._pid = json.load(info)["child-pid"]
        return process

    def execute(self, command: Sequence[str], timeout_s: float) -> subprocess.CompletedProcess[str]:
        """Run a further command, as `kubectl exec` and hooks do."""
        enter = ["nsenter", f"--target={self._pid}", "--mount", "--net", "--pid", "--root", "--wd"]
        whole = [*enter, *self._as_user(command)]
        pipe = subprocess.PIPE
        process = subprocess.Popen(whole, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, text=True)
        # A timeout must not kill nsenter: nobody would reap the command, and the container could never end.
        output, errors = process.communicate(timeout=timeout_s)
        return subprocess.CompletedProcess(whole, process.returncode, output, errors)

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the first process."""
        with suppress(ProcessLookupError):
            os.kill(self._pid, number)
