"""The Helm chart: what it makes of its values, and whether nodes and Kubernetes take that."""

import base64
import re
import shutil
import subprocess
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml
from typer.main import get_command

from deploy.docker.container import complete
from penstock.cli.mirror.source_options import source_of
from penstock.cli.tools.backup import app as backup_commands
from penstock.node.guard.access.first_administrator import read_token
from penstock.node.settings.config import NodeConfig, load
from tests.docs.repository import ROOT
from tests.simulation.lasting.promql import shipped_alerts

CHART = ROOT / "deploy" / "helm" / "penstock"
HELM = shutil.which("helm")
KUBERNETES = "1.35"
TRIAL = "--set=config.security.allow_insecure_listen=true"
SECURE = """
replicas: 5
config:
  log_format: json
  limits: {store_reserve_bytes: 1073741824}
  security: {access_control: "on", require_login: true, certificate_names: ["RULE:^CN=([^,]+)$/$1/L"]}
tls:
  clients: {issuer: {name: ours, kind: ClusterIssuer}}
  nodes: {secret: peers}
restart: {tokenSecret: operator}
"""
MIRROR_OF_KAFKA = """
mirror:
  enabled: true
  fromKafka: kafka-1:9092,kafka-2:9092
  sourceSecret: old
  schemaRegistry: http://registry:8081
  options: [--topics, "orders-*", --memory, 100000000]
"""
MIRROR_OF_PENSTOCK = SECURE + "mirror: {enabled: true, from: 'site-a:9092', sourceSecret: old, tokenSecret: ours}"
TIER = "tier: {location: 's3://backups/main', credentialsSecret: reader}\n"
BACKUP = SECURE + TIER + "backup: {enabled: true, credentialsSecret: writer, tokenSecret: root}"
OUTSIDE = SECURE + "outside: {enabled: true, host: log.example.com"
NODE_PORTS = OUTSIDE + ", type: NodePort, pods: {enabled: true}}"
BALANCERS = OUTSIDE + ", ingress: {enabled: true}, pods: {enabled: true, host: 'log-{id}.example.com'}}"
SINCE_0_16 = (
    "administratorSecret outside upgradeCheck machineFromHost topologySpreadConstraints affinity podLabels envFrom"
    " extraVolumes extraVolumeMounts initContainers extraContainers priorityClassName podSecurityContext"
    " securityContext commonLabels commonAnnotations serviceAccount service serviceMonitor tier backup"
    " networkPolicy"
)
pytestmark = [pytest.mark.long, pytest.mark.skipif(HELM is None, reason="helm is not installed; see https://helm.sh")]

Resource = dict[str, Any]


def helm(*arguments: str, values: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run([str(HELM), *arguments], input=values, capture_output=True, text=True, check=False)


def template(values: str, chart: Path = CHART) -> subprocess.CompletedProcess[str]:
    """Render the chart. Values that say nothing of security are those of a trial."""
    command = ("template", "log", str(chart), "--namespace", "data", "--kube-version", KUBERNETES, "--values", "-")
    return helm(*command, *([] if "security:" in values else [TRIAL]), values=values)


def rendered(values: str = "", chart: Path = CHART) -> dict[tuple[str, str], Resource]:
    """What is made of these values, by kind and name."""
    done = template(values, chart)
    assert done.returncode == 0, done.stderr
    found = [resource for resource in yaml.safe_load_all(done.stdout) if resource]
    return {(resource["kind"], resource["metadata"]["name"]): resource for resource in found}


def environment(resources: dict[tuple[str, str], Resource], node_id: int) -> dict[str, str]:
    """The variables of a pod, as Kubernetes makes them."""
    fields = {
        "metadata.labels['apps.kubernetes.io/pod-index']": str(node_id),
        "metadata.labels['topology.kubernetes.io/zone']": "east",
        "spec.nodeName": "host-7.internal",
    }
    (container,) = resources["StatefulSet", "log-penstock"]["spec"]["template"]["spec"]["containers"]
    found: dict[str, str] = {}
    for variable in container["env"]:
        source = variable.get("valueFrom", {})
        if "fieldRef" in source:
            value = fields[source["fieldRef"]["fieldPath"]]
        elif "configMapKeyRef" in source:
            place = source["configMapKeyRef"]
            value = resources["ConfigMap", place["name"]]["data"][place["key"]]
        else:
            value = variable.get("value", "")
        found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], value)
    return found


