"""Commands of a secured cluster, and `penstock certificates`."""

import json
import os
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from penstock.cli import run
from penstock.cli.mirror.source_options import source_of
from penstock.cli.security import combined
from penstock.client.security.settings import VARIABLES
from tests.client.certificates.made import certificates, server_credentials
from tests.client.conftest import ServedCluster
from tests.client.security.test_files import lock

pytestmark = pytest.mark.long

Output = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def _no_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return certificates(tmp_path / "tls", "alice", "bob")


@pytest.fixture
def secure(served: ServedCluster, folder: Path, monkeypatch: pytest.MonkeyPatch) -> ServedCluster:
    """Brokers that want certificates of their clients."""
    served.cluster.credentials = server_credentials(folder, of_clients=folder)
    for broker in served.cluster.brokers.values():
        served.run(broker.stop())
        served.run(broker.start())
    monkeypatch.setenv("PENSTOCK_BOOTSTRAP", served.cluster.bootstrap())
    return served


def options(folder: Path) -> list[str]:
    files = {"ca": "ca", "certificate": "alice", "key": "alice-key"}
    return [text for name, file in files.items() for text in (f"--tls-{name}", str(folder / f"{file}.pem"))]


@pytest.mark.parametrize(
    "line",
    [
        "topic create other",
        "produce orders --whole-file /dev/null",
        "consume orders --from-beginning --exit-at-end",
        "topic keys orders",
        "bench produce --topic orders --records 100 --warmup 0 --producers 2",
        "bench consume --topic orders --warmup 0",
    ],
)
def test_each_kind_of_command_uses_the_options(secure: ServedCluster, folder: Path, capfd: Output, line: str) -> None:
    secure.cluster.create("orders")
    assert run([*options(folder), *line.split()]) == 0, capfd.readouterr()
    assert not os.environ.keys() & VARIABLES.keys()


def test_the_options_come_before_the_environment(
    secure: ServedCluster, folder: Path, monkeypatch: pytest.MonkeyPatch, capfd: Output
) -> None:
    monkeypatch.setenv("PENSTOCK_TLS_CA", str(folder / "none.pem"))
    assert run(["topic", "list"]) == 1
    assert "none.pem: No such file" in capfd.readouterr().err
    assert run(["topic", "list", *options(folder)]) == 0
    assert os.environ["PENSTOCK_TLS_CA"] == str(folder / "none.pem")


def test_a_key_with_a_password(
    secure: ServedCluster, folder: Path, monkeypatch: pytest.MonkeyPatch, capfd: Output
) -> None:
    line = ["topic", "list", "--tls-ca", str(folder / "ca.pem"), "--tls-certificate", str(lock(folder))]
    assert run(line) == 1
    assert "locked.pem needs a password" in capfd.readouterr().err
    monkeypatch.setenv("PENSTOCK_TLS_KEY_PASSWORD", "s3cret ä")
    assert run(line) == 0
    source = source_of({"from_": "a:1"}, {"PENSTOCK_MIRROR_FROM_TLS_KEY_PASSWORD": "other"})
    assert source.credentials == {"PENSTOCK_TLS_KEY_PASSWORD": "other"}


def test_a_protocol_must_agree_with_the_options(secure: ServedCluster, folder: Path, capfd: Output) -> None:
    address = secure.cluster.brokers[1].address
    assert run(["topic", "list", "-b", f"SASL_SSL://{address},", *options(folder)]) == 0
    assert run(["topic", "list", "-b", f"SSL://{address}"]) == 1
    assert "asks for TLS, which is not set up. Name the CA" in capfd.readouterr().err
    assert run(["topic", "list", "-b", f"PLAINTEXT://{address}", *options(folder)]) == 1
    assert "Leave out 'PLAINTEXT://'" in capfd.readouterr().err


