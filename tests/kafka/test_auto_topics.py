"""Topics that appear when Kafka's clients name them, where the node allows it."""

import confluent_kafka
import pytest
from confluent_kafka import KafkaError
from confluent_kafka.admin import AdminClient, ConfigResource

from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.nodes import formatted, running
from tests.ports import base_port

pytestmark = pytest.mark.long

TIMEOUT_S = 60


@pytest.fixture
def boot(tmp_path):
    """One node that creates topics."""
    plan = make_plan(free_ports(2), auto_create_topics=True).with_kafka(base_port())
    with running(formatted(tmp_path / "cluster", plan)) as cluster:
        yield cluster.bootstrap


def test_a_topic_appears_when_a_client_names_it_unless_it_forbids_that(boot):
    producer = confluent_kafka.Producer({"bootstrap.servers": boot, "log_level": 2})
    failures = []
    producer.produce("made", b"value", on_delivery=lambda error, _: failures.append(error))
    producer.produce("__debezium-heartbeat.x", b"value", on_delivery=lambda error, _: failures.append(error))
    assert producer.flush(TIMEOUT_S) == 0
    assert failures == [None, None]
    unknown, invalid = KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.TOPIC_EXCEPTION
    refused = {"__transactions": unknown, "__consumer_offsets": unknown, "no name": invalid, "__no name": invalid}
    assert {name: producer.list_topics(name, TIMEOUT_S).topics[name].error.code() for name in refused} == refused
    consumer = confluent_kafka.Consumer({"bootstrap.servers": boot, "group.id": "g", "log_level": 2})
    assert consumer.list_topics("only-read", TIMEOUT_S).topics["only-read"].error is not None
    assert set(consumer.list_topics(timeout=TIMEOUT_S).topics) - {"__offsets"} == {"made", "__debezium-heartbeat.x"}
    consumer.close()
    admin = AdminClient({"bootstrap.servers": boot})
    (described,) = admin.describe_configs([ConfigResource("topic", "__consumer_offsets")]).values()
    assert "use OffsetFetch, `penstock group lag`" in str(described.exception(TIMEOUT_S))
