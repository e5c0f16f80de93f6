"""kombu's messages as records: the value is the message in JSON, and a task's id is the key."""

import uuid
from datetime import datetime
from typing import Any

from kombu.utils import json

from penstock.client import not_before

type Payload = dict[str, Any]
"""A message as kombu's virtual transports pass it on: `body`, `headers`, `properties` and the content's type."""
TRANSIENT = 1
"""AMQP's delivery mode for messages that may be lost, such as Celery's events."""
REJECTED = "its worker has rejected it"
"""The reason in the dead letter of a message that was rejected and not requeued."""


def encode(payload: Payload) -> bytes:
    """Return the value of a message's record."""
    text: str = json.dumps(payload)
    return text.encode()


def decode(value: bytes | None, *, redelivered: bool) -> Payload:
    """Return the message in a record, with a delivery tag of its own. Raises ValueError if it is none."""
    try:
        payload: Payload = json.loads(value)
        payload["properties"]["delivery_tag"] = uuid.uuid4().hex
        payload["properties"]["delivery_info"]["redelivered"] = redelivered
    except Exception as error:  # kombu's decoders of marked types, such as Decimal's, raise errors of their own
        raise ValueError(f"the record is no message of kombu: {error!r}") from error
    return payload


def tag_of(payload: Payload) -> str:
    """Return the delivery tag."""
    tag: str = payload["properties"]["delivery_tag"]
    return tag


def is_task(payload: Payload) -> bool:
    """Return whether this is a task in version 2 of Celery's protocol, which is the default."""
    return "task" in payload["headers"]


def is_transient(payload: Payload) -> bool:
    """Return whether the message may be lost. A task never may."""
    return payload["properties"].get("delivery_mode") == TRANSIENT and not is_task(payload)


def key_of(payload: Payload) -> bytes | None:
    """Return a task's id, by which an operator finds its record."""
    return str(payload["headers"].get("id")).encode() if is_task(payload) else None


def priority_of(payload: Payload) -> object:
    """Return the priority as the program has given it."""
    return payload["properties"].get("priority")


def delay_of(payload: Payload) -> tuple[str, bytes] | None:
    """Return the header that keeps a task in its queue until its ETA, or None if it has none.

    Only a worker knows what an ETA without a time zone means. It gets such a task at once, and holds it until then.
    """
    try:
        return not_before(datetime.fromisoformat(payload["headers"]["eta"])) if is_task(payload) else None
    except KeyError, TypeError, ValueError:
        return None
