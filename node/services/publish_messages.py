"""The messages of Publish: checks of a request, its parts for single partitions, and the response to all. Pure."""

from collections.abc import Sequence
from typing import Any

from penstock.protocol.batch import NewRecord
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_BATCH_RECORDS
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import producer_service_pb2 as pb

MAX_REQUEST_ID = 256
_WORST_FIRST = (Outcome.UNKNOWN, Outcome.DEFINITE, Outcome.RETRIABLE)


def validate(request: pb.PublishRequest) -> None:
    """Raise an error if the request is wrong, whatever its topic is like."""
    if not request.records:
        raise PenstockError(Reason.INVALID_ARGUMENT, "records is empty: send at least one record")
    if len(request.records) > MAX_BATCH_RECORDS:
        text = (
            f"the request has {len(request.records)} records, the limit is {MAX_BATCH_RECORDS}: send several requests"
        )
        raise PenstockError(Reason.RECORD_TOO_LARGE, text)
    if request.HasField("expected_offset") and not request.HasField("partition"):
        raise PenstockError(Reason.INVALID_ARGUMENT, "expected_offset requires partition: set partition too")
    if len(request.request_id) > MAX_REQUEST_ID:
        text = f"request_id has {len(request.request_id)} characters, the limit is {MAX_REQUEST_ID}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def take_texts(record: Any, index: int) -> None:
    """Put what is given as text where everything else reads it."""
    for text, name in (("key_text", "key"), ("value_text", "value"), ("time", "timestamp_ms")):
        if not record.HasField(text):
            continue
        if record.HasField(name):
            raise PenstockError(Reason.INVALID_ARGUMENT, f"record {index} has {name} and {text}: set one of them")
        given = getattr(record, text)
        if text == "time":
            record.timestamp_ms = _ms_of(given, index)
        else:
            setattr(record, name, given.encode())
        record.ClearField(text)


def _ms_of(time: Any, index: int) -> int:
    time_ms: int = time.seconds * 1000 + time.nanos // 1_000_000
    if not -(2**63) <= time_ms < 2**63:
        raise PenstockError(Reason.INVALID_TIMESTAMP, f"the time of record {index}, in ms, does not fit into 64 bits")
    return time_ms


def part_of(request: pb.PublishRequest, partition: int, indexes: list[int]) -> pb.PublishRequest:
    """Return the request for one partition's records."""
    part = pb.PublishRequest(topic=request.topic, partition=partition, request_id=request.request_id)
    part.records.extend(request.records[index] for index in indexes)
    if request.HasField("expected_offset"):
        part.expected_offset = request.expected_offset
    return part


def new_record(record: pb.PublishRecord, now_ms: int) -> NewRecord:
    """Return the record as it is stored. `now_ms`: its time if it has none."""
    return NewRecord(
        record.key if record.HasField("key") else None,
        record.value if record.HasField("value") else None,
        record.timestamp_ms if record.HasField("timestamp_ms") else now_ms,
        [(header.key, header.value if header.HasField("value") else None) for header in record.headers],
    )


def merged(
    request: pb.PublishRequest,
    groups: list[list[int]],
    outcomes: "Sequence[Sequence[pb.PublishedRecord] | BaseException]",
) -> pb.PublishResponse:
    """Return the results in the order of the records. Raises an error if any partition failed."""
    failures = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
    if failures:
        raise _error_of_call(failures, len(outcomes))
    placed: list[pb.PublishedRecord] = [pb.PublishedRecord()] * len(request.records)
    for indexes, records in zip(groups, outcomes, strict=True):
        if not isinstance(records, BaseException):
            for index, record in zip(indexes, records, strict=True):
                placed[index] = record
    return pb.PublishResponse(records=placed)


def _error_of_call(failures: list[BaseException], parts: int) -> BaseException:
    """Return the one error of a call with several parts. It says "no effect" only if that is true of each part."""
    errors = []
    for failure in failures:
        if not isinstance(failure, PenstockError):  # a bug, or the node stops
            return failure
        errors.append(failure)
    worst = min(errors, key=lambda error: _WORST_FIRST.index(error.outcome))
    if len(errors) < parts:
        text = f"{len(errors)} of {parts} partitions failed, the others were appended; one error: {worst}"
        return PenstockError(Reason.OUTCOME_UNKNOWN, text)
    return PenstockError(worst.reason, worst.message, worst.metadata)
