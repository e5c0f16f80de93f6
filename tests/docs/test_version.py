"""All places that tell the version tell the same."""

import re

import pytest

from penstock import __version__
from tests.docs.repository import ROOT

pytestmark = pytest.mark.long


def test_the_changelog_begins_with_this_version() -> None:
    sections = re.findall(r"^## (\S+) \(\d{4}-\d\d-\d\d\)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert sections[0] == __version__


def test_the_chart_installs_this_version() -> None:
    chart = (ROOT / "deploy" / "helm" / "penstock" / "Chart.yaml").read_text()
    assert re.findall(r"^(?:appV|v)ersion: (.*)$", chart, re.MULTILINE) == [__version__] * 2
