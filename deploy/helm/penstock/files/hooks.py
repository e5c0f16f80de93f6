"""What the chart runs in the image before a node stops, and before a release changes.

The chart brings this file along, and a release may keep an older image. So it uses only the command lines, the metrics,
`complete` of container.py, and Python's own library.

    hooks.py stop                                 returns when the node may stop, or when waiting cannot help
    hooks.py check NAME REPLICAS                  refuses the `node.toml` beside this file if a node would refuse it
    hooks.py change NAME REPLICAS SIZE [OPTION]   refuses what would harm the cluster, and grows the volumes

`change` does what `check` does, and refuses to strand replicas or voters. Only `change` needs Kubernetes' API server.
`--back` allows a smaller size, as in a rollback. The volumes then stay as large as they are. `--cluster-id=ID` refuses
to give the nodes another id than they have.
"""

import json
import os
import re
import runpy
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, NamedTuple

METRICS_PORT = 9464
TIMEOUT_S = 10
PAUSE_S = 2
ELECTION_S = 30
"""How long a stopping pod waits for the cluster to find a controller."""
ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
CONTAINER = "/opt/penstock/container.py"
SETTINGS = Path(__file__).with_name("node.toml")
NO_CONTROLLER = re.compile(r"no controller")
BY_DESIGN = re.compile(r"the whole cluster stops|but needs \d+ in-sync replicas|and \d+ more partitions")
"""Objections of `restart-check` that never end if they hold while all nodes are in sync."""
AFTER_ROLLBACK = (
    "If this was a rollback, Helm takes no upgrade until you repeat it, or roll back to the deployed revision."
)
UNITS = {"": 1, "k": 1000} | {
    letter + binary: (1024 if binary else 1000) ** power
    for power, letter in enumerate("KMGTPE", 1)
    for binary in ("", "i")
}

Metrics = Mapping[str, float]
REFUSED = "refused"


class RefusedError(Exception):
    """The release must not change. The message says what to do."""


# ---- asking the nodes


def current_token() -> str:
    """Return the pod's token. A file comes first, because a variable stays as it was at the container's start."""
    for name in ("PENSTOCK_HOOK_TOKEN_FILE", "PENSTOCK_TOKEN_FILE"):
        with suppress(KeyError, OSError, UnicodeError):
            return Path(os.environ[name]).read_text().strip()
    return os.environ.get("PENSTOCK_TOKEN", "").strip()


def penstock(*arguments: str) -> dict[str, Any]:
    """Run a command, and return what it prints. A failure has the key `error`."""
    command = ["penstock", *arguments, "--format", "json", "--timeout", str(TIMEOUT_S)]
    env = os.environ | {"PENSTOCK_TOKEN": current_token(), "PENSTOCK_TOKEN_FILE": ""}
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)  # noqa: S603  the image's own program
    try:
        return dict(json.loads(done.stdout or done.stderr))
    except ValueError:
        return {"error": {"message": done.stderr.strip()}}


def metrics_of(host: str) -> Metrics:
    """Return a node's metrics. Empty: it does not answer. If it refuses the token, they have only REFUSED."""
    connection = HTTPConnection(host, METRICS_PORT, timeout=TIMEOUT_S)
    try:
        if ca := os.environ.get("PENSTOCK_TLS_CA"):
            context = ssl.create_default_context(cafile=ca)
            context.check_hostname = False  # pods are also asked by their IP addresses
            if certificate := os.environ.get("PENSTOCK_TLS_CERTIFICATE"):
                context.load_cert_chain(certificate, os.environ.get("PENSTOCK_TLS_KEY"))
            connection = HTTPSConnection(host, METRICS_PORT, timeout=TIMEOUT_S, context=context)
        token = current_token()
        connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {token}"} if token else {})
        response = connection.getresponse()
        if response.status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
            return {REFUSED: 1}
        return parse_metrics(response.read().decode())
    except OSError, HTTPException:
        return {}
    finally:
        connection.close()


def parse_metrics(text: str) -> Metrics:
    """Return the value of each series, and under the bare name of a metric the sum of its series."""
    found: dict[str, float] = {}
    for name, labels, value in re.findall(r"^(penstock_\w+)(\{.*\})? (\S+)$", text, re.MULTILINE):
        for key in {name, name + labels}:
            found[key] = found.get(key, 0) + float(value)
    return found


