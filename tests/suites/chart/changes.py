"""What happens to releases after their first day. The steps of a class build on each other.

Pods may wait longer than any step does, so one that waits in vain fails its step.
"""

import json
import re
import subprocess
import threading
import time
import traceback
from collections.abc import Iterator
from contextlib import closing

import pytest

from penstock.chaos.toxiproxy import ToxiproxyServer
from tests.backup.seaweed import BUCKET, seaweed
from tests.suites.chart import control_plane, provider
from tests.suites.chart.control_plane import HOST, api, until
from tests.suites.chart.kubelet import TICK_S, Kubelet
from tests.suites.chart.release import CHART, DNS_ANNOTATION, Release
from tests.suites.chart.suite import HOME, ROOT

SECURE = """
restart: {waitSeconds: 3000}
storage: {size: 1Gi}
administrator: alice
config:
  security: {access_control: "on", require_login: true}
  limits: {offsets_topic_partitions: 2}
tls:
  clients: {issuer: {name: ours}}
  nodes: {issuer: {name: ours}}
"""
BALANCER = f"""
outside:
  enabled: true
  host: log.example.com
  annotations: {{{DNS_ANNOTATION}: log.example.com}}
"""
EACH_POD = f"""
outside:
  ingress: {{enabled: true}}
  pods:
    enabled: true
    host: log-{{id}}.example.com
    annotations: {{{DNS_ANNOTATION}: "log-{{id}}.example.com"}}
"""
USUAL = """
commonLabels: {team: data}
podSecurityContext: {runAsUser: 2000, runAsGroup: 2000, fsGroup: 2000}
serviceAccount: {create: true}
serviceMonitor: {enabled: true, tokenSecret: penstock-administrator}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app.kubernetes.io/name: penstock}}}
extraVolumes: [{name: more, configMap: {name: kube-root-ca.crt}}]
extraVolumeMounts: [{name: more, mountPath: /etc/more}]
"""
TIERED = f"""
tier: {{location: "s3://{BUCKET}/main", credentialsSecret: reader}}
backup: {{enabled: true, every: 2s, credentialsSecret: writer, tokenSecret: penstock-tiers-administrator}}
"""
TRIAL = "--set config.security.allow_insecure_listen=true"
FILL = (
    "penstock topic create orders --partitions 6 --replication-factor 3 && seq 100 | penstock produce orders"
    " && penstock topic create other"
)


@pytest.fixture(scope="module")
def kubelet() -> Kubelet:
    control_plane.start()
    provider.install()
    machines = Kubelet()

    def keep_looking() -> None:
        while True:
            try:
                provider.look()
                machines.look()
            except OSError:
                traceback.print_exc()
            time.sleep(TICK_S)

    threading.Thread(target=keep_looking, daemon=True).start()
    return machines


@pytest.fixture(scope="class")
def release(kubelet: Kubelet, request: pytest.FixtureRequest) -> Iterator[Release]:
    made = Release(request.cls.name, kubelet)
    yield made
    made.run("kubectl delete pods,statefulsets --all --grace-period=1 --wait=false")


@pytest.fixture(scope="class")
def bucket() -> Iterator[dict[str, str]]:
    """Yield the variables for a bucket. It listens on loopback, so pods reach it through a proxy."""
    with seaweed(HOME / "bucket") as (_, variables), closing(ToxiproxyServer.start(HOME / "proxy.log")) as proxies:
        proxies.create("bucket", variables["AWS_ENDPOINT_URL"].removeprefix("http://"), f"{HOST}:24900")
        yield variables | {"AWS_ENDPOINT_URL": f"http://{HOST}:24900"}


def assert_nothing_lost(release: Release, token: str = "") -> None:
    values = release.shell("penstock consume orders --from-beginning --exit-at-end", token).split()
    assert sorted(map(int, values)) == [*range(1, 101)]


def sizes(release: Release) -> set[str]:
    claims = api("GET", f"{release.core}/persistentvolumeclaims")["items"]
    return {claim["spec"]["resources"]["requests"]["storage"] for claim in claims}


