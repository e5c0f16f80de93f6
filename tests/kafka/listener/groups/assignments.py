"""Reads an assignment as a consumer of Kafka does. A node only writes them."""

from penstock.node.kafka.groups.consumer_protocol import _VERSION, _version
from penstock.node.kafka.messages.consumer_protocol_assignment import CONSUMER_PROTOCOL_ASSIGNMENT


def read_assignment(data: bytes) -> dict[str, list[int]]:
    """Return the partitions of an assignment. Raises KafkaDecodeError."""
    message = CONSUMER_PROTOCOL_ASSIGNMENT.read(_version(data), memoryview(data), _VERSION.size)
    return {topic: list(partitions) for topic, partitions in message.assigned_partitions}
