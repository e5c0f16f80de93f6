"""What a request asks for, what is refused, and the text that stands for a response."""

from typing import Any

import pytest
from google.protobuf.duration_pb2 import Duration
from google.protobuf.json_format import ParseDict
from google.protobuf.timestamp_pb2 import Timestamp

from penstock.node.services.subscriptions.requests import SubscribeAckToken, options_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as pb


def test_a_topic_is_enough() -> None:
    options = options_of(pb.SubscribeRequest(topics=["orders"]))
    assert (options.topics, options.latest, options.since_ms, options.group) == (("orders",), False, None, "")
    assert (options.max_records, options.max_unacknowledged, options.acknowledge_timeout_ms) == (500, 10_000, 300_000)
    assert options.keepalive_interval_ms == 0  # programs that do not ask may rely on a record in each response


def test_everything_can_be_written_in_json() -> None:
    written = {
        "topics": ["orders"],
        "group": "billing",
        "since": "2026-01-31T08:00:00.0005Z",
        "isolation": "ISOLATION_READ_UNCOMMITTED",
        "acknowledgeTimeout": "90s",
        "maxRecords": 1,
    }
    options = options_of(ParseDict(written, pb.SubscribeRequest()))
    assert options.since_ms == 1_769_846_400_001  # no record before that time
    assert (options.read_committed, options.acknowledge_timeout_ms, options.max_records) == (False, 90_000, 1)


def test_offsets_alone_name_what_to_read() -> None:
    start = pb.PartitionStart(topic="orders", partition=3, offset=12)
    options = options_of(pb.SubscribeRequest(offsets=[start]))
    assert (options.topics, options.offsets) == ((), {("orders", 3): 12})


@pytest.mark.parametrize(
    ("fields", "reason", "names"),
    [
        ({}, Reason.INVALID_SUBSCRIPTION, "empty"),
        ({"topics": ["a b"]}, Reason.INVALID_SUBSCRIPTION, "a b"),
        ({"pattern": "("}, Reason.INVALID_SUBSCRIPTION, "RE2"),
        ({"latest": True, "since": Timestamp(seconds=1)}, Reason.INVALID_ARGUMENT, "latest"),
        ({"since": Timestamp(nanos=-1)}, Reason.INVALID_ARGUMENT, "nanos"),
        ({"isolation": 0}, Reason.INVALID_ARGUMENT, "isolation"),
        ({"group": "g" * 250}, Reason.INVALID_GROUP_ID, "250"),
        ({"group": "g", "offsets": [pb.PartitionStart(topic="t")]}, Reason.INVALID_ARGUMENT, "offsets"),
        ({"offsets": [pb.PartitionStart(topic="t", offset=-1)]}, Reason.INVALID_ARGUMENT, "negative"),
        ({"max_unacknowledged": 5}, Reason.INVALID_ARGUMENT, "group"),
        ({"auto_acknowledge": True}, Reason.INVALID_ARGUMENT, "group"),
        ({"max_records": 10_001}, Reason.INVALID_ARGUMENT, "max_records"),
        ({"group": "g", "acknowledge_timeout": Duration()}, Reason.INVALID_ARGUMENT, "acknowledge_timeout"),
        ({"keepalive_interval": Duration(nanos=1_000_000)}, Reason.INVALID_ARGUMENT, "keepalive_interval is 1 ms"),
    ],
)
def test_what_makes_no_sense_is_refused(fields: dict[str, Any], reason: Reason, names: str) -> None:
    topics = {} if {"topics", "pattern", "offsets"} & fields.keys() or not fields else {"topics": ["t"]}
    with pytest.raises(PenstockError, match=names) as refused:
        options_of(pb.SubscribeRequest(**topics, **fields))
    assert refused.value.reason is reason


def test_a_position_names_the_response() -> None:
    position = SubscribeAckToken("a:b", 3, "5f", 12)
    assert str(position) == "a:b:3:5f:12"
    assert SubscribeAckToken.parse("a:b:3:5f:12") == position


@pytest.mark.parametrize("text", ["", "g", "g:1:x", ":1:x:1", "g:one:x:1", "g:1:x:-1", f"g:1:x:{'9' * 5000}"])
def test_other_texts_are_no_positions(text: str) -> None:
    with pytest.raises(PenstockError, match="position") as refused:
        SubscribeAckToken.parse(text)
    assert refused.value.reason is Reason.INVALID_ARGUMENT
    assert len(refused.value.message) < 250
