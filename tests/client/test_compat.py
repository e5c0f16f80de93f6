"""The values of PENSTOCK_COMPAT, and its table in the manual."""

from pathlib import Path

import pytest

from penstock.client import Admin, Consumer, InvalidRequestError, Producer, blocking
from penstock.client.cli import run
from penstock.client.compat import Former
from tests.refusing import REFUSING


def test_the_page_of_versions_has_the_table():
    page = (Path(__file__).parents[2] / "docs/reference/versions.md").read_text()
    table = page.partition("| with the variable |\n| --- | --- | --- |\n")[2].partition("\n\n")[0]
    assert table.splitlines() == [f"| {' | '.join(one.value)} |" for one in Former]


@pytest.mark.parametrize(("value", "applies"), [("", False), ("0.12", True), ("0.12.0", True)])
def test_the_values(monkeypatch, value, applies):
    monkeypatch.setenv("PENSTOCK_COMPAT", value)
    assert {one.applies for one in Former} == {applies}


@pytest.mark.parametrize("kind", [Admin, Consumer, Producer])
async def test_a_client_refuses_any_other_before_it_connects(monkeypatch, kind):
    monkeypatch.setenv("PENSTOCK_COMPAT", "0.18")
    with pytest.raises(InvalidRequestError, match=r"PENSTOCK_COMPAT is '0\.18', but its only value is 0\.12"):
        await kind(REFUSING).open()


def test_so_does_a_blocking_one_at_its_first_use(monkeypatch):
    monkeypatch.setenv("PENSTOCK_COMPAT", "0.13")
    with pytest.raises(InvalidRequestError, match="PENSTOCK_COMPAT"), blocking.Admin(REFUSING) as admin:
        admin.list_topics()


def test_so_does_a_command(monkeypatch, capsys):
    monkeypatch.setenv("PENSTOCK_COMPAT", "1")
    assert run(("topic", "list", "-b", REFUSING)) == 2
    assert "PENSTOCK_COMPAT is '1'" in capsys.readouterr().err
