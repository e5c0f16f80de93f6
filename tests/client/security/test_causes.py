"""Each way to get TLS wrong between a client and a broker has an error that names it."""

from pathlib import Path
from socket import AF_INET
from typing import Any

import grpc
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from penstock.client import Admin, InvalidRequestError, tls
from penstock.client.errors import TlsError
from penstock.client.security import probe
from penstock.protocol.connecting import plain_reason
from penstock.protocol.loop_grpc import dialing
from tests.access.issuer import CLIENTS, EXPIRED, NO_SIGNATURES, NOT_BEGUN, SERVERS, Issued, issue
from tests.certificates import Authority
from tests.client.network.test_refused import hasty
from tests.client.reference_server import reference_cluster

pytestmark = pytest.mark.long


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Issued:
    monkeypatch.setattr(probe, "TIMEOUT_S", 120.0)
    return issue(tmp_path / "root.pem", is_ca=True)


def serving(root: Issued, **fields: Any) -> grpc.ServerCredentials:
    both = issue(root.path.with_name("node.pem"), root, **fields).path.read_bytes()
    return grpc.ssl_server_credentials([(both, both)], root.path.read_bytes(), require_client_auth=True)


@pytest.mark.parametrize(
    ("of_broker", "of_client", "told"),
    [
        ({"extensions": [CLIENTS]}, {}, "its certificate has the wrong key usage or extended key usage"),
        ({}, {"extensions": [SERVERS]}, "which is not for clients: its extended key usage lacks clientAuth"),
        ({}, {"extensions": [NO_SIGNATURES]}, "has a key usage without digitalSignature"),
        ({}, {"days": EXPIRED}, "alice.pem, which expired on"),
        ({}, {"days": NOT_BEGUN}, "alice.pem, which is not valid before"),
    ],
)
async def test_the_cause_is_named(root: Issued, of_broker: Any, of_client: Any, told: str) -> None:
    alice = issue(root.path.with_name("alice.pem"), root, **of_client)
    async with reference_cluster(1, serving(root, **of_broker)) as cluster:
        admin = Admin(cluster.bootstrap(), credentials=tls(root.path, alice.path))
        hasty(admin)
        async with admin:
            with pytest.raises(TlsError, match=told):
                await admin.list_topics()


def test_files_that_cannot_work(root: Issued, tmp_path: Path) -> None:
    weak = issue(tmp_path / "weak.pem", root, key=rsa.generate_private_key(65537, 1024))
    with pytest.raises(InvalidRequestError, match="has a key that is too short"):
        tls(root.path, weak.path)
    alice = issue(tmp_path / "alice.pem", root).path
    alice.write_bytes(root.path.read_bytes() + alice.read_bytes())
    with pytest.raises(InvalidRequestError, match="begins with the certificate of a CA"):
        tls(root.path, alice)


async def test_an_expired_root_before_its_renewal(root: Issued, tmp_path: Path) -> None:
    old = issue(tmp_path / "root.crt", key=root.key, is_ca=True, days=EXPIRED).path
    old.write_bytes(old.read_bytes() + root.path.read_bytes())
    credentials = tls(old, issue(tmp_path / "alice.pem", root).path)
    async with (
        reference_cluster(1, serving(root)) as cluster,
        Admin(cluster.bootstrap(), credentials=credentials) as admin,
    ):
        assert await admin.list_topics() == []


@pytest.mark.parametrize("hosts", [("127.0.0.1", "127.0.0.2"), ("127.0.0.2", "127.0.0.1")])
async def test_an_address_without_a_broker_does_not_hide_the_cause(root: Issued, tmp_path, monkeypatch, hosts) -> None:
    authority = Authority(tmp_path)
    files = authority.issue("node", "localhost")
    served = grpc.ssl_server_credentials([(files.key.read_bytes(), files.certificate.read_bytes())])
    monkeypatch.setattr(
        dialing, "_look_up", lambda at: [dialing.ResolvedAddress(AF_INET, (one, at.port)) for one in hosts]
    )

    async def topics(credentials: grpc.ChannelCredentials | None) -> list[Any]:
        admin = Admin(cluster.bootstrap().replace("127.0.0.1", "localhost"), credentials=credentials)
        hasty(admin)
        async with admin:
            return await admin.list_topics()

    async with reference_cluster(1, served) as cluster:
        with pytest.raises(TlsError, match="was not signed by"):
            await topics(tls(root.path))
        with pytest.raises(TlsError, match="it uses TLS, and this client does not"):
            await topics(None)


@pytest.mark.parametrize(
    ("details", "told"),
    [
        ("certificate verify failed: unable to get local issuer certificate (_ssl.c:1006)", "was not signed by a CA"),
        ("[SSL: TLSV1_ALERT_UNKNOWN_CA] tlsv1 alert unknown ca", "it does not trust the CA"),
        ("[SSL: SSLV3_ALERT_CERTIFICATE_EXPIRED] sslv3 alert certificate expired", "that it was shown has expired"),
        ("Peer name refused.example is not in peer certificate", "is not for this host name"),
        ("OPENSSL_internal:WRONG_VERSION_NUMBER: Invalid certificate verification context", "it does not use TLS"),
    ],
)
def test_the_words_of_a_nodes_log(details: str, told: str) -> None:
    assert told in plain_reason(f"failed to connect to all addresses; last error: UNKNOWN: ipv4:10.0.0.1:1: {details}")
