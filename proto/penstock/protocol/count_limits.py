"""Limits on counts that grow as a cluster is used, and the advice for when each is reached. Pure.

Health, metrics, the log and refusals take their words from here. docs/operations/limits.md lists them for operators.
"""

from enum import Enum
from typing import NamedTuple

EVICTION_PERCENT = 70
"""Where old entries can be evicted, they are above this share of the limit. So a warning means that none could be."""
WARNING_PERCENT = 80
RELIEF_PERCENT = 75
"""A warning ends below this share."""

_DELETE_SCHEMAS = (
    "delete what no record needs any more, with `penstock schema delete SUBJECT [--version N]` and then the same with "
    "--permanent"
)


class CountLimit(Enum):
    """A count that has a limit. `things` names what is counted.

    With `stops_programs`, reaching the limit makes running programs fail. Other limits only
    refuse an addition, and whoever makes it sees the error.
    """

    TRANSACTIONAL_IDS = (
        "transactional ids",
        (
            "reuse ids (Flink: TransactionNamingStrategy.POOLING), or raise limits.transactional_ids, or lower "
            "limits.transactional_id_keep_ms and limits.transactional_id_expiry_ms"
        ),
        True,
    )
    OPEN_TRANSACTIONS = (
        "open transactions",
        "end transactions sooner; `penstock transaction list --state open` shows them",
        True,
    )
    TRANSACTION_PARTITIONS = (
        "partitions and groups",
        "commit more often, or divide the partitions among more producers",
        False,
    )
    GROUPS = (
        "groups",
        (
            "delete those that are not used (`penstock group list --state empty`, `penstock group delete GROUP`), or "
            "let them expire with limits.offsets_retention_ms"
        ),
        True,
    )
    GROUP_MEMBERS = ("members", "run fewer consumers, or divide the topics among several groups", True)
    GROUP_PARTITIONS = ("assigned partitions", "select fewer topics, or divide them among groups", False)
    GROUP_PRODUCERS = (
        "producers that have committed its offsets in transactions",
        "give each program a fixed transactional id, or lower limits.producer_expiry_ms",
        True,
    )
    QUEUES = ("queues", "delete those that are not used (`penstock queue list`, `penstock queue delete QUEUE`)", True)
    QUEUE_OPEN_JOBS = (
        "open jobs in its queues",
        (
            "at the limit they are all full. Settle or purge jobs (`penstock queue list` shows where they are), or "
            "raise limits.queue_open_jobs"
        ),
        True,
    )
    SUBJECTS = ("subjects", _DELETE_SCHEMAS, False)
    SCHEMA_VERSIONS = ("versions of schemas", _DELETE_SCHEMAS, False)
    SUBJECT_VERSIONS = ("versions", _DELETE_SCHEMAS, False)
    SCHEMA_BYTES = ("bytes of compressed schemas", _DELETE_SCHEMAS, False)
    USERS = ("users", "delete those that are not needed (`penstock user list`, `penstock user delete USER`)", False)
    USER_TOKENS = ("tokens", "revoke some (`penstock user token list`, `penstock user token revoke TOKEN`)", False)
    ACLS = (
        "ACLs",
        (
            "grant rights to roles or for prefixes, and remove the single ones (`penstock acl list`, "
            "`penstock acl remove`)"
        ),
        False,
    )
    QUOTAS = (
        "users, clients and addresses with quotas",
        "set defaults, and remove the single quotas (`penstock quota list`, `penstock quota remove`)",
        False,
    )
    KAFKA_CONNECTIONS = (
        "connections of Kafka's clients",
        "close clients that are not needed (`penstock client list`), or raise limits.kafka_connections",
        True,
    )
    GRPC_CONNECTIONS = (
        "connections of gRPC clients",
        "close clients that are not needed (`penstock client list`), or add nodes",
        True,
    )
    SUBSCRIBERS = ("subscribers", "subscribe at another node, or raise limits.subscribers", True)

    def __init__(self, things: str, remedy: str, stops_programs: bool) -> None:
        self.things = things
        self.remedy = remedy
        self.stops_programs = stops_programs

    @property
    def label(self) -> str:
        """Its name in metrics and in the metadata of a health problem."""
        return self.name.lower()


class Count(NamedTuple):
    """How much of a limit is used."""

    limit: CountLimit
    used: int
    most: int
    holder: str = "the cluster"
    """Whose count it is, such as "group 'billing'"."""
    may_evict: bool = False
    """Old entries may go when a new one comes, so reaching the limit need not stop a program."""

    def reaches(self, percent: int) -> bool:
        """Whether this share of the limit is used."""
        return 100 * self.used >= percent * self.most

    def __str__(self) -> str:
        return f"{self.holder} has {self.used} of at most {self.most} {self.limit.things}: {self.limit.remedy}"


def excess(used: int, most: int) -> int:
    """Return how many old entries should be evicted."""
    return max(0, used - most * EVICTION_PERCENT // 100)
