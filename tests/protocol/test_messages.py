"""The messages that nodes read into tuples and write from them: no field is lost, or taken for another."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.internal.v1 import data_pb2 as twin
from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.partitions import AppendResult
from penstock.node.partitions.replication import wire
from penstock.node.partitions.replication.events import FollowerPosition
from penstock.node.services.records import producer_service
from penstock.node.services.records.producer_service import ProduceRequestBatch
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.limits import MAX_REQUEST_BATCHES
from penstock.protocol.reasons import Reason
from penstock.v1.producer_service_pb2 import ProduceResponse

pytestmark = pytest.mark.long

INT32, INT64 = (st.just(0) | st.integers(-(2**bits), 2**bits - 1) for bits in (31, 63))
UINT32, UINT64 = (st.just(0) | st.integers(0, 2**bits - 1) for bits in (32, 64))
BYTES = st.binary(max_size=4)
PAYLOADS = BYTES | st.just(b"x" * 3 * wire.LARGE_BATCH_BYTES)
STORED = "base_offset last_offset leader_epoch append_time_ms _ batch timestamp_type"
REPORTED = "slot high_watermark log_start_offset passed_offset announced_start last_stable_offset"


def few(*fields):
    return st.lists(st.tuples(*fields), max_size=3)


def named(names, values):
    return {name: value for name, value in zip(names.split(), values, strict=True) if value is not None}


@given(UINT64, few(UINT32, st.builds(FollowerPosition, INT32, INT64, INT32, INT64, INT64, INT64)), UINT64, UINT64)
def test_a_followers_request(epoch, fetches, hot, cold) -> None:
    fields = wire.ReplicateRequestFields(epoch, fetches, hot, cold)
    data = wire.write_request(fields)
    listed = [{"slot": slot, "position": position._asdict()} for slot, position in fetches]
    assert pb.ReplicateRequest.FromString(data) == pb.ReplicateRequest(**fields._replace(fetches=listed)._asdict())
    assert repr(wire.read_request(data)) == repr((fields, None))  # types too


@given(
    few(UINT32, st.booleans(), few(INT64, INT64, INT32, INT64, st.none(), PAYLOADS, st.integers(0, 3))),
    few(UINT32, INT64, INT64, INT64, INT64, st.none() | INT64),
)
def test_a_leaders_response(appends, progress) -> None:
    fields = wire.ReplicateResponseFields(appends, progress)
    data = wire.write_response(fields)
    assert pb.ReplicateResponse.FromString(data) == pb.ReplicateResponse(
        appends=[
            {"slot": slot, "cold": cold, "batches": [named(STORED, one) for one in batches]}
            for slot, cold, batches in appends
        ],
        progress=[named(REPORTED, one) for one in progress],
    )
    assert repr(wire.read_response(data)) == repr((fields, None))


@pytest.mark.parametrize(
    ("kind", "usual", "read"),
    [
        (pb.ReplicateRequest, wire.ReplicateRequestFields, wire.read_request),
        (pb.ReplicateResponse, wire.ReplicateResponseFields, wire.read_response),
    ],
)
def test_a_message_with_any_other_field_comes_whole_as_well(kind, usual, read) -> None:
    for field in kind.DESCRIPTOR.fields:
        value = {} if field.message_type else 7
        message = kind(**{field.name: [value] if field.is_repeated else value})
        assert read(message.SerializeToString())[1] == (None if field.name in usual._fields else message)


@given(
    st.integers(0, 3),
    st.none() | st.tuples(INT64, INT32),
    few(UINT64, BYTES, UINT32, st.none() | INT64, st.none() | INT32, BYTES, BYTES),
    st.booleans(),
)
def test_a_producers_request(acks, timeout, batches, names_partitions) -> None:
    request = twin.ProduceRequest(
        acks=acks,
        timeout=timeout and named("seconds nanos", timeout),
        batches=[ProduceRequestBatch(*one)._asdict() for one in batches],
        names_partitions=names_partitions,
    )
    assert producer_service.read_request(request.SerializeToString()) == (acks, timeout, batches, names_partitions)


@given(st.builds(AppendResult, INT64, INT32, INT64, INT64, st.integers(0, 3), st.booleans()), UINT64)
def test_a_producers_response_keeps_the_order_of_its_results(result, number) -> None:
    error = PenstockError(Reason.INVALID_BATCH, "wrong")
    appended, refused = {"appended": result._asdict()}, {"error": to_status(error)}
    data = producer_service.write_response([(number, result), (2, error), (3, [result, error]), (4, result)], 5, "q", 6)
    results = [
        {"batch_number": number} | appended,
        {"batch_number": 2} | refused,
        {"batch_number": 3, "requests": {"results": [appended, {"index": 1} | refused]}},
        {"batch_number": 4} | appended,
    ]
    expected = ProduceResponse(results=results, throttle_time_ms=5, quota="q", queue_time_ms=6)
    assert ProduceResponse.FromString(data) == expected


def test_a_request_may_have_only_so_many_batches() -> None:
    empty = b"\x1a\x00"
    with pytest.raises(PenstockError, match="100001 batches") as caught:
        producer_service.read_request(empty * (MAX_REQUEST_BATCHES + 1))
    assert caught.value.reason is Reason.INVALID_ARGUMENT
    assert len(producer_service.read_request(empty * MAX_REQUEST_BATCHES).batches) == MAX_REQUEST_BATCHES


def test_a_follower_takes_any_number_of_batches() -> None:
    """A read of 1 MiB has more than a request may, if they are tiny. A refusal would end the follower each time."""
    sent = [(0, 0, 0, 0, None, b"", 0)] * (MAX_REQUEST_BATCHES + 1)
    data = wire.write_response(wire.ReplicateResponseFields([(1, True, sent)], []))
    assert wire.read_response(data)[0].appends == [(1, True, sent)]
