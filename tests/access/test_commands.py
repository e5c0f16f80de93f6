"""`penstock user`, `penstock acl` and `penstock whoami`, on a node with TLS and access control."""

import io
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from penstock.cli import run
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.commands import run_command
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
Output = pytest.CaptureFixture[str]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """Its administrator has a certificate."""
    security = {"access_control": "on", "administrators": ["admin"]}
    cluster = formatted(tmp_path_factory.mktemp("node"), make_plan(free_ports(2), secure=True, security=security))
    with running(cluster):
        yield cluster


@pytest.fixture(autouse=True)
def environment(node: DevCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    found = {**node.client_environment, "PENSTOCK_BOOTSTRAP": node.bootstrap, "PENSTOCK_HOME": str(tmp_path)}
    for name, value in found.items():
        monkeypatch.setenv(name, value)
    return found


def told(capsys: Output, *line: str, code: int = 0) -> Any:
    """Run a command, and return its result."""
    return run_command(capsys, *line, "--format", "json", code=code).json


def test_a_user_from_creation_to_deletion(capsys: Output, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert told(capsys, "whoami")["method"] == "certificate"
    (tmp_path / "password").write_text("s3cret\n")
    made = told(capsys, "user", "create", "alice", "--password-file", str(tmp_path / "password"), "--role", "writers")
    assert (made["roles"], len(made["passwords"])) == (["writers"], 2)
    assert "exists already" in told(capsys, "user", "create", "alice", code=1)["error"]["message"]
    assert told(capsys, "user", "create", "alice", "--if-not-exists") == made
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"another")))
    assert told(capsys, "user", "alter", "alice", "--password", "--no-roles")["roles"] == []
    assert run(["user", "list"]) == 0
    listed = capsys.readouterr().out
    assert re.search(r"alice +- +- +yes +0", listed)
    assert re.search(r"admin +by configuration +- +- +0", listed)
    assert told(capsys, "user", "delete", "alice", "--dry-run") == {"deleted": [], "dry_run": True}
    assert run(["acl", "add", "alice", "--read", "topic:a"]) == 0
    assert run(["acl", "add", "alice", "--deny", "--read", "topic:b"]) == 0
    assert run(["user", "delete", "alice", "--yes"]) == 0
    assert "penstock acl remove alice" in capsys.readouterr().err
    assert [acl["denies"] for acl in told(capsys, "acl", "remove", "alice", "--yes")["removed"]] == [True]
    assert told(capsys, "user", "alter", "alice", "--no-roles", code=1)["error"]["reason"] == "UNKNOWN_USER"
    assert told(capsys, "user", "delete", "alice", "--dry-run", code=1)["error"]["reason"] == "UNKNOWN_USER"


def test_a_token_is_alone_on_standard_output(capsys: Output, tmp_path: Path) -> None:
    assert run(["user", "token", "create", "ben", "--expires", "90d", "--description", "tests"]) == 0
    out, err = capsys.readouterr()
    assert re.fullmatch(r"penstock_\S+\n", out)
    assert "ben" in err
    (tmp_path / "token").write_text(out)
    ben = ("--token-file", str(tmp_path / "token"))
    assert told(capsys, "whoami", *ben)["user"] == "ben"
    (token,) = told(capsys, "user", "token", "list", "ben")["tokens"]
    assert token["expires_ms"] - token["created_ms"] == 90 * 86_400_000
    assert run(["topic", "create", "bens", *ben]) == 1
    assert "an administrator can allow it: penstock acl add ben --create topic:bens" in capsys.readouterr().err
    assert run(["client", "list", *ben]) == 1
    assert capsys.readouterr().err.endswith("an administrator can allow it: penstock acl add ben --describe cluster\n")
    assert told(capsys, "user", "token", "revoke", token["token_id"], "--dry-run")["revoked"] == []
    assert told(capsys, "user", "token", "revoke", token["token_id"], "--yes")["revoked"] == [token["token_id"]]
    assert told(capsys, "whoami", *ben, code=1)["error"]["reason"] == "UNAUTHENTICATED"
    assert "no user has a token" in told(capsys, "user", "token", "revoke", "x", "--yes", code=1)["error"]["message"]


def test_acls_from_adding_to_removing(capsys: Output) -> None:
    add = ("carla", "--read", "topic:c-", "--write", "topic:c-", "--prefixed")
    assert len(told(capsys, "acl", "add", *add)["acls"]) == 2
    kafkas = ("--allow-principal", "User:carla", "--operation", "Read", "--group", "g")
    assert run(["acl", "add", *kafkas]) == 0
    assert run(["acl", "list", "carla"]) == 0
    assert re.search(r"User:carla +allow +write +topic:c-\*", capsys.readouterr().out)
    assert len(told(capsys, "acl", "list", "--resource", "topic:c-1")["acls"]) == 2
    check = told(capsys, "acl", "check", "carla", "describe", "topic:c-1")
    assert check["decided_by"]["resource_name"] == "c-"
    assert run(["acl", "check", "carla", "delete", "topic:c-1"]) == 1
    assert capsys.readouterr().out.splitlines() == [
        "carla may not delete topic:c-1: no ACL allows it",
        "to allow it: penstock acl add carla --delete topic:c-1",
    ]
    assert len(told(capsys, "acl", "remove", "carla", "--dry-run")["removed"]) == 3
    assert len(told(capsys, "acl", "remove", *add, "--yes")["removed"]) == 2
    assert len(told(capsys, "acl", "remove", *kafkas, "--yes")["removed"]) == 1
    told(capsys, "user", "create", "carla")
    assert told(capsys, "acl", "remove", "carla", "--yes", code=1)["removed"] == []


