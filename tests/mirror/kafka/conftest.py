"""One Penstock node and one Kafka broker for all tests of a file. The second needs Kafka's jars."""

from contextlib import closing
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from penstock.client.local.ports import free_ports
from penstock.testing import LocalBroker
from penstock.testing.broker import LIMITS
from tests.certificates import Authority
from tests.cluster.conftest import CALM
from tests.mirror.kafka.real import Client, kafka_cluster

SECURITY = "org.apache.kafka.common.security"


@pytest.fixture(scope="package")
def penstock():
    with patch.dict(LIMITS, CALM):
        broker = LocalBroker().start()
    with closing(broker):
        yield Client(broker.bootstrap)


@pytest.fixture(scope="package")
def secure_kafka(tmp_path_factory):
    """A broker with a listener of each kind. Clients of the plain one may do everything, others need ACLs."""
    folder = tmp_path_factory.mktemp("kafka")
    authority = Authority(folder)
    own = authority.issue("broker", "127.0.0.1")
    ports = dict(zip(("SSL", "SASL_SSL", "SASL_PLAINTEXT"), free_ports(3), strict=True))

    def properties(node, _):
        listeners = ",".join(f"{name}://127.0.0.1:{port}" for name, port in {"PLAINTEXT": node.port, **ports}.items())
        modules = {
            "plain": 'plain.PlainLoginModule required user_alice="wonder land"',
            "scram-sha-256": "scram.ScramLoginModule required",
            "scram-sha-512": "scram.ScramLoginModule required",
            "oauthbearer": 'oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker"',
        }
        return {
            "listeners": f"{listeners},CONTROLLER://127.0.0.1:{node.controller_port}",
            "advertised.listeners": listeners,
            "listener.security.protocol.map": ",".join(
                ["CONTROLLER:PLAINTEXT", *(f"{n}:{n}" for n in ("PLAINTEXT", *ports))]
            ),
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(folder / "keystore.pem"),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(authority.path),
            "ssl.client.auth": "required",
            "listener.name.sasl_ssl.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
            "listener.name.sasl_plaintext.sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl_plaintext.plain.sasl.jaas.config": f"{SECURITY}.{modules['plain']};",
            "listener.name.sasl_plaintext.plain.connections.max.reauth.ms": "1000",
            **{
                f"listener.name.sasl_ssl.{name}.sasl.jaas.config": f"{SECURITY}.{one};" for name, one in modules.items()
            },
        }

    (folder / "keystore.pem").write_bytes(_pkcs8(own.key) + own.certificate.read_bytes())
    with kafka_cluster(folder, 1, properties) as (brokers, _):
        addresses = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
        yield SimpleNamespace(client=Client(brokers.bootstrap), authority=authority, addresses=addresses)


def _pkcs8(path):
    from cryptography.hazmat.primitives import serialization as s  # noqa: PLC0415  only with Kafka

    key = s.load_pem_private_key(path.read_bytes(), None)
    return key.private_bytes(s.Encoding.PEM, s.PrivateFormat.PKCS8, s.NoEncryption())


@pytest.fixture(scope="package")
def kafka(secure_kafka):
    return secure_kafka.client


@pytest.fixture(params=["penstock", pytest.param("kafka", marks=pytest.mark.nightly)])
def client(request):
    """Each of the two."""
    return request.getfixturevalue(request.param)
