"""Python's clients of Kafka log in, write and read; with a wrong password they fail at once and say why."""

import asyncio
import logging
import time
from typing import Any

import aiokafka
import confluent_kafka
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.errors import KafkaConnectionError
from confluent_kafka.admin import AdminClient

from penstock.node.guard.access.call_rules import GROUP, READ, TOPIC, TRANSACTIONAL_ID, WRITE
from tests.access.provider import Provider
from tests.garbage import LEAVES_SOCKETS_OPEN
from tests.kafka.access.users import PASSWORD, Users
from tests.kafka.clients.python_clients import kafka_python

TIMEOUT_S = 60.0
MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"]
pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:::kafka")]
logging.getLogger("kafka").setLevel(logging.CRITICAL)  # pytest keeps records, and these would keep open sockets


@pytest.fixture(scope="module")
def alice(users: Users) -> str:
    """A user that may write and read the topic `orders`."""
    with users.connect() as root:
        root.call("CreateTopics", topics=[("orders", 1, 1, [], []), ("other", 1, 1, [], [])], timeout_ms=30_000)
    return users.add("alice", (WRITE, TOPIC, "orders"), (READ, TOPIC, "orders"), (READ, GROUP, "readers"))


def for_librdkafka(users: Users, mechanism: str, password: str = PASSWORD, **others: Any) -> dict[str, Any]:
    return {
        "bootstrap.servers": users.bootstrap,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.username": "alice",
        "sasl.password": password,
        "log_level": 2,  # silent when the node ends
        **others,
    }


def for_python(users: Users, mechanism: str, password: str = PASSWORD) -> dict[str, Any]:
    return {
        "bootstrap_servers": users.bootstrap,
        "security_protocol": "SASL_PLAINTEXT",
        "sasl_mechanism": mechanism,
        "sasl_plain_username": "alice",
        "sasl_plain_password": password,
    }


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_librdkafka(users: Users, alice: str, mechanism: str) -> None:
    told: list[Any] = []
    producer = confluent_kafka.Producer(for_librdkafka(users, mechanism, **{"enable.idempotence": True}))
    for topic in ("orders", "other"):
        producer.produce(topic, mechanism.encode(), on_delivery=lambda error, _: told.append(error and error.name()))
    assert producer.flush(TIMEOUT_S) == 0
    assert sorted(told, key=str) == [None, "TOPIC_AUTHORIZATION_FAILED"]
    settings = {"group.id": "readers", "auto.offset.reset": "earliest"}
    consumer = confluent_kafka.Consumer(for_librdkafka(users, mechanism, **settings))
    consumer.subscribe(["orders"])
    record = consumer.poll(TIMEOUT_S)
    assert record.error() is None
    consumer.commit(record, asynchronous=False)
    consumer.close()


def test_librdkafka_with_a_wrong_password(users: Users, alice: str) -> None:
    told: list[confluent_kafka.KafkaError] = []
    client = AdminClient(for_librdkafka(users, "SCRAM-SHA-256", "wrong", error_cb=told.append))
    while not told:
        client.poll(TIMEOUT_S)
    assert told[0].code() == confluent_kafka.KafkaError._AUTHENTICATION
    assert "the user does not exist, or has another password" in told[0].str()


@pytest.mark.parametrize("mechanism", MECHANISMS)
async def test_aiokafka(users: Users, alice: str, mechanism: str) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        async with AIOKafkaProducer(**for_python(users, mechanism)) as producer:
            await producer.send_and_wait("orders", mechanism.encode())
        reading = AIOKafkaConsumer("orders", auto_offset_reset="earliest", **for_python(users, mechanism))
        async with reading as consumer:
            assert (await consumer.getone()).value


async def test_aiokafka_with_a_wrong_password(users: Users, alice: str, caplog: pytest.LogCaptureFixture) -> None:
    producer = AIOKafkaProducer(**for_python(users, "SCRAM-SHA-256", "wrong"))
    with caplog.at_level(logging.ERROR), pytest.raises(KafkaConnectionError):
        await producer.start()
    await producer.stop()
    if not aiokafka.__version__.startswith("0.12."):  # its way to log in has no place for an error
        assert "SaslAuthenticationFailed" in caplog.text


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_kafka_python(users: Users, alice: str, mechanism: str) -> None:
    producer = kafka_python.KafkaProducer(**for_python(users, mechanism))
    assert producer.send("orders", mechanism.encode()).get(TIMEOUT_S).offset >= 0
    producer.close()
    consumer = kafka_python.KafkaConsumer(
        "orders", auto_offset_reset="earliest", consumer_timeout_ms=TIMEOUT_S * 1000, **for_python(users, mechanism)
    )
    assert next(consumer).value
    consumer.close()


@LEAVES_SOCKETS_OPEN
def test_kafka_python_with_a_wrong_password(users: Users, alice: str) -> None:
    """It tries again until its own time is over. Only its log says why."""
    with pytest.raises(kafka_python.errors.KafkaError):
        kafka_python.KafkaProducer(bootstrap_timeout_ms=500, **for_python(users, "PLAIN", "wrong"))


def test_librdkafka_with_a_json_web_token(users: Users, alice: str, provider: Provider) -> None:
    """It gets a token from the application, which gets it from the identity provider."""
    expires, asked = time.time() + 3600, list[str]()

    def issue(settings: str) -> tuple[str, float]:
        asked.append(settings)
        return provider.issue("alice"), expires

    client = AdminClient(
        {
            "bootstrap.servers": users.bootstrap,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "OAUTHBEARER",
            "oauth_cb": issue,
        }
    )
    while not asked:
        client.poll(0.1)
    assert set(client.list_topics(timeout=TIMEOUT_S).topics) == {"orders"}


def test_transactions_need_their_id(users: Users, alice: str) -> None:
    users.root.allow("User:alice", WRITE, TRANSACTIONAL_ID, "billing-", prefixed=True)
    producer = confluent_kafka.Producer(for_librdkafka(users, "PLAIN", **{"transactional.id": "billing-1"}))
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("orders", b"in a transaction")
    producer.commit_transaction(TIMEOUT_S)
    other = confluent_kafka.Producer(for_librdkafka(users, "PLAIN", **{"transactional.id": "other"}))
    with pytest.raises(confluent_kafka.KafkaException) as refused:
        other.init_transactions(TIMEOUT_S)
    assert refused.value.args[0].name() == "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"
