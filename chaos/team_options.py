"""The options of a chaos run with two teams."""

from collections.abc import Mapping
from dataclasses import dataclass, field

SHOP, ADS = "shop", "ads"
"""The teams' users. Each has all rights on the names that begin with its own and a dot."""
WORK, EXCESS, REMEDY = "work", "excess", "remedy"
"""The roles of calls in the history."""
MIB = 1024 * 1024

QUOTAS: Mapping[str, int] = {
    "stored_bytes": 6 * MIB,
    "partitions": 30,
    "groups": 10,
    "queues": 6,
    "open_jobs": 1_000,
    "schema_versions": 10,
    "transactional_ids": 12,
}
TEAM_LIMITS = {
    "store_bytes": 96 * MIB,
    "store_journal_bytes": 4 * MIB,
    "produce_node_bytes": 4 * MIB,
    "produce_stream_bytes": 2 * MIB,
    "produce_timeout_max_ms": 180_000,
    "subscribers": 12,
    "queue_open_jobs": 2_000,
    "transactional_ids": 600,
    "offsets_topic_partitions": 3,
    "transactions_topic_partitions": 3,
    "queues_topic_partitions": 1,
}
"""Limits of the nodes that `ads` would soon reach. Its writes may wait for longer than any call of `shop` does."""


@dataclass(frozen=True, slots=True)
class TeamOptions:
    """What the careless team may keep, and how long everybody waits."""

    quotas: Mapping[str, int] = field(default_factory=lambda: QUOTAS)
    deadline_s: float = 60.0
    """A call that must succeed has failed after this time. It is long enough even on a slow machine."""
    patience_s: float = 180.0
    """The timeout of each step of the run."""
