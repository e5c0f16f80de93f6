"""A request of a Kafka client as its connection queues it, and the two kinds that no schema of an API describes."""

from typing import Any, NamedTuple

from penstock.node.kafka import throttling
from penstock.node.kafka.api import (
    KafkaApi,
)
from penstock.node.kafka.server import authentication, frames
from penstock.node.kafka.server.versions import API_VERSIONS, APIS
from penstock.node.kafka.wire import KafkaDecodeError

ITEM_BYTES = 512
"""The estimated memory of the objects for one item, or for the request itself, until it is answered."""


class QueuedRequest(NamedTuple):
    """A request, from when it is parsed until its response is sent."""

    api: KafkaApi
    version: int
    correlation: int | None
    """The correlation id. None if the request came as a bare SASL token, and is answered as one."""
    message: Any
    client_id: str
    size: int
    sent_s: float = 0.0
    """The earliest time at which the client may have sent it, by the loop's clock."""
    weight: int = ITEM_BYTES
    """The memory that it takes in the pool: its size and its objects. 0 if it counts among the long polls instead."""


def is_unacknowledged(request: QueuedRequest) -> bool:
    """Whether a request is a Produce with acks=0."""
    return request.api.key == throttling.PRODUCE and not request.message.acks


def read_unusual(frame: memoryview, client_id: str, *, has_header: bool) -> QueuedRequest:
    """Return a bare token of SASL, or ApiVersions in a version that is not offered. Raises KafkaDecodeError."""
    size = len(frame)
    if not has_header:
        token = authentication.as_request(frame)
        return QueuedRequest(authentication.AUTHENTICATE, 0, None, token, client_id, size, 0.0, size + ITEM_BYTES)
    key, version, correlation = frames.header_of(frame)
    if key != API_VERSIONS:
        raise KafkaDecodeError(f"API {key} in version {version} is not offered")
    return QueuedRequest(APIS[API_VERSIONS], 0, correlation, None, "", size)  # answered in version 0