def pod_file(resources: dict[tuple[str, str], Resource], volume: str) -> str:
    """The only file of a volume, which Kubernetes takes from the pod itself."""
    pod = resources["StatefulSet", "log-penstock"]["spec"]["template"]
    fields = {f"metadata.annotations['{key}']": value for key, value in pod["metadata"]["annotations"].items()}
    ((item,),) = (one["downwardAPI"]["items"] for one in pod["spec"]["volumes"] if one["name"] == volume)
    return str(fields[item["fieldRef"]["fieldPath"]])


def configuration(resources: dict[tuple[str, str], Resource], node_id: int, folder: Path) -> NodeConfig:
    path = folder / "node.toml"
    text = pod_file(resources, "config")
    path.write_text(complete(text, environment(resources, node_id)))
    return load(path)


def test_the_chart_is_well_made() -> None:
    done = helm("lint", "--strict", str(CHART), TRIAL)
    assert done.returncode == 0, done.stdout


def test_each_pod_is_the_node_that_the_others_expect(tmp_path: Path) -> None:
    resources = rendered()
    for node_id in (1, 2, 3):
        config = configuration(resources, node_id, tmp_path)
        assert (config.node_id, config.rack, config.machine) == (node_id, "east", "host-7.internal")
        assert config.voters[node_id] == config.peer_advertise
        name = f"log-penstock-{node_id}.log-penstock-nodes.data.svc.cluster.local"
        assert config.client_advertise.host == name
    assert environment(resources, 1)["PENSTOCK_NEW_CLUSTER_UNTIL"]


@pytest.mark.parametrize(("values", "host"), [("", "0.0.0.0"), ("ipv6: null", "0.0.0.0"), ("ipv6: true", "[::]")])
def test_pods_listen_on_ipv6_only_on_request(values, host):
    assert f'kafka = "{host}:9092"' in pod_file(rendered(values), "config")


def test_settings_and_certificates_reach_the_nodes(tmp_path: Path) -> None:
    resources = rendered(SECURE)
    config = configuration(resources, 5, tmp_path)
    assert config.limits.store_reserve_bytes == 1 << 30
    assert config.tls is not None
    assert config.peer_tls is not None
    pod = resources["StatefulSet", "log-penstock"]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    mounts = {mount["mountPath"]: mount["name"] for mount in container["volumeMounts"]}
    secrets = {volume["name"]: volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume}
    assert secrets[mounts[str(config.peer_tls.certificate.parent)]] == "peers"
    made = resources["Certificate", "log-penstock-clients"]["spec"]
    assert secrets[mounts[str(config.tls.certificate.parent)]] == made["secretName"]
    assert "*." + config.client_advertise.host.partition(".")[2] in made["dnsNames"]
    assert container["readinessProbe"]["httpGet"]["scheme"] == "HTTPS"


