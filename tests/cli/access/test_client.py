"""`penstock client list`: what is shown of the answers."""

import json
from dataclasses import replace

import pytest

from penstock.cli.access.client import show_clients
from penstock.cli.settings import Format, Settings
from penstock.client import BrokerClients, ClientUsage, PenstockError
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long

HOSTS = tuple(f"10.0.0.{number}" for number in range(1, 6))
STRANGE = ClientUsage("al\x1b[2Jice", "a\nb\tc", "kafka", HOSTS, 5, 1234.56, 0.0, 2.0, 30.0, ("producer_byte_rate",))
OTHERS = ClientUsage("", "", "", (), 0, 1.0, 2.0, 3.0, 4.0)
OLD = BrokerClients(2, (), error=PenstockError(Reason.UNSUPPORTED, "upgrade the broker"))


def test_text_from_outside_stays_text(capsys: pytest.CaptureFixture[str]) -> None:
    assert show_clients(Settings(), [BrokerClients(1, (STRANGE,), OTHERS)]) == 0
    head, row, others = capsys.readouterr().out.splitlines()
    assert head.split()[:4] == ["USER", "CLIENT", "PROTOCOL", "ADDRESSES"]
    assert row.startswith(r"al\x1b[2Jice  a\nb\tc  kafka     10.0.0.1, 10.0.0.2, 10.0.0.3, ...  ")
    assert row.split()[-5:] == ["1235", "0", "2", "30", "producer_byte_rate"]
    assert others.split() == ["(others)", "-", "-", "-", "-", "1", "2", "3", "4", "-"]


def test_programs_get_everything(capsys: pytest.CaptureFixture[str]) -> None:
    show_clients(Settings(format=Format.JSON), [BrokerClients(1, (STRANGE,), OTHERS)])
    document = json.loads(capsys.readouterr().out)
    assert document["clients"][0]["client_id"] == "a\nb\tc"
    assert document["clients"][0]["produced_bytes_per_s"] == 1234.6
    assert document["others"]["requests_per_s"] == 3.0
    show_clients(Settings(format=Format.TSV), [BrokerClients(1, (STRANGE,))])
    assert ", ".join(HOSTS) in capsys.readouterr().out.splitlines()[1].split("\t")


def test_nodes_that_do_not_answer_are_named(capsys: pytest.CaptureFixture[str]) -> None:
    assert show_clients(Settings(), [BrokerClients(1, (STRANGE,)), OLD]) == 1
    written = capsys.readouterr()
    assert len(written.out.splitlines()) == 2
    assert written.err.startswith("penstock: node 2 does not answer, so ")
    assert "UNSUPPORTED: upgrade the broker" in written.err
    show_clients(Settings(format=Format.JSON), [BrokerClients(1, ()), OLD])
    assert json.loads(capsys.readouterr().out)["errors"]["2"]["reason"] == "UNSUPPORTED"


def test_an_error_of_all_nodes_is_said_once() -> None:
    with pytest.raises(PenstockError, match="upgrade the broker"):
        show_clients(Settings(), [OLD, replace(OLD, node_id=3)])
