"""The chart opens nothing by itself, and its check refuses the settings that a node would refuse."""

import os
import re
import sys
from pathlib import Path

import pytest

from deploy.helm.penstock.files import hooks
from penstock.node.settings.config import ConfigError
from tests.deploy.test_chart import CHART, HELM, NODE_PORTS, configuration, pod_file, rendered, template
from tests.deploy.test_chart_upgrades import chart_that_finds
from tests.docs.repository import ROOT

pytestmark = [pytest.mark.long, pytest.mark.skipif(HELM is None, reason="helm is not installed; see https://helm.sh")]
CLIENTS, NODES = "clients: {secret: clients}", "nodes: {secret: nodes}"
BOTH, LOGINS = f"{CLIENTS}, {NODES}", 'access_control: "on"'
CERTIFICATES = "tls: {client_ca: /etc/penstock/clients/ca.crt, client_certificates: required}"
PROVIDER = "keys: /etc/provider/keys.json, issuer: login, audience: penstock"
POLICY, CHECK = ("NetworkPolicy", "log-penstock-peers"), ("Job", "log-penstock-check")


def values_of(tls, security):
    return f"tls: {{{tls}}}\nconfig: {{security: {{{security}}}}}\n"


@pytest.mark.parametrize(
    ("tls", "security", "advice"),
    [
        ("", "", "set tls.clients, set tls.nodes, set config.security.access_control"),
        (CLIENTS, LOGINS, "set tls.nodes"),
        (NODES, LOGINS, "set tls.clients"),
        (BOTH, "", "set config.security.access_control"),
        (BOTH, "access_control: report", "set config.security.access_control"),
        (BOTH, "tls: {client_ca: /ca.crt}", "set config.security.access_control"),
        (BOTH, f"{LOGINS}, tls: {{plaintext: true}}", "remove config.security.tls.plaintext"),
        (BOTH, f"{LOGINS}, peer_tls: {{mode: used}}", "remove config.security.peer_tls.mode"),
    ],
)
def test_open_nodes_need_the_operators_word_and_a_node_agrees(tls, security, advice, tmp_path):
    refused = template(values_of(tls, security))
    assert refused.returncode
    assert advice in refused.stderr
    assert "--set config.security.allow_insecure_listen=true" in refused.stderr
    resources = rendered(values_of(tls, f"allow_insecure_listen: true, {security}"))
    configuration(resources, 1, tmp_path)
    files = resources["StatefulSet", "log-penstock"]["spec"]["template"]["metadata"]["annotations"]
    files["penstock/node.toml"] = files["penstock/node.toml"].replace("allow_insecure_listen = true", "")
    with pytest.raises(ConfigError, match="allow_insecure_listen"):
        configuration(resources, 1, tmp_path)


@pytest.mark.parametrize("security", [LOGINS, CERTIFICATES])
def test_tls_and_logins_are_enough(security, tmp_path):
    resources = rendered(values_of(BOTH, security))
    assert "allow_insecure_listen" not in pod_file(resources, "config")
    assert configuration(resources, 1, tmp_path).peer_tls


def test_the_word_false_in_quotes_allows_nothing():
    assert "without quotes" in template(values_of("", "allow_insecure_listen: 'false'")).stderr


def test_the_manuals_installations_are_accepted():
    manual = (ROOT / "docs/operations/kubernetes.md").read_text()
    (settings,) = re.findall(r"^helm install .*\\\n +--set (config\.security\S+)$", manual, re.MULTILINE)
    assert settings == "config.security.allow_insecure_listen=true"
    (values,) = (block for block in re.findall(r"```yaml\n(.*?)```", manual, re.DOTALL) if "administrator:" in block)
    assert "allow_insecure_listen" not in pod_file(rendered(values), "config")


@pytest.mark.parametrize(
    ("tls", "security", "more", "has_policy"),
    [
        ("", "", "", False),
        (BOTH, LOGINS, "", False),
        (CLIENTS, LOGINS, "", True),
        (CLIENTS, CERTIFICATES, "", True),
        (BOTH, f"{LOGINS}, peer_tls: {{mode: used}}", "", True),
        (CLIENTS, LOGINS, "networkPolicy: {enabled: false}", False),
    ],
)
def test_there_is_a_policy_only_where_peers_could_get_around_logins(tls, security, more, has_policy):
    resources = rendered(values_of(tls, f"allow_insecure_listen: true, {security}") + more)
    assert [key for key in resources if key[0] == "NetworkPolicy"] == [POLICY] * has_policy