def test_where_settings_come_from() -> None:
    dev = {"PENSTOCK_TLS_CA": "dev", "PENSTOCK_TLS_CERTIFICATE": "admin", "PENSTOCK_TLS_KEY": "admin-key"}
    own = {"PENSTOCK_TLS_CERTIFICATE": "bob", "PENSTOCK_TOKEN": "s3cret", "HOME": "/"}
    assert combined({}, own, dev) == {
        "PENSTOCK_TLS_CA": "dev",
        "PENSTOCK_TLS_CERTIFICATE": "bob",  # and not the key of another one
        "PENSTOCK_TOKEN": "s3cret",
    }
    assert combined({"PENSTOCK_TOKEN_FILE": "file"}, own) == {
        "PENSTOCK_TLS_CERTIFICATE": "bob",
        "PENSTOCK_TOKEN_FILE": "file",
    }
    both = {"PENSTOCK_TOKEN": "s3cret", "PENSTOCK_TOKEN_FILE": "file"}
    assert combined({}, both) == both
    assert combined({}, both | {"PENSTOCK_TOKEN_FILE": "/etc/penstock/login/token"}) == {"PENSTOCK_TOKEN": "s3cret"}


def test_certificates_are_made_and_their_use_is_shown(tmp_path: Path, capsys: Output) -> None:
    folder = tmp_path / "my tls"
    create = ["certificates", "create", str(folder), "--node", "1=broker-1.example", "--user", "alice"]
    assert run(create) == 0
    out = capsys.readouterr().out
    assert "PRIVATE KEY" not in out
    _, _, settings = out.partition("configuration file:\n")
    node, _, exports = settings.partition("alice connects in this environment:\n")
    security = tomllib.loads(node)["security"]
    assert security["tls"]["client_ca"] == str(folder / "ca.pem")
    assert security["peer_tls"]["ca"] == str(folder / "nodes-ca.pem")
    named = [*security["tls"].values(), *security["peer_tls"].values()]
    named += [shlex.split(line)[1].partition("=")[2] for line in exports.splitlines() if line]
    assert len(named) == 9
    assert all(Path(file).exists() for file in named)

    assert run([*create, "--format", "json"]) == 0
    assert json.loads(capsys.readouterr().out)["users"]["alice"]["PENSTOCK_TLS_KEY"] == str(folder / "alice-key.pem")
    assert run(["certificates", "create", str(folder), "--node", "2"]) == 1
    assert "node 2 has no certificate yet" in capsys.readouterr().err


def test_certificates_that_are_renewed_are_called_so(tmp_path: Path, capsys: Output) -> None:
    create = ["certificates", "create", str(tmp_path)]
    assert run([*create, "--user", "alice"]) == 0
    assert capsys.readouterr().out.splitlines()[0] == "3 certificates created"
    assert run([*create, "--user", "alice", "--user", "bob"]) == 0
    head, _, alice, bob, *_ = capsys.readouterr().out.splitlines()
    assert (head, alice.split()[-1], bob.split()[-1]) == ("1 certificate created, 1 renewed", "renewed", "created")
    assert run(create) == 0
    assert capsys.readouterr().out.splitlines()[0] == "2 certificates renewed"
    assert run([*create, "--user", "bob", "--user", "carol", "--format", "json"]) == 0
    assert [one["renewed"] for one in json.loads(capsys.readouterr().out)["certificates"]] == [True, False]


def test_certificates_are_shown(folder: Path, capsys: Output) -> None:
    assert run(["certificates", "show", str(folder / "node-1.pem"), str(folder / "alice.pem"), "--format=json"]) == 0
    node, alice = json.loads(capsys.readouterr().out)["certificates"]
    assert "localhost" in node["names"]
    assert (alice["subject"], alice["names"], alice["issuer"]) == ("CN=alice", [], node["issuer"])
    assert run(["certificates", "show", str(folder / "alice-key.pem"), "--format=json"]) == 1
    assert "is a private key, not a certificate" in json.loads(capsys.readouterr().out)["error"]["message"]


def test_the_library_is_needed_only_to_make_certificates(tmp_path: Path) -> None:
    code = "import sys; sys.modules['cryptography'] = None; from penstock.cli import main; main()"

    def penstock(*arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([sys.executable, "-c", code, *arguments], capture_output=True, text=True, check=False)

    assert penstock("topic", "--help").returncode == 0
    done = penstock("certificates", "create", str(tmp_path))
    assert done.returncode == 1
    assert "pip install '/path/to/penstock[node]'" in done.stderr
