"""The chart's pods as processes on loopback, with its configuration and variables, and with empty disks."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from deploy.docker.container import complete, is_healthy
from penstock.client import blocking, tls
from penstock.client.local.ports import free_ports
from tests.deploy.test_chart import HELM, environment, pod_file, rendered
from tests.docs.repository import ROOT
from tests.suites.chart.control_plane import certificate
from tests.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.skipif(HELM is None, reason="helm is not installed; see https://helm.sh")]
VALUES = """
administrator: alice
machineFromHost: false
config: {security: {access_control: "on"}}
tls: {clients: {secret: clients}, nodes: {secret: nodes}}
"""
TOKEN = f"penstock_{'0' * 16}_{'a' * 43}"
PORTS = (9092, 9093, 9094, 8081, 8480, 9464)
WAIT_S = 300
FOUNDS, JOINS = "founding a cluster", "joining it"


class Pods:
    def __init__(self, home, values=""):
        self.home, self.resources, self.running = home, rendered(VALUES + values), {}
        self.ids = range(1, self.resources["StatefulSet", "log-penstock"]["spec"]["replicas"] + 1)
        self.ports = {node_id: dict(zip(PORTS, free_ports(len(PORTS)), strict=True)) for node_id in self.ids}
        for folder in ("clients", "nodes", "administrator"):
            (home / folder).mkdir()
            for name, content in (certificate(["localhost"]) | {"token": TOKEN.encode()}).items():
                (home / folder / name).write_bytes(content)

    def local(self, text, node_id):
        """Return the text with addresses and folders of this machine."""
        domain = r"\.log-penstock-nodes\.data\.svc\.cluster\.local"
        text = re.sub(r"0\.0\.0\.0:(\d+)", lambda found: f"127.0.0.1:{self.ports[node_id][int(found[1])]}", text)
        pod = rf"log-penstock-(\d+){domain}:(\d+)"
        text = re.sub(pod, lambda found: f"localhost:{self.ports[int(found[1])][int(found[2])]}", text)
        text = re.sub(rf"\*{domain}", "localhost", text).replace("/etc/penstock", str(self.home))
        return text.replace("/var/lib/penstock", str(self.folder(node_id) / "data"))

    def folder(self, node_id):
        return self.home / str(node_id)

    def start(self, *node_ids):
        for node_id in node_ids:
            folder, variables = self.folder(node_id), environment(self.resources, node_id)
            (folder / "data").mkdir(parents=True, exist_ok=True)
            config = complete(pod_file(self.resources, "config"), variables)
            (folder / "template.toml").write_text(self.local(config, node_id))
            variables = {name: self.local(value, node_id) for name, value in variables.items()}
            variables["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}"
            code = f"import sys; sys.path.insert(0, {str(ROOT)!r}); from deploy.docker.container import *"
            command = [sys.executable, "-c", f"{code}; start(Path('template.toml'), Path())"]
            with (folder / "log").open("wb") as log:
                self.running[node_id] = subprocess.Popen(command, cwd=folder, env=variables, stdout=log, stderr=log)

    def kill(self, *node_ids):
        for node_id in node_ids:
            process = self.running.pop(node_id)
            process.kill()
            process.wait()

    def close(self):
        self.kill(*self.running)

    def lose_disk(self, node_id):
        shutil.rmtree(self.folder(node_id) / "data")

    def has_empty_disk(self, node_id):
        return not any((self.folder(node_id) / "data").iterdir())

    def log(self, node_id):
        return (self.folder(node_id) / "log").read_text()

    def wait_for_log(self, node_id, pattern):
        wait_until(lambda: self.log(node_id), lambda log: re.search(pattern, log), timeout_s=WAIT_S)

    def wait_until_ready(self):
        for node_id in self.running:
            wait_until(lambda at=node_id: is_healthy(self.folder(at), "/health/ready"), timeout_s=WAIT_S)

    def admin(self, node_id):
        credentials = tls(self.home / "clients" / "ca.crt", token=TOKEN)
        return blocking.Admin(f"localhost:{self.ports[node_id][9092]}", credentials=credentials)

    def wait_for_administrator(self):
        wait_until(lambda: not (self.folder(1) / "data" / "first-administrator").exists(), timeout_s=WAIT_S)


@pytest.mark.timeout(900)
def test_pods_found_once_in_any_order_and_a_lost_disk_waits_for_those_that_are_silent(tmp_path):
    with closing(Pods(tmp_path)) as pods:
        pods.start(3, 2)
        pods.wait_for_log(3, "node 1 does not answer at [^;]*connection refused")
        assert pods.has_empty_disk(3)
        pods.kill(3)
        pods.start(1, 3)
        pods.wait_until_ready()
        assert all(FOUNDS in pods.log(node_id) for node_id in pods.ids)
        pods.wait_for_administrator()
        with pods.admin(1) as admin:
            admin.create_topic("orders", 1)

        pods.kill(1, 2, 3)
        pods.lose_disk(1)
        pods.start(1)
        pods.wait_for_log(1, "node 2 does not answer.*node 3 does not answer")
        assert pods.has_empty_disk(1)
        pods.start(2, 3)
        pods.wait_until_ready()
        assert JOINS in pods.log(1)
        with pods.admin(1) as admin:
            assert "orders" in str(admin.list_topics())


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_the_only_voter_does_not_found_again_while_another_node_may_have_data(tmp_path):
    with closing(Pods(tmp_path, "replicas: 2\nvoters: 1")) as pods:
        pods.start(2, 1)
        pods.wait_until_ready()
        pods.kill(1, 2)
        pods.lose_disk(1)
        pods.start(1)
        pods.wait_for_log(1, "node 2 does not answer")
        assert pods.has_empty_disk(1)
        pods.start(2)
        pods.wait_for_log(1, JOINS)


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_a_first_start_that_is_interrupted_goes_on_after_its_time_has_passed(tmp_path):
    with closing(Pods(tmp_path)) as pods:
        founding = pods.resources["ConfigMap", "log-penstock-founding"]["data"]
        soon, founding["until"] = founding["until"], "2020-01-01T00:00:00Z"
        pods.start(1, 2, 3)
        pods.wait_for_log(1, "newClusterUntil")
        assert all(map(pods.has_empty_disk, pods.ids))
        pods.running[1].terminate()
        assert pods.running[1].wait(WAIT_S) == 0

        former, founding["until"] = founding["until"], soon
        pods.start(1)
        pods.wait_for_log(1, "formatted .* for node 1")
        pods.kill(2)
        wait_until((pods.folder(1) / "data" / "formatted").exists, timeout_s=WAIT_S)
        pods.kill(1)
        founding["until"] = former
        pods.start(2, 1)
        pods.wait_until_ready()
        pods.wait_for_administrator()
        with pods.admin(2) as admin:
            admin.create_topic("orders", 1)
