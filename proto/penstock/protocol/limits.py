"""Limits that client and server must know. A topic may set lower ones, but nothing may exceed these."""

import re

MAX_LOG_END_QUERIES = 10_000
"""The most partitions in one call of DescribeLogEnds."""
MAX_MESSAGE_BYTES = 64 * 1024 * 1024
"""Largest gRPC message that either side accepts."""
MAX_PLAIN_REQUEST_BYTES = 4 * 1024 * 1024
"""Largest request of a method that takes neither records nor long lists."""
MAX_OPEN_REQUEST_BYTES = 4 * 1024
"""Largest request of a method that callers without credentials may use."""
MAX_REQUEST_OBJECTS = 250_000
"""Most nested messages and items of lists in a request, if the node's `request_objects` does not say otherwise."""
MAX_REQUEST_ID = 256
"""Most characters in the request_id of records."""
MAX_REQUEST_IDS = 1_000
"""Most batches with request ids in one PartitionBatch."""
MAX_REQUEST_BATCHES = 100_000
"""Most batches in a request of Produce or CopyBatches."""
MAX_BATCH_BYTES = 32 * 1024 * 1024
"""Largest serialized RecordBatch that a topic may allow."""
DEFAULT_MAX_BATCH_BYTES = 8 * 1024 * 1024
"""Largest serialized RecordBatch, if the topic has no limit of its own."""
MAX_RECORDS_SIZE = 128 * 1024 * 1024
"""Largest uncompressed RecordSet."""
MAX_COMPACTED_RECORDS_SIZE = MAX_BATCH_BYTES
"""Largest uncompressed RecordSet in a topic whose leader reads the records of each append, as in a compacted one."""
MAX_BATCH_RECORDS = 1_000_000
"""Most records in a batch."""
MAX_DURATION_MS = 315_576_000_000_000
"""Longest time that a topic may set. It is the longest google.protobuf.Duration, 10,000 years."""
DEFAULT_DELETE_RETENTION_MS = 86_400_000
DEFAULT_MIN_DIRTY_RATIO = 0.5
DEFAULT_TIMESTAMP_AFTER_MAX_MS = 3_600_000
MAX_TOPIC_NAME = 249
MAX_BACKUP_NAME = 249
MAX_PARTITIONS_PER_TOPIC = 10_000

MAX_KEYS_BYTES = 128 * 1024
"""The keys of one call of KeyService, together. A node hashes them on its event loop."""
MAX_READ_KEYS = 1_000
"""Most keys in one call of GetKeys."""
DEFAULT_HISTORY_RECORDS, MAX_HISTORY_RECORDS = 1_000, 10_000
"""Records in a page of GetKeyHistory."""
KEY_ANSWER_BYTES = 4 * 1024 * 1024 - 16 * 1024
"""Bytes of the records in an answer of these calls, unless it has only one. It fits gRPC's default limit of 4 MiB."""

MAX_GROUPS = 10_000
MAX_GROUP_MEMBERS = 2_000
MAX_GROUP_PARTITIONS = 10_000
"""Most partitions in a group's assignment. All of them may change in one command."""
ABSENT_PREDECESSOR_MS = 5_000
"""A static member of Kafka's protocols that has not reached a new coordinator in this time can be replaced."""
MAX_GROUP_ID = 249
MAX_MEMBER_ID = 249
"""Most characters of a member_id, an instance_id or a client_id."""
MAX_MEMBER_HOST = 255
MAX_SUBSCRIBED_TOPICS = 1_000
"""Topics that a subscription may name."""
MAX_PATTERN = 1_000
"""Characters in a subscription's pattern."""
MAX_REBALANCE_CAUSE = 1_000
"""Characters in the recorded cause of a rebalance."""
MAX_GROUP_OFFSETS = 10_000
"""Offsets in one commit."""
MAX_GROUP_PRODUCERS = 100_000
"""Producers that have committed a group's offsets in transactions, as long as the group remembers them."""
MAX_OFFSET_METADATA = 4_096
"""Bytes of metadata stored with a committed offset."""

MAX_TRANSACTIONAL_ID = 249
MAX_TRANSACTIONAL_IDS = 300_000
"""Most transactional ids in a cluster, if the nodes' `transactional_ids` does not say otherwise."""
MAX_TRANSACTION_PARTICIPANTS = 1_000
"""Most partitions and groups in a transaction."""
DEFAULT_TRANSACTION_TIMEOUT_MS = 60_000
MAX_TRANSACTION_TIMEOUT_MS = 900_000
"""Longest timeout of a transaction, if the node's `transaction_max_timeout_ms` does not say otherwise."""
TRANSACTION_TIMEOUT_CEILING_MS = 2**31 - 1
"""Longest transaction timeout that a node may allow, almost 25 days. Kafka's protocol cannot express more."""

