"""What tools show of transactions: ListTransactions and DescribeTransactions."""

from collections.abc import Iterator
from typing import Any

import confluent_kafka
import pytest

from penstock.client.local.cluster import DevCluster
from tests.kafka.access.raw_client import RawClient
from tests.kafka.clients.programs import until
from tests.kafka.clients.python_clients import create

pytestmark = pytest.mark.long

NAME = "billing-1"


@pytest.fixture(scope="module")
def nodes(kafka: DevCluster) -> Iterator[list[RawClient]]:
    clients = [RawClient(node.kafka_port or 0) for node in kafka.plan.nodes]
    yield clients
    for client in clients:
        client.__exit__()


@pytest.fixture(scope="module")
def producer(kafka: DevCluster) -> confluent_kafka.Producer:
    """It has a transaction open."""
    create(kafka.bootstrap, "invoices")
    made = confluent_kafka.Producer({"bootstrap.servers": kafka.bootstrap, "transactional.id": NAME})
    made.init_transactions(60)
    made.begin_transaction()
    made.produce("invoices", b"one")
    assert made.flush(60) == 0
    return made


def listed(nodes: list[RawClient], **filters: Any) -> list[tuple[str, str]]:
    """What all nodes list together, as tools ask."""
    found = []
    for node in nodes:
        answer = node.call("ListTransactions", **filters)
        assert answer.error_code == 0
        found += [(one.transactional_id, one.transaction_state) for one in answer.transaction_states]
    return found


def producers(nodes: list[RawClient], topic: str) -> list[Any]:
    """What the replicas of partition 0 say, once they agree."""
    answers: list[Any] = []

    def agree() -> bool:
        answers[:] = [node.call("DescribeProducers", topics=[(topic, [0, 0])]).topics[0].partitions for node in nodes]
        return all(answer == answers[0] for answer in answers)

    until(agree)
    (answer,) = answers[0]
    assert answer.error_code == 0
    return list(answer.active_producers)


def test_a_transaction_from_its_beginning_to_its_end(
    nodes: list[RawClient], producer: confluent_kafka.Producer
) -> None:
    assert listed(nodes) == listed(nodes, state_filters=["Ongoing", "Dead"], duration_filter=0) == [(NAME, "Ongoing")]
    states = [node.call("DescribeTransactions", transactional_ids=[NAME]).transaction_states[0] for node in nodes]
    assert sorted(state.error_code for state in states) == [0, 16, 16]
    (state,) = (state for state in states if not state.error_code)
    assert (state.transaction_state, state.transaction_timeout_ms) == ("Ongoing", 60_000)
    assert state.transaction_start_time_ms > 0
    assert [(topic.topic, list(topic.partitions)) for topic in state.topics] == [("invoices", [0])]
    (summary,) = (
        one for node in nodes for one in node.call("ListTransactions", producer_id_filters=[state.producer_id])[3]
    )
    assert summary.producer_id == state.producer_id
    assert 2**40 <= state.producer_id < 2**53  # ADR 66
    (writing,) = producers(nodes, "invoices")
    assert writing[:3] == (state.producer_id, state.producer_epoch, 0)
    assert writing.last_timestamp > 0
    assert writing.current_txn_start_offset == 0
    producer.commit_transaction(60)
    until(lambda: [one.current_txn_start_offset for one in producers(nodes, "invoices")] == [-1])
    assert listed(nodes, state_filters=["Empty"]) == [(NAME, "Empty")]
    states = [node.call("DescribeTransactions", transactional_ids=[NAME]).transaction_states[0] for node in nodes]
    assert {(state.transaction_start_time_ms, len(state.topics)) for state in states if not state.error_code} == {
        (-1, 0)
    }


@pytest.mark.parametrize(
    "filters",
    [
        {"state_filters": ["CompleteAbort"]},
        {"producer_id_filters": [12345]},
        {"duration_filter": 3_600_000},
        {"transactional_id_pattern": "billing"},
    ],
    ids=str,
)
def test_a_filter_leaves_out_the_others(
    nodes: list[RawClient], producer: confluent_kafka.Producer, filters: dict[str, Any]
) -> None:
    assert listed(nodes, transactional_id_pattern="b.*1")
    assert listed(nodes, **filters) == []


def test_what_cannot_be_asked(nodes: list[RawClient], producer: confluent_kafka.Producer) -> None:
    assert nodes[0].call("ListTransactions", state_filters=["Open", "Empty"]).unknown_state_filters == ["Open"]
    assert nodes[0].call("ListTransactions", transactional_id_pattern="(").error_code == 128
    states = [node.call("DescribeTransactions", transactional_ids=["none"]).transaction_states[0] for node in nodes]
    assert sorted(state.error_code for state in states) == [16, 16, 105]
