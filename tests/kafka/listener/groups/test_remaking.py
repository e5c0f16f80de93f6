"""Random schedules in which a topic is made again under Kafka's members, while coordinators change."""

from unittest import mock

import pytest

from penstock.node.kafka.groups.reconciliation import ClassicMember, MemberAssignmentView
from tests.kafka.listener.groups.remaking import RemakingWorld, run_remaking
from tests.violation import Violation

pytestmark = pytest.mark.long

FOUND_FAULTS = (77, 122, 124, 173, 181, 205, 220, 482, 829, 909)
BUDGET = 200

_untold = ClassicMember._untold

MUTANTS = {
    "the number goes on": (
        MemberAssignmentView,
        "number",
        property(lambda view: 2 * view.generation + view.is_whole),
        0,
    ),
    "revoked partitions do not count": (
        ClassicMember,
        "_untold",
        lambda member, view: _untold(member, view._replace(revoked_grants={})),
        909,
    ),
}
"""What to replace, and the seed at which the search begins."""


def test_no_member_takes_the_new_topic_for_the_deleted_one() -> None:
    at_risk = 0
    for seed in (*range(8), *FOUND_FAULTS):
        world = RemakingWorld()
        run_remaking(world, seed)
        at_risk += bool(world.at_risk)
    assert at_risk > 8


@pytest.mark.parametrize("name", MUTANTS)
@pytest.mark.deliberate_bug
def test_a_rule_taken_away_is_missed(name: str) -> None:
    *replaced, first_seed = MUTANTS[name]
    with mock.patch.object(*replaced), pytest.raises(Violation, match=r"^I[89]"):  # noqa: PT012  the first seed that shows it
        for seed in range(first_seed, first_seed + BUDGET):
            run_remaking(RemakingWorld(), seed)