def test_only_nodes_reach_the_port_for_peers_and_everybody_the_others():
    resources = rendered(NODE_PORTS + "\nnetworkPolicy: {enabled: true}")
    policy, nodes = resources[POLICY]["spec"], resources["StatefulSet", "log-penstock"]["spec"]
    of_nodes, of_all = policy["ingress"]
    assert [{"podSelector": policy["podSelector"]}] == of_nodes["from"] == [{"podSelector": nodes["selector"]}]
    ports = {port["name"]: port["containerPort"] for port in nodes["template"]["spec"]["containers"][0]["ports"]}
    peers, for_tcp = ports.pop("peers"), [rule for rule in of_all["ports"] if "protocol" not in rule]
    assert not any(rule["port"] <= peers <= rule.get("endPort", rule["port"]) for rule in for_tcp)
    assert set(ports.values()) == {rule["port"] for rule in for_tcp if "endPort" not in rule}


def test_the_refusal_that_leads_to_the_policy_tells_those_who_have_their_own():
    assert "networkPolicy.enabled=false" in template(values_of(CLIENTS, LOGINS)).stderr
    assert "networkPolicy" not in template(values_of(CLIENTS, "")).stderr


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    """Run the job of some values with the real penstockd, and return its exit code, its log, and its other calls."""

    def run(values, answer=None, chart=CHART):
        resources, calls = rendered(values, chart), []
        (job,) = resources[CHECK]["spec"]["template"]["spec"]["containers"]
        config = resources["ConfigMap", "log-penstock-check"]["data"]["node.toml"]
        assert config == pod_file(resources, "config").rstrip("\n")
        (tmp_path / "node.toml").write_text(config)
        (tmp_path / "namespace").write_text("data")
        monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}")
        for variable in job["env"]:
            monkeypatch.setenv(variable["name"], variable.get("value", "machine-1"))
        monkeypatch.setattr(hooks, "CONTAINER", str(ROOT / "deploy/docker/container.py"))
        monkeypatch.setattr(hooks, "SETTINGS", tmp_path / "node.toml")
        monkeypatch.setattr(hooks, "ACCOUNT", tmp_path)
        present = resources["StatefulSet", "log-penstock"]
        monkeypatch.setattr(hooks, "kubernetes", lambda *call: calls.append(call) or present)
        monkeypatch.setattr(hooks, "penstock", lambda *_: answer or {})
        return hooks.main([*job["command"][2:], *job["args"]]), "".join(capsys.readouterr()), calls

    return run


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ("config: {limits: {store_byts: 1}}", "store_byts"),
        (values_of(BOTH, f"{LOGINS}, require_login: 'yes'"), "require_login"),
        (values_of(BOTH, f"{LOGINS}, jwt: {{{PROVIDER}}}"), "security.jwt.user_prefix"),
        ("config: {kafka: {auto_create_topics: '${AUTO}'}}", "the environment variables AUTO"),
    ],
)
def test_the_check_refuses_what_a_node_would_before_it_changes_anything(check, values, problem):
    code, log, calls = check(values)
    assert (code, calls) == (1, [])
    assert "would refuse its settings" in log
    assert problem in log


def test_the_check_knows_the_nodes_variables_and_says_what_stands_against_the_upgrade(check):
    values = values_of(BOTH, "access_control: 'on', certificate_names: ['${RULE}']")
    values += "env: [{name: RULE, value: DEFAULT}, {name: PENSTOCK_TOKEN, value: of-the-nodes}]"
    code, log, _ = check(values, {"after_upgrade": ["it may not serve, since nodes [1] are older than 0.22"]})
    assert code == 0, log
    assert "/metrics" in log
    assert "nodes [1] are older than 0.22" in log
    assert os.environ.get("PENSTOCK_TOKEN") != "of-the-nodes"


def test_a_cluster_that_is_down_can_be_upgraded(check):
    code, log, _ = check("replicas: 1\nvoters: 1", {"error": {"message": "no node runs"}})
    assert code == 0
    assert "could not be asked whether its nodes can run beside this version: no node runs" in log


def test_the_check_needs_no_keys_and_passes_an_empty_prefix_on(check):
    code, log, _ = check(values_of(BOTH, f"{LOGINS}, jwt: {{{PROVIDER}, user_prefix: ''}}") + "replicas: 1\nvoters: 1")
    assert code == 0, log


def test_an_upgrade_needs_the_api_server_only_for_fewer_replicas_or_another_size(check, tmp_path):
    chart = chart_that_finds(tmp_path, "StatefulSet", rendered("replicas: 4")["StatefulSet", "log-penstock"])
    code, log, calls = check("replicas: 4", {"after_upgrade": ["somebody loses a right"]}, chart)
    assert (code, calls) == (0, [])
    assert "somebody loses a right" in log
    for values, command in {
        "replicas: 5": "check",
        "replicas: 3": "change",
        "replicas: 4\nstorage: {size: 9Ti}": "change",
    }.items():
        jobs = {
            job["metadata"]["annotations"]["helm.sh/hook"]: job["spec"]["template"]["spec"]["containers"][0]["args"]
            for (kind, _), job in rendered(values, chart).items()
            if kind == "Job"
        }
        assert jobs["pre-upgrade"][0] == command
        assert (jobs["pre-rollback"][0], jobs["pre-rollback"][-1]) == ("change", "--back")
