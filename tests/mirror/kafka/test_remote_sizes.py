"""Kafka reports only the size of the disk, so that of a log with remote storage is estimated."""

import pytest

from penstock.mirror.kafka.inventory import with_remote

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("offsets", "expected"),
    [((10, 100, 110), 10_000), ((10, 10, 110), 1_000), ((10, None, 110), 1_000), ((10, 110, 110), None)],
)
def test_the_offsets_below_the_disk_count_as_much_as_those_on_it(offsets, expected):
    assert with_remote(1_000, *offsets) == expected
