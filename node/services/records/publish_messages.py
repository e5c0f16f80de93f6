"""The messages of Publish: the checks of a request, its records as they are stored, and the response. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal

from penstock.node.services.records.shared_batches import Published, Records
from penstock.protocol.batch import NOT_STAMPED, BatchHeader, ProducerStamp, seal
from penstock.protocol.errors import REUSED_REQUEST_ID, PenstockError
from penstock.protocol.limits import MAX_BATCH_RECORDS, MAX_REQUEST_ID
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1 import record_pb2

_WORST_FIRST = (Outcome.UNKNOWN, Outcome.DEFINITE, Outcome.RETRIABLE)
type _Text = Literal["key_text", "value_text", "time"]
_TEXTS: dict[_Text, str] = {"key_text": "key", "value_text": "value", "time": "timestamp_ms"}
"""The text fields of a record, each with the field that it stands for."""


def records_of(request: pb.PublishRequest) -> Records:
    """Return a request's records with text fields converted. Raises errors that do not depend on the topic."""
    _validate(request, len(container := request.records))
    records = container[:]  # each walk through protobuf's own container costs a microsecond more
    for index, record in enumerate(records):
        has = record.HasField
        for text in _TEXTS:
            if has(text):
                _take_text(record, text, index)
    return records


def _validate(request: pb.PublishRequest, count: int) -> None:
    if not count:
        raise PenstockError(Reason.INVALID_ARGUMENT, "records is empty: send at least one record")
    if count > MAX_BATCH_RECORDS:
        text = f"the request has {count} records, the limit is {MAX_BATCH_RECORDS}: send several requests"
        raise PenstockError(Reason.RECORD_TOO_LARGE, text)
    if request.HasField("expected_offset") and not request.HasField("partition"):
        raise PenstockError(Reason.INVALID_ARGUMENT, "expected_offset requires partition: set partition too")
    if len(request.request_id) > MAX_REQUEST_ID:
        text = f"request_id has {len(request.request_id)} characters, the limit is {MAX_REQUEST_ID}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def _take_text(record: Any, text: _Text, index: int) -> None:
    """Move the value of a text field into the field that it stands for."""
    name, given = _TEXTS[text], getattr(record, text)
    if record.HasField(name):
        raise PenstockError(Reason.INVALID_ARGUMENT, f"record {index} has {name} and {text}: set one of them")
    setattr(record, name, _ms_of(given, index) if text == "time" else given.encode())
    record.ClearField(text)


def _ms_of(time: Any, index: int) -> int:
    time_ms: int = time.seconds * 1000 + time.nanos // 1_000_000
    if not -(2**63) <= time_ms < 2**63:
        raise PenstockError(Reason.INVALID_TIMESTAMP, f"the time of record {index}, in ms, does not fit into 64 bits")
    return time_ms


def batch_of(records: Records, now_ms: int, stamp: ProducerStamp = NOT_STAMPED) -> record_pb2.RecordBatch:
    """Return at least one record as the batch that is stored. `now_ms`: the time of those that have none."""
    record_set = record_pb2.RecordSet()
    add, has_headers = record_set.records.add, False
    times = [record.timestamp_ms if record.HasField("timestamp_ms") else now_ms for record in records]
    for delta, record in enumerate(records):
        added = add()  # setting fields is faster than giving them as arguments
        added.offset_delta, added.timestamp_delta_ms = delta, times[delta] - times[0]
        if (key := record.key) or record.HasField("key"):
            added.key = key
        if (value := record.value) or record.HasField("value"):
            added.value = value
        if headers := record.headers:
            added.headers.extend(headers[:])
            has_headers = True
    if has_headers:
        record_set.DiscardUnknownFields()  # they were copied with the headers
    fields = (record_pb2.COMPRESSION_NONE, len(records), 0, times[0], max(times), *stamp)
    header = BatchHeader(*fields, transactional=False, control=False)
    return seal(record_set.SerializeToString(), header)


def response_of(partition: int, offset: int, count: int, is_duplicate: bool) -> pb.PublishResponse:
    """Return the response for consecutive records of one partition."""
    response = pb.PublishResponse()
    add = response.records.add
    for place in range(offset, offset + count):
        add(partition=partition, offset=place, duplicate=is_duplicate)
    return response


def merged(
    groups: Mapping[int, Sequence[int]], outcomes: Mapping[int, Published | PenstockError], *, is_in_doubt: bool
) -> pb.PublishResponse | PenstockError:
    """Return the results in the order of the records, or an error if any partition failed.

    `groups` has the indexes of the records by partition.
    `is_in_doubt`: a part was sent again after an unknown outcome, so its duplicate may be this call's own effect.
    """
    failures = [outcome for partition in groups if isinstance(outcome := outcomes[partition], PenstockError)]
    appended = {partition: outcome for partition, outcome in outcomes.items() if isinstance(outcome, Published)}
    if failures:
        is_reused = any(REUSED_REQUEST_ID in one.metadata for one in failures)
        has_appended = any(not one.duplicate for one in appended.values())
        # Callers repeat a call with an unknown outcome, so duplicates must not hide a refusal that would never end.
        return _error_of_call(failures, len(failures if is_reused and not (has_appended or is_in_doubt) else outcomes))
    response = pb.PublishResponse()
    add = response.records.add
    records = [add() for indexes in groups.values() for _ in indexes]
    for partition, (base_offset, is_duplicate) in appended.items():
        for offset, index in enumerate(groups[partition], base_offset):
            record = records[index]
            record.partition, record.offset, record.duplicate = partition, offset, is_duplicate
    return response


def _error_of_call(failures: list[PenstockError], parts: int) -> PenstockError:
    """Return the one error of a call with several parts. It says "no effect" only if that is true of each part."""
    worst = min(failures, key=lambda error: _WORST_FIRST.index(error.outcome))
    if len(failures) < parts:
        text = f"{len(failures)} of {parts} partitions failed, the others were appended; one error: {worst}"
        return PenstockError(Reason.OUTCOME_UNKNOWN, text)
    return worst
