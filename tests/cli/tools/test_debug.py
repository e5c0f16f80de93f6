"""`penstock debug bundle`: what is in the file, and what is not."""

import json
import stat
import tarfile
from pathlib import Path

import pytest

from penstock.cli import run
from penstock.cli.tools import debug
from penstock.cli.tools.metrics_page import may_get_token
from penstock.cli.tools.redaction import without_secrets
from penstock.protocol.address import host_of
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
        ("aws.secret.access.key=hunter2", "aws.secret.access.key=(hidden)"),
        ("fs.s3a.secret.key=hunter2", "fs.s3a.secret.key=(hidden)"),
        ("store.secret.signing.key=hunter2", "store.secret.signing.key=(hidden)"),
        (r"{\"name\":\"TOKEN\",\"value\":\"hunter2\"}", r"{\"name\":\"TOKEN\",\"value\":(hidden)}"),
        ("run --password hunter2 --user ann", "run --password (hidden) --user ann"),
        ("run --client-secret 'hunter 2' x", "run --client-secret (hidden) x"),
        ('["--password", "hunter2", "x"]', '["--password", (hidden), "x"]'),
        ("- --password\n- hunter2\n- x", "- --password\n- (hidden)\n- x"),
        ("run --no-password --token-file a.token", "run --no-password --token-file a.token"),
        (
            "- name: AWS_SECRET_ACCESS_KEY\n  value: hun ter2\n- a",
            "- name: AWS_SECRET_ACCESS_KEY\n  value: (hidden)\n- a",
        ),
        ("- name: PASSWORD\n  value: |\n    hunter2\n- a", "- name: PASSWORD\n  value: (hidden)\n- a"),
        ("{name: DB_PASSWORD, value: hunter2}", "{name: DB_PASSWORD, value: (hidden)}"),
        ('{"name": "TOKEN",\n "value": "hunter2"}', '{"name": "TOKEN",\n "value": (hidden)}'),
        ("- name: AWS_REGION\n  value: north", "- name: AWS_REGION\n  value: north"),
        ('key = "/etc/penstock/node.key"', 'key = "/etc/penstock/node.key"'),
    ],
)
def test_secrets_are_hidden(text: str, kept: str) -> None:
    assert without_secrets(text) == kept


@pytest.mark.parametrize(
    ("url", "node", "gets_token"),
    [
        ("https://Node1.example:9464/metrics", "node1.example:9092", True),
        ("https://[2001:db8::1]:9464/metrics", "[2001:db8::1]:9092", True),
        ("http://localhost:9464/metrics", "127.0.0.1:9092", True),
        ("http://node1.example:9464/metrics", "node1.example:9092", False),
        ("https://other.example:9464/metrics", "node1.example:9092", False),
        ("http://localhost:9464/metrics", "node1.example:9092", False),
    ],
)
def test_the_token_goes_only_to_nodes_and_never_in_the_clear(url: str, node: str, gets_token: bool) -> None:
    assert may_get_token(url, [host_of(node)]) is gets_token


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


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32", "cp1252"])
@pytest.mark.parametrize("most_bytes", [1_000, 301])
def test_secrets_are_hidden_in_any_encoding(tmp_path, monkeypatch, encoding, most_bytes):
    monkeypatch.setattr(debug, "MAX_FILE_BYTES", most_bytes)
    (tmp_path / "file").write_text("password=hunter2\nname=ida\n" * 8, encoding)
    text = debug.from_files({"file": tmp_path / "file"}, {})["file"]
    assert "name=ida" in text
    assert "hunter2" not in text
