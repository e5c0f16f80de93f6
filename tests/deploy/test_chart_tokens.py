"""The chart's containers as processes, whose secrets change as they do under a kubelet."""

import json
import os
import re
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from deploy.helm.penstock.files import hooks
from penstock.cli import run
from penstock.cli.mirror.source_options import source_of
from penstock.client import blocking, tls
from penstock.client.local import security as local_security
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.client.security.settings import settings_from
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.node.process.clock import wall_ms
from tests.deploy.test_chart import BACKUP, HELM, MIRROR_OF_PENSTOCK, SECURE, rendered
from tests.docs.repository import ROOT
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.skipif(HELM is None, reason="helm is not installed; see https://helm.sh")]
NODES, CHECK = ("StatefulSet", "log-penstock"), ("Job", "log-penstock-check")
MIRROR, SERVICE = ("Deployment", "log-penstock-mirror"), ("StatefulSet", "log-penstock-backup")
CLIENTS = "log-penstock-clients-tls"


class Pod:
    """A container whose files are in a folder. Its variables are those of its start."""

    def __init__(self, resource, folder, secrets, bootstrap=""):
        self.spec, self.folder, self.bootstrap = resource["spec"]["template"]["spec"], folder, bootstrap
        (self.container,) = self.spec["containers"]
        self.env = {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}", "HOME": str(folder)}
        for variable in self.container["env"]:
            reference = variable.get("valueFrom", {}).get("secretKeyRef")
            if "value" in variable:
                self.env[variable["name"]] = self.local(variable["value"])
            elif reference and reference["key"] in secrets.get(reference["name"], {}):
                self.env[variable["name"]] = secrets[reference["name"]][reference["key"]]
        self.env["PENSTOCK_BOOTSTRAP"] = bootstrap
        self.sync(secrets)

    def local(self, text):
        text = text.replace("/opt/penstock/", f"{ROOT}/deploy/docker/")
        return text.replace("/etc/penstock/", f"{self.folder}/etc/penstock/")

    def sync(self, secrets):
        """Write each secret into a new folder, and swap the link `..data` through which its files are reached."""
        volumes = {one["name"]: one["secret"] for one in self.spec["volumes"] if "secret" in one}
        for mount in (one for one in self.container["volumeMounts"] if one["name"] in volumes):
            assert "subPath" not in mount
            volume, folder = volumes[mount["name"]], Path(self.local(mount["mountPath"]))
            content = secrets.get(volume["secretName"], {})
            folder.mkdir(parents=True, exist_ok=True)
            fresh = Path(tempfile.mkdtemp(dir=folder, prefix=".."))
            for item in volume.get("items") or [{"key": key, "path": key} for key in content]:
                if item["key"] in content:
                    (fresh / item["path"]).write_text(content[item["key"]])
                    if not (folder / item["path"]).is_symlink():
                        (folder / item["path"]).symlink_to(Path("..data", item["path"]))
            (folder / "..data_tmp").symlink_to(fresh.name)
            (folder / "..data_tmp").replace(folder / "..data")

    @contextmanager
    def started(self):
        command = [self.local(word) for word in (*self.container["command"], *self.container.get("args", ()))]
        with (self.folder / "log").open("w") as log:
            process = subprocess.Popen(command, env=self.env, stdout=log, stderr=log)
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    def log(self):
        return (self.folder / "log").read_text()

    def enter(self, monkeypatch):
        for name in [name for name in os.environ if name.startswith("PENSTOCK_")]:
            monkeypatch.delenv(name)
        for name, value in self.env.items():
            monkeypatch.setenv(name, value)


def ca_of(cluster):
    return Path(cluster.client_environment["PENSTOCK_TLS_CA"])


class Site:
    """A node with TLS, and its administrator."""

    def __init__(self, cluster, admin):
        self.cluster, self.admin = cluster, admin
        self.ca = {"ca.crt": ca_of(cluster).read_text()}

    def secret(self, user):
        self.admin.alter_user(user, administrator=True)
        return {"token": self.admin.create_token(user).token}

    def revoke(self, user, secret):
        self.admin.revoke_token(secret["token"].split("_")[1], user)

    def pod(self, values, which, folder, secrets):
        resource = rendered(f"{values}\nclusterId: {self.cluster.plan.cluster_id}")[which]
        return Pod(resource, folder, {CLIENTS: self.ca} | secrets, self.cluster.bootstrap)


