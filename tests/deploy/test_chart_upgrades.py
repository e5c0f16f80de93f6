"""What the chart makes of the things that it finds in Kubernetes. A file takes the place of `lookup`."""

import json
import re
import shutil

import pytest

from deploy.helm.penstock.files import hooks
from tests.deploy.test_chart import CHART, HELM, MIRROR_OF_PENSTOCK, rendered, template

pytestmark = [pytest.mark.long, pytest.mark.skipif(HELM is None, reason="helm is not installed; see https://helm.sh")]
NODES = "StatefulSet", "log-penstock"
BY_VARIABLE = "env: [{name: PENSTOCK_CLUSTER_ID, value: one}]"


def chart_that_finds(folder, kind, found):
    chart = shutil.copytree(CHART, folder / "penstock")
    (chart / "found.json").write_text(json.dumps(found))
    for path in (chart / "templates").iterdir():
        call = rf'lookup "\S+" "{kind}" \.Release\.Namespace (\$\w+|"")'
        path.write_text(re.sub(call, '($.Files.Get "found.json" | fromJson)', path.read_text()))
    return chart


@pytest.mark.parametrize(
    ("former", "wanted", "advice"),
    [
        ("clusterId: one", "clusterId: two", "Set clusterId=one"),
        ("clusterId: one", "", "Set clusterId=one"),
        ("", "clusterId: two", "Set clusterId=data-log-penstock"),
        ("", "clusterId: data-log-penstock", ""),
        (BY_VARIABLE, BY_VARIABLE, ""),
        (BY_VARIABLE, "clusterId: one", ""),
    ],
)
def test_an_upgrade_refuses_another_cluster_id(former, wanted, advice, tmp_path):
    chart = chart_that_finds(tmp_path, "StatefulSet", rendered(former)[NODES])
    done = template(wanted, chart)
    assert bool(done.returncode) == bool(advice), done.stderr
    assert advice in done.stderr


@pytest.mark.parametrize(
    ("former", "on_disks", "advice"),
    [
        ("one", "one", "Set clusterId=one"),
        ("one", None, "Set clusterId=one"),
        ("one", "three", "Set clusterId=three"),
        ("one", "two", ""),
        ("two", None, ""),
        (None, None, ""),
    ],
)
def test_without_lookup_the_check_refuses_another_cluster_id(former, on_disks, advice, tmp_path, monkeypatch, capsys):
    present = former and rendered(f"clusterId: {former}")[NODES]
    (job,) = rendered("clusterId: two")["Job", "log-penstock-check"]["spec"]["template"]["spec"]["containers"]
    (tmp_path / "namespace").write_text("data")
    monkeypatch.setattr(hooks, "ACCOUNT", tmp_path)
    monkeypatch.setattr(hooks, "check_settings", lambda *_: None)
    monkeypatch.setattr(hooks, "kubernetes", lambda _, path: present if "statefulsets" in path else None)
    monkeypatch.setattr(hooks, "penstock", lambda *_: {"cluster_id": on_disks} if on_disks else {"error": {}})
    assert hooks.main([*job["command"][2:], *job["args"]]) == int(bool(advice))
    assert advice in capsys.readouterr().err


def test_a_token_that_the_chart_sees_in_the_sources_secret_is_a_file_for_all_commands(tmp_path):
    chart = chart_that_finds(tmp_path, "Secret", {"data": {"token": "dG9rZW4="}})
    pod = rendered(MIRROR_OF_PENSTOCK, chart)["Deployment", "log-penstock-mirror"]["spec"]["template"]["spec"]
    variables = {one["name"]: one["value"] for one in pod["containers"][0]["env"]}
    assert variables["PENSTOCK_MIRROR_FROM_TOKEN_FILE"] == "/etc/penstock/source/token"
