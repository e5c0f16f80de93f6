"""Messages as tuples: the compiled code and the generated classes agree, on all that nodes read and write so."""

import random
from functools import partial
from unittest import mock

import pytest
from google.protobuf.message import DecodeError

from penstock.node.partitions.replication import wire
from penstock.node.services.records import producer_service
from penstock.protocol import compiled, messages
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_REQUEST_BATCHES
from penstock.protocol.messages import Kind
from penstock.protocol.reasons import Reason
from tests.protocol.changed import changed
from tests.protocol.leaks import check_for_leaks

pytestmark = pytest.mark.long

CODECS = pytest.mark.parametrize(
    "codec",
    [wire.REQUESTS, wire.RESPONSES, producer_service._REQUESTS, producer_service._RESPONSES],
    ids=lambda codec: codec._type.__name__,
)
is_compiled = pytest.mark.skipif(compiled.read_tuple is compiled.decline_message, reason="pip install --editable .")
RANGES = {
    Kind.INT32: (-(2**31), 2**31 - 1),
    Kind.INT64: (-(2**63), 2**63 - 1),
    Kind.UINT32: (0, 2**32 - 1),
    Kind.UINT64: (0, 2**63 - 1),
}


def in_python():
    return mock.patch.multiple(messages, read_tuple=compiled.decline_message, write_tuple=compiled.decline_message)


def drawn(resolved, rng):
    return tuple.__new__(resolved[0], [drawn_field(field, rng) for field in resolved[1]])


def drawn_field(field, rng):
    if field.kind is Kind.NOTHING or (field.has_presence and field.absent is None and rng.random() < 0.3):
        return None
    if field.kind is Kind.MESSAGES:
        return [drawn(field.inner, rng) for _ in range(rng.randrange(4))]
    if field.kind is Kind.MESSAGE:
        return drawn(field.inner, rng)
    if field.kind is Kind.BYTES:
        return rng.randbytes(rng.choice((0, 1, 16, 127, 128, 300)))
    if field.kind is Kind.BOOL:
        return rng.random() < 0.5
    lowest, highest = RANGES[field.kind]
    return rng.choice((0, 1, 127, 128, max(lowest, -1), lowest, highest, rng.randint(lowest, highest)))


@CODECS
def test_what_is_written_is_read_again_by_both(codec) -> None:
    rng = random.Random(1)
    for _ in range(300):
        items = drawn(codec._resolved, rng)
        data = codec.write(items)
        assert repr(codec.read(data)[0]) == repr(items)  # types too
        with in_python():
            assert repr(codec.read(data)[0]) == repr(items)
            assert codec._type.FromString(codec.write(items)) == codec._type.FromString(data)


@is_compiled
@CODECS
def test_usual_messages_are_not_declined(codec) -> None:
    rng = random.Random(2)
    for _ in range(100):
        items = drawn(codec._resolved, rng)
        data = compiled.write_tuple(codec._resolved, items)
        assert compiled.read_tuple(codec._resolved, codec._type.FromString(data).SerializeToString()) == items


@is_compiled
@CODECS
def test_of_damaged_messages_it_reads_only_what_protobuf_reads_alike(codec) -> None:
    rng, read, refused = random.Random(3), 0, 0
    for _ in range(1_500):
        data = changed(codec.write(drawn(codec._resolved, rng)), rng)
        items = compiled.read_tuple(codec._resolved, data)
        with in_python():
            try:
                expected, _ = codec.read(data)
            except DecodeError:
                expected, refused = None, refused + 1
        assert items is None or repr(items) == repr(expected)
        read += items is not None
    assert min(read, refused) > 50


def test_a_message_with_other_fields_comes_whole_as_well() -> None:
    request = wire.pb.ReplicateRequest(node_epoch=3, closes=[7])
    assert wire.REQUESTS.read(request.SerializeToString()) == (wire.ReplicateRequestFields(3, [], 0, 0), request)


@pytest.mark.parametrize("wrong", [-1, 2**64, "1", 1.5])
def test_a_value_that_does_not_fit_is_not_written(wrong) -> None:
    with pytest.raises((ValueError, TypeError)):
        wire.REQUESTS.write(wire.ReplicateRequestFields(wrong, [], 0, 0))


def test_a_request_may_have_only_so_many_batches() -> None:
    empty = b"\x1a\x00"
    with pytest.raises(PenstockError, match="100001 batches") as caught:
        producer_service.read_request(empty * (MAX_REQUEST_BATCHES + 1))
    assert caught.value.reason is Reason.INVALID_ARGUMENT
    assert len(producer_service.read_request(empty * MAX_REQUEST_BATCHES).batches) == MAX_REQUEST_BATCHES


def test_a_follower_takes_any_number_of_batches() -> None:
    """A read of 1 MiB has more than a request may, if they are tiny. A refusal would end the follower each time."""
    data = wire.RESPONSES.write(
        wire.ReplicateResponseFields([(1, True, [(0, 0, 0, 0, None, b"", 0)] * (MAX_REQUEST_BATCHES + 1))], [])
    )
    ((_, _, batches),) = wire.RESPONSES.read(data)[0].appends
    assert len(batches) == MAX_REQUEST_BATCHES + 1


@is_compiled
def test_nothing_is_kept() -> None:
    form, payload = wire.RESPONSES._resolved, bytes(300)
    items = ([(1_000, True, [(1_000, 1_001, 1_002, 1_003, None, payload, 1)] * 2)], [(1_000,) * 6])
    data = compiled.write_tuple(form, items)
    check_for_leaks(lambda: compiled.write_tuple(form, items), payload, items)
    for given in (data, data[:-1], data + b"\x0a\x00"):
        check_for_leaks(partial(compiled.read_tuple, form, given), given, form)
