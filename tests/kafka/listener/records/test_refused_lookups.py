"""Which refused lookups of offsets end a connection."""

import pytest

from penstock.node.kafka.api import DisconnectError
from penstock.node.kafka.records.refused_lookups import MOST_PARTITIONS, PERIOD_S, RefusedLookups


@pytest.mark.parametrize("partitions", [1, 10 * MOST_PARTITIONS])
def test_the_fourth_refusal_of_a_partition_ends_the_connection(partitions):
    lookups, asked = RefusedLookups(), [("t", index) for index in range(partitions)]
    for now_s in range(3):
        lookups.note(asked * 2, now_s)
    with pytest.raises(DisconnectError):
        lookups.note(asked, 3)


def test_refusals_of_other_partitions_or_of_long_ago_do_not_add_up():
    lookups = RefusedLookups()
    for index in range(10 * MOST_PARTITIONS):
        lookups.note([("t", index)], 0)
    for period in range(1, 10):
        for _ in range(3):
            lookups.note([("u", 0)], period * PERIOD_S)
    with pytest.raises(DisconnectError):
        lookups.note([("u", 0)], 9 * PERIOD_S)