MAX_QUEUES = 10_000
MAX_QUEUE_NAME = MAX_GROUP_ID
MAX_QUEUE_TOPICS = 1_000
"""Most topics that a queue may read."""
MAX_QUEUE_PARTITIONS = 10_000
"""Partitions of a queue's topics. A topic that would exceed this is refused; added partitions are not."""
MAX_PRIORITY = 1_000
"""The highest priority of a topic in a queue. The lowest is its negative."""
MAX_LOWER_PRIORITY_PERCENT = 50
MAX_WORKER_NAME = 249
MAX_TAKEN_JOBS = 1_000
"""Jobs in one answer."""
MAX_SETTLEMENTS = 10_000
"""Settlements in one call."""
MAX_JOB_BYTES = MAX_BATCH_BYTES - 1024 * 1024
"""A larger record is given up at once, and its dead letter has no content."""
MAX_TAKE_WAIT_MS = 60_000
MIN_LEASE_MS = 1_000
MAX_LEASE_MS = 12 * 3_600_000
DEFAULT_LEASE_MS = 30_000
MAX_DELIVERIES = 10_000
DEFAULT_MAX_DELIVERIES = 5
MAX_OPEN_JOBS = 1_000_000
DEFAULT_MAX_OPEN_JOBS = 100_000
MAX_JOB_DELAY_MS = 366 * 86_400_000
"""Longest delay of a job that is put back."""
MAX_REASON_BYTES = 1_024
"""What is kept of the reason for which a job was given up."""
MAX_KEPT_QUEUE_SETTINGS = 20
"""Settings of Kafka's share groups that a queue keeps without effect."""
MAX_KEPT_QUEUE_SETTING = 100
"""Most characters of the name, and of the value, of such a setting."""
NOT_BEFORE_HEADER = "penstock.not-before"
"""A queue gives a record with this header no earlier than its value says, in decimal ms since 1970."""
UNSETTLED_REASON = "its worker was closed before it had settled it"
"""A job that is put back with this reason becomes a suspect. Released clients send it, so it must not change."""
STREAM_OPEN = ("penstock-stream", "open")
"""The header with which a node says that it serves a stream of Work."""

MAX_MIRROR_PARTITIONS = 10_000
"""Partitions in one call of MirrorService."""
MAX_COMPARISON_TEXTS, MAX_COMPARISON_CHARACTERS = 100, 8_000
"""The names and notes of a mirror's AccessComparison, together."""
MAX_MIRROR_PROBLEM = 1_000
"""Characters of the problem that a mirror reports of a partition."""

MAX_SCHEMA_BYTES = 1024 * 1024
"""Bytes of a schema's text. Compressed and with its references, it must also fit into a metadata command (1 MiB)."""
MAX_SCHEMAS_BYTES = 16 * 1024 * 1024
"""Bytes of all schemas of a cluster, compressed. Every node has them in memory and in its metadata snapshot."""
MAX_SCHEMA_REFERENCES = 1_000
"""References of a schema, and schemas that it uses, directly or not."""
MAX_SCHEMA_IMPORTS = 2_000
"""Most schema versions in one request of a mirror, including all that they refer to."""
MAX_SCHEMA_SUBJECTS = 10_000
MAX_SCHEMA_VERSIONS = 20_000
"""Most versions of all subjects together, including those that are deleted, but not permanently."""
MAX_SUBJECT_VERSIONS = 1_000
MAX_SUBJECT_NAME = 1_000
"""Most characters of a subject's name."""

MAX_USERS = 10_000
MAX_USER_NAME = 1_000
"""Most characters of a user's name, which may be the whole subject of a certificate."""
MAX_USER_TOKENS = 100
"""Tokens of one user."""
MAX_USER_ROLES = 100
MAX_ACLS = 20_000
MAX_ACL_CHANGES = 2_000
"""ACLs in one request."""
MAX_QUOTAS = 10_000
"""Users, clients and addresses that have limits."""
MAX_QUOTA_CHANGES = 1_000
"""Most users, clients and addresses whose quotas one request changes."""
MAX_QUOTA_KEYS = 20
"""Most limits of one user, client or address."""
MAX_LISTENERS = 4
"""Named listeners of a node."""
MAX_LISTENER_NAME = 32

INTERNAL_TOPICS = frozenset({"__offsets", "__transactions"})
"""The names that are reserved. A cluster creates these topics when it first needs them."""
_TOPIC_NAME = re.compile(r"[a-zA-Z0-9._-]{1,249}")


def topic_name_problem(name: str) -> str | None:
    """Return what is wrong with a topic name, or None. The rules are Kafka's; INTERNAL_TOPICS are reserved."""
    if not name:
        return "a topic name must not be empty"
    if name in {".", ".."}:
        return f"a topic cannot be named {name!r}"
    if not _TOPIC_NAME.fullmatch(name):
        return f"topic name {name[:300]!r} must have 1 to {MAX_TOPIC_NAME} characters from a-z A-Z 0-9 . _ -"
    if name in INTERNAL_TOPICS:
        return f"topic name {name!r} is one of the names that are reserved for internal topics"
    return None
