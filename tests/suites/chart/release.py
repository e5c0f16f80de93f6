"""A release in a namespace of its own, and what an operator does with it."""

import base64
import json
import subprocess

from tests.suites.chart import provider
from tests.suites.chart.container import Container, Mount, Network
from tests.suites.chart.control_plane import HOST, WAIT_S, Object, api, until
from tests.suites.chart.kubelet import Kubelet
from tests.suites.chart.suite import HOME, ROOT

CHART = "deploy/helm/penstock"
DNS_ANNOTATION = "external-dns.alpha.kubernetes.io/hostname"


class Release:
    """Its name is that of its namespace, which enforces the pod security level `restricted`."""

    def __init__(self, name: str, kubelet: Kubelet) -> None:
        self.name, self.kubelet = name, kubelet
        self.core = f"/api/v1/namespaces/{name}"
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        api("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})

    def run(self, line: str, given: str = "", *, fails: bool = False) -> str:
        """Run helm or kubectl, and return all that it prints."""
        command = [*line.split(), "--namespace", self.name]
        done = subprocess.run(command, input=given, capture_output=True, text=True, cwd=ROOT, check=False)
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stdout + done.stderr

    def upgrade(self, settings: str = "", values: str = "", *, fails: bool = False) -> str:
        """Change some values, and wait for the pods."""
        said = self.run(f"helm upgrade {self.name} {CHART} --reuse-values --values - {settings}", values, fails=fails)
        self.wait()
        return said

    def wait(self) -> None:
        """Wait until all pods are new and ready, and the others are gone."""
        self.run(f"kubectl rollout status statefulset/{self.name} --timeout={WAIT_S:.0f}s")
        until(lambda: len(self.pods()) == self.spec()["replicas"], what="the pods to leave")

    def spec(self) -> Object:
        """Return the specification of the StatefulSet."""
        return dict(api("GET", f"/apis/apps/v1/namespaces/{self.name}/statefulsets/{self.name}")["spec"])

    def pods(self) -> set[str]:
        """Return the uids of the nodes' pods."""
        found = api("GET", f"{self.core}/pods?labelSelector=app.kubernetes.io/name=penstock")["items"]
        return {pod["metadata"]["uid"] for pod in found}

    def revision(self) -> int:
        """Return the latest revision."""
        return int(json.loads(self.run(f"helm status {self.name} --output json"))["version"])

    def logs(self, node_id: int | str = "*") -> str:
        """Return the logs of all pods that a node has had."""
        return "".join(log.read_text() for log in (HOME / "pods").glob(f"{self.name}-{node_id}.*/log"))

    def token(self) -> str:
        """Return the administrator's token."""
        return base64.b64decode(api("GET", f"{self.core}/secrets/{self.name}-administrator")["data"]["token"]).decode()

    def shell(self, line: str, token: str = "") -> str:
        """Run a command in the first pod."""
        command = ["env", *([f"PENSTOCK_TOKEN={token}"] if token else []), "sh", "-c", line]
        done = self.kubelet.pods[f"{self.name}-1"].running.execute(command, WAIT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def brokers(self) -> list[Object]:
        """Return what `penstock broker list` says."""
        return list(json.loads(self.shell("penstock broker list --format json"))["brokers"])

    def _address(self, node_id: int) -> str:
        return str(api("GET", f"{self.core}/pods/{self.name}-{node_id}")["status"]["podIP"])

    def from_outside(self, *addresses: str) -> None:
        """Run `outside.py` where only machines and load balancers can be reached, and only their names are known."""
        # The program repeats nothing, and after a restart the other nodes get a pod's former address for a while.
        self.shell(f"until getent hosts {self.name}-1.{self.name}-nodes | grep -q {self._address(1)}; do sleep 1; done")
        self.shell("until penstock cluster health; do sleep 1; done")
        hosts = [f"{HOST} machines.example.com"]
        hosts += [
            f"{balancer['ip']} {service['metadata']['annotations'][DNS_ANNOTATION]}"
            for service in api("GET", f"{self.core}/services")["items"]
            for balancer in service["status"]["loadBalancer"].get("ingress", [])
        ]
        (HOME / "hosts").write_text("\n".join(hosts) + "\n")
        mounts = [Mount(HOME / "hosts", "/etc/hosts"), Mount(HOME / "ca.crt", "/etc/ca.pem")]
        variables = {"PENSTOCK_TLS_CA": "/etc/ca.pem", "PENSTOCK_TOKEN": self.token()}
        container = Container("", Network([HOST, provider.BALANCERS]), mounts, variables, 1000)
        program = ["python", str(ROOT / "tests/suites/chart/outside.py"), *addresses]
        assert container.start(program, HOME / "outside.log").wait(WAIT_S) == 0, (HOME / "outside.log").read_text()

    def uninstall(self) -> None:
        """Remove the release, and wait for its pods."""
        self.run(f"helm uninstall {self.name}")
        until(lambda: not self.pods(), what="the pods to end")