def test_defaults_for_topics_and_the_grpc_library_reach_the_nodes(tmp_path: Path) -> None:
    values = "config: {grpc_library: grpcio, topic_defaults: {partitions: 6, retention_ms: 604800000}}"
    config = configuration(rendered(values), 1, tmp_path)
    assert (config.topic_defaults.partitions, config.topic_defaults.retention_ms) == (6, 604_800_000)
    assert config.grpc_library == "grpcio"


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ("replicas: 1", "voters is 3, but there are only 1 replicas"),
        ("mirror: {enabled: true}", "either mirror.fromKafka or mirror.from"),
        ("mirror: {enabled: true, from: 'a:1', fromKafka: 'b:1'}", "either mirror.fromKafka or mirror.from"),
        ("mirror: {replicas: 2}", "replicas"),
        ("backup: {enabled: true}", "set it"),
        (SECURE + TIER + "backup: {enabled: true}", "set backup.tokenSecret"),
        ("backup: {replicas: 2}", "replicas"),
        ("backup: {every: often}", "every"),
        ("backup: {keep: 0}", "keep"),
        ("backup: {keepHours: -1}", "keepHours"),
        ("tier: {location: backups/main}", "location"),
        ("tier: {location: 's3://minio:9000/backups'}", "location"),
        ("repicas: 5", "repicas"),
        ("config: {limits: {store_bytes: 1G}}", "store_bytes"),
        ("newClusterUntil: tomorrow", "newClusterUntil"),
        ("storage: {size: 100GB}", "size"),
        ("{administrator: alice, newClusterUntil: '2999-01-01T00:00:00Z'}", "administratorSecret"),
        ("outside: {enabled: true}", "set outside.host"),
        ("outside: {enabled: true, host: a.example}", "allowInsecure"),
        (OUTSIDE + ", pods: {enabled: true}}", "each pod needs an address of its own"),
    ],
)
def test_wrong_values_are_refused(values: str, problem: str) -> None:
    done = template(values)
    assert done.returncode != 0
    assert problem in done.stderr


@pytest.mark.parametrize("values", ["", SECURE, MIRROR_OF_KAFKA, MIRROR_OF_PENSTOCK, BALANCERS, BACKUP])
@pytest.mark.parametrize("version", ["1.28", "1.37"])
def test_kubernetes_takes_what_the_chart_makes(values: str, version: str) -> None:
    validator = pytest.importorskip("kubernetes_validate", reason="kubernetes-validate is not installed")
    for (kind, _), resource in rendered(values).items():
        if kind != "Certificate":  # cert-manager's
            validator.validate(resource, version, strict=True)


@pytest.mark.parametrize("values", ["", NODE_PORTS, BALANCERS, BACKUP, "serviceMonitor: {enabled: true}"])
def test_reused_values_which_lack_the_newer_defaults_give_the_same(values: str, tmp_path: Path) -> None:
    chart = shutil.copytree(CHART, tmp_path / "penstock")
    defaults = yaml.safe_load((CHART / "values.yaml").read_text())
    former = {key: value for key, value in defaults.items() if key not in SINCE_0_16.split()}
    (chart / "values.yaml").write_text(yaml.safe_dump(former))
    values += "\nnewClusterUntil: '2026-01-01T00:00:00Z'"
    assert rendered(values, chart) == rendered(values)


def test_the_job_has_a_name_that_the_alerts_select_whatever_the_release_is_called() -> None:
    objects = rendered("serviceMonitor: {enabled: true}")
    (monitor,) = (one for (kind, _), one in objects.items() if kind == "ServiceMonitor")
    (job,) = (one["replacement"] for one in monitor["spec"]["endpoints"][0]["relabelings"])
    (pattern,) = set(re.findall(r'job=~"(.+?)"', " ".join(shipped_alerts().values())))
    assert re.fullmatch(pattern, job)


@pytest.mark.parametrize("secure", [SECURE, SECURE.replace("require_login: true, ", "")])
def test_prometheus_gets_a_token_where_nodes_require_a_login_but_never_the_administrators(secure: str) -> None:
    values = secure + "serviceMonitor: {enabled: true}"
    (monitor,) = (one for (kind, _), one in rendered(values).items() if kind == "ServiceMonitor")
    assert monitor["spec"]["endpoints"][0]["authorization"] == {"credentials": {"name": "operator", "key": "token"}}
    values = values.replace("restart: {tokenSecret: operator}", "administrator: alice")
    assert "set serviceMonitor.tokenSecret" in template(values).stderr


