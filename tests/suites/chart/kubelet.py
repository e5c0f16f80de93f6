"""Stands in for the kubelets of five machines: runs the pods that the scheduler gives them.

It keeps the probes' periods and limits, the grace period, and the order of hook, SIGTERM and SIGKILL. It is harsher
than the real one in that the files of secrets and config maps stay as they were at a container's start. It runs one
container of a pod, whose only group has the number of its user, and sets no limits of memory or processor time.
"""

import base64
import os
import re
import signal
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.suites.chart.container import IMAGE_COMMAND, Container, Mount, Network
from tests.suites.chart.control_plane import API_SERVICE, HOST, KUBELET_PORT, Object, api, path_of, shell
from tests.suites.chart.provider import disk_of
from tests.suites.chart.suite import HOME

MACHINES = 5
TICK_S = 1.0
BACK_OFF_S = 10


class MissingError(Exception):
    """A secret or a config map does not exist, so the container cannot start yet."""


class Pod:
    """The life of one pod."""

    def __init__(self, found: Object, held: set[str]) -> None:
        self.found = found
        """As the API server had it last."""
        self.name, self._namespace = found["metadata"]["name"], found["metadata"]["namespace"]
        self._held = held
        self._spec = found["spec"]
        (self._container,) = self._spec["containers"]
        self._user = self._spec["securityContext"]["runAsUser"]
        self._folder = HOME / "pods" / f"{self.name}.{found['metadata']['uid'][:8]}"
        self._folder.mkdir(parents=True)
        self.log = self._folder / "log"
        self.log.touch()
        self._network = Network()

    @property
    def _is_deleted(self) -> bool:
        return "deletionTimestamp" in self.found["metadata"]

    def run(self) -> None:
        """Run the container until the pod is deleted, again and again unless it is a job's."""
        phase = "Failed"
        while not self._is_deleted:
            if self.name not in self._held:
                with suppress(MissingError):
                    phase = "Failed" if self._run_container() else "Succeeded"
                    if self._spec["restartPolicy"] == "Never" or self._is_deleted:
                        break
                    self._report("Running", is_ready=False)
                    time.sleep(BACK_OFF_S)
            time.sleep(TICK_S)
        self._network.remove()
        self._report(phase, is_ready=False)
        while not self._is_deleted:
            time.sleep(TICK_S)
        only_this = {"uid": self.found["metadata"]["uid"]}
        api("DELETE", path_of("pods", self.found), {"gracePeriodSeconds": 0, "preconditions": only_this})

    def _run_container(self) -> int:
        tag = self._container["image"].rpartition(":")[2]
        self.running = Container(tag, self._network, list(self._mounts()), self._variables(), self._user)
        command = [*self._container.get("command", IMAGE_COMMAND), *self._container.get("args", [])]
        process = self.running.start(command, self.log)
        self._report("Running", is_ready="readinessProbe" not in self._container)
        is_dead = threading.Event()
        if "startupProbe" in self._container:
            threading.Thread(target=self._watch, args=(process, is_dead), daemon=True).start()
        while process.poll() is None:
            if self._is_deleted or is_dead.is_set():
                self._stop(process)
            time.sleep(TICK_S)
        return process.returncode

    def _stop(self, process: subprocess.Popen[bytes]) -> None:
        grace_s = self.found["metadata"].get("deletionGracePeriodSeconds", self._spec["terminationGracePeriodSeconds"])
        end = time.monotonic() + grace_s
        if hook := self._container.get("lifecycle", {}).get("preStop"):
            with suppress(subprocess.TimeoutExpired):
                done = self.running.execute(hook["exec"]["command"], grace_s)
                (self._folder / "hook").write_text(f"{done.returncode} {done.stderr}")
        self.running.send(signal.SIGTERM)
        with suppress(subprocess.TimeoutExpired):
            process.wait(max(2, end - time.monotonic()))
        self.running.send(signal.SIGKILL)
        process.wait()

    # ---- probes

    def _watch(self, process: subprocess.Popen[bytes], is_dead: threading.Event) -> None:
        def readiness() -> None:
            for is_ready in self._verdicts("readinessProbe", process):
                self._report("Running", is_ready=is_ready)

        if next(self._verdicts("startupProbe", process), False):
            threading.Thread(target=readiness, daemon=True).start()
            all(self._verdicts("livenessProbe", process))
        is_dead.set()

    def _verdicts(self, kind: str, process: subprocess.Popen[bytes]) -> Iterator[bool]:
        probe, failures = self._container[kind], 0
        while process.poll() is None:
            failures = 0 if self._answers(probe["httpGet"], probe["timeoutSeconds"]) else failures + 1
            if process.poll() is None and not 0 < failures < probe["failureThreshold"]:
                yield not failures
            time.sleep(probe["periodSeconds"])

    def _answers(self, get: Object, timeout_s: int) -> bool:
        (port,) = (one["containerPort"] for one in self._container["ports"] if one["name"] == get["port"])
        connection = HTTPConnection(self._network.address, port, timeout=timeout_s)
        if get["scheme"] == "HTTPS":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection = HTTPSConnection(self._network.address, port, timeout=timeout_s, context=context)
        with closing(connection), suppress(OSError, HTTPException):
            connection.request("GET", get["path"])
            return connection.getresponse().status == HTTPStatus.OK
        return False

    def _report(self, phase: str, *, is_ready: bool) -> None:
        conditions = {one["type"]: one["status"] for one in self.found["status"].get("conditions", [])}
        if (self.found["status"]["phase"], conditions.get("Ready")) == (phase, str(is_ready)):
            return
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": f"{datetime.now(UTC):%FT%TZ}"}
        address = self._network.address
        status = {"phase": phase, "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready]}
        if api("GET", path_of("pods", self.found)).get("metadata", {}).get("uid") == self.found["metadata"]["uid"]:
            api("PATCH", path_of("pods", self.found) + "/status", {"status": status})

    # ---- variables and volumes

    def _data(self, kind: str, name: str, reference: Object) -> dict[str, bytes]:
        found = api("GET", f"/api/v1/namespaces/{self._namespace}/{kind}/{name}")
        if not found and not reference.get("optional"):
            raise MissingError(name)
        decode = base64.b64decode if kind == "secrets" else str.encode
        data = {key: decode(value) for key, value in found.get("data", {}).items()}
        return {one["path"]: data[one["key"]] for one in reference["items"]} if data and "items" in reference else data

    def _fields(self, kind: str) -> dict[str, str]:
        return {f"metadata.{kind}['{key}']": value for key, value in self.found["metadata"][kind].items()}

    def _variables(self) -> dict[str, str]:
        fields = self._fields("labels")
        fields["spec.nodeName"] = self._spec["nodeName"]
        found = {"KUBERNETES_SERVICE_HOST": API_SERVICE, "KUBERNETES_SERVICE_PORT": "443"}
        for reference in (source["secretRef"] for source in self._container.get("envFrom", [])):
            found |= {key: value.decode() for key, value in self._data("secrets", reference["name"], reference).items()}
        for variable in self._container["env"]:
            match variable.get("valueFrom"):
                case {"fieldRef": reference}:
                    found[variable["name"]] = fields.get(reference["fieldPath"], "")
                case {"secretKeyRef": reference} | {"configMapKeyRef": reference} as source:
                    kind = "secrets" if "secretKeyRef" in source else "configmaps"
                    if reference["key"] in (data := self._data(kind, reference["name"], reference)):
                        found[variable["name"]] = data[reference["key"]].decode()
                case None:
                    value = variable.get("value", "")  # the API server leaves an empty one out
                    found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], value)
                case source:
                    raise NotImplementedError(source)
        return found

    def _files(self, volume: Object) -> dict[str, bytes]:
        if "secret" in volume:
            return self._data("secrets", volume["secret"]["secretName"], volume["secret"])
        if "configMap" in volume:
            return self._data("configmaps", volume["configMap"]["name"], volume["configMap"])
        if "downwardAPI" in volume:
            fields = self._fields("annotations")
            return {
                one["path"]: fields[one["fieldRef"]["fieldPath"]].encode() for one in volume["downwardAPI"]["items"]
            }
        assert volume["name"].startswith("kube-api-access"), volume
        account = f"/api/v1/namespaces/{self._namespace}/serviceaccounts/{self._spec['serviceAccountName']}"
        token = api("POST", f"{account}/token", {"spec": {}})["status"]["token"]
        ca = self._data("configmaps", "kube-root-ca.crt", {})
        return {**ca, "token": token.encode(), "namespace": self._namespace.encode()}

    def _volume(self, volume: Object) -> tuple[Path, bool]:
        if "persistentVolumeClaim" in volume:
            claim = volume["persistentVolumeClaim"]["claimName"]
            disk = disk_of(api("GET", f"/api/v1/namespaces/{self._namespace}/persistentvolumeclaims/{claim}"))
            os.chown(disk, 0, self._spec["securityContext"]["fsGroup"])
            return disk, True
        folder = self._folder / volume["name"]
        folder.mkdir(exist_ok=True)
        if "emptyDir" in volume:
            if not folder.is_mount():
                shell(f"mount -t tmpfs -o size={volume['emptyDir'].get('sizeLimit', '1Gi')[:-1]} empty {folder}")
            return folder, True
        for name, content in self._files(volume).items():
            (folder / name).write_bytes(content)
        return folder, False

    def _mounts(self) -> Iterator[Mount]:
        volumes = {volume["name"]: self._volume(volume) for volume in self._spec["volumes"]}
        for mount in self._container["volumeMounts"]:
            folder, is_writable = volumes[mount["name"]]
            yield Mount(folder / mount.get("subPath", ""), mount["mountPath"], is_writable)
        domain = f"{self._namespace}.svc.cluster.local"
        own = f"{self.name}.{self._spec['subdomain']}.{domain}" if "subdomain" in self._spec else ""
        files = {
            "hosts": f"127.0.0.1 localhost\n{self._network.address} {own} {self.name}\n",
            "resolv.conf": f"search {domain} svc.cluster.local cluster.local\nnameserver {HOST}\noptions ndots:5\n",
        }
        for name, text in files.items():
            (self._folder / name).write_text(text)
            yield Mount(self._folder / name, f"/etc/{name}")


