"""The bytes that Kafka's consumers exchange. The subscriptions were written by kafka-python 3.0."""

import pytest

from penstock.node.kafka.groups.consumer_protocol import (
    read_subscription,
    write_assignment,
    write_subscription,
)
from penstock.node.kafka.wire import KafkaDecodeError
from tests.kafka.listener.groups.assignments import read_assignment

pytestmark = pytest.mark.long

TOPICS = b"\0\0\0\x02\0\x01t\0\x01u\0\0\0\x01x"
OWNED = b"\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\0\0\0\0\x02"


@pytest.mark.parametrize(
    ("data", "owned"),
    [
        (b"\0\0" + TOPICS, {}),
        (b"\0\x01" + TOPICS + OWNED, {"t": [0, 2]}),
        (b"\0\x02" + TOPICS + OWNED + b"\0\0\0\x07", {"t": [0, 2]}),
        (b"\0\x03" + TOPICS + OWNED + b"\0\0\0\x07\0\x01r", {"t": [0, 2]}),
        (b"\0\x09" + TOPICS + OWNED + b"\0\0\0\x07\0\x01r" + b"later", {"t": [0, 2]}),
        pytest.param(b"\0\x01" + TOPICS, {}, id="kafka-go leaves out the last field of its version"),
        (b"\0\x03" + TOPICS + OWNED, {"t": [0, 2]}),
    ],
)
def test_subscriptions_of_all_versions_are_read(data: bytes, owned: dict[str, list[int]]) -> None:
    read = read_subscription(data)
    assert list(read.topics) == ["t", "u"]
    assert {topic: list(indexes) for topic, indexes in read.owned_partitions} == owned


def test_what_is_written_is_read() -> None:
    assert read_assignment(write_assignment({"t": [0, 2]})) == {"t": [0, 2]}
    assert write_assignment({"t": [0, 2]}) == b"\0\0" + OWNED + b"\xff\xff\xff\xff"
    assert list(read_subscription(write_subscription(["t"], {"t": [1]})).topics) == ["t"]


@pytest.mark.parametrize("data", [b"", b"\0", b"\xff\xff" + TOPICS, b"\0\0\x7f\xff\xff\xff", b"\0\x01" + TOPICS[:-1]])
def test_anything_else_is_refused(data: bytes) -> None:
    with pytest.raises(KafkaDecodeError):
        read_subscription(data)
