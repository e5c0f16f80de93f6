"""The objects of a request are counted without parsing it, and never too few."""

from typing import Any

import pytest
from google.protobuf.message import DecodeError, Message
from hypothesis import given
from hypothesis import strategies as st

from penstock.protocol.object_count import SLICE_FIELDS, count_objects, layout_of
from penstock.v1.producer_service_pb2 import PublishRequest
from penstock.v1.topic_service_pb2 import CreateTopicRequest
from tests.fuzz.damage import damaged

ENOUGH = 1 << 40
RECORDS = st.fixed_dictionaries({"value": st.binary(), "headers": st.lists(st.just({"key": "a"}), max_size=3)})
PUBLISHES = st.builds(lambda records: PublishRequest(topic="t", records=records), st.lists(RECORDS, max_size=5))
ASSIGNMENTS = st.lists(st.fixed_dictionaries({"replicas": st.lists(st.integers(0, 300), max_size=3)}), max_size=3)
CREATIONS = st.builds(lambda assignments: CreateTopicRequest(name="t", assignments=assignments), ASSIGNMENTS)


def counted(layout: Any, data: bytes, most: int) -> int:
    *pauses, objects = count_objects(layout, data, most)
    assert set(pauses) <= {None}
    assert objects is not None
    return objects


def objects_in(message: Message) -> int:
    found = 0
    for field, value in message.ListFields():
        items: Any = value if field.is_repeated else [value] if field.message_type else []
        found += len(items) + sum(objects_in(item) for item in items if isinstance(item, Message))
    return found


@given(PUBLISHES)
def test_records_and_their_headers_count(request: PublishRequest) -> None:
    assert counted(layout_of(PublishRequest.DESCRIPTOR), request.SerializeToString(), ENOUGH) == objects_in(request)


@given(st.data(), st.sampled_from([(PublishRequest, PUBLISHES), (CreateTopicRequest, CREATIONS)]))
def test_whatever_the_parser_takes_has_no_more_objects_than_were_counted(data: Any, chosen: Any) -> None:
    kind, requests = chosen
    layout, sent = layout_of(kind.DESCRIPTOR), data.draw(damaged(requests.map(kind.SerializeToString)) | st.binary())
    try:
        parsed = kind.FromString(sent)
    except DecodeError:
        return
    assert counted(layout, sent, ENOUGH) >= objects_in(parsed)


@pytest.mark.parametrize(
    "data",
    [
        b"\x1a\0" * 1_001,
        b"\x7b\x7c" + b"\x1a\0" * 1_001,  # behind a group
        b"\x9a\0\x80\0" * 1_001,  # with padded numbers
        b"\x1a\xd2\x0f" + b"\x1a\0" * 1_001,  # as headers of one record
        b"\x0a\0" * 16_016,  # one field again and again
    ],
    ids=range(5),
)
def test_no_spelling_gets_more_past_the_limit(data: bytes) -> None:
    PublishRequest.FromString(data)
    assert counted(layout_of(PublishRequest.DESCRIPTOR), data, 1_000) > 1_000


@pytest.mark.parametrize(
    ("fields", "pauses"), [(0, 0), (SLICE_FIELDS - 1, 0), (SLICE_FIELDS + 1, 1), (9 * SLICE_FIELDS - 1, 8)]
)
def test_counting_pauses_after_each_slice_of_fields_at_any_depth(fields: int, pauses: int) -> None:
    flat = PublishRequest(records=[{}] * fields)
    nested = PublishRequest(records=[{"headers": [{}] * (fields - 1)}] if fields else [])
    for request in (flat, nested):
        steps = count_objects(layout_of(PublishRequest.DESCRIPTOR), request.SerializeToString(), ENOUGH)
        assert list(steps) == [None] * pauses + [fields]


def test_a_large_value_is_one_field() -> None:
    data = PublishRequest(records=[{"value": bytes(1 << 20)}]).SerializeToString()
    assert list(count_objects(layout_of(PublishRequest.DESCRIPTOR), data, ENOUGH)) == [1]


@pytest.mark.parametrize("tag", [b"\x78", b"\xf8\x07"])
def test_a_slice_has_fewer_fields_if_their_numbers_are_long(tag: bytes) -> None:
    data = (tag + b"\x80" * 9 + b"\0") * SLICE_FIELDS
    assert list(count_objects(layout_of(PublishRequest.DESCRIPTOR), data, ENOUGH)).count(None) == 5 + (len(tag) > 1)
