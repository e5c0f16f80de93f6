"""Kubernetes's own programs: etcd, API server, controller manager, scheduler, kube-proxy, and CoreDNS.

This process must have its own namespaces. They have no way out, and end with it.
"""

import json
import os
import secrets
import ssl
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from penstock.client.certificates import authority
from tests import waiting
from tests.suites.chart.suite import HOME

HOST = "10.0.0.1"
"""The address of all machines, and of the control plane."""
API_SERVICE = "10.96.0.1"
KUBELET_PORT = 24250
WAIT_S = 900.0
CONTROLLERS = "*,-node-lifecycle-controller"
"""That one would take the machines for dead: the stand-in sends no heartbeats."""
PEM = serialization.Encoding.PEM
AUTHORITY = authority.make_authority("suite", authority.new_key(), datetime.now(UTC), timedelta(days=400))
TOKEN = secrets.token_hex()
_TRUST = ssl.create_default_context(cadata=AUTHORITY.certificate.public_bytes(PEM).decode())

Object = dict[str, Any]


until = partial(waiting.wait_until, timeout_s=WAIT_S, every_s=0.5)


def shell(*lines: str) -> None:
    """Run commands whose words have no spaces."""
    for line in lines:
        subprocess.run(line.split(), check=True)


def certificate(hosts: Sequence[str]) -> dict[str, bytes]:
    """Return the files of a secret for TLS."""
    key = authority.new_key()
    purposes = [x509.ExtendedKeyUsageOID.SERVER_AUTH, x509.ExtendedKeyUsageOID.CLIENT_AUTH]
    request = authority.CertificateRequest("suite", tuple(hosts), purposes)
    issued = authority.issue(AUTHORITY, request, key.public_key(), datetime.now(UTC), timedelta(days=90))
    private = key.private_bytes(PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
    return {"tls.crt": issued.public_bytes(PEM), "tls.key": private, "ca.crt": AUTHORITY.certificate.public_bytes(PEM)}


def api(method: str, path: str, body: object = None) -> Object:
    """Call the API server. Empty: the object does not exist, or has changed meanwhile."""
    connection = HTTPSConnection(HOST, 24443, timeout=60, context=_TRUST)
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    try:
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        answer: Object = json.load(response)
    finally:
        connection.close()
    if response.status in {HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT}:
        return {}
    if response.status >= HTTPStatus.BAD_REQUEST:
        raise OSError(f"{method} {path}: {answer['message']}")
    return answer


def path_of(kind: str, found: Object) -> str:
    """Return the path of an object of the core API."""
    return f"/api/v1/namespaces/{found['metadata']['namespace']}/{kind}/{found['metadata']['name']}"


def _spawn(line: str) -> None:
    with Path(HOME, f"{line.split(maxsplit=1)[0]}.log").open("w") as log:
        subprocess.Popen(line.split(), cwd=HOME, stdout=log, stderr=log)


def _is_up() -> bool:
    with suppress(OSError):
        return bool(api("GET", "/api/v1/namespaces/default/services/kubernetes"))
    return False


def _write_files() -> None:
    for name, content in certificate([HOST, API_SERVICE]).items():
        (HOME / name).write_bytes(content)
    (HOME / "tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
    cluster = {"server": f"https://{HOST}:24443", "certificate-authority": str(HOME / "ca.crt")}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "suite", "cluster": cluster}],
        "users": [{"name": "suite", "user": {"token": TOKEN}}],
        "contexts": [{"name": "suite", "context": {"cluster": "suite", "user": "suite"}}],
        "current-context": "suite",
    }
    (HOME / "kubeconfig").write_text(json.dumps(config))
    (HOME / "kubeconfig").chmod(0o600)
    # As kubeadm has it, a name is cached for 30 s.
    (HOME / "Corefile").write_text(
        f". {{\nbind {HOST}\nkubernetes cluster.local {{\nkubeconfig kubeconfig suite\nttl 30\n}}\ncache 30\n}}\n"
    )


def start() -> None:
    """Start all programs, and wait for the API server."""
    assert os.getpid() == 1, "run this with `make suites SUITES=chart`"
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ |= {"KUBECONFIG": str(HOME / "kubeconfig"), "KUBECACHEDIR": str(HOME / "cache")}
    shell("mount -t tmpfs run /run", "ip link set lo up", f"ip address add {HOST}/32 dev lo")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    _write_files()
    _spawn("etcd --data-dir=/run/etcd --listen-client-urls=http://127.0.0.1:24379"
           " --advertise-client-urls=http://127.0.0.1:24379 --listen-peer-urls=http://127.0.0.1:24380")  # fmt: skip
    _spawn(
        f"kube-apiserver --etcd-servers=http://127.0.0.1:24379 --bind-address={HOST} --advertise-address={HOST}"
        " --secure-port=24443 --tls-cert-file=tls.crt --tls-private-key-file=tls.key --token-auth-file=tokens.csv"
        " --authorization-mode=RBAC --service-cluster-ip-range=10.96.0.0/16 --service-account-issuer=suite"
        " --service-account-key-file=tls.key --service-account-signing-key-file=tls.key"
        " --disable-admission-plugins=TaintNodesByCondition"
    )
    until(_is_up, what="the API server")
    alone = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
    _spawn(f"kube-controller-manager {alone} --root-ca-file=ca.crt --controllers={CONTROLLERS}")
    _spawn(f"kube-scheduler {alone}")
    # The zeros leave the machine's own settings for connection tracking alone.
    _spawn(
        "kube-proxy --kubeconfig=kubeconfig --proxy-mode=nftables --hostname-override=machine-1 --masquerade-all"
        f" --nodeport-addresses={HOST}/32 --healthz-bind-address=127.0.0.1:24256 --metrics-bind-address=127.0.0.1:24249"
        " --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0"
    )
    _spawn("coredns")