@contextmanager
def site_in(folder, **security):
    ports = free_ports(3)
    plan = make_plan(ports[:2], secure=True, security=security).with_metrics(ports[2:])
    cluster = formatted(folder, plan)
    token = name_administrator(cluster.data_dir(1), "root", wall_ms())
    settings_of = local_security.settings_of
    with pytest.MonkeyPatch.context() as patch:  # as in the chart, clients need no certificate
        patch.setattr(local_security, "settings_of", lambda *node: re.sub(r"\nclient_ca = .*", "", settings_of(*node)))
        with (
            running(cluster),
            blocking.Admin(cluster.bootstrap, credentials=tls(ca_of(cluster), token=token)) as admin,
        ):
            yield Site(cluster, admin)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with site_in(tmp_path_factory.mktemp("site"), require_login=True) as found:
        yield found


def mirror_values(source, topics):
    values = MIRROR_OF_PENSTOCK.replace("site-a:9092", source.cluster.bootstrap)
    return values.removesuffix("}") + f", options: [--topics, '{topics}']}}"


def wait_for_copy(source, target, topic, pod):
    source.admin.create_topic(topic, 1)
    wait_until(lambda: (topic in str(target.admin.list_topics()), pod.log()), lambda found: found[0])


@pytest.mark.nightly
def test_the_mirror_goes_on_when_both_its_tokens_are_rotated(site, tmp_path):
    with site_in(tmp_path / "source", require_login=True) as source:
        first, second = ({"old": source.ca | source.secret("reader"), "ours": site.secret("mirror")} for _ in range(2))
        pod = site.pod(mirror_values(source, "rotated-*"), MIRROR, tmp_path, first)
        with pod.started():
            wait_for_copy(source, site, "rotated-1", pod)
            pod.sync({CLIENTS: site.ca} | second)
            source.revoke("reader", first["old"])
            site.revoke("mirror", first["ours"])
            wait_for_copy(source, site, "rotated-2", pod)


@pytest.mark.nightly
def test_the_secret_of_a_source_without_access_control_needs_no_token(site, tmp_path):
    with site_in(tmp_path / "source", access_control="off") as source:
        pod = site.pod(
            mirror_values(source, "open"), MIRROR, tmp_path, {"old": source.ca, "ours": site.secret("mirror")}
        )
        assert set(source_of({}, pod.env).credentials) == {"PENSTOCK_TLS_CA"}  # for `kubectl exec`
        with pod.started():
            wait_for_copy(source, site, "open", pod)


def backup_pod(site, folder, secret, more):
    values = BACKUP.replace("s3://backups/main", str(folder / "backups")).removesuffix("}") + f", {more}}}"
    return site.pod(values, SERVICE, folder, {"root": secret})


def test_the_backup_service_goes_on_when_its_token_is_rotated(site, tmp_path):
    first = site.secret("backup")
    pod = backup_pod(site, tmp_path, first, "every: 1s")
    with pod.started():
        wait_until(pod.log, lambda log: "written" in log)
        pod.sync({CLIENTS: site.ca, "root": site.secret("backup")})
        site.revoke("backup", first)
        made = pod.log().count("written")
        wait_until(pod.log, lambda log: log.count("written") > made + 1)


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_a_paused_backup_pod_takes_commands_and_ends_on_sigterm(site, tmp_path, monkeypatch):
    pod = backup_pod(site, tmp_path, site.secret("backup"), "paused: true")
    with pod.started() as process:
        status = Path(f"/proc/{process.pid}/status")
        wait_until(lambda: int(re.findall(r"SigCgt:\s*(\w+)", status.read_text())[0], 16) & 1 << 14)
        assert not (tmp_path / "backups").exists()
        pod.enter(monkeypatch)
        assert run(["backup", "create", str(tmp_path / "backups")]) == 0
        process.terminate()
        assert process.wait() == 0


