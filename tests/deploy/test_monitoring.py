"""The alert rules and the dashboard use metrics that nodes export, as docs/metrics.md lists them."""

import json
import re

import pytest

from tests.docs.repository import ROOT
from tests.simulation.lasting.promql import shipped_alerts

pytestmark = pytest.mark.long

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
    return [*queries, *shipped_alerts().values()]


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
