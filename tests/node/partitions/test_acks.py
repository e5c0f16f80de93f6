"""When a leader is done with a batch, by its acks. Until then its bytes count against the client's limits."""

import pytest

from penstock.v1 import common_pb2
from tests.node.partitions.replica import Replica, request


@pytest.mark.parametrize("acks", [common_pb2.ACKS_NONE, common_pb2.ACKS_LEADER])
def test_a_batch_counts_until_it_is_on_the_leaders_disk_even_if_nobody_is_answered(acks: int) -> None:
    """Else a producer that is faster than the disk fills the node's memory."""
    replica = Replica()
    answers = replica.send(request(transactional=False, acks=acks))
    assert answers == []
    replica.flush()
    assert [answer.base_offset for answer in answers] == [0]