@pytest.mark.parametrize(("values", "host"), [(NODE_PORTS, "log.example.com"), (BALANCERS, "log-12.example.com")])
def test_a_node_advertises_the_ports_of_its_own_service_and_has_a_certificate_for_them(values: str, host: str) -> None:
    resources = rendered(values.replace("replicas: 5", "replicas: 12"))
    text = complete(pod_file(resources, "config"), environment(resources, 12))
    service = resources["Service", "log-penstock-outside-12"]["spec"]
    grpc, kafka = (f"{host}:{port.get('nodePort', port['port'])}" for port in service["ports"])
    assert tomllib.loads(text)["listeners"]["outside"]["advertise"] == {"client": grpc, "kafka": kafka}
    assert service["selector"]["apps.kubernetes.io/pod-index"] == "12"
    assert {host, "log.example.com"} <= set(resources["Certificate", "log-penstock-clients"]["spec"]["dnsNames"])


def test_the_ports_of_the_machines_keep_their_defaults() -> None:
    resources = rendered(NODE_PORTS)
    services = (resources["Service", f"log-penstock-outside{suffix}"] for suffix in ("", "-1"))
    assert [port["nodePort"] for service in services for port in service["spec"]["ports"]] == [
        30094,
        30092,
        30401,
        30201,
    ]


def test_no_upgrade_changes_the_files_of_a_pod_that_exists() -> None:
    resources = rendered(BALANCERS)
    assert pod_file(resources, "hooks") == (CHART / "files" / "hooks.py").read_text()
    volumes = resources["StatefulSet", "log-penstock"]["spec"]["template"]["spec"]["volumes"]
    assert not [volume for volume in volumes if "configMap" in volume]


def test_the_manual_waits_until_the_check_can_do_nothing_more() -> None:
    job = rendered()["Job", "log-penstock-check"]["spec"]
    grace_s = job["template"]["spec"].get("terminationGracePeriodSeconds", 30)
    (wait_s,) = re.findall(r"--timeout=(\d+)s job/", (ROOT / "docs/operations/kubernetes.md").read_text())
    assert int(wait_s) > job["activeDeadlineSeconds"] + grace_s


def test_a_security_context_keeps_the_keys_that_the_values_do_not_name() -> None:
    resources = rendered("podSecurityContext: {runAsUser: null, fsGroup: 0}")
    for kind, name in (("StatefulSet", "log-penstock"), ("Job", "log-penstock-check")):
        context = resources[kind, name]["spec"]["template"]["spec"]["securityContext"]
        assert (context["runAsNonRoot"], context["fsGroup"], "runAsUser" in context) == (True, 0, False)


def test_the_chart_makes_a_token_that_a_node_takes(tmp_path: Path) -> None:
    secret = rendered("administrator: alice")["Secret", "log-penstock-administrator"]
    token = base64.b64decode(secret["data"]["token"]).decode()
    (tmp_path / "token").write_text(token)
    assert read_token(tmp_path / "token") == token


def mirror_pod(values):
    """Return its specification, its container, and its variables with `SECRET/KEY` for those from secrets."""
    pod = rendered(values)["Deployment", "log-penstock-mirror"]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    variables = {
        one["name"]: one.get("value") or "{name}/{key}".format(**one["valueFrom"]["secretKeyRef"])
        for one in container["env"]
    }
    return pod, container, variables


@pytest.mark.parametrize("values", ["", "mirror: null"])
def test_there_is_no_mirror_unless_it_is_asked_for(values):
    assert "Deployment" not in {kind for kind, _ in rendered(values)}


def test_one_mirror_runs_at_a_time_and_is_not_taken_for_a_node():
    resources = rendered(MIRROR_OF_KAFKA)
    mirror = resources["Deployment", "log-penstock-mirror"]["spec"]
    assert (mirror["replicas"], mirror["strategy"]) == (1, {"type": "Recreate"})
    nodes = resources["Service", "log-penstock"]["spec"]["selector"]
    assert not nodes.items() <= mirror["template"]["metadata"]["labels"].items()


