"""Logins over TLS, and users by their certificates, at a node that serves clients with TLS and without."""

import asyncio
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import confluent_kafka
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.errors import KafkaConnectionError
from confluent_kafka.admin import AdminClient

from penstock.client.local.cluster import DevCluster
from penstock.node.guard.access.call_rules import DESCRIBE, GROUP, READ, TOPIC, WRITE
from tests.certificates import Authority
from tests.garbage import LEAVES_SOCKETS_OPEN
from tests.kafka.access.node import secured_node
from tests.kafka.access.users import PASSWORD, Users
from tests.kafka.clients import programs
from tests.kafka.clients.java import Java
from tests.kafka.clients.python_clients import kafka_python

TIMEOUT_S = 60.0
SUBJECT = "CN=eve,OU=Tests,O=Acme"
pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:::kafka")]


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory, authority: Authority) -> Iterator[DevCluster]:
    """One node with TLS, which clients without it may use too."""
    files = authority.issue("node")
    tls = {
        "certificate": str(files.certificate),
        "key": str(files.key),
        "client_ca": str(authority.path),
        "plaintext": True,
    }
    with secured_node(tmp_path_factory.mktemp("secured"), tls=tls) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def known(users: Users) -> None:
    """`alice` with a password, and `eve` with a certificate, may write `orders`."""
    with users.connect() as root:
        root.call("CreateTopics", topics=[("orders", 1, 1, [], []), ("other", 1, 1, [], [])], timeout_ms=30_000)
    users.add("alice", (WRITE, TOPIC, "orders"), (READ, TOPIC, "orders"))
    users.root.allow(f"User:{SUBJECT}", WRITE, TOPIC, "orders")
    for everybody in ("User:*", "User:ANONYMOUS"):
        users.root.allow(everybody, DESCRIBE, TOPIC, "other")


@pytest.fixture
def owner(users: Users, request: pytest.FixtureRequest) -> str:
    """A user that may write and read a topic of its own name, also in a group of this name."""
    name = request.node.name.removeprefix("test_")
    with users.connect() as root:
        root.call("CreateTopics", topics=[(name, 1, 1, [], [])], timeout_ms=30_000)
    return users.add(name, (WRITE, TOPIC, name), (READ, TOPIC, name), (READ, GROUP, name))


REFUSAL = "the user does not exist, or has another password"


def topics(settings: dict[str, Any]) -> set[str]:
    return set(AdminClient(settings).list_topics(timeout=TIMEOUT_S).topics)


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "PLAIN"])
def test_passwords_over_tls(users: Users, known: None, authority: Authority, mechanism: str) -> None:
    settings = {
        "bootstrap.servers": users.bootstrap,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(authority.path),
        "sasl.mechanism": mechanism,
        "sasl.username": "alice",
        "sasl.password": PASSWORD,
    }
    assert topics(settings) == {"orders", "other"}
    consumer = kafka_python.KafkaConsumer(
        bootstrap_servers=users.bootstrap,
        security_protocol="SASL_SSL",
        ssl_cafile=str(authority.path),
        sasl_mechanism=mechanism,
        sasl_plain_username="alice",
        sasl_plain_password=PASSWORD,
    )
    assert consumer.topics() == {"orders", "other"}
    consumer.close()


def test_a_certificate_names_the_user(users: Users, known: None, authority: Authority) -> None:
    eve = authority.issue("eve")
    settings = {
        "bootstrap.servers": users.bootstrap,
        "security.protocol": "SSL",
        "ssl.ca.location": str(authority.path),
        "ssl.certificate.location": str(eve.certificate),
        "ssl.key.location": str(eve.key),
    }
    assert topics(settings) == {"orders", "other"}
    told: list[Any] = []
    producer = confluent_kafka.Producer(settings)
    for topic in ("orders", "other"):
        producer.produce(topic, b"x", on_delivery=lambda error, _: told.append(error and error.name()))
    assert producer.flush(TIMEOUT_S) == 0
    assert sorted(told, key=str) == [None, "TOPIC_AUTHORIZATION_FAILED"]