# ---- before a node stops


class Wait(NamedTuple):
    """Why a node should not stop yet."""

    reason: str
    is_brief: bool = False
    """The node serves nobody meanwhile, so the wait ends after ELECTION_S."""


def judge_stop(answer: Mapping[str, Any], own: Metrics, nodes: Sequence[Metrics]) -> Wait | None:
    """Decide from the answer of `restart-check`, and the metrics of this and of all nodes. None: the node may stop."""
    is_whole = bool(nodes) and all(map(_sees_all_in_sync, nodes))
    if "objections" not in answer:
        if own.get(REFUSED):
            return Wait("this node refuses the pod's token, so nothing is known of the others: see restart.tokenSecret")
        if not own.get("penstock_serving"):
            return Wait("this node does not serve", is_brief=True)
        said = answer["error"].get("message", "nothing")
        return None if is_whole else Wait(f"by the metrics a node is down or behind. restart-check says: {said}")
    objections = answer["objections"]
    if not objections or (is_whole and all(map(BY_DESIGN.search, objections))):
        return None
    return Wait("; ".join(objections), is_brief=any(map(NO_CONTROLLER.search, objections)))


def _sees_all_in_sync(node: Metrics) -> bool:
    faults = ('penstock_nodes{state="fenced"}', "penstock_partitions_under_replicated")
    return bool(node.get("penstock_serving")) and not any(map(node.get, faults))


def pod_addresses() -> set[str] | None:
    """Return the addresses of all nodes. Empty: DNS does not answer. None: their Service was deleted."""
    try:
        found = socket.getaddrinfo(os.environ["PENSTOCK_HOST"].partition(".")[2] + ".", None)
    except socket.gaierror as error:
        return None if error.errno == socket.EAI_NONAME else set()
    return {str(address[0]) for *_, address in found}


def restart_check(node_id: str) -> dict[str, Any]:
    """Ask whether this node may stop.

    It renews a reservation of the node, because the pod stops whoever made that. The pod also stops whatever a topic
    demands, so it takes a reservation although a topic needs all its replicas.
    """
    return penstock("cluster", "restart-check", node_id, "--renew", "--allow-under-min-isr")


def stop() -> None:
    """Wait until the node may stop. The pod's hook limits the time."""
    served = time.monotonic()
    former: Wait | None = Wait("")
    while (addresses := pod_addresses()) is not None:
        answer = restart_check(os.environ["PENSTOCK_NODE_ID"])
        if answer.get("may_go_offline"):
            topics = ", ".join(answer.get("under_min_isr", ()))
            return log("restart-check lets this node stop" + (topics and f"; these refuse writes meanwhile: {topics}"))
        wait = judge_stop(answer, metrics_of("127.0.0.1"), [metrics_of(address) for address in addresses])
        if wait is None and former is None:  # the first time, the answer may be older than the metrics
            said = "; ".join(answer.get("objections") or [answer["error"]["message"]])
            return log(f"all nodes are in sync, so waiting cannot help. restart-check says: {said}")
        if wait is None or not wait.is_brief:
            served = time.monotonic()
        elif time.monotonic() - served > ELECTION_S:
            return log(f"waiting cannot help: {wait.reason}")
        if wait and wait != former:
            log(f"waiting: {wait.reason}")
        former = wait
        time.sleep(PAUSE_S)
    return log("the release is uninstalled")


def takes_sigterm() -> bool:
    """Whether the node has a handler yet. Without one, a container's first process loses the signal."""
    (caught,) = re.findall(r"^SigCgt:\s*(\w+)", Path("/proc/1/status").read_text(), re.MULTILINE)
    return bool(int(caught, 16) & 1 << (signal.SIGTERM - 1))


def log(text: str) -> None:
    """Write into the node's log, because Kubernetes drops what a hook prints."""
    with suppress(OSError), Path("/proc/1/fd/2").open("a") as output:
        print(f"preStop: {text}", file=output)


# ---- before a release changes


