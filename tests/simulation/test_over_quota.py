"""A prefix is stopped at its measured quotas in time and is released again, whatever fails. Another one never is."""

import pytest

from penstock.node.cluster.controller.usage_tally import PrefixUsageTally
from penstock.node.partitions.stored_bytes import StoredBytesMeter
from tests.mutation import Edit, applied
from tests.simulation.cluster.over_quota import over_quota

SEEDS = range(20)
BUGS = {
    "a replica that is down counts nothing": (
        Edit(StoredBytesMeter, "_copies", "if is_first else 0", "if False else 0"),
        "a prefix writes on",
    ),
    "a moved replica counts twice": (
        Edit(StoredBytesMeter, "_copies", "(self._node_id in original) +", "1 +"),
        "a prefix within its quota is refused",
    ),
    "grants are not counted": (
        Edit(PrefixUsageTally, "_grant", "granted.get(prefix, 0)", "0"),
        "a prefix has more transactional ids",
    ),
}


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.long if seed < 3 else pytest.mark.nightly) for seed in SEEDS]
)
def test_only_the_prefix_at_its_quota_is_refused_and_only_until_it_makes_room(seed):
    result = over_quota(seed).run()
    assert result.failure is None
    assert result.facts["prefixes refused at their quota"]


@pytest.mark.nightly
@pytest.mark.parametrize("bug", BUGS)
def test_the_worlds_find_a_deliberate_bug(bug):
    edit, shown = BUGS[bug]
    with applied(edit):
        assert any((over_quota(seed).run().failure or "").startswith(shown) for seed in SEEDS)
