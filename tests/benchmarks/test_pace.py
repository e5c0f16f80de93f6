"""When the records of an open loop are due, and where they go."""

import pytest

from benchmarks.pace import Pace
from tests.benchmarks.fakes import workload

pytestmark = pytest.mark.long


def paced(**fields: object) -> Pace:
    return Pace(workload("open", "open_loop", records=0, rate=1_000, seconds=1.0, partitions=3, **fields))


def test_records_take_turns_over_the_partitions_unless_the_client_chooses() -> None:
    assert [paced().partition_of(number) for number in range(4)] == [0, 1, 2, 0]
    assert paced(keyless=True).partition_of(1) is None
