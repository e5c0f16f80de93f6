"""The frame around data with a schema."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client.schemas.codec import MAX_ID, NotFramedError, decode_path, encode_path, head_of, id_of

pytestmark = pytest.mark.long


@given(st.integers(0, MAX_ID), st.binary())
def test_the_id_is_read_back(schema_id: int, rest: bytes) -> None:
    assert id_of(head_of(schema_id) + rest) == schema_id


def test_the_head_is_as_documented() -> None:
    assert head_of(258) == b"\0\0\0\1\2"


@pytest.mark.parametrize("data", [b"", b"\0", b"\0\0\0\1", b'{"a": 1}', b"\1\0\0\0\1x"])
def test_other_data_is_refused(data: bytes) -> None:
    with pytest.raises(NotFramedError):
        id_of(data)


@given(st.lists(st.integers(0, 1 << 31), min_size=1, max_size=8), st.binary())
def test_the_path_to_a_message_type_is_read_back(steps: list[int], rest: bytes) -> None:
    path = encode_path(steps)
    assert decode_path(path + rest, 0) == (steps, len(path))


def test_the_first_type_has_a_short_form_and_a_long_one() -> None:
    assert encode_path([0]) == b"\0"
    assert decode_path(b"\0x", 0) == ([0], 1)
    assert decode_path(b"\2\0x", 0) == ([0], 2)


@pytest.mark.parametrize("data", [b"", b"\2", b"\4\2", b"\xff" * 20, b"\1", b"\xff\xff\xff\xff\7"])
def test_a_damaged_path_is_refused(data: bytes) -> None:
    with pytest.raises(NotFramedError):
        decode_path(data, 0)
