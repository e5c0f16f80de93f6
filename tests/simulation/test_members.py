"""Groups of the consumers of Kafka's libraries: they come to rest, and show their deliberate bugs."""

from collections import Counter

import pytest

from tests.mutation import caught
from tests.simulation import members
from tests.simulation.members import mutants
from tests.simulation.members.kafka_python import KafkaPython
from tests.simulation.members.world import CLASSICS, CONSUMERS

pytestmark = pytest.mark.long

SEEDS = 30
NEAR = 300
"""Seeds to try from a mutant's first one on. If more are needed, the worlds have changed: update the first seed."""


def test_no_partition_has_two_owners_or_stays_unread_and_no_healthy_member_is_removed():
    facts = Counter()
    for seed in range(SEEDS):
        result = members.run(seed)
        assert result.failure is None, f"replay: make replay WORLD=members SEED={seed}"
        facts.update(result.facts)
    libraries = [library.__name__ for library in (*CONSUMERS, *CLASSICS, KafkaPython)]
    assert all(facts[what] for what in (*libraries, "moves", "late arrivals", "mute", "stalls", "removals")), facts


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", mutants.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    seed = caught(mutant, range(mutant.first_seed, mutant.first_seed + NEAR))
    assert seed is not None
    assert members.run(seed).failure is None
