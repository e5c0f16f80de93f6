"""A member of a share group that asks one node at a time does not wait at one while another has jobs for it."""

import pytest

from penstock.node.coordinators.queue.priorities import MEMBER_HOLD_MS
from tests.node.coordinators.queue.test_priorities import TICK_MS, Topics, id_of

WAIT_MS = 500
with_any_priorities = pytest.mark.parametrize("ranks", [{}, {"full": 1}, {"empty": 1}])


def waited_ms(stand):
    """Return how long a fetch waits at the node that leads only the empty topic."""
    request = stand.request(10, wait_ms=WAIT_MS, yield_ms=TICK_MS)
    return stand.answer_to(request._replace(topic_ids=(), partitions=((id_of("empty"), 0),)))[1]


@with_any_priorities
def test_a_fetch_yields_to_another_topic_of_its_member_while_that_has_jobs(ranks):
    stand, waits_ms = Topics({"empty": 0, "full": 300}, ranks), []
    waited_ms(stand)
    for _ in range(30):
        assert len(stand.finish(stand.fetch("full"))) == 10
        waits_ms.append(waited_ms(stand))
    assert waits_ms == [TICK_MS] * 29 + [WAIT_MS]


@with_any_priorities
def test_a_fetch_does_not_yield_to_the_topics_of_other_members(ranks):
    stand = Topics({"empty": 0, "full": 300}, ranks)
    stand.fetch("full", worker="bob")
    assert [waited_ms(stand) for _ in range(3)] == [WAIT_MS] * 3


@with_any_priorities
def test_a_fetch_soon_stops_yielding_to_a_topic_that_its_member_has_left(ranks):
    stand, yields = Topics({"empty": 0, "full": 300}, ranks), MEMBER_HOLD_MS // TICK_MS
    waited_ms(stand)
    stand.fetch("full")
    assert [waited_ms(stand) for _ in range(yields + 3)] == [TICK_MS] * yields + [WAIT_MS] * 3
