"""The kinds of state that a cluster has, and which of them backups and mirrors carry. Pure.

Backup, restore, mirror and their dry runs name a step for each kind, and `walk` gives them the order. A copy must have
all that its contents refer to. So a kind is written after the kinds that it refers to, and read before them.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum


class CopyTool(Enum):
    """A way for state to leave a cluster. What a backup carries, a restore brings back."""

    BACKUP = "backup"
    MIRROR = "mirror"


@dataclass(frozen=True, slots=True, eq=False)
class StateKind:
    """A row of the table of state."""

    name: str
    stored_in: tuple[str, ...]
    """Fields of MetadataImage, and record types of internal topics as TOPIC.TYPE."""
    carried_by: tuple[CopyTool, ...] = ()
    refers_to: tuple[StateKind, ...] = ()
    conflict: str = ""
    """The case in which a restore is refused. In all others, what the target has stays as it is."""

    @property
    def key(self) -> str:
        """The name in JSON."""
        return self.name.lower().replace(" ", "_")


_BACKUP, _BOTH = (CopyTool.BACKUP,), tuple(CopyTool)

SCHEMAS = StateKind(
    "schemas", ("schemas",), _BOTH, conflict="an id or a version has another schema, or a schema has another id"
)
QUOTAS = StateKind("quotas", ("quotas",), _BACKUP)
PREFIX_QUOTAS = StateKind("prefix quotas", ("prefix_quotas",), _BOTH)
ACLS = StateKind("ACLs", ("access.acls",), _BOTH)
USERS = StateKind("users", ("access.users", "access.token_users"), _BOTH, (QUOTAS, ACLS))
PRODUCER_IDS = StateKind("producer ids", ("next_producer_id", "origins"), _BACKUP)
TOPICS = StateKind("topics", ("topics", "topic_ids"), _BOTH, (ACLS,), "a topic has the name")
RECORDS = StateKind(
    "records", ("tiers",), _BOTH, (SCHEMAS, TOPICS), "a schema id in the records would mean something else"
)
GROUP_OFFSETS = StateKind(
    "group offsets", ("__offsets.commit",), _BOTH, (RECORDS,), "the group has members, or a queue has its name"
)
QUEUES = StateKind(
    "queues",
    ("queues", "__queues.topics", "__queues.partitions", "__queues.retried"),
    _BOTH,
    (TOPICS, RECORDS),
    "the queue has workers, or a group has its name",
)

STATE_KINDS = (
    SCHEMAS,
    QUOTAS,
    PREFIX_QUOTAS,
    ACLS,
    USERS,
    PRODUCER_IDS,
    TOPICS,
    RECORDS,
    GROUP_OFFSETS,
    QUEUES,
    # These belong to running programs, which begin anew in another cluster.
    StateKind("group members", ("groups", "__offsets.rebalance", "__offsets.opaque")),
    StateKind("trust in workers", ("__queues.has_survivor",)),
    StateKind("transactions", ("__transactions.transactional_id", "__offsets.staged")),
    StateKind("request ids of CreateTopic", ("requests",)),
    StateKind("progress of mirrors", ("__offsets.mirror", "access.copies")),
    # These describe the cluster itself.
    StateKind("nodes", ("nodes", "voter_change", "restart", "copy_bytes_per_second")),
    StateKind(
        "cluster identity",
        (
            "version",
            "cluster_id",
            "cluster_uuid",
            "feature_level",
            "has_removed_rights",
            "tier_location",
            "backup_reports",
        ),
    ),
)
"""Each kind comes after those that it refers to."""
IN_ENTRIES = (SCHEMAS, QUOTAS, PREFIX_QUOTAS, ACLS, USERS, PRODUCER_IDS)
"""The kinds that one call of ReadMetadata returns together."""


def walk[Step](tool: CopyTool, steps: Mapping[StateKind, Step]) -> list[tuple[StateKind, Step]]:
    """Return the steps in the order for writing. Raises LookupError unless they are for exactly the tool's kinds."""
    kinds = [kind for kind in STATE_KINDS if tool in kind.carried_by]
    if odd := sorted(kind.name for kind in steps.keys() ^ set(kinds)):
        raise LookupError(f"the steps of the {tool.value} and the table of state differ in: {', '.join(odd)}")
    return [(kind, steps[kind]) for kind in kinds]
