"""The compiled check of batches lets pass only what Python's does, and reads the same header."""

import contextlib
import random
import struct
from functools import partial
from unittest import mock

import google_crc32c
import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.protocol import batch, compiled, kafka_batch, kafka_survey
from penstock.protocol.batch import BatchHeader, InvalidBatchError, check_record_batch, parse, serialized_head
from penstock.protocol.empty_batch import EMPTY_HEADER
from penstock.protocol.kafka_batch import kafka_prefix, parse_kafka
from penstock.protocol.kafka_records import KafkaRecords, encode_kafka_headers, encode_records
from tests.protocol.changed import changed
from tests.protocol.leaks import check_for_leaks

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(compiled.checked_header is compiled.decline_header, reason="pip install --editable ."),
]
USUAL = BatchHeader(1, 3, 50, 1_700_000_000_000, 1_700_000_000_009, 7, 2, 40, transactional=False, control=False)
ODD = {
    "compression": (0, 2, 5, 6),
    "record_count": (0, 1, 2**31 - 1, 2**31),
    "records_size": (0, 2**32 - 1),
    "base_timestamp_ms": (-1, 0, -(2**63), 2**63 - 1),
    "max_timestamp_ms": (-1, 0, -(2**63), 2**63 - 1),
    "producer_id": (-1, -2, 0, 2**63 - 1, -(2**63)),
    "producer_epoch": (-1, 0, 2**15 - 1, 2**15),
    "base_sequence": (-1, 0, 2**31 - 1),
    "transactional": (True,),
    "control": (True,),
}


def drawn(rng: random.Random) -> tuple[BatchHeader, bytes]:
    header = USUAL._replace(**{name: rng.choice(values) for name, values in ODD.items() if rng.random() < 0.15})
    return header, rng.randbytes(rng.choice((0, 1, 200, 300)))


def as_kafka(header: BatchHeader, records: bytes, rng: random.Random) -> bytes:
    attributes = (header.compression - 1) & 7 | header.transactional << 4 | header.control << 5
    attributes |= rng.choice((0, 0, 0, 0, 0, 0x08, 0x40, 0x8000))
    last_delta = header.record_count - rng.choice((1, 1, 1, 1, 0, 2))
    stamp = (header.producer_id, header.producer_epoch & 0xFFFF, header.base_sequence)
    fields = (attributes, last_delta & 0xFFFFFFFF, *header[3:5], *stamp, header.record_count)
    covered = struct.pack(">HIqqqHiI", *fields) + records
    return struct.pack(">BI", 2, google_crc32c.value(covered)) + covered


def test_record_batches() -> None:
    rng, passed, refused = random.Random(1), 0, 0
    for _ in range(5_000):
        header, records = drawn(rng)
        payload = serialized_head(header, records) + records
        payload = changed(payload, rng) if rng.random() < 0.4 else payload
        expected = None
        with contextlib.suppress(InvalidBatchError):
            expected, _ = parse(payload)
        found = compiled.checked_header(payload, BatchHeader, google_crc32c.extend)
        assert found is None or repr(found) == repr(expected)
        passed, refused = passed + (found is not None), refused + (expected is None)
    assert min(passed, refused) > 500


def test_kafkas_batches() -> None:
    rng, passed, refused = random.Random(2), 0, 0
    for _ in range(5_000):
        payload = as_kafka(*drawn(rng), rng)
        payload = changed(payload, rng) if rng.random() < 0.2 else payload
        expected = None
        in_python = mock.patch.object(kafka_batch, "checked_kafka_header", compiled.decline_header)
        with in_python, contextlib.suppress(InvalidBatchError):
            expected, _ = parse_kafka(kafka_prefix(0, 0, len(payload)) + payload)
        found = compiled.checked_kafka_header(payload, BatchHeader, google_crc32c.extend)
        assert repr(found) == repr(expected) or (found is None and expected.control)
        passed, refused = passed + (found is not None), refused + (expected is None)
    assert min(passed, refused) > 500


def test_a_usual_batch_needs_no_python() -> None:
    with mock.patch.object(batch, "parse", None):
        assert check_record_batch(serialized_head(USUAL, b"records") + b"records") == USUAL


def test_kafkas_form_is_no_record_batch() -> None:
    with pytest.raises(InvalidBatchError):
        check_record_batch(as_kafka(USUAL, b"records", random.Random(1)))


@pytest.mark.parametrize("size", [10, 1_000])
def test_nothing_is_kept(size: int) -> None:
    native, kafkas = serialized_head(USUAL, bytes(size)) + bytes(size), as_kafka(USUAL, bytes(size), random.Random(1))
    for check in (compiled.checked_header, compiled.checked_kafka_header):
        for payload in (native, native[:-1] + b"x", kafkas, kafkas + b"x"):
            check_for_leaks(partial(check, payload, BatchHeader, google_crc32c.extend), payload)


_CONTENTS = st.none() | st.binary(max_size=3) | st.just(bytes(70))
_TIMES = st.integers(-3, 70) | st.sampled_from([-(2**63), 2**63 - 1, 2**20])
_HEADERS = st.lists(st.tuples(st.binary(max_size=2), _CONTENTS), max_size=2).map(encode_kafka_headers)


@given(
    st.lists(st.tuples(_TIMES, _CONTENTS, _CONTENTS, _HEADERS), min_size=1, max_size=4),
    _TIMES,
    st.lists(st.tuples(st.integers(0, 500), st.binary(max_size=2)), max_size=2),
)
def test_the_compiled_survey_of_kafkas_records_agrees_with_python(records, base_ms, edits) -> None:
    deltas, keys, values, headers = zip(*records, strict=True)
    data = encode_records(KafkaRecords(range(len(records)), deltas, keys, values, dict(enumerate(headers))))
    for at, replacement in edits:
        data = data[: at % len(data)] + replacement + data[at % len(data) + 1 :]
    header = EMPTY_HEADER._replace(record_count=len(records), base_timestamp_ms=base_ms)
    expected = None
    with mock.patch.object(kafka_survey, "kafka_times", compiled.decline_times), contextlib.suppress(InvalidBatchError):
        expected = kafka_survey.survey_records(header, data)
    found = compiled.kafka_times(b"head" + data, 4, len(records), base_ms)
    if found is not None:
        assert expected == (*found, True)
    elif not edits and compiled.kafka_times is not compiled.decline_times:
        assert expected is None
