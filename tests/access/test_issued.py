"""Tokens and certificates as other issuers make them, at each port of a real node."""

import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from http.client import HTTPSConnection
from pathlib import Path
from typing import NamedTuple

import pytest
from confluent_kafka.admin import AdminClient
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

from penstock.client import InvalidRequestError, UnauthenticatedError, tls
from penstock.client.blocking import Admin
from penstock.client.local.plan import NodePlan, make_plan
from penstock.client.local.ports import free_ports
from penstock.node.network.tls.credentials import CertificateFileError, CertificateFiles, CertificatePaths
from penstock.protocol.bearer import MAX_TOKEN
from tests.access.issuer import Issued, issue
from tests.access.provider import Provider
from tests.nodes import formatted, running
from tests.quotas.test_throttling import produce

pytestmark = pytest.mark.long


class Node(NamedTuple):
    """It trusts `middle`, an intermediate CA, for clients."""

    ports: NodePlan
    root: Issued
    middle: Issued
    provider: Provider

    def by_grpc(self, user: Issued, token: str | None = None) -> str:
        with Admin(self.ports.client, credentials=tls(self.root.path, user.path, token=token)) as admin:
            return admin.identity().user

    def by_http(self, user: Issued, token: str | None = None) -> tuple[int, object]:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.root.path)
        context.load_cert_chain(user.path)
        with closing(HTTPSConnection("127.0.0.1", self.ports.schemas_port, context=context, timeout=60)) as http:
            http.request("GET", "/mode", headers={"Authorization": f"Bearer {token}"} if token else {})
            answer = http.getresponse()
            return answer.status, json.load(answer)

    def by_kafka(self, user: Issued, token: str | None = None) -> int:
        """Return the number of nodes."""
        settings = {
            "bootstrap.servers": f"127.0.0.1:{self.ports.kafka_port}",
            "security.protocol": "SASL_SSL" if token else "SSL",
            "ssl.ca.location": str(self.root.path),
            "ssl.certificate.location": str(user.path),
            "ssl.key.location": str(user.path),
        }
        login = {"sasl.mechanism": "OAUTHBEARER", "oauth_cb": lambda _: (token, 4e9)} if token else {}
        client = AdminClient({**settings, **login})
        client.poll(0)
        return len(client.list_topics(timeout=60).brokers)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with started(tmp_path_factory.mktemp("issued")) as made:
        yield made


@contextmanager
def started(folder: Path, **more: object) -> Iterator[Node]:
    root = issue(folder / "root.pem", is_ca=True)
    middle = issue(folder / "middle.pem", root, is_ca=True)
    own, provider = issue(folder / "node.pem", middle), Provider(folder / "keys.json")
    files = {"certificate": str(own.path), "key": str(own.path), "client_ca": str(middle.path)}
    security = {"access_control": "on", "administrators": ["alice"], "tls": files, **provider.settings, **more}
    ports = free_ports(4)
    plan = make_plan(ports[:2], security=security).with_schemas(ports[3:])
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=ports[2]),))
    with pytest.MonkeyPatch.context() as patch:
        cluster = formatted(folder / "cluster", plan)
        patch.setattr(type(cluster), "wait_serving", lambda *_: None)  # it knows no such certificates
        with running(cluster):
            made = Node(plan.nodes[0], root, middle, provider)
            alice = tls(root.path, issue(folder / "alice.pem", middle).path)
            with Admin(made.ports.client, credentials=alice, timeout_ms=60_000) as admin:
                admin.create_topic("served", 1)
            yield made


def test_an_intermediate_ca_is_enough_at_each_port(node: Node, tmp_path: Path) -> None:
    alice = issue(tmp_path / "alice.pem", node.middle)
    assert (node.by_grpc(alice), node.by_http(alice)[0], node.by_kafka(alice)) == ("alice", 200, 1)
    with pytest.raises((ssl.SSLError, ConnectionError)):
        node.by_http(issue(tmp_path / "alice.pem", node.root))


