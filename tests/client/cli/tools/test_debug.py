"""`penstock debug bundle`: what is in the file, and what is not."""

import json
import stat
import tarfile
from pathlib import Path

import pytest

from penstock.client.cli import run
from penstock.client.cli.tools.redaction import without_secrets
from tests.client.conftest import ServedCluster
from tests.refusing import REFUSING

pytestmark = pytest.mark.long

TOKEN = "penstock_ab12_c2VjcmV0LXNlY3JldA"


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        (f"refused {TOKEN} of alice", "refused penstock_ab12_(hidden) of alice"),
        ('password = "hunter2"\nrack = "r1"', 'password = (hidden)\nrack = "r1"'),
        ('{"sasl.password": "hunter2", "a": 1}', '{"sasl.password": (hidden), "a": 1}'),
        ("authorization: Bearer hunter2", "authorization: Bearer (hidden)"),
        ("a\n-----BEGIN RSA PRIVATE KEY-----\nhunter2\n-----END RSA PRIVATE KEY-----\nb", "a\n(hidden)\nb"),
        ("url=https://ann:hunter2@a:8081,https://b:8081", "url=https://(hidden)@a:8081,https://b:8081"),
        ("url=https://a:8081,https://ann:hun/t@er2@b", "url=https://a:8081,https://(hidden)@b"),
        (r"url=https\://ann\:hunter2@a", r"url=https\://(hidden)@a"),
        ("GET http://a:8081/subjects/ann@b", "GET http://a:8081/subjects/ann@b"),
        ("basic.auth.user.info=ann:hunter2\na=b", "basic.auth.user.info=(hidden)\na=b"),
        ('{"schema.registry.basic.auth.user.info": "a:hunter2"}', '{"schema.registry.basic.auth.user.info": (hidden)}'),
        ("sasl.password=hun ter,2;\\\n  more\r\na=b", "sasl.password=(hidden)\r\na=b"),
        ("ssl.key.password hunter2", "ssl.key.password (hidden)"),
        (r'jaas=M required password="hun\"ter 2" a="b";', 'jaas=M required password=(hidden) a="b";'),
        ('jaas=M required clientSecret=\\\n  "hunter 2";', "jaas=M required clientSecret=\\\n  (hidden);"),
        (r'{"jaas": "M password\=\"hunter 2\";"}', r'{"jaas": "M password\=(hidden);"}'),
        ("AWS_SSE_CUSTOMER_KEY_BASE64=hunter2", "AWS_SSE_CUSTOMER_KEY_BASE64=(hidden)"),
        ("level=info token=hunter2 node=1", "level=info token=(hidden) node=1"),
        ("shows eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln here", "shows (hidden) here"),
        ('key = "/etc/penstock/node.key"', 'key = "/etc/penstock/node.key"'),
    ],
)
def test_secrets_are_hidden(text: str, kept: str) -> None:
    assert without_secrets(text) == kept


def _read(path: Path) -> dict[str, str]:
    with tarfile.open(path) as archive:
        return {name.partition("/")[2]: archive.extractfile(name).read().decode() for name in archive.getnames()}


def test_a_bundle_of_a_cluster_that_runs(served: ServedCluster, tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    log, path = tmp_path / "node.log", tmp_path / "bundle.tar.gz"
    log.write_text(f"token {TOKEN}\n")
    options = ["-b", served.cluster.bootstrap(), "-o", str(path), "--file", str(log), "--file", str(tmp_path / "none")]
    assert run(["debug", "bundle", *options, "--metrics", "file:///etc/passwd"]) == 10
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    parts = _read(path)
    assert len(json.loads(parts["cluster.json"])["brokers"]) == 3
    assert json.loads(parts["environment.json"])["packages"]["grpcio"]
    assert parts["files/1-node.log"] == "token penstock_ab12_(hidden)\n"
    missing = json.loads(parts["missing.json"])
    assert "http://" in missing["metrics/1.txt"]
    assert "No such file" in missing["files/2-none"]
    assert run(["debug", "bundle", *options]) == 1
    assert "exists already" in capsys.readouterr().err


def test_a_bundle_of_a_cluster_that_is_down(tmp_path: Path) -> None:
    path = tmp_path / "bundle.tar.gz"
    assert run(["debug", "bundle", "-b", REFUSING, "-o", str(path)]) == 10
    assert "cluster.json" in json.loads(_read(path)["missing.json"])