def test_a_stopping_node_says_that_its_token_is_refused_and_takes_the_renewed_one(site, tmp_path, monkeypatch):
    first, said = site.secret("operator"), []
    pod = site.pod(SECURE, NODES, tmp_path, {"operator": first})
    site.revoke("operator", first)

    def log(text):
        said.append(text)
        pod.sync({CLIENTS: site.ca, "operator": site.secret("operator")})

    pod.enter(monkeypatch)
    monkeypatch.setenv("PENSTOCK_NODE_ID", "1")
    rounds = iter([{"127.0.0.1"}] * 10)
    monkeypatch.setattr(hooks, "pod_addresses", lambda: next(rounds, None))
    monkeypatch.setattr(hooks, "METRICS_PORT", site.cluster.plan.nodes[0].metrics_port)
    monkeypatch.setattr(hooks, "PAUSE_S", 0)
    monkeypatch.setattr(hooks, "log", log)
    hooks.stop()
    assert "refuses the pod's token" in said[0]
    assert "the whole cluster stops" in said[-1]


def test_the_check_logs_in_and_so_does_the_command_line_in_a_node(site, tmp_path, monkeypatch, capsys):
    secrets = {"operator": site.secret("operator")}
    site.pod(SECURE, CHECK, tmp_path / "check", secrets).enter(monkeypatch)
    assert hooks.penstock("cluster", "describe")["cluster_id"] == site.cluster.plan.cluster_id
    site.pod(SECURE, NODES, tmp_path / "node", secrets).enter(monkeypatch)
    for user in ("operator", "alice"):
        assert run(["whoami", "--format", "json"]) == 0
        assert user in json.dumps(json.loads(capsys.readouterr().out))
        monkeypatch.setenv("PENSTOCK_TOKEN", site.secret("alice")["token"])


def test_only_the_administrators_secret_may_be_missing_from_a_node(tmp_path, monkeypatch):
    for values, is_optional in (
        (SECURE, False),
        (SECURE.replace("restart: {tokenSecret: operator}", "administrator: a"), True),
    ):
        pod = Pod(rendered(values)[NODES], tmp_path / str(is_optional), {})
        (volume,) = (one["secret"] for one in pod.spec["volumes"] if one["name"] == "penstock-login")
        assert volume["optional"] == is_optional
    pod.enter(monkeypatch)
    assert hooks.current_token() == settings_from(pod.env).token_file == ""


OWN = "env: [{name: PENSTOCK_TOKEN, value: own}]"


@pytest.mark.parametrize(
    ("values", "which"),
    [
        (SECURE + OWN, NODES),
        (SECURE + f"upgradeCheck: {{{OWN}}}", CHECK),
        (BACKUP.removesuffix("}") + f", {OWN}}}", SERVICE),
        (MIRROR_OF_PENSTOCK.removesuffix("}") + f", {OWN}}}", MIRROR),
    ],
    ids=["nodes", "check", "backup", "mirror"],
)
def test_a_token_in_the_users_own_variables_comes_first(values, which, tmp_path, monkeypatch):
    pod = Pod(rendered(values)[which], tmp_path, {name: {"token": "other"} for name in ("operator", "root", "ours")})
    pod.enter(monkeypatch)
    assert settings_from(pod.env).token == hooks.current_token() == "own"


@pytest.mark.parametrize(
    ("more", "arguments"),
    [
        ("env: [{name: PENSTOCK_MIRROR_FROM_TOKEN, value: own}], options: [--users]", ["--users"]),
        ("options: [--from, 'other:9092']", ["--from", "other:9092"]),
    ],
)
def test_the_sources_token_is_not_forced_on_a_mirror_with_another_token_or_source(more, arguments):
    resource = rendered(MIRROR_OF_PENSTOCK.removesuffix("}") + f", {more}}}")[MIRROR]
    assert resource["spec"]["template"]["spec"]["containers"][0]["args"] == arguments