def try_settings(name: str, node_id: int) -> str:
    """Return what the image's node says of its settings. Raises RefusedError if it would not start with them."""
    refused, container = f"node {node_id} would refuse its settings", runpy.run_path(CONTAINER)
    own = {"PENSTOCK_NODE_ID": str(node_id), "PENSTOCK_HOST": f"{name}-{node_id}.{os.environ['PENSTOCK_DOMAIN']}"}
    with tempfile.TemporaryDirectory() as folder:
        config = Path(folder, "node.toml")
        try:
            config.write_text(container["complete"](SETTINGS.read_text(), os.environ | own))
        except container["SetupError"] as error:
            raise RefusedError(f"{refused}: {error}") from error
        # This pod does not get the nodes' secrets.
        dry_run = ["penstockd", "start", "--config", str(config), "--dry-run", "--skip-keys"]
        done = subprocess.run(dry_run, capture_output=True, text=True, check=False)  # noqa: S603  the image's own program
    if done.returncode:
        raise RefusedError(f"{refused}: {done.stderr.replace(f'{folder}/', '').strip()}")
    return done.stdout.replace(f"{folder}/", "").strip()


def check_settings(name: str, replicas: int) -> None:
    """Raise RefusedError if a node would refuse its settings. Print who loses access by them."""
    if replicas > 1:
        try_settings(name, replicas)  # it has the highest ports, and may be no voter
    print(try_settings(name, 1))


def upgrade_notes() -> list[str]:
    """Return what stands against giving the running nodes the image's version. Node 1 is the last to get it."""
    answer = penstock("cluster", "restart-check", "1", "--dry-run")
    if "error" in answer:
        said = answer["error"].get("message", "nothing")
        advice = "With access control, set restart.tokenSecret"
        return [f"the cluster could not be asked whether its nodes can run beside this version: {said}. {advice}"]
    return list(answer.get("after_upgrade", ()))


def obstacles(brokers: Sequence[Mapping[str, Any]], metrics: Mapping[int, Metrics]) -> Iterator[tuple[str, str]]:
    """Yield what the nodes in `metrics` would take with them, and the command that mends it."""
    leaving = [broker for broker in reversed(brokers) if broker["node_id"] in metrics]
    for node_id in (broker["node_id"] for broker in leaving if broker["voter"]):
        yield f"node {node_id} is a voter", f"cluster remove-voter {node_id} --wait"
    for node_id in (broker["node_id"] for broker in leaving):
        if not metrics[node_id].get("penstock_serving"):
            yield f"node {node_id} does not answer, and may have replicas", f"broker decommission {node_id}"
        elif count := metrics[node_id].get("penstock_replicas"):
            yield f"node {node_id} has {count:.0f} replicas", f"broker drain {node_id} --wait"


def check_scale_down(name: str, present: int, wanted: int) -> None:
    """Raise RefusedError unless the cluster can do without the nodes above `wanted`."""
    refused = f"replicas cannot go from {present} to {wanted}"
    answer = penstock("cluster", "describe")
    if "brokers" not in answer:
        advice = "With access control, set restart.tokenSecret. `--no-hooks` skips this check"
        raise RefusedError(f"{refused}: the cluster could not be asked: {answer['error']['message']}. {advice}")
    domain = os.environ["PENSTOCK_DOMAIN"]
    metrics = {node_id: metrics_of(f"{name}-{node_id}.{domain}") for node_id in range(wanted + 1, present + 1)}
    if found := list(obstacles(answer["brokers"], metrics)):
        commands = "".join(f"\n  penstock {command}" for _, command in found)
        raise RefusedError(f"{refused}: {'; '.join(problem for problem, _ in found)}. First run:{commands}")


def kubernetes(method: str, path: str, body: object = None) -> dict[str, Any] | None:
    """Call the API server. None: there is no such object. Raises RefusedError."""
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the CAs of older clusters lack key identifiers
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    connection = HTTPSConnection(host, port, timeout=3 * TIMEOUT_S, context=context)
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
        "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json",
    }
    try:
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        answer: dict[str, Any] = json.load(response)
    except (OSError, HTTPException, ValueError) as error:
        raise RefusedError(f"the API server does not answer: {error}") from error
    finally:
        connection.close()
    if response.status == HTTPStatus.NOT_FOUND:
        return None
    if response.status >= HTTPStatus.BAD_REQUEST:
        raise RefusedError(f"Kubernetes refuses: {answer.get('message')}")
    return answer


