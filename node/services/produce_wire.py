"""The messages of a Produce stream as tuples (see protocol.messages)."""

from collections.abc import Iterable
from typing import NamedTuple

from penstock.internal.v1 import data_pb2 as twin
from penstock.node.partitions import AppendResult
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.limits import MAX_REQUEST_BATCHES
from penstock.protocol.messages import Codec, Form
from penstock.v1 import producer_service_pb2 as pb

Result = tuple[int, AppendResult | PenstockError]
"""By batch number."""


class PartitionBatch(NamedTuple):
    """A batch of a request."""

    batch_number: int
    topic_id: bytes
    partition: int
    expected_offset: int | None
    leader_epoch: int | None
    batch: bytes


class ProduceRequest(NamedTuple):
    """A request."""

    acks: int
    timeout: tuple[int, int] | None
    """Seconds and nanoseconds."""
    batches: list[PartitionBatch]
    names_partitions: bool


class _Response(NamedTuple):
    results: list[tuple[int, AppendResult]]


_BATCH = Form(" ".join(PartitionBatch._fields), PartitionBatch)
_REQUESTS = Codec(
    twin.ProduceRequest, ProduceRequest, MAX_REQUEST_BATCHES, timeout=Form("seconds nanos"), batches=_BATCH
)
_RESULT = Form("batch_number appended", appended=Form(" ".join(AppendResult._fields)))
_RESPONSES = Codec(pb.ProduceResponse, _Response, results=_RESULT)


def read_request(data: bytes) -> ProduceRequest:
    """Return a request. Raises DecodeError, and INVALID_ARGUMENT for too many batches."""
    return _REQUESTS.read(data)[0]


def write_response(results: Iterable[Result], pause_ms: int, quota: str) -> bytes:
    """Return a serialized ProduceResponse, with the results in their order.

    Serialized messages that are joined are one message with the fields of all.
    """
    parts = [pb.ProduceResponse(throttle_time_ms=pause_ms, quota=quota).SerializeToString()] if pause_ms else []
    appended: list[tuple[int, AppendResult]] = []
    for batch_number, outcome in results:
        if isinstance(outcome, PenstockError):
            refused = pb.ProduceResponse(results=[pb.BatchResult(batch_number=batch_number, error=to_status(outcome))])
            parts += (_RESPONSES.write(_Response(appended)), refused.SerializeToString())
            appended = []
        else:
            appended.append((batch_number, outcome))
    return b"".join((*parts, _RESPONSES.write(_Response(appended))))
