"""Topics that appear when Kafka's clients name them, where the node allows it."""

import confluent_kafka
import pytest

from penstock.client.local import cluster as local
from penstock.client.local.plan import make_plan, node_config
from penstock.client.local.ports import free_ports
from tests.nodes import formatted, running
from tests.ports import base_port

TIMEOUT_S = 60


@pytest.fixture
def boot(tmp_path, monkeypatch):
    """One node that creates topics."""
    monkeypatch.setattr(local, "node_config", lambda *plan: f"{node_config(*plan)}[kafka]\nauto_create_topics = true\n")
    with running(formatted(tmp_path / "cluster", make_plan(free_ports(2)).with_kafka(base_port()))) as cluster:
        yield cluster.bootstrap


def test_a_topic_appears_when_a_client_names_it_unless_it_forbids_that(boot):
    producer = confluent_kafka.Producer({"bootstrap.servers": boot, "log_level": 2})
    failures = []
    producer.produce("made", b"value", on_delivery=lambda error, _: failures.append(error))
    assert producer.flush(TIMEOUT_S) == 0
    assert failures == [None]
    for name in ("__made", "no name"):
        assert producer.list_topics(name, TIMEOUT_S).topics[name].error is not None
    consumer = confluent_kafka.Consumer({"bootstrap.servers": boot, "group.id": "g", "log_level": 2})
    assert consumer.list_topics("only-read", TIMEOUT_S).topics["only-read"].error is not None
    assert set(consumer.list_topics(timeout=TIMEOUT_S).topics) - {"__offsets"} == {"made"}
    consumer.close()