def size_bytes(quantity: str) -> Decimal:
    """Return what a size such as `1.5Ti` means. The API server writes parts of a byte with `m`."""
    number = quantity.rstrip("mkKMGTPEi")
    unit = quantity.removeprefix(number)
    return Decimal(number) / 1000 if unit == "m" else Decimal(number) * UNITS[unit]


def requested(claim: Mapping[str, Any]) -> str:
    """Return the size that a volume claim asks for."""
    return str(claim["spec"]["resources"]["requests"]["storage"])


def grow(paths: Sequence[str], size: str) -> None:
    """Enlarge the claims that are smaller. If Kubernetes refuses one in a dry run, none changes."""
    claims = {path: kubernetes("GET", path) for path in paths}
    smaller = [path for path, claim in claims.items() if claim and size_bytes(requested(claim)) < size_bytes(size)]
    for query in ("?dryRun=All", ""):
        for path in smaller:
            kubernetes("PATCH", path + query, {"spec": {"resources": {"requests": {"storage": size}}}})


def last_with_claim(name: str, path: str) -> int:
    """Return the highest id of a node that has a claim, or 0. Claims outlast the StatefulSet and its pods."""
    claims = (kubernetes("GET", path) or {}).get("items", [])
    found = (re.fullmatch(rf"data-{re.escape(name)}-(\d+)", claim["metadata"]["name"]) for claim in claims)
    return max((int(match[1]) for match in found if match), default=0)


def check_cluster_id(statefulset: Mapping[str, Any], wanted: str) -> None:
    """Raise RefusedError if the nodes would get another id, unless it is the one that their disks have."""
    variables = statefulset["spec"]["template"]["spec"]["containers"][0]["env"]
    former = {one["name"]: one.get("value") for one in variables}.get("PENSTOCK_CLUSTER_ID")
    if not former or former == wanted:
        return
    actual = penstock("cluster", "describe").get("cluster_id", former)
    if actual != wanted:
        reason = "the disks keep the id that they were formatted with"
        raise RefusedError(f"clusterId cannot go from {actual} to {wanted}: {reason}. Set clusterId={actual}")


def change(name: str, replicas: int, size: str, *, may_go_back: bool, cluster_id: str = "") -> None:
    """Prepare for a release with these values. Raises RefusedError before anything changes."""
    check_settings(name, replicas)
    namespace = (ACCOUNT / "namespace").read_text()
    path = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}"
    claims = f"/api/v1/namespaces/{namespace}/persistentvolumeclaims"
    present = kubernetes("GET", path)
    if present and cluster_id:
        check_cluster_id(present, cluster_id)
    nodes = present["spec"]["replicas"] if present else last_with_claim(name, claims)
    if replicas < nodes:
        check_scale_down(name, nodes, replicas)
    if nodes:
        print(*upgrade_notes(), sep="\n")
    if present is None:
        return
    former = requested(present["spec"]["volumeClaimTemplates"][0])
    if size_bytes(size) == size_bytes(former):
        return
    if size_bytes(size) < size_bytes(former) and not may_go_back:
        raise RefusedError(f"storage.size cannot go from {former} to {size}: Kubernetes cannot shrink a volume")
    grow([f"{claims}/data-{name}-{node_id}" for node_id in range(1, replicas + 1)], size)
    # The size in a StatefulSet cannot change. Its pods go on, and the one that the release makes next adopts them.
    kubernetes("DELETE", path, {"propagationPolicy": "Orphan"})
    while kubernetes("GET", path):
        time.sleep(PAUSE_S)


def main(arguments: list[str]) -> int:
    """Run a command, and return its exit code."""
    try:
        match arguments:
            case ["stop"]:
                stop()
                while not takes_sigterm():
                    time.sleep(PAUSE_S)
            case ["check", name, replicas]:
                check_settings(name, int(replicas))
                print(*upgrade_notes(), sep="\n")
            case ["change", name, replicas, size, *options]:
                cluster_id = "".join(one.partition("=")[2] for one in options if one.startswith("--cluster-id="))
                change(name, int(replicas), size, may_go_back="--back" in options, cluster_id=cluster_id)
            case _:
                print(__doc__, file=sys.stderr)
                return 2
    except RefusedError as error:
        print(error, file=sys.stderr)
        if "--back" in arguments:
            print(AFTER_ROLLBACK, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