def test_a_certificate_without_a_subject_names_nobody(node: Node, tmp_path: Path) -> None:
    nameless = issue(tmp_path / "nameless.pem", node.middle, has_subject=False)
    with pytest.raises(UnauthenticatedError, match="the certificate has an empty subject"):
        node.by_grpc(nameless)
    assert "the certificate has an empty subject" in str(node.by_http(nameless))
    assert node.by_grpc(nameless, node.provider.issue("bob")) == "bob"


def test_a_rule_may_name_certificates_without_a_subject(tmp_path: Path) -> None:
    """Their clients need no login, so their first request may be larger than one before a login."""
    with started(tmp_path, certificate_names=["RULE:^$/mesh/", "DEFAULT"]) as node:
        nameless = issue(tmp_path / "nameless.pem", node.middle, has_subject=False)
        assert node.by_grpc(nameless) == "mesh"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(node.root.path)
        context.load_cert_chain(nameless.path)
        with (
            socket.create_connection(("127.0.0.1", node.ports.kafka_port), timeout=60) as plain,
            context.wrap_socket(plain, server_hostname="127.0.0.1") as client,
        ):
            client.sendall(produce("served", 1_000_000))
            assert b"served" in client.recv(1_000)


def test_the_largest_token_is_taken_at_each_port(node: Node, tmp_path: Path) -> None:
    user = issue(tmp_path / "any.pem", node.middle, has_subject=False)
    bytes_left = MAX_TOKEN - len(node.provider.issue("alice", groups=""))
    token = node.provider.issue("alice", groups="g" * (bytes_left * 3 // 4 - 1))
    assert MAX_TOKEN - 4 <= len(token) <= MAX_TOKEN
    assert (node.by_grpc(user, token), node.by_http(user, token)[0], node.by_kafka(user, token)) == ("alice", 200, 1)
    assert "a token has at most 32,768" in str(node.by_http(user, token + "12345"))


@pytest.mark.parametrize(
    ("key", "kind"),
    [
        (ec.generate_private_key(ec.SECP521R1()), "P-521"),
        (ec.generate_private_key(ec.SECP224R1()), "P-224"),
        (ec.generate_private_key(ec.SECP256K1()), "secp256k1"),
        (ec.generate_private_key(ec.BrainpoolP256R1()), "a rare or unnamed curve"),
        (ed25519.Ed25519PrivateKey.generate(), "Ed25519"),
        (ed448.Ed448PrivateKey.generate(), "Ed448"),
    ],
)
def test_a_key_that_grpc_cannot_use_is_refused_and_the_former_one_stays(tmp_path: Path, key: object, kind: str) -> None:
    root = issue(tmp_path / "root.pem", is_ca=True)
    path = issue(tmp_path / "own.pem", root).path
    files = CertificateFiles(CertificatePaths(path, path, root.path))
    former, told = files.current, f"own.pem has a key of {kind}, which gRPC cannot use"
    issue(path, root, key=key)
    assert files.current is former
    assert told in files.in_use().refusal
    with pytest.raises(CertificateFileError, match=told):
        CertificateFiles(CertificatePaths(path, path, root.path))
    with pytest.raises(InvalidRequestError, match=told):
        tls(root.path, path)


def test_issuers_may_have_more_kinds_of_keys(node: Node, tmp_path: Path) -> None:
    for of_issuer, own in (
        (ec.generate_private_key(ec.SECP521R1()), ec.generate_private_key(ec.SECP384R1())),
        (ed25519.Ed25519PrivateKey.generate(), rsa.generate_private_key(65537, 2048)),
    ):
        lower = issue(tmp_path / "lower.pem", node.middle, key=of_issuer, is_ca=True)
        assert node.by_grpc(issue(tmp_path / "alice.pem", lower, key=own)) == "alice"
    lower = issue(tmp_path / "lower.pem", node.middle, key=ed448.Ed448PrivateKey.generate(), is_ca=True)
    with pytest.raises(InvalidRequestError, match="the certificate of an issuer with a key of Ed448"):
        tls(node.root.path, issue(tmp_path / "alice.pem", lower).path)
    with pytest.raises(InvalidRequestError, match="has a CA with a key of Ed448"):
        tls(lower.path)
