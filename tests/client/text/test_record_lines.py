"""A record as a line of JSON: nothing is lost, and what cannot be read is refused by name."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client import Record
from penstock.client.text.lines import (
    MAX_TIMESTAMP_MS,
    BytesEncoding,
    Export,
    JsonLineRecord,
    LineFormatError,
    decode_json_line,
    encode_json_line,
)

pytestmark = pytest.mark.long

data = st.none() | st.binary() | st.text().map(str.encode)
records = st.builds(
    Record,
    topic=st.text(min_size=1),
    partition=st.integers(0, 1000),
    offset=st.integers(0, MAX_TIMESTAMP_MS),
    timestamp_ms=st.integers(-MAX_TIMESTAMP_MS, MAX_TIMESTAMP_MS),
    key=data,
    value=data,
    headers=st.lists(st.tuples(st.text(), data), max_size=4).map(tuple),
    leader_epoch=st.just(0),
)


@given(records, st.sampled_from(BytesEncoding))
def test_every_record_comes_back_whole_from_one_line(record: Record, encoding: BytesEncoding) -> None:
    line = encode_json_line(record, encoding)
    assert line.endswith(b"\n")
    assert len(line.splitlines()) == 1
    there = JsonLineRecord(record.key, record.value, record.headers, record.partition, record.timestamp_ms)
    assert decode_json_line(line) == there._replace(export=Export.RAW)


def test_only_the_value_is_needed() -> None:
    assert decode_json_line(b'{"value": "v"}') == JsonLineRecord(None, b"v", (), None, None)
    assert decode_json_line(b'{"value": null, "key": "", "headers": null}') == JsonLineRecord(b"", None, (), None, None)


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("", "is not JSON"),
        ("{'value': 1}", "is not JSON"),
        ("[1, 2]", "is not a JSON object"),
        ('{"key": "k"}', "has no value"),
        ('{"value": "v", "vlaue": "w"}', "'vlaue'"),
        ('{"value": "v", "value": "w"}', "'value' twice"),
        ('{"value": "v", "value_hex": "00"}', "both value and value_hex"),
        ('{"value": {"a": 1}}', "value that is not text"),
        ('{"value": 7}', "value that is not text"),
        ('{"value_hex": "0"}', "value_hex that is not valid hex"),
        ('{"value_base64": "/wA"}', "value_base64 that is not valid base64"),
        ('{"value": "\\ud800"}', "value that is not valid Unicode"),
        ('{"value": "v", "partition": -1}', "partition"),
        ('{"value": "v", "partition": true}', "partition"),
        ('{"value": "v", "timestamp_ms": "2026-01-31"}', "timestamp_ms"),
        ('{"value": "v", "timestamp_ms": 9223372036854775808}', "timestamp_ms"),
        ('{"value": "v", "headers": {"a": "b"}}', "headers"),
        ('{"value": "v", "headers": [{"key": "a"}]}', "has no value"),
        ('{"value": "v", "headers": [{"key": null, "value": "b"}]}', "header without a key"),
        ('{"value": "v", "headers": [{"key_hex": "ff", "value": "b"}]}', "header whose key is not UTF-8"),
        ('{"value": ' + "[" * 100_000, "nested too deeply"),
        ('{"value": ' + "9" * 5_000 + "}", "too long"),
        ('{"error": {"reason": "NOT_SERVING"}}', "has no value"),
    ],
)
def test_what_is_no_record_is_refused_by_name(line: str, told: str) -> None:
    with pytest.raises(LineFormatError, match=told) as refused:
        decode_json_line(line.encode())
    assert len(str(refused.value)) < 200


def test_text_in_another_encoding_is_refused() -> None:
    with pytest.raises(LineFormatError, match="0xff"):
        decode_json_line(b'{"value": "\xff"}')


def test_the_topic_and_the_offset_are_those_of_the_record_that_was_read() -> None:
    line = json.loads(encode_json_line(Record("orders", 1, 7, 5, None, b"v", (), 0)))
    assert (line["topic"], line["offset"]) == ("orders", 7)
