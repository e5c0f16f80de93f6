"""The manual's steps for a lost administrator, typed as they stand there."""

import json
import re
import shlex
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from penstock.cli import run
from penstock.client import AccessDeniedError, tls
from penstock.client.blocking import Admin
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.new_administrator import FILE
from penstock.node.main import app
from tests.docs.repository import ROOT
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

SECTION = (ROOT / "docs" / "security.md").read_text().partition("### A lost administrator")[2].partition("\n## ")[0]
STEPS = "".join(re.findall(r"```shell\n(.*?)```", SECTION, re.DOTALL)).splitlines()
NODE = (
    'node_id = 1\ndata_dir = "."\n[listen]\nclient = "127.0.0.1:1"\npeer = "127.0.0.1:2"\n[voters]\n1 = "127.0.0.1:2"\n'
)


def test_the_steps_of_the_manual(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The cluster has no administrator. `admin` is a user with a certificate and no rights."""
    cluster = formatted(tmp_path / "cluster", make_plan(free_ports(2), secure=True, security={"administrators": []}))
    with running(cluster):
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("PENSTOCK_TOKEN_FILE", "")
        for name, value in {**cluster.client_environment, "PENSTOCK_BOOTSTRAP": cluster.bootstrap}.items():
            monkeypatch.setenv(name, value)
        files = [cluster.client_environment[f"PENSTOCK_TLS_{name}"] for name in ("CA", "CERTIFICATE", "KEY")]
        with Admin(cluster.bootstrap, credentials=tls(*files), timeout_ms=60_000) as other:
            for line in STEPS:
                typed, _, file = line.replace("node.toml", str(cluster.data_dir(1).with_name("node.toml"))).partition(
                    " > "
                )
                program, *arguments = shlex.split(typed)
                if program == "export":
                    monkeypatch.setenv(*arguments[0].split("="))
                    continue
                if program == "unset":
                    monkeypatch.delenv(arguments[0], raising=False)
                    continue
                if program == "penstockd":
                    app(arguments, standalone_mode=False)
                else:
                    assert run(arguments) == 0, line
                Path(file or "shown").write_text(capsys.readouterr().out)
            assert other.identity().user == "admin"
            with pytest.raises(AccessDeniedError):
                other.list_users()
        with Admin(cluster.bootstrap, credentials=tls(*files, token_file="alice.token"), timeout_ms=60_000) as alice:
            (user,) = alice.list_users()
    assert (user.name, user.administrator, len(user.tokens)) == ("alice", True, 2)
    audit = (cluster.data_dir(1) / "audit.log").read_text()
    noted = [(line.get("user"), line["call"], line.get("outcome")) for line in map(json.loads, audit.splitlines())]
    assert ("alice", "penstockd add-administrator", "ok") in noted
    assert Path("rescue.token").read_text().strip() not in audit


def test_what_the_command_refuses(tmp_path: Path) -> None:
    config = tmp_path / "node.toml"

    def add(user: str) -> Result:
        return CliRunner().invoke(app, ["add-administrator", "--config", str(config), "--timeout", "0", user])

    config.write_text(NODE)
    assert "has no access control" in add("alice").output
    config.write_text(NODE + '[security]\naccess_control = "on"\n')
    assert add("a\nb").exit_code == 2
    assert not (tmp_path / FILE).exists()
    waiting = add("alice")
    assert waiting.exit_code == 1
    assert "the token works once the node serves" in waiting.output
    assert waiting.output.split()[0].encode() not in (tmp_path / FILE).read_bytes()
    assert "an earlier request still waits" in add("bob").output