@LEAVES_SOCKETS_OPEN
async def test_aiokafka_with_a_certificate(users: Users, known: None, authority: Authority) -> None:
    context = authority.issue("eve").context(authority.path)
    producer = AIOKafkaProducer(bootstrap_servers=users.bootstrap, security_protocol="SSL", ssl_context=context)
    async with asyncio.timeout(TIMEOUT_S), producer:
        await producer.send_and_wait("orders", b"x")


def test_strangers_see_what_everybody_may_see(users: Users, known: None, authority: Authority) -> None:
    """An ACL for ANONYMOUS lets them in, with TLS and without."""
    ca = {"ssl.ca.location": str(authority.path), "security.protocol": "SSL"}
    for settings in ({}, ca):
        assert topics({"bootstrap.servers": users.bootstrap, **settings}) == {"other"}


# ---- each client writes, reads in a group, and says that a password is wrong


@pytest.mark.nightly
@programs.FETCHES
def test_java(users: Users, owner: str, authority: Authority, tmp_path: Path) -> None:
    """The client and the console tools."""
    arguments = (users.bootstrap, str(authority.path), owner, PASSWORD, owner, owner)
    *read, refused = Java(tmp_path).program("SecureClients.java", *arguments)
    assert read == ["from the client", "from the console"]
    assert refused.endswith(f"SaslAuthenticationException: Authentication failed: {REFUSAL}")


@pytest.mark.nightly
@programs.FETCHES
def test_franz_go(users: Users, owner: str, authority: Authority, tmp_path: Path) -> None:
    program, ca = programs.go_program("login", tmp_path), str(authority.path)
    login = (users.bootstrap, "SCRAM-SHA-512", owner)
    assert programs.run([*program, *login, PASSWORD, owner, ca]) == "true\n"
    with pytest.raises(AssertionError, match=REFUSAL):
        programs.run([*program, *login, "wrong", owner, ca])


def test_librdkafka(users: Users, owner: str, authority: Authority) -> None:
    told: list[confluent_kafka.KafkaError] = []
    settings = {
        "bootstrap.servers": users.bootstrap,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(authority.path),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": owner,
        "sasl.password": PASSWORD,
    }
    producer = confluent_kafka.Producer(settings)
    producer.produce(owner, b"x")
    assert producer.flush(TIMEOUT_S) == 0
    consumer = confluent_kafka.Consumer({**settings, "group.id": owner, "auto.offset.reset": "earliest"})
    consumer.subscribe([owner])
    record = consumer.poll(TIMEOUT_S)
    assert record.value() == b"x"
    consumer.commit(record, asynchronous=False)
    consumer.close()
    stranger = AdminClient({**settings, "sasl.password": "wrong", "error_cb": told.append, "log_level": 2})
    while not told:
        stranger.poll(TIMEOUT_S)
    assert told[0].code() == confluent_kafka.KafkaError._AUTHENTICATION
    assert REFUSAL in told[0].str()


async def use_aiokafka(topic: str, settings: dict[str, Any], password: str) -> bytes | None:
    """Write a record and read it in a group."""
    login = {**settings, "sasl_plain_password": password}
    async with asyncio.timeout(TIMEOUT_S):
        producer = AIOKafkaProducer(**login)
        try:
            await producer.start()
            await producer.send_and_wait(topic, b"x")
        finally:
            await producer.stop()
        async with AIOKafkaConsumer(topic, group_id=topic, auto_offset_reset="earliest", **login) as consumer:
            record = await consumer.getone()
            await consumer.commit()
    return record.value


@LEAVES_SOCKETS_OPEN
def test_aiokafka(users: Users, owner: str, authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    settings: dict[str, Any] = {
        "bootstrap_servers": users.bootstrap,
        "security_protocol": "SASL_SSL",
        "ssl_context": authority.context(),
        "sasl_mechanism": "SCRAM-SHA-512",
        "sasl_plain_username": owner,
    }
    assert asyncio.run(use_aiokafka(owner, settings, PASSWORD)) == b"x"
    with caplog.at_level(logging.ERROR), pytest.raises(KafkaConnectionError):
        asyncio.run(use_aiokafka(owner, settings, "wrong"))
    assert REFUSAL in caplog.text
