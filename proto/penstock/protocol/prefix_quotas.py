"""Quotas for what a team keeps under a prefix of names: their keys, their states, and the words for them. Pure.

Refusals, health, the command line and the console take their texts from here.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple

from penstock.protocol.count_limits import WARNING_PERCENT
from penstock.protocol.dead_letter_rules import origin_topic

MAX_PREFIXES = 200
MAX_PREFIX = 249
"""The most characters of a prefix. No name is longer."""
MAX_LIMIT = 2**63 - 1
QUOTA = "quota"
"""The entry of an error's metadata that names the key of a measured quota that is reached."""
MAX_MIRROR_ORIGIN = 1_000
MIN_BACKLOG_MARGIN = 2**30
"""The least distance from `stored_bytes` to its hard limit. A bulk load passes a quota by hundreds of megabytes before
it is measured, and workers must still start then."""


class QuotaKey(StrEnum):
    """What a prefix's quota limits."""

    STORED_BYTES = "stored_bytes"
    PARTITIONS = "partitions"
    GROUPS = "groups"
    QUEUES = "queues"
    OPEN_JOBS = "open_jobs"
    SCHEMA_VERSIONS = "schema_versions"
    TRANSACTIONAL_IDS = "transactional_ids"


KEYS = tuple(key.value for key in QuotaKey)
MEASURED_KEYS = frozenset({QuotaKey.STORED_BYTES.value, QuotaKey.TRANSACTIONAL_IDS.value})
"""The keys whose usage the nodes measure and report. That of the others is counted in the metadata."""

REMEDIES: dict[str, str] = {
    QuotaKey.STORED_BYTES: (
        "trim or delete topics, or shorten their retention (`penstock topic list` has the sizes; "
        "request ids count too, until they expire after a day by default or their topic is deleted)"
    ),
    QuotaKey.PARTITIONS: "delete topics that are not used",
    QuotaKey.GROUPS: "delete groups that are not used (`penstock group list --state empty`)",
    QuotaKey.QUEUES: "delete queues that are not used",
    QuotaKey.OPEN_JOBS: "each queue counts with its max_open, so give queues a lower one (--max-open)",
    QuotaKey.SCHEMA_VERSIONS: "delete versions for good (`penstock schema delete SUBJECT`, then with --permanent)",
    QuotaKey.TRANSACTIONAL_IDS: (
        "delete ids that no program uses (`penstock transaction list`, then `penstock transaction delete ID`)"
    ),
}
"""How a team makes room by itself."""


class QuotaUsage(NamedTuple):
    """One limit of a prefix, and how much of it is used."""

    prefix: str
    key: str
    limit: int
    used: int | None
    """None until the nodes have measured it for the first time, which takes some seconds."""

    @property
    def is_reached(self) -> bool:
        """Whether growth is refused."""
        return (self.used or 0) >= self.limit

    @property
    def is_near(self) -> bool:
        """Whether an operator should be warned. That is so also when it is reached."""
        return 100 * (self.used or 0) >= WARNING_PERCENT * self.limit

    @property
    def hard_limit(self) -> int:
        """The usage of `stored_bytes` from which the writes that work off a backlog get only a small allowance."""
        return self.limit + max(self.limit, MIN_BACKLOG_MARGIN)

    @property
    def is_at_hard_limit(self) -> bool:
        """Whether the usage has reached `hard_limit`."""
        return self.key == QuotaKey.STORED_BYTES and (self.used or 0) >= self.hard_limit

    def refusal(self, more: int = 1, note: str = "") -> str:
        """Return the message for a growth by `more` that this limit does not allow. `note` is a further cause."""
        wanted = "" if more == 1 else f", and this needs {more} more"
        if note:
            wanted += f", and {note}"
        return (
            f"the prefix {self.prefix!r} uses {self.used or 0} of its quota {self.key}={self.limit}{wanted}: "
            f"{REMEDIES[self.key]}, or have the quota raised"
        )

    def details(self) -> dict[str, str]:
        """Return the metadata of a refusal. By it, programs tell a quota from a full disk or a busy node."""
        return {QUOTA: self.key, "prefix": self.prefix, "limit": str(self.limit), "used": str(self.used or 0)}


def prefix_of(name: str, prefixes: Sequence[str]) -> str | None:
    """Return the one of these prefixes with which a name begins. They must be sorted, and must not overlap."""
    above = bisect_right(prefixes, name)
    return prefixes[above - 1] if above and name.startswith(prefixes[above - 1]) else None


def storing_prefix_of(topic: str, prefixes: Sequence[str]) -> str | None:
    """Return for which of the prefixes with `stored_bytes` a topic counts. See `prefix_of`.

    A default dead-letter topic that begins with none of them counts as its origin does.
    """
    while topic and (prefix := prefix_of(topic, prefixes)) is None:
        topic = origin_topic(topic)
    return prefix if topic else None


def overlapping_prefix(prefix: str, prefixes: Iterable[str]) -> str | None:
    """Return the first other prefix that has names in common with this one."""
    others = (other for other in prefixes if other != prefix)
    return min((other for other in others if other.startswith(prefix) or prefix.startswith(other)), default=None)


def change_problem(prefix: str, put: dict[str, int], removed: list[str]) -> str | None:
    """Return what is wrong with a change of a prefix's quota, whatever quotas there are."""
    if not 0 < len(prefix) <= MAX_PREFIX:
        return f"a prefix has 1 to {MAX_PREFIX} characters, not {len(prefix)}"
    if put and "*" in prefix:
        return f"a prefix is the beginning of names, without a wildcard: write {prefix.partition('*')[0]!r}"
    if unknown := sorted({*put, *removed}.difference(KEYS)):
        return f"a prefix has no quota {unknown[0][:100]!r}; there are {', '.join(KEYS)}"
    if both := sorted(put.keys() & removed):
        return f"{both[0]} is both set and removed"
    return next((f"{key} is not in 0..{MAX_LIMIT}" for key, limit in put.items() if not 0 <= limit <= MAX_LIMIT), None)
