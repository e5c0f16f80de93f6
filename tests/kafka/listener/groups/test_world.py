"""Random schedules of a group whose members speak gRPC and both of Kafka's protocols."""

import pytest

from tests.kafka.listener.groups.mutants import MUTANTS
from tests.kafka.listener.groups.world import KafkaWorld, run_kafka
from tests.mutation import Mutant, caught

pytestmark = pytest.mark.long

SEEDS = 12


def test_rule_21_holds_among_members_of_all_protocols_and_each_rebalance_comes_to_rest() -> None:
    commits = 0
    for seed in range(SEEDS):
        world = KafkaWorld()
        run_kafka(world, seed)
        commits += world.commits_done
    assert commits > 10 * SEEDS  # the schedules did real work


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_rule_taken_away_is_missed(mutant: Mutant) -> None:
    assert caught(mutant) is not None
