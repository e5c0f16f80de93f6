"""Runs a file of deploy/proxies, in which only addresses and paths are changed."""

import os
import shutil
import signal
import subprocess
from contextlib import suppress
from typing import Self

import grpc

from penstock.v1.topic_service_pb2 import ListTopicsRequest
from penstock.v1.topic_service_pb2_grpc import TopicServiceStub
from tests.suites import running
from tests.suites.proxies.site import ROOT, Site, wait_until

FOLDER = ROOT / "deploy" / "proxies"
FILES = {
    "nginx.conf": False,
    "haproxy.cfg": False,
    "traefik-routes.yml": False,
    "nginx-tls.conf": True,
    "haproxy-tls.cfg": True,
    "traefik-routes-tls.yml": True,
    "haproxy-passthrough.cfg": True,
}
"""Whether the nodes behind each have TLS."""
_WHERE_TO_GET = {
    "nginx": "`apt-get install nginx` has it",
    "haproxy": "`apt-get install haproxy` has it",
    "traefik": "conda-forge and Traefik's releases have it",
}
_USUAL = {
    "nginx": {" 1h;": " 60s;"},
    "haproxy": {" 1h\n": " 50s\n", "use_backend streams": "# use_backend streams"},
    "traefik": {"readTimeout: 0": "readTimeout: 60s"},
}
"""What turns a file into one of somebody who has not read the manual."""


def program_of(file: str) -> str:
    """Return the name of the proxy that reads a file."""
    return next(name for name in _WHERE_TO_GET if file.startswith(name))


def check_installed(file: str) -> None:
    """Raise UnavailableError if the file's program is missing."""
    name = program_of(file)
    if shutil.which(name) is None:
        raise running.UnavailableError(f"there is no {name} on PATH: {_WHERE_TO_GET[name]}")


class Proxy:
    """A proxy before the nodes of a site. As a context manager, it runs."""

    def __init__(self, site: Site, file: str, address: str, *, is_usual: bool = False) -> None:
        """`is_usual`: with the timeouts that such a proxy usually has, and no connections for streams alone."""
        self.file, self.address, self.program = file, address, program_of(file)
        self._site = site
        self._folder = site.cluster.home / f"{file}-{address.rpartition(':')[2]}"
        self._folder.mkdir(exist_ok=True)
        self._process: subprocess.Popen[bytes] | None = None
        nodes = site.cluster.plan.nodes
        changes = {f"10.0.0.{node.node_id}:9092": node.client for node in nodes} | {
            "10.0.0.100:9092": address,
            " 9464 ": f" {nodes[0].metrics_port} ",
            "/etc/penstock/tls": str(site.tls),
            "/etc/traefik/routes.yml": str(self._folder / file),
        }
        for name in {file, "traefik.yml" if self.program == "traefik" else file}:
            text = (FOLDER / name).read_text()
            for old, new in (changes | (_USUAL[self.program] if is_usual else {})).items():
                text = text.replace(old, new)
            (self._folder / name).write_text(text)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start it, and wait until a call passes."""
        file = str(self._folder / self.file)
        options = {
            "nginx": ["-p", ".", "-e", "stderr", "-c", file, "-g", f"daemon off; pid {file}.pid; error_log stderr;"],
            "haproxy": ["-W", "-db", "-f", file],
            "traefik": [f"--configfile={self._folder / 'traefik.yml'}"],
        }
        with (self._folder / "proxy.log").open("a") as log:
            self._process = subprocess.Popen(
                [self.program, *options[self.program]], cwd=self._folder, stdout=log, stderr=log, start_new_session=True
            )
        wait_until(self._passes_a_call, what=f"a call passes {self.file}")

    def _passes_a_call(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self._folder / "proxy.log").read_text()
        with self._site.channel(self.address) as channel, suppress(grpc.RpcError):
            TopicServiceStub(channel).ListTopics(ListTopicsRequest(), timeout=5)
            return True
        return False

    def reload(self) -> None:
        """Make it read its file again. Traefik does so by itself, but only if something has changed."""
        assert self._process is not None
        if self.program != "traefik":
            self._process.send_signal(signal.SIGHUP if self.program == "nginx" else signal.SIGUSR2)
            return
        file, times = self._folder / self.file, ("timeout: 2s", "timeout: 2001ms")
        text = file.read_text()
        file.with_suffix(".new").write_text(text.replace(*(times if times[0] in text else reversed(times))))
        file.with_suffix(".new").replace(file)

    def kill(self) -> None:
        """End it with its workers, and so all connections."""
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._process = None
