"""Which compressed batches of a connection are read."""

import pytest

from penstock.node.kafka.records.sampling import BELIEVED_PER_READ, FIRST_BYTES, BatchSampler

pytestmark = pytest.mark.long

SIZE = FIRST_BYTES // 4


def read(sampler: BatchSampler, batches: int) -> list[int]:
    """Return which of so many right batches are read."""
    found = []
    for number in range(batches):
        if not sampler.believes(SIZE):
            sampler.on_right(SIZE)
            found.append(number)
    return found


def test_the_first_batches_are_read_and_then_a_share() -> None:
    assert read(BatchSampler(), 140) == [0, 1, 2, 3, 4, 5 + BELIEVED_PER_READ, 6 + 2 * BELIEVED_PER_READ]


@pytest.mark.parametrize("before", [0, 10])
def test_all_are_read_after_a_wrong_one(before: int) -> None:
    sampler = BatchSampler()
    read(sampler, before)
    sampler.on_wrong()
    assert read(sampler, 100) == list(range(100))


def test_what_is_read_for_other_reasons_is_not_saved_up() -> None:
    sampler = BatchSampler()
    for _ in range(1000):
        sampler.on_right(SIZE)
    assert read(sampler, BELIEVED_PER_READ + 1) == [BELIEVED_PER_READ]
