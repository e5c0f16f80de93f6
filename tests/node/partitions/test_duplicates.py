"""The answer to a batch that an idempotent producer sends again is that of the original."""

import pytest

from penstock.protocol.batch import ProducerStamp
from penstock.storage import MoveStart
from tests.node.partitions.replica import Replica, request


def batch(sequence, now_ms):
    return request(ProducerStamp(7, 0, sequence), transactional=False)._replace(now_ms=now_ms)


@pytest.mark.parametrize("original", ["in flight", "committed", "of a former leader"])
def test_a_duplicate_has_the_append_time_of_its_original(original):
    replica = Replica()
    replica.send(batch(0, 1_000))
    replica.send(batch(1, 2_000))
    if original != "in flight":
        replica.replicate()
    if original == "of a former leader":
        replica = Replica(replica.disk.copy(), 2, mark=2)
    answers = [replica.send(batch(sequence, 9_000)) for sequence in (0, 1)]
    replica.replicate()
    assert [(one.base_offset, one.append_time_ms, one.duplicate) for (one,) in answers] == [
        (0, 1_000, True),
        (1, 2_000, True),
    ]


def test_a_batch_whose_original_was_deleted_is_still_a_duplicate():
    replica = Replica()
    replica.send(batch(0, 1_000))
    replica.replicate()
    replica.committer.commit([MoveStart(replica.log, 1, 1)])
    (answer,) = Replica(replica.disk.copy(), 2, mark=1).send(batch(0, 9_000))
    assert (answer.base_offset, answer.duplicate) == (0, True)
