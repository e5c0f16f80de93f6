"""Recognizes the writes without which a team cannot work off its backlog (ADR 109). Pure.

It searches the bytes of a batch and parses no records, since most batches that it sees are refused. So one such record
lets its whole batch pass, and so does a value that quotes a header's name. The quota's hard limit bounds both.
"""

import re

from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.kafka_batch import is_kafka
from penstock.protocol.limits import MAX_BATCH_BYTES
from penstock.protocol.payload import kafka_data, record_batch_of, record_set_data

_DEAD_LETTER_HEADERS = (
    b"penstock.dead-letter.topic",
    b"kafka_dlt-original-topic",  # Spring for Apache Kafka
    b"__connect.errors.topic",
    b"__streams.errors.topic",
)
# In client/celery, `names` makes these names, and `messages`, `bindings` and `revoked` the records.
_KOMBU_MESSAGE = re.compile(rb'"delivery_info": \{')
_SENT_BY_TASK = re.compile(rb'"retries": [1-9]|"parent_id": "')
"""A retry, or a task that another one has sent, such as the next of a chain."""
_BINDING = re.compile(rb'"\].{1,2}bound', re.DOTALL)
"""The end of its key, the framing of the record, and its value."""
_REVOCATION = re.compile(rb'\[\d+,"[^"]*\.pidbox",\[')
_CELERY_WRITES = (
    (re.compile(r"[^.]+\.(tasks|delayed)(-high\d+|-low\d+)?\..+"), (_KOMBU_MESSAGE, _SENT_BY_TASK)),
    (re.compile(r"[^.]+\.(replies|broadcast\..+)"), (_KOMBU_MESSAGE,)),
    (re.compile(r"[^.]+\.bindings"), (_BINDING,)),
    (re.compile(r"[^.]+\.revocations"), (_REVOCATION,)),
)
"""The names of Celery's topics, each with what a batch must contain. Other programs may use these names too."""


def works_off_backlog(topic: str, payload: bytes) -> bool:
    """Return whether a batch has a dead letter, or something that a worker of Celery must write to go on."""
    try:
        if is_kafka(payload):
            data = kafka_data(payload, MAX_BATCH_BYTES)
        else:
            data = record_set_data(record_batch_of(payload), MAX_BATCH_BYTES)
    except InvalidBatchError:
        return False
    if any(name.fullmatch(topic) and all(sign.search(data) for sign in signs) for name, signs in _CELERY_WRITES):
        return True
    return any(name in data for name in _DEAD_LETTER_HEADERS)