def rendered_check(release: Release, settings: str) -> str:
    """Run the job as Argo CD would, and return the log of a job that has failed."""
    values = release.run(f"helm get values {release.name} --output yaml")
    job = release.run(f"helm template {release.name} {CHART} -f - -s templates/check.yaml {settings}", values)
    release.run("kubectl delete --ignore-not-found --cascade=foreground -f -", job)
    release.run("kubectl create -f -", job)
    path = f"/apis/batch/v1/namespaces/{release.name}/jobs/{release.name}-check"
    status = until(lambda: (now := api("GET", path)["status"]).keys() & {"failed", "succeeded"} and now, what="the job")
    said = release.run(f"kubectl logs job/{release.name}-check") if "failed" in status else ""
    release.run("kubectl delete -f -", job)
    return said


def check_by_the_manual(release: Release, settings: str) -> str:
    """Run the job alone with the manual's commands, and return what they print."""
    blocks = re.findall(r"```shell\n(.*?)```", (ROOT / "docs/operations/kubernetes.md").read_text(), re.DOTALL)
    (script,) = (block for block in blocks if "helm get values" in block)
    script = re.sub(r"(?<= )penstock\b|(?<=job/)penstock", release.name, script)
    script = re.sub(r"\b(helm|kubectl) ", rf"\1 --namespace {release.name} ", script)
    script = script.replace("--show-only", f"{settings} --show-only")
    return subprocess.run(["sh", "-ec", script], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout


class TestNew:
    name = "penstock"

    def test_before_the_first_sync_the_check_has_nothing_against_it(self, release: Release) -> None:
        job = release.run(f"helm template penstock {CHART} -f - -s templates/check.yaml", SECURE)
        release.run("kubectl create -f -", job)
        release.run("kubectl wait --for=condition=complete job/penstock-check --timeout=200s")
        release.run("kubectl delete -f -", job)

    def test_the_token_is_in_a_secret_and_in_no_log(self, release: Release) -> None:
        notes = release.run(f"helm install penstock {CHART} -f -", SECURE + USUAL + BALANCER)
        release.wait()
        release.shell(FILL)
        assert "alice" in release.shell("penstock whoami")
        assert "https://localhost:8480" in notes
        assert "The token of alice" in notes
        assert release.token() not in notes
        assert not re.search(r"penstock_[0-9a-f]{16}", release.logs())

    def test_pods_are_as_the_values_say(self, release: Release) -> None:
        assert release.shell("id -u && touch /tmp/file && ls /etc/more && ! touch /file").split() == ["2000", "ca.crt"]
        hosts = [release.kubelet.pods[f"penstock-{node_id}"].found["spec"]["nodeName"] for node_id in (1, 2, 3)]
        assert [broker["machine"] for broker in release.brokers()] == hosts

    def test_one_address_is_enough_outside(self, release: Release) -> None:
        release.from_outside("log.example.com:9094")

    def test_volumes_grow_and_no_node_restarts(self, release: Release) -> None:
        pods, token = release.pods(), release.token()
        release.upgrade("--set storage.size=2Gi")
        until(
            lambda: all((one["store_capacity_bytes"] or 0) > 1 << 30 for one in release.brokers()), what="the new room"
        )
        assert (release.pods(), release.token(), sizes(release)) == (pods, token, {"2Gi"})
        assert release.spec()["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] == "2Gi"

    def test_volumes_do_not_shrink_but_a_rollback_works(self, release: Release) -> None:
        pods = release.pods()
        assert "cannot shrink" in release.upgrade("--set storage.size=1500Mi", fails=True)
        assert "cannot shrink" in rendered_check(release, "--set storage.size=1500Mi")
        release.run("helm rollback penstock 1")
        release.wait()
        assert (release.pods(), sizes(release)) == (pods, {"2Gi"})

    def test_a_class_that_cannot_grow_refuses_before_anything_changes(self, release: Release) -> None:
        api("PATCH", f"{provider.CLASSES}/disks", {"allowVolumeExpansion": False})
        before = release.spec()
        assert "must support resize" in release.upgrade("--set storage.size=3Gi", fails=True)
        api("PATCH", f"{provider.CLASSES}/disks", {"allowVolumeExpansion": True})
        assert (release.spec(), sizes(release)) == (before, {"2Gi"})

    def test_a_scale_down_is_refused_until_its_commands_have_run(self, release: Release) -> None:
        three, pods = release.revision() - 1, release.pods()
        release.upgrade("--set replicas=5")
        assert pods < release.pods()
        release.shell("penstock cluster add-voter 4 --wait && penstock cluster balance --wait")
        five, pods = release.revision(), release.pods()
        said = release.upgrade("--set replicas=3", fails=True)
        assert "node 4 is a voter" in release.run(f"helm rollback penstock {three}", fails=True)
        release.run(f"helm rollback penstock {five}")
        assert "node 4 is a voter" in rendered_check(release, "--set replicas=3")
        assert (release.spec()["replicas"], release.pods()) == (5, pods)
        commands = re.findall(r"penstock (?:cluster|broker) [a-z-]+ \d --wait", said)
        assert len(commands) == 3, said
        release.shell(" && ".join(commands))
        release.upgrade("--set replicas=3")
        release.shell("penstock broker decommission 5 && penstock broker decommission 4 && penstock cluster health")
        assert_nothing_lost(release)

    def test_pods_that_are_deleted_at_once_stop_in_turn(self, release: Release) -> None:
        release.kubelet.held |= {"penstock-2", "penstock-3"}
        pods = release.pods()
        release.run("kubectl delete pod penstock-2 penstock-3 --wait=false")
        until(
            lambda: release.pods() - pods and "preStop: waiting" in release.logs("[23]"), what="one to go, one to wait"
        )
        release.shell("echo 1 | penstock produce other")
        assert len(release.pods() & pods) == 2
        release.kubelet.held.clear()
        until(lambda: len(release.pods() & pods) == 1, what="the other one to go")
        release.wait()

    def test_each_pod_has_a_load_balancer(self, release: Release) -> None:
        release.upgrade(values=EACH_POD)
        release.from_outside("log.example.com:9094", "log.example.com:9092")

    def test_each_pod_has_ports_of_the_machines(self, release: Release) -> None:
        host = "machines.example.com"
        # The load balancers have got random ports of the machines, but Kubernetes spares those up to 30085.
        shared = "outside.nodePort=30010,outside.kafkaNodePort=30011"
        own = "outside.pods.firstNodePort=30021,outside.pods.firstKafkaNodePort=30031"
        release.upgrade(f"--set outside.type=NodePort,outside.host={host},outside.pods.host=,{shared},{own}")
        release.from_outside(f"{host}:30010", f"{host}:30011")

    def test_uninstalling_does_not_wait_and_a_new_release_finds_data_and_token(self, release: Release) -> None:
        release.uninstall()
        assert "There are volumes already" in release.run(f"helm install penstock {CHART} -f -", SECURE + USUAL)
        release.wait()
        assert_nothing_lost(release)


class TestTiers:
    name = "penstock-tiers"

    def test_records_leave_the_volumes_and_are_read_from_the_bucket(
        self, release: Release, bucket: dict[str, str]
    ) -> None:
        for name in ("reader", "writer"):
            api("POST", f"{release.core}/secrets", {"metadata": {"name": name}, "stringData": bucket})
        release.run(f"helm install {self.name} {CHART} -f -", SECURE + TIERED)
        release.wait()
        release.shell(FILL)
        release.shell("penstock topic alter orders --config remote_storage=true --config local_retention_bytes=1")
        release.shell("for n in 0 1 2 3 4 5; do echo 0 | penstock produce orders --partition $n; done")

        def have_left() -> bool:
            logs = json.loads(release.shell("penstock broker logs --format json"))["logs"]
            counts = [log["record_count"] for log in logs if log["topic"] == "orders"]
            return len(counts) == 18 and max(counts) <= 1

        until(have_left, what="the records to leave the volumes")
        values = release.shell("penstock consume orders --from-beginning --exit-at-end").split()
        assert sorted(map(int, values)) == [0] * 6 + [*range(1, 101)]

    def test_a_change_of_the_backup_replaces_its_pod_and_no_node(self, release: Release) -> None:
        pods, name = release.pods(), f"{self.name}-backup-0"
        former = release.kubelet.pods[name]
        release.upgrade("--set backup.every=3s")
        until(lambda: release.kubelet.pods[name] is not former, what="a new pod")
        until(lambda: "written" in release.kubelet.pods[name].log.read_text(), what="its first backup")
        assert release.pods() == pods


class TestOpen:
    name = "penstock-open"

    def test_a_release_of_the_previous_version_upgrades_after_its_check(self, release: Release) -> None:
        values = "{storage: {size: 1Gi}, image: {tag: previous}}"
        release.run(f"helm install {self.name} {HOME}/previous/{CHART} {TRIAL} -f -", values)
        release.wait()
        release.shell(FILL)
        pods = release.pods()
        assert "node 1 accepts these settings" in check_by_the_manual(release, "--set image.tag=")
        for tag in ("previous", ""):
            said = release.upgrade(f"{TRIAL} --set image.tag={tag},config.limits.store_byts=1", fails=True)
            assert "would refuse its settings" in said
        assert release.pods() == pods
        release.upgrade(f"{TRIAL} --set image.tag=")
        assert not release.pods() & pods
        assert_nothing_lost(release)

    def test_in_the_first_hour_a_lost_disk_waits_for_the_others_and_joins(self, release: Release) -> None:
        names = [f"{self.name}-{node_id}" for node_id in (1, 2, 3)]
        release.kubelet.held |= set(names[1:])
        release.run(f"kubectl delete pvc data-{names[0]} --wait=false")
        release.run(f"kubectl delete pod {' '.join(names)} --grace-period=1")
        until(lambda: "node 2 does not answer" in release.logs(1), what="node 1 to ask")
        release.kubelet.held.clear()
        until(lambda: "joining it" in release.logs(1), what="node 1 to join")
        release.wait()
        assert_nothing_lost(release)


class TestSmall:
    name = "penstock-small"

    def test_pods_on_one_machine_that_name_none_keep_their_three_replicas(self, release: Release) -> None:
        values = json.dumps({"nodeSelector": {"kubernetes.io/hostname": "machine-1"}, "storage": {"size": "1Gi"}})
        release.run(f"helm install {self.name} {CHART} {TRIAL} -f - --set machineFromHost=false", values)
        release.wait()
        release.upgrade("--set restart.waitSeconds=3000")
        release.shell(FILL)

    def test_without_a_majority_a_pod_does_not_wait(self, release: Release) -> None:
        release.kubelet.held |= {f"{self.name}-2", f"{self.name}-3"}
        release.run(f"kubectl delete pod {self.name}-2 {self.name}-3 --grace-period=1")
        release.run(f"kubectl delete pod {self.name}-1 --timeout=300s")
        assert "preStop: waiting cannot help" in release.logs(1)
        release.kubelet.held.clear()
        release.uninstall()

    def test_the_only_node_does_not_wait(self, release: Release) -> None:
        release.run("kubectl delete persistentvolumeclaims --all")
        settings = "replicas=1,voters=1,storage.size=1Gi,restart.waitSeconds=3000"
        release.run(f"helm install {self.name} {CHART} {TRIAL} --set {settings}")
        release.wait()
        lookup = "getent hosts ${PENSTOCK_HOST#*.}. || true"
        until(lambda: release.shell(lookup), what="DNS to forget that the former release was uninstalled")
        release.upgrade("--set config.log_format=json")
        assert "the whole cluster stops" in release.logs(1)
