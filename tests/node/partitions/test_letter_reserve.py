"""The dead letters of queues get a part of the reserve of full stores (rule 124)."""

import pytest

from penstock.node.partitions.allowances import DeadLetterReserve
from penstock.node.partitions.replication.events import LeaderAndIsr
from penstock.protocol.reasons import Reason
from penstock.storage import ReserveUse
from penstock.storage.disk_space import DiskSpaceState, DiskSpaceStats
from penstock.storage.reserve import ReserveBudget
from tests.node.partitions.replica import Replica, reason
from tests.node.partitions.test_reached_quota import (
    AT_HARD_LIMIT,
    FREEING_LETTER,
    GROUPS_LETTER,
    QUEUES_LETTER,
    answer,
    reach,
)


class Room:
    def __init__(self, state=DiskSpaceState.FULL):
        self.state, self.stats, self.left = state, DiskSpaceStats(10**6, 10**6, 0, 0), 80_000

    def reserve_budget(self):
        return ReserveBudget(self.left, 20_000)


def with_full(node_id):
    replica, room = Replica(), Room(DiskSpaceState.FULL if node_id == 1 else DiskSpaceState.OK)
    replica.letter_reserve = DeadLetterReserve(room)
    if node_id == 1:
        replica.store_is_full = replica.store_has_reserve = lambda: True
        replica.log.reserve_use = ReserveUse.REPLICATION
    view = LeaderAndIsr(1, 1, 1, (1, 2), frozenset({1, 2}), 1, 1, full=frozenset({node_id}))
    replica.partition.shell.on_view(view, 1)
    return replica, room


def taken(replica, write=QUEUES_LETTER):
    reasons = [reason(answer(replica, write)) for _ in range(10)]
    assert set(reasons) <= {None, Reason.STORE_FULL}
    return reasons.count(None)


@pytest.mark.parametrize("node_id", [1, 2])
@pytest.mark.parametrize("is_over_quota", [False, True])
def test_rule_124_a_few_dead_letters_of_queues_fit_into_the_reserve(node_id, is_over_quota):
    replica, _ = with_full(node_id)
    if is_over_quota:
        reach(replica, usage=AT_HARD_LIMIT)
    assert [taken(replica, GROUPS_LETTER), taken(replica), taken(replica)] == [0, 3, 0]


@pytest.mark.parametrize("node_id", [1, 2])
def test_letters_that_free_records_pass_a_share_that_others_have_used_up_but_not_the_whole(node_id):
    replica, _ = with_full(node_id)
    assert [taken(replica), taken(replica, FREEING_LETTER), taken(replica, FREEING_LETTER)] == [3, 3, 0]
    assert replica.letter_reserve.admit(b"other", 1_000)


def test_more_follow_when_room_was_made():
    replica, room = with_full(1)
    assert taken(replica) == 3
    room.stats = room.stats._replace(used=10**6 - 1)
    assert [taken(replica), taken(replica)] == [3, 0]
    replica.letter_reserve.renew()
    assert taken(replica) == 3


def test_the_last_part_of_the_reserve_is_not_for_dead_letters():
    replica, room = with_full(1)
    room.left = 21_000
    assert taken(replica) == 0


def test_one_topic_does_not_take_the_room_of_another():
    reserve = DeadLetterReserve(Room())
    while charge := reserve.admit(b"flooded", 1_000):
        charge()
    assert reserve.admit(b"other", 1_000) is not None


def test_a_large_letter_leaves_room_for_the_small_ones_of_other_topics():
    reserve = DeadLetterReserve(room := Room())
    reserve.admit(b"large", 25_000)()
    assert [bool(reserve.admit(b"other", size)) for size in (1_000, 25_000)] == [True, False]
    room.stats = room.stats._replace(used=10**6 - 1)
    assert reserve.admit(b"other", 25_000)
