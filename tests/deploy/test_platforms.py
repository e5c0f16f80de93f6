"""What systemd, Docker and Kubernetes do to a node, and what they learn from it."""

import re
import shutil
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from deploy.docker.container import address_to_ask, is_healthy
from penstock.client.blocking import Admin
from penstock.client.local.plan import make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.raft.journal import RaftJournal
from penstock.storage import Store
from tests import waiting
from tests.certificates import Authority
from tests.deploy.test_monitoring import KINDS
from tests.docs.repository import ROOT
from tests.node.parts.compacting_node import HANGS

pytestmark = pytest.mark.long

WAIT_S = 200.0


wait_until = partial(waiting.wait_until, timeout_s=WAIT_S, every_s=0.05)


class LoneNode:
    """A cluster of one node with a port for metrics and health, and what probes learn there."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.plan = make_plan(free_ports(2)).with_metrics(free_ports(1))
        self.data = folder / "data"
        Store.format(self.data / "store", cluster_id="c", node_id=1)
        RaftJournal.format(self.data / "raft", "c", 1, founding=True)
        (folder / "node.toml").write_text(node_config(self.plan, self.plan.nodes[0], self.data))
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, *program: str) -> None:
        command = [sys.executable, "-m", *(program or ("penstock.node.main",)), "start", "--config"]
        with (self.folder / "log").open("ab") as log:
            process = subprocess.Popen([*command, str(self.folder / "node.toml")], cwd=ROOT, stdout=log, stderr=log)
        self.processes.append(process)

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def is_ready(self) -> bool:
        """Ask as Docker does. Kubernetes doesn't show a certificate either."""
        assert self.processes[-1].poll() is None, self.log()
        return is_healthy(self.folder, "/health/ready")

    def status(self, path: str, context: ssl.SSLContext | None = None) -> int:
        scheme = "http" if context is None else "https"
        url = f"{scheme}://127.0.0.1:{self.plan.nodes[0].metrics_port}{path}"
        try:
            with urlopen(url, timeout=WAIT_S, context=context) as answer:
                return int(answer.status)
        except HTTPError as error:
            with error:
                return error.code


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LoneNode]:
    node = LoneNode(tmp_path)
    yield node
    for process in node.processes:
        process.kill()
        process.wait()


def secure(node: LoneNode) -> Authority:
    """Let clients need a certificate."""
    authority = Authority(node.folder)
    authority.issue("node")
    with (node.folder / "node.toml").open("a") as config:
        config.write('[security.tls]\ncertificate = "node.pem"\nkey = "node-key.pem"\n')
        config.write('client_ca = "ca.pem"\nclient_certificates = "required"\n')
    return authority


def test_probes_need_no_certificate_where_clients_must_show_one(node: LoneNode) -> None:
    authority = secure(node)
    node.start()
    wait_until(node.is_ready, what="not ready")
    nobody, alice = authority.context(), authority.issue("alice").context(authority.path)
    assert [node.status(path, nobody) for path in ("/health/live", "/metrics")] == [200, 403]
    assert node.status("/metrics", alice) == 200


def test_a_node_that_compacts_its_store_is_alive_but_not_ready(node: LoneNode) -> None:
    authority = secure(node)
    alice = authority.issue("alice")
    node.start("tests.node.parts.compacting_node", "hang")
    wait_until(node.is_ready, what="not ready")
    with Admin(node.plan.nodes[0].client, credentials=alice.credentials(authority.path)) as admin:
        admin.compact_store(1)
    wait_until(lambda: HANGS in node.log(), what="the copy was not made")
    nobody = authority.context()
    assert [node.status(path, nobody) for path in ("/health/live", "/health/ready", "/metrics")] == [200, 503, 403]
    assert node.status("/metrics", alice.context(authority.path)) == 503


def test_a_node_that_has_compacted_its_store_is_ready_again(node: LoneNode) -> None:
    node.start()
    for times in (1, 2):
        wait_until(node.is_ready, what="not ready")
        with Admin(node.plan.nodes[0].client) as admin:
            admin.compact_store(1)
        wait_until(lambda times=times: node.log().count("compacted the store from") == times, what="not compacted")  # type: ignore[misc]  # of a lambda
    wait_until(node.is_ready, what="not ready again")
    assert "probes get no answer" not in node.log()


# ---- systemd


def test_all_metrics_of_the_process_are_there_where_systemd_hides_the_rest_of_proc() -> None:
    """`ProcSubset=pid` mounts /proc with `subset=pid`: systemd.exec(5)."""
    if shutil.which("unshare") is None:
        pytest.skip("unshare is not installed")
    hidden = ["unshare", "--user", "--map-root-user", "--mount", "--pid", "--fork", "sh", "-c"]
    hidden += ['mount -t proc -o subset=pid proc /proc && exec "$@"', "sh"]
    if subprocess.run([*hidden, "test", "!", "-e", "/proc/stat"], capture_output=True, check=False).returncode:
        pytest.skip("this system lets users mount no /proc of their own")
    code = "import asyncio; from penstock.node.listeners.metrics.exporter import PrometheusExporter; "
    code += "print(asyncio.run(PrometheusExporter(()).page('')).body.decode())"
    begin_s = time.time()
    done = subprocess.run([*hidden, sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    values = {name: float(value) for name, value in re.findall(r"^(process_\w+) (\S+)$", done.stdout, re.MULTILINE)}
    assert values.keys() == {name for name in KINDS if name.startswith("process_")}
    assert all(value > 0 for value in values.values())
    assert begin_s - 5 < values["process_start_time_seconds"] < time.time() + 5
    assert values["process_open_fds"] < values["process_max_fds"]


# ---- Docker


@pytest.mark.parametrize(
    ("listen", "asked"),
    [
        ("0.0.0.0:9464", ("127.0.0.1", 9464)),
        ("[::]:9464", ("127.0.0.1", 9464)),
        ("[fd00::7]:9464", ("fd00::7", 9464)),
        ("10.0.0.1:9464", ("10.0.0.1", 9464)),
        ("node1:9464", ("node1", 9464)),
    ],
)
def test_the_health_check_asks_where_the_node_listens(listen: str, asked: tuple[str, int]) -> None:
    assert address_to_ask(listen) == asked


def test_a_node_that_listens_on_one_address_is_healthy(tmp_path: Path) -> None:
    class Healthy(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.2", 0), Healthy) as server:
        (tmp_path / "node.toml").write_text(f'[listen]\nmetrics = "127.0.0.2:{server.server_port}"\n')
        threading.Thread(target=server.serve_forever, daemon=True).start()
        assert is_healthy(tmp_path, "/health/live")
        server.shutdown()