class Kubelet:
    """All machines."""

    def __init__(self) -> None:
        self.pods: dict[str, Pod] = {}
        """The latest of each name."""
        self.held: set[str] = set()
        """Names of pods that do not start, as if their image took long to arrive."""
        for name in (f"machine-{number}" for number in range(1, MACHINES + 1)):
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": "east"}
            status = {
                "capacity": {"cpu": "8", "memory": "32Gi", "pods": "50"},
                "addresses": [{"type": "InternalIP", "address": HOST}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": KUBELET_PORT}},
            }
            api("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
        self._serve_logs()

    def look(self) -> None:
        """Start new pods, and tell the others of changes."""
        for found in api("GET", "/api/v1/pods?fieldSelector=spec.nodeName!=")["items"]:
            known = self.pods.get(found["metadata"]["name"])
            if known and known.found["metadata"]["uid"] == found["metadata"]["uid"]:
                known.found = found
            else:
                self.pods[found["metadata"]["name"]] = pod = Pod(found, self.held)
                threading.Thread(target=pod.run, daemon=True).start()

    def _serve_logs(self) -> None:
        pods = self.pods

        class Logs(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(HTTPStatus.OK)
                self.end_headers()
                self.wfile.write(pods[self.path.split("/")[3]].log.read_bytes())  # /containerLogs/NAMESPACE/POD/…

        server, context = ThreadingHTTPServer((HOST, KUBELET_PORT), Logs), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(HOME / "tls.crt", HOME / "tls.key")
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
