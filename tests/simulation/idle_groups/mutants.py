"""Deliberate bugs in the keeping and removing of idle groups. Each must cause its violation in the world of a seed."""

from penstock.node.cluster.clock_trust import ClockSkewDetector
from penstock.node.coordinators.group import eviction
from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.offsets import records, usage
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from tests.mutation import Edit, Mutant
from tests.simulation.idle_groups.world import failure_of

BELOW_LIMITS, AT_QUOTA, AT_LIMIT = range(3)
STAY = "OffsetsStay"


def _mutant(name, what, seed, shows, *changes):
    return Mutant(name, "ADR 21", what, changes, worlds=failure_of, budget=1, first_seed=seed, shows=(shows,))


MUTANTS = [
    _mutant(
        "offsets expire",
        "offsets expire after 7 days, although no limit is set",
        BELOW_LIMITS,
        STAY,
        Edit(GroupCoordinator, "_expire", "self._dependencies.retention_ms", "self._empty_group_ms"),
    ),
    _mutant(
        "always crowded",
        "groups with offsets are evicted although no new one has come",
        AT_QUOTA,
        STAY,
        Edit(eviction.GroupEvictor, "_remove_empty", " if not group.has_offsets", ""),
        Edit(eviction.GroupEvictor, "_remove_one", "may_go(now) and ", ""),
    ),
    _mutant(
        "neighbours are evicted",
        "groups of other prefixes go for a team's quota",
        AT_QUOTA,
        STAY,
        Edit(eviction.GroupEvictor, "_removable", "name.startswith(prefixes)", "not name.startswith(prefixes)"),
    ),
    _mutant(
        "second runs are not seen",
        "a group that was joined again counts as used once",
        AT_LIMIT,
        STAY,
        Edit(usage, "_has_rejoined", "return True", "pass"),
        Edit(usage, "_was_taken_over", "span_ms >= SERVICE_MS", "False"),
    ),
    _mutant(
        "first commits are not stored",
        "after a restart, a group that never had members does not count as used once",
        AT_QUOTA,
        "IdleGroupsAreEvicted",
        Edit(records, "_commit_message", "commit.first_commit_ms", "0"),
    ),
    _mutant(
        "each commit is the first",
        "a program that commits without joining always counts as used once",
        AT_QUOTA,
        STAY,
        Edit(usage, "with_first_commit", "_first_commit_ms(replaced)", "commit.commit_time_ms"),
    ),
    _mutant(
        "restored groups are new",
        "a restored group counts as used once",
        AT_QUOTA,
        STAY,
        Edit(usage, "with_first_commit", "if is_restored", "if False"),
    ),
    _mutant(
        "renamed groups are new",
        "a group that has got its offsets from an operator counts as used once after a run on the next day",
        AT_QUOTA,
        STAY,
        Edit(usage, "_was_taken_over", "len(member_ids) > 1", "False"),
        Edit(usage, "usage_of", 'if "" in member_ids', 'if member_ids == {""}'),
    ),
    _mutant("idle for five days", "groups go too early", AT_LIMIT, STAY, (usage, "IDLE_MS", 5 * usage.DAY_MS)),
    _mutant(
        "eviction by any clock",
        "a node judges by a clock that has jumped",
        AT_LIMIT,
        STAY,
        Edit(RetentionClock, "trusted_ms", "self.is_trusted()", "True"),
        Edit(ClockSkewDetector, "corrected", "self.agreed(wall_ms, monotonic_ms)", "wall_ms"),
    ),
    _mutant(
        "no eviction for quotas",
        "groups fill their team's quota",
        AT_QUOTA,
        "IdleGroupsAreEvicted",
        Edit(eviction, "_counts", "limited_prefixes(image, QuotaKey.GROUPS)", "[]"),
    ),
    _mutant(
        "all go at once",
        "more groups go than the excess",
        AT_LIMIT,
        "OnlyTheExcess",
        Edit(eviction, "shortages", "used - most + waiting[prefix]", "used"),
    ),
    _mutant(
        "the youngest go first",
        "groups go in the wrong order",
        AT_LIMIT,
        "OldestFirst",
        Edit(eviction, "_in_order", "group.last_used_ms", "-group.last_used_ms"),
    ),
    _mutant(
        "removals in silence",
        "health does not tell of removed groups",
        AT_LIMIT,
        "RemovalsAreReported",
        Edit(eviction.GroupEvictor, "_report", "if names:", "if False:"),
    ),
]
