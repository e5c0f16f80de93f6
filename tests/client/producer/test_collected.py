"""The compiled classes of open batches behave as those in Python do."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client.producer import collected

compiled = pytest.importorskip("penstock.client.producer.compiled_collected", reason="pip install --editable .")


class Bytes(bytes):
    """As applications may have them."""


CONTENT = st.none() | st.binary(max_size=30) | st.sampled_from([Bytes(b"x"), "text", bytearray(b"x")])
TIMES = st.sampled_from([5, 5, 5, 5, 6, True, 5.0, 1 << 70, None])
ADDED = st.tuples(CONTENT, CONTENT, TIMES, st.sampled_from([None, "waiter"]))


def begin(kind: Any, keyed: bool, room: int, free: int) -> Any:
    memory, batch = kind.BufferMemory(), kind.BatchColumns()
    memory.used_bytes, memory.buffer_bytes = 100, 100 + free
    batch.memory, batch.room, batch.timestamp_ms, batch.has_waiters = memory, room, 5, False
    batch.values, batch.keys, batch.waiters = [], [] if keyed else None, []
    return batch


def state(batch: Any) -> tuple[object, ...]:
    columns = (batch.values, batch.keys, batch.waiters)
    return (*columns, batch.has_waiters, batch.room, batch.timestamp_ms, batch.memory.used_bytes)


@given(st.booleans(), st.integers(-5, 200), st.integers(0, 800), st.lists(ADDED, max_size=8))
def test_both_take_the_same_records(keyed: bool, room: int, free: int, added: list[tuple[Any, ...]]) -> None:
    ours, theirs = (begin(kind, keyed, room, free) for kind in (collected, compiled))
    for record in added:
        assert ours.add(*record) is theirs.add(*record)
        assert state(ours) == state(theirs)


def test_one_that_is_not_complete_says_so() -> None:
    batch = begin(compiled, keyed=False, room=100, free=1000)
    del batch.values
    with pytest.raises(AttributeError, match="values"):
        batch.add(None, b"x", 5, None)
    with pytest.raises(TypeError, match="4 arguments"):
        batch.add(None)


def test_sizes_are_those_of_the_accumulator() -> None:
    batch = begin(compiled, keyed=True, room=100, free=1000)
    assert batch.add(b"key", b"value", 5, None)
    assert batch.room == 100 - collected.RECORD_OVERHEAD - 8
    assert batch.memory.used_bytes == 100 + collected.RECORD_OVERHEAD + 8 + collected.RECORD_MEMORY
