"""The alert rules and the dashboard use metrics that nodes export, as docs/metrics.md lists them."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from penstock.protocol.health_advice import ADVICE
from tests.docs.repository import ROOT

ALERTS = ROOT / "deploy" / "prometheus" / "alerts.yaml"
DASHBOARD = ROOT / "deploy" / "grafana" / "penstock.json"
TABLE = (ROOT / "docs" / "metrics.md").read_text().partition("<!-- metrics")[2].partition("<!-- end of metrics")[0]
KINDS = {
    name: kind
    for names, kind in re.findall(r"^\| (`.+?`) \| (\w+) \|", TABLE, re.MULTILINE)
    for name in re.findall(r"`(\w+)`", names)
}


def expressions() -> list[str]:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    return queries + re.findall(r"^ +expr: (.+)$", ALERTS.read_text(), re.MULTILINE)


def test_every_metric_in_use_is_exported() -> None:
    histograms = {
        f"{name}_{part}" for name, kind in KINDS.items() if kind == "histogram" for part in ("bucket", "sum", "count")
    }
    known = {name for name, kind in KINDS.items() if kind != "histogram"} | histograms
    found = expressions()
    assert len(found) > 40
    named = {name for text in found for name in re.findall(r"\b(?:penstock|process)_\w+", text)}
    assert not named - known


def test_counters_are_shown_as_rates() -> None:
    """They begin anew with each start of a node."""
    for text in expressions():
        for name in re.findall(r"\b\w+_total\b", text):
            assert re.search(rf"(?:rate|increase)\({name}\b", text), text


def test_promtool_takes_the_rules() -> None:
    promtool = shutil.which("promtool")
    if promtool is None:
        pytest.skip("promtool is not installed; Debian has it in the package prometheus")
    done = subprocess.run([promtool, "check", "rules", str(ALERTS)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def backup_case(reason: str, values: str, *, fires: bool) -> dict[str, object]:
    """Return a test for promtool: the controller shows a reason with these values, one a minute."""
    series = f'penstock_health_problems{{job="penstock", instance="node-1", reason="{reason}"}}'
    query = 'count by (reason) (ALERTS{alertname="PenstockBackupServiceFails", alertstate="firing"})'
    expected = [{"labels": f'{{reason="{reason}"}}', "value": 1}] if fires else []
    return {
        "interval": "1m",
        "input_series": [{"series": series, "values": values}],
        "promql_expr_test": [{"expr": query, "eval_time": "11m", "exp_samples": expected}],
    }


@pytest.mark.long
def test_the_alert_for_backup_services_fires_only_for_their_lasting_warnings(tmp_path: Path) -> None:
    promtool = shutil.which("promtool")
    if promtool is None:
        pytest.skip("promtool is not installed; Debian has it in the package prometheus")
    cases = [backup_case(reason, "1x15", fires=True) for reason in ADVICE if reason.startswith("BACKUP_")]
    assert len(cases) == 3
    cases.append(backup_case("BACKUP_FAILED", "1x4 stale _ 1x8", fires=False))  # a run between has succeeded
    cases.append(backup_case("TIER_NOT_SAVED", "1x15", fires=False))
    file = tmp_path / "cases.json"
    file.write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": cases}))
    done = subprocess.run([promtool, "test", "rules", str(file)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_problem_has_an_alert() -> None:
    """Some have metrics of their own. Silent and unreachable nodes are seen only by whoever asks."""
    own = {"NO_CONTROLLER", "OFFLINE_PARTITION", "UNDER_MIN_ISR", "UNDER_REPLICATED", "TRANSACTION_STUCK"}
    own |= {"STORE_FULL", "STORE_NEARLY_FULL", "CERTIFICATE_ENDED", "BROKER_SILENT", "BROKER_UNREACHABLE"}
    table = (ROOT / "docs/operations/monitoring.md").read_text().partition("## Problems")[2].partition("Warnings do")[0]
    alerted = "|".join(re.findall(r'penstock_health_problems{reason=~?"(.+?)"}', ALERTS.read_text()))
    assert {name for name in re.findall(r"`([A-Z]+(?:_[A-Z]+)+)`", table) if not re.fullmatch(alerted, name)} == own
