"""Every error reason of the API, with its gRPC code and its outcome.

docs/protocol.md, the server's errors and the clients' retries are all based on this table.
"""

from enum import Enum, IntEnum
from typing import NamedTuple

DOMAIN = "penstock"
"""`google.rpc.ErrorInfo.domain` of every error."""


class Outcome(Enum):
    """What an error says about the effect of the call."""

    DEFINITE = "definite"
    """The call had no effect, and the same call will fail again."""
    RETRIABLE = "retriable"
    """The call had no effect. The same call may succeed later, or on another node."""
    UNKNOWN = "unknown"
    """The call may or may not have had an effect. Only an idempotent call may be repeated."""


class Code(IntEnum):
    """The gRPC codes that reasons use, with their numbers in google.rpc.Code."""

    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class Meaning(NamedTuple):
    """What an error reason means: a row of the table of reasons."""

    code: Code
    outcome: Outcome
    text: str


_D, _R, _U = Outcome.DEFINITE, Outcome.RETRIABLE, Outcome.UNKNOWN
_C = Code


class Reason(Enum):
    """`google.rpc.ErrorInfo.reason`: the member's name."""

    INVALID_ARGUMENT = Meaning(_C.INVALID_ARGUMENT, _D, "a field is missing, unspecified or out of range")
    INVALID_TOPIC_NAME = Meaning(_C.INVALID_ARGUMENT, _D, "the topic name is not 1 to 249 of [a-zA-Z0-9._-]")
    INVALID_CONFIG = Meaning(_C.INVALID_ARGUMENT, _D, "a setting is unknown, out of range, or contradicts another")
    INVALID_REPLICATION_FACTOR = Meaning(
        _C.INVALID_ARGUMENT, _D, "the replication factor is above the number of nodes, or too few nodes are up"
    )
    INVALID_BATCH = Meaning(_C.INVALID_ARGUMENT, _D, "the record batch is malformed")
    CORRUPT_BATCH = Meaning(_C.INVALID_ARGUMENT, _D, "the CRC of the batch does not match")
    RECORD_TOO_LARGE = Meaning(_C.INVALID_ARGUMENT, _D, "a record or its batch is above the topic's limit")
    INVALID_TIMESTAMP = Meaning(_C.INVALID_ARGUMENT, _D, "a timestamp is outside the topic's limits")
    KEY_REQUIRED = Meaning(_C.INVALID_ARGUMENT, _D, "a record has no key, but the topic is compacted")
    UNKNOWN_TOPIC = Meaning(_C.NOT_FOUND, _D, "no topic has this name or id")
    UNKNOWN_PARTITION = Meaning(_C.NOT_FOUND, _D, "the topic has no partition with this index")
    TOPIC_EXISTS = Meaning(_C.ALREADY_EXISTS, _D, "a topic with this name already exists")
    PARTITION_CHANGED = Meaning(_C.FAILED_PRECONDITION, _D, "the partition has changed since its move was planned")
    EXPECTED_OFFSET_MISMATCH = Meaning(_C.FAILED_PRECONDITION, _D, "the log does not end at the expected offset")
    KEY_CHANGED = Meaning(_C.FAILED_PRECONDITION, _D, "the key's latest record is not the expected one")
    KEY_IN_OTHER_PARTITION = Meaning(
        _C.FAILED_PRECONDITION, _D, "the key has records in a further partition; name the partition that counts"
    )
    NO_KEY_INDEX = Meaning(_C.FAILED_PRECONDITION, _D, "the topic does not have the setting key_index")
    OFFSET_BELOW_START = Meaning(_C.OUT_OF_RANGE, _D, "the offset is below the log start; its records were deleted")
    OFFSET_ABOVE_END = Meaning(_C.OUT_OF_RANGE, _D, "the offset is above the log end; check for divergence")
    DIVERGED = Meaning(
        _C.FAILED_PRECONDITION, _D, "the log differs from what was read; metadata says where to continue"
    )
    TOMBSTONES_REMOVED = Meaning(_C.OUT_OF_RANGE, _D, "compaction has removed tombstones that the group had not read")
    RECORDS_LOST = Meaning(_C.DATA_LOSS, _D, "no replica has some records of the range that metadata names")
    OUT_OF_ORDER_SEQUENCE = Meaning(_C.FAILED_PRECONDITION, _D, "earlier batches of this producer are missing")
    UNKNOWN_PRODUCER = Meaning(_C.FAILED_PRECONDITION, _D, "the producer is not known here, and its sequence is not 0")
    PRODUCER_FENCED = Meaning(_C.FAILED_PRECONDITION, _D, "a newer epoch of this producer exists")
    INVALID_TRANSACTIONAL_ID = Meaning(
        _C.INVALID_ARGUMENT, _D, "the transactional id is empty or longer than 249 characters"
    )
    UNKNOWN_TRANSACTIONAL_ID = Meaning(_C.NOT_FOUND, _D, "no transactional id of this name is known")
    TRANSACTIONAL_ID_TAKEN = Meaning(
        _C.FAILED_PRECONDITION,
        _D,
        "another instance uses the transactional id; metadata has what to repeat to replace it",
    )
    TRANSACTIONAL_ID_IN_USE = Meaning(_C.FAILED_PRECONDITION, _D, "the transactional id has an open transaction")
    TRANSACTION_ABORTED = Meaning(
        _C.FAILED_PRECONDITION, _D, "the transaction was aborted; metadata has the next epoch"
    )
    TRANSACTION_COMMITTED = Meaning(_C.FAILED_PRECONDITION, _D, "the transaction is committed already")
    TRANSACTION_OVER = Meaning(_C.FAILED_PRECONDITION, _D, "the transaction has ended; EndTransaction tells how")
    TRANSACTION_TOO_LARGE = Meaning(
        _C.FAILED_PRECONDITION, _D, "the transaction has too many partitions and groups, or too many offsets"
    )
    INVALID_GROUP_ID = Meaning(_C.INVALID_ARGUMENT, _D, "the group id is empty or longer than 249 characters")
    INVALID_SUBSCRIPTION = Meaning(_C.INVALID_ARGUMENT, _D, "it names no topic, or its pattern is not valid RE2")
    UNKNOWN_GROUP = Meaning(_C.NOT_FOUND, _D, "no group has this id")
    GROUP_NOT_EMPTY = Meaning(_C.FAILED_PRECONDITION, _D, "the group has members; stop them first")
    UNKNOWN_MEMBER = Meaning(_C.FAILED_PRECONDITION, _D, "the group has no such member; it was removed or never joined")
    INSTANCE_FENCED = Meaning(_C.FAILED_PRECONDITION, _D, "another member has joined with this instance_id")
    MEMBER_REPLACED = Meaning(_C.FAILED_PRECONDITION, _D, "the member has opened a newer stream")
    STALE_GENERATION = Meaning(_C.FAILED_PRECONDITION, _D, "the partition was granted again after this generation")
    PARTITION_NOT_OWNED = Meaning(_C.FAILED_PRECONDITION, _D, "the member does not own the partition")
    STALE_COMMIT = Meaning(_C.FAILED_PRECONDITION, _D, "a later commit has already arrived")
    SUBSCRIPTION_ENDED = Meaning(
        _C.FAILED_PRECONDITION, _D, "the stream has ended; what it sent and was not acknowledged is sent again"
    )
    INVALID_QUEUE_NAME = Meaning(
        _C.INVALID_ARGUMENT, _D, "the name is empty, longer than 249 characters, or that of a consumer group"
    )
    UNKNOWN_QUEUE = Meaning(_C.NOT_FOUND, _D, "no queue has this name")
    QUEUE_EXISTS = Meaning(_C.ALREADY_EXISTS, _D, "a queue with this name already exists")
    QUEUE_IN_USE = Meaning(_C.FAILED_PRECONDITION, _D, "the queue has workers, leases or unwritten dead letters")
    QUEUE_LIMIT = Meaning(_C.RESOURCE_EXHAUSTED, _D, "a limit of queues, or of their topics or partitions, is reached")
    MIRROR_FENCED = Meaning(_C.FAILED_PRECONDITION, _D, "another process mirrors the topic now, or it is not mirrored")
    UNKNOWN_SUBJECT = Meaning(_C.NOT_FOUND, _D, "no schema is registered under this subject")
    UNKNOWN_SCHEMA = Meaning(_C.NOT_FOUND, _D, "no schema has this id, or the subject has no such version or schema")
    INVALID_SCHEMA = Meaning(_C.INVALID_ARGUMENT, _D, "the text is no schema of its type, or a reference is missing")
    INCOMPATIBLE_SCHEMA = Meaning(
        _C.FAILED_PRECONDITION, _D, "the subject's compatibility forbids a change; the message names field and rule"
    )
    SCHEMA_IN_USE = Meaning(_C.FAILED_PRECONDITION, _D, "another schema refers to this version")
    SCHEMAS_READ_ONLY = Meaning(
        _C.FAILED_PRECONDITION, _D, "the mode of the subject or of the registry forbids changes"
    )
    SCHEMA_LIMIT = Meaning(_C.RESOURCE_EXHAUSTED, _D, "a limit of the schema registry is reached; the message names it")
    SCHEMA_MISMATCH = Meaning(_C.INVALID_ARGUMENT, _D, "a record is not written with a schema of its topic")
    UNAUTHENTICATED = Meaning(
        _C.UNAUTHENTICATED, _D, "the node does not know who calls: no valid certificate, token or password"
    )
    ACCESS_DENIED = Meaning(_C.PERMISSION_DENIED, _D, "the user may not do this; metadata has operation and resource")
    UNKNOWN_USER = Meaning(_C.NOT_FOUND, _D, "no user has this name")
    ACCESS_LIMIT = Meaning(_C.RESOURCE_EXHAUSTED, _D, "a limit of users, tokens or ACLs is reached")
    REQUEST_TOO_LARGE = Meaning(_C.RESOURCE_EXHAUSTED, _D, "the request has too many bytes or items for its method")
    UNSUPPORTED = Meaning(_C.UNIMPLEMENTED, _D, "this node's version or feature level does not support it")
    NOT_LEADER = Meaning(_C.FAILED_PRECONDITION, _R, "this node is not the leader; metadata has leader and epoch")
    STALE_LEADER_EPOCH = Meaning(_C.FAILED_PRECONDITION, _R, "the request's leader epoch is lower than the partition's")
    LEADER_NOT_AVAILABLE = Meaning(_C.UNAVAILABLE, _R, "no replica can lead the partition at the moment")
    NOT_SERVING = Meaning(_C.UNAVAILABLE, _R, "the node is starting, stopping, or cut off from the controller")
    NO_CONTROLLER = Meaning(_C.UNAVAILABLE, _R, "no controller is known at the moment")
    NOT_ENOUGH_REPLICAS = Meaning(_C.UNAVAILABLE, _R, "fewer replicas are in sync than min_insync_replicas")
    TRANSACTION_ENDING = Meaning(
        _C.UNAVAILABLE, _R, "the partition does not show the end of this producer's former transaction yet"
    )
    GROUP_IN_TRANSACTION = Meaning(
        _C.FAILED_PRECONDITION, _R, "a transaction has staged offsets of the group, and is not decided yet"
    )
    NOT_COORDINATOR = Meaning(
        _C.FAILED_PRECONDITION, _R, "another node coordinates the group, queue or transaction; metadata has its address"
    )
    COORDINATOR_LOADING = Meaning(_C.UNAVAILABLE, _R, "the coordinator is new and still reads its log")
    INSTANCE_IN_USE = Meaning(_C.FAILED_PRECONDITION, _R, "a member with this instance_id is connected")
    GROUP_FULL = Meaning(
        _C.RESOURCE_EXHAUSTED, _R, "the limit of groups, or of a group's members or producers, is reached"
    )
    STORE_FULL = Meaning(_C.RESOURCE_EXHAUSTED, _R, "the node's store is full; reads continue")
    OVERLOADED = Meaning(_C.RESOURCE_EXHAUSTED, _R, "the limit of requests in progress is reached")
    THROTTLED = Meaning(
        _C.RESOURCE_EXHAUSTED, _R, "the user or the client is above a limit; RetryInfo says when to try again"
    )
    KEY_NOT_READY = Meaning(
        _C.UNAVAILABLE, _R, "the index of keys is still being made, or the key has a record in an open transaction"
    )
    METADATA_BEHIND = Meaning(_C.UNAVAILABLE, _R, "the node has not applied the requested metadata version yet")
    OUTCOME_UNKNOWN = Meaning(_C.UNKNOWN, _U, "a timeout or a leadership change interrupted the write")
    INTERNAL = Meaning(_C.INTERNAL, _U, "an error in the server; its log has the details")

    @property
    def code(self) -> Code:
        """The gRPC code that carries this reason."""
        return self.value.code

    @property
    def outcome(self) -> Outcome:
        """What the error says about the effect of the call."""
        return self.value.outcome

    @property
    def text(self) -> str:
        """A short explanation, which is also in the documentation."""
        return self.value.text