def test_a_mirror_of_kafka_finds_its_source_and_its_properties():
    pod, container, variables = mirror_pod(MIRROR_OF_KAFKA)
    source = source_of({}, variables)
    assert (source.from_kafka, source.schema_registry) == ("kafka-1:9092,kafka-2:9092", "http://registry:8081")
    assert {"name": "source", "mountPath": str(Path(source.command_config).parent)} in container["volumeMounts"]
    assert {"name": "source", "secret": {"secretName": "old"}} in pod["volumes"]
    assert container["args"] == ["--topics", "orders-*", "--memory", "100000000"]


def test_a_mirror_has_a_token_for_each_side_and_not_the_key_of_the_nodes():
    pod, _, variables = mirror_pod(MIRROR_OF_PENSTOCK)
    assert variables["PENSTOCK_TOKEN_FILE"] == "/etc/penstock/login/token"
    assert {"ours", "old"} <= {volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume}
    assert source_of({}, variables).credentials["PENSTOCK_TOKEN"] == "old/token"
    [clients] = [volume["secret"] for volume in pod["volumes"] if volume["name"] == "clients"]
    assert [item["key"] for item in clients["items"]] == ["ca.crt"]


def test_nodes_and_backup_have_one_location_and_each_its_own_credentials(tmp_path):
    resources = rendered(BACKUP + "\nenvFrom: [{configMapRef: {name: more}}]")
    nodes, backup = (resources["StatefulSet", f"log-penstock{end}"]["spec"]["template"] for end in ("", "-backup"))
    (node,), (service,) = nodes["spec"]["containers"], backup["spec"]["containers"]
    assert configuration(resources, 1, tmp_path).tier_location == service["args"][0] == "s3://backups/main"
    assert node["envFrom"] == [{"configMapRef": {"name": "more"}}, {"secretRef": {"name": "reader"}}]
    assert service["envFrom"] == [{"secretRef": {"name": "writer"}}]
    assert "root" in {one["secret"]["secretName"] for one in backup["spec"]["volumes"] if "secret" in one}
    [clients] = [volume["secret"] for volume in backup["spec"]["volumes"] if volume["name"] == "clients"]
    assert [item["key"] for item in clients["items"]] == ["ca.crt"]


def test_one_backup_runs_at_a_time_and_is_not_taken_for_a_node():
    resources = rendered(BACKUP)
    backup = resources["StatefulSet", "log-penstock-backup"]["spec"]
    assert backup["replicas"] == 1
    nodes = resources["Service", "log-penstock"]["spec"]["selector"]
    assert not nodes.items() <= backup["template"]["metadata"]["labels"].items()
    assert ("StatefulSet", "log-penstock-backup") not in rendered(TIER)


@pytest.mark.parametrize(("values", "hours"), [("", " --keep-hours 24"), (", keepHours: 0", "")])
def test_the_backup_has_the_options_of_the_service_for_systemd(values, hours):
    resources = rendered(TIER + f"backup: {{enabled: true{values}}}")
    (container,) = resources["StatefulSet", "log-penstock-backup"]["spec"]["template"]["spec"]["containers"]
    options = "--every 5m --keep 3{} --keep-days 14"
    assert " ".join(container["args"][1:]).replace("=", " ") == options.format(hours)
    default = options.format(" --keep-hours 24")
    assert f'OPTIONS="{default}"' in (ROOT / "deploy/systemd/backup.env").read_text()


def test_the_command_line_takes_the_options_of_the_backup():
    resources = rendered(TIER + "backup: {enabled: true, every: 1h30m, keepDays: 0, options: [--rate, 50000000]}")
    (container,) = resources["StatefulSet", "log-penstock-backup"]["spec"]["template"]["spec"]["containers"]
    assert container["command"] == ["penstock", "backup", "create"]
    given = get_command(backup_commands).commands["create"].make_context("create", container["args"]).params
    assert [given[name] for name in ("every", "keep", "keep_hours", "keep_days")] == ["1h30m", 3, 24, 0]
    assert given["rate"] == "50000000"