def test_the_commands_of_the_guide(capsys: Output, environment: dict[str, str], tmp_path: Path) -> None:
    (commands,) = re.findall(r"^```shell\n(export .*?)^```$", (ROOT / "docs/security.md").read_text(), re.M | re.S)
    assert run(["topic", "create", "orders"]) == run(["topic", "create", "hidden"]) == 0
    assert run(["user", "create", "alice", "--administrator"]) == 0
    capsys.readouterr()
    assert run(["user", "token", "create", "alice"]) == 0
    (tmp_path / "alice.token").write_text(capsys.readouterr().out)
    shutil.copy(environment["PENSTOCK_TLS_CA"], tmp_path / "ca.pem")
    command = ["bash", "-ec", commands]
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"  # where `penstock` is
    done = subprocess.run(
        command, cwd=tmp_path, env={**os.environ, "PATH": path}, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("alice (by token")
    assert "billing may read topic:orders: an ACL allows User:billing" in done.stdout
    assert "hidden" not in done.stdout


def test_an_acl_without_effect_is_shown_as_such(capsys: Output) -> None:
    assert run(["acl", "add", "tom", "--read", "topic:tea*", "--topic", "tea*", "--operation", "read"]) == 0
    capsys.readouterr()
    assert run(["acl", "list", "tom"]) == 0
    shown = capsys.readouterr()
    assert re.findall(r"topic:tea\*(?: \(literal\))?", shown.out) == ["topic:tea*", "topic:tea* (literal)"]
    assert "an ACL has no effect: no topic is named 'tea*'" in shown.err
    (removed,) = told(capsys, "acl", "remove", "tom", "--read", "topic:tea* (literal)", "--yes")["removed"]
    assert (removed["resource_name"], removed["prefixed"]) == ("tea*", False)
    assert run(["acl", "add", "tom", "--deny", "--read", "topic:tea", "--host", "localhost"]) != 0
    assert "the host 'localhost' would match no client" in capsys.readouterr().err


def test_an_acl_for_a_role_that_no_user_has_is_added_with_a_warning(capsys: Output) -> None:
    assert run(["acl", "add", "Role:packers", "--read", "topic:parcels"]) == 0
    assert "no user has the role 'packers'" in capsys.readouterr().err
    told(capsys, "user", "create", "pia", "--role", "packers")
    assert run(["acl", "add", "Role:packers", "--write", "topic:parcels"]) == 0
    assert "no user has" not in capsys.readouterr().err
    told(capsys, "acl", "remove", "Role:packers", "--yes")
    told(capsys, "user", "delete", "pia", "--yes")


def test_the_next_user_of_a_name_gets_no_right_of_the_last(capsys: Output) -> None:
    for name in ("alex", "*"):
        told(capsys, "user", "create", name)
    told(capsys, "acl", "add", "alex", "alexa", "--read", "topic:salaries")
    told(capsys, "acl", "add", "*", "--read", "topic:menu")
    told(capsys, "user", "delete", "alex", "*", "--yes")
    assert told(capsys, "acl", "remove", "alex", "--yes")["removed"] == []
    assert told(capsys, "acl", "remove", "alex", "--read", "topic:salaries", "--yes")["removed"] == []
    told(capsys, "user", "token", "create", "alex")
    told(capsys, "acl", "check", "alex", "read", "topic:salaries", code=1)
    told(capsys, "acl", "check", "alexa", "read", "topic:salaries")
    assert len(told(capsys, "acl", "remove", "*", "--read", "topic:menu", "--yes")["removed"]) == 1
    told(capsys, "acl", "remove", "*", "--read", "topic:menu", "--yes", code=1)


def test_a_mistyped_removal_fails_also_for_somebody_who_logs_in_by_certificate(capsys: Output) -> None:
    told(capsys, "acl", "add", "courier", "--read", "topic:parcels")
    assert told(capsys, "acl", "remove", "courier", "--read", "topic:parcel", "--yes", code=1)["removed"] == []
    assert len(told(capsys, "acl", "remove", "courier", "--yes")["removed"]) == 1


def test_only_penstocks_spelling_of_read_on_the_cluster_shows_the_hashes(capsys: Output) -> None:
    told(capsys, "acl", "add", "--allow-principal", "User:viewer", "--operation", "Read", "--cluster")
    told(capsys, "acl", "check", "viewer", "read-users", "cluster", code=1)
    told(capsys, "acl", "add", "site", "--read", "cluster")
    told(capsys, "acl", "check", "site", "read-users", "cluster")
    removed = told(capsys, "acl", "remove", "site", "--read", "cluster", "--yes")["removed"]
    assert [acl["operation"] for acl in removed] == ["read", "read_users"]
