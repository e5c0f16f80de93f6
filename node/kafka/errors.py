"""Kafka's error codes, and the code for each of Penstock's `Reason`s.

Kafka's clients retry after some codes and not after others, so a code must not only sound right, but imply the same
outcome. If the code depends on the API, the handler chooses it from the error's reason.
"""

from enum import IntEnum
from typing import NamedTuple

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason


class ErrorCode(IntEnum):
    """The codes that Penstock answers with, by Kafka's names."""

    UNKNOWN_SERVER_ERROR = -1
    NONE = 0
    OFFSET_OUT_OF_RANGE = 1
    CORRUPT_MESSAGE = 2
    UNKNOWN_TOPIC_OR_PARTITION = 3
    LEADER_NOT_AVAILABLE = 5
    NOT_LEADER_OR_FOLLOWER = 6
    REQUEST_TIMED_OUT = 7
    MESSAGE_TOO_LARGE = 10
    OFFSET_METADATA_TOO_LARGE = 12
    COORDINATOR_LOAD_IN_PROGRESS = 14
    COORDINATOR_NOT_AVAILABLE = 15
    NOT_COORDINATOR = 16
    INVALID_TOPIC_EXCEPTION = 17
    RECORD_LIST_TOO_LARGE = 18
    NOT_ENOUGH_REPLICAS = 19
    INVALID_REQUIRED_ACKS = 21
    ILLEGAL_GENERATION = 22
    INCONSISTENT_GROUP_PROTOCOL = 23
    INVALID_GROUP_ID = 24
    UNKNOWN_MEMBER_ID = 25
    INVALID_SESSION_TIMEOUT = 26
    REBALANCE_IN_PROGRESS = 27
    TOPIC_AUTHORIZATION_FAILED = 29
    GROUP_AUTHORIZATION_FAILED = 30
    CLUSTER_AUTHORIZATION_FAILED = 31
    INVALID_TIMESTAMP = 32
    UNSUPPORTED_SASL_MECHANISM = 33
    ILLEGAL_SASL_STATE = 34
    UNSUPPORTED_VERSION = 35
    TOPIC_ALREADY_EXISTS = 36
    INVALID_PARTITIONS = 37
    INVALID_REPLICATION_FACTOR = 38
    INVALID_REPLICA_ASSIGNMENT = 39
    INVALID_CONFIG = 40
    NOT_CONTROLLER = 41
    INVALID_REQUEST = 42
    POLICY_VIOLATION = 44
    OUT_OF_ORDER_SEQUENCE_NUMBER = 45
    DUPLICATE_SEQUENCE_NUMBER = 46
    INVALID_PRODUCER_EPOCH = 47
    INVALID_TXN_STATE = 48
    INVALID_PRODUCER_ID_MAPPING = 49
    INVALID_TRANSACTION_TIMEOUT = 50
    CONCURRENT_TRANSACTIONS = 51
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED = 53
    SECURITY_DISABLED = 54
    OPERATION_NOT_ATTEMPTED = 55
    KAFKA_STORAGE_ERROR = 56
    SASL_AUTHENTICATION_FAILED = 58
    UNKNOWN_PRODUCER_ID = 59
    NON_EMPTY_GROUP = 68
    GROUP_ID_NOT_FOUND = 69
    FETCH_SESSION_ID_NOT_FOUND = 70
    INVALID_FETCH_SESSION_EPOCH = 71
    LISTENER_NOT_FOUND = 72
    FENCED_LEADER_EPOCH = 74
    UNKNOWN_LEADER_EPOCH = 75
    UNSUPPORTED_COMPRESSION_TYPE = 76
    MEMBER_ID_REQUIRED = 79
    PREFERRED_LEADER_NOT_AVAILABLE = 80
    GROUP_MAX_SIZE_REACHED = 81
    FENCED_INSTANCE_ID = 82
    ELIGIBLE_LEADERS_NOT_AVAILABLE = 83
    ELECTION_NOT_NEEDED = 84
    NO_REASSIGNMENT_IN_PROGRESS = 85
    INVALID_RECORD = 87
    UNSTABLE_OFFSET_COMMIT = 88
    PRODUCER_FENCED = 90
    RESOURCE_NOT_FOUND = 91
    DUPLICATE_RESOURCE = 92
    UNACCEPTABLE_CREDENTIAL = 93
    TRANSACTIONAL_ID_NOT_FOUND = 105
    FETCH_SESSION_TOPIC_ID_ERROR = 106
    FENCED_MEMBER_EPOCH = 110
    UNRELEASED_INSTANCE_ID = 111
    UNSUPPORTED_ASSIGNOR = 112
    STALE_MEMBER_EPOCH = 113
    UNKNOWN_TOPIC_ID = 100
    UNSUPPORTED_ENDPOINT_TYPE = 115
    TRANSACTION_ABORTABLE = 120
    INVALID_RECORD_STATE = 121
    SHARE_SESSION_NOT_FOUND = 122
    INVALID_SHARE_SESSION_EPOCH = 123
    INVALID_REGULAR_EXPRESSION = 128
    SHARE_SESSION_LIMIT_REACHED = 133


_C = ErrorCode
CODES: dict[Reason, ErrorCode] = {
    Reason.INVALID_ARGUMENT: _C.INVALID_REQUEST,
    Reason.INVALID_TOPIC_NAME: _C.INVALID_TOPIC_EXCEPTION,
    Reason.INVALID_CONFIG: _C.INVALID_CONFIG,
    Reason.INVALID_REPLICATION_FACTOR: _C.INVALID_REPLICATION_FACTOR,
    Reason.INVALID_BATCH: _C.INVALID_RECORD,
    Reason.CORRUPT_BATCH: _C.CORRUPT_MESSAGE,
    Reason.RECORD_TOO_LARGE: _C.MESSAGE_TOO_LARGE,
    Reason.INVALID_TIMESTAMP: _C.INVALID_TIMESTAMP,
    Reason.KEY_REQUIRED: _C.INVALID_RECORD,
    Reason.UNKNOWN_TOPIC: _C.UNKNOWN_TOPIC_OR_PARTITION,
    Reason.UNKNOWN_PARTITION: _C.UNKNOWN_TOPIC_OR_PARTITION,
    Reason.TOPIC_EXISTS: _C.TOPIC_ALREADY_EXISTS,
    Reason.PARTITION_CHANGED: _C.INVALID_REQUEST,  # Kafka's clients cannot set expected replicas
    Reason.EXPECTED_OFFSET_MISMATCH: _C.INVALID_REQUEST,  # Kafka's clients cannot set an expected offset
    Reason.KEY_CHANGED: _C.INVALID_REQUEST,  # this one and the next three are of calls that Kafka lacks
    Reason.KEY_IN_OTHER_PARTITION: _C.INVALID_REQUEST,
    Reason.NO_KEY_INDEX: _C.INVALID_REQUEST,
    Reason.KEY_NOT_READY: _C.REQUEST_TIMED_OUT,
    Reason.OFFSET_BELOW_START: _C.OFFSET_OUT_OF_RANGE,
    Reason.OFFSET_ABOVE_END: _C.OFFSET_OUT_OF_RANGE,
    Reason.DIVERGED: _C.OFFSET_OUT_OF_RANGE,  # from version 12 on, Fetch reports the diverging epoch instead
    Reason.TOMBSTONES_REMOVED: _C.OFFSET_OUT_OF_RANGE,
    Reason.RECORDS_LOST: _C.UNKNOWN_SERVER_ERROR,
    Reason.OUT_OF_ORDER_SEQUENCE: _C.OUT_OF_ORDER_SEQUENCE_NUMBER,
    Reason.UNKNOWN_PRODUCER: _C.UNKNOWN_PRODUCER_ID,
    Reason.PRODUCER_FENCED: _C.INVALID_PRODUCER_EPOCH,
    Reason.INVALID_TRANSACTIONAL_ID: _C.INVALID_REQUEST,
    Reason.UNKNOWN_TRANSACTIONAL_ID: _C.INVALID_PRODUCER_ID_MAPPING,
    Reason.TRANSACTIONAL_ID_TAKEN: _C.PRODUCER_FENCED,
    Reason.TRANSACTIONAL_ID_IN_USE: _C.INVALID_TXN_STATE,
    Reason.TRANSACTION_ABORTED: _C.UNKNOWN_PRODUCER_ID,  # clients abort, renew their epoch and go on
    Reason.TRANSACTION_COMMITTED: _C.INVALID_TXN_STATE,
    Reason.TRANSACTION_OVER: _C.INVALID_TXN_STATE,
    Reason.TRANSACTION_TOO_LARGE: _C.INVALID_TXN_STATE,
    Reason.INVALID_GROUP_ID: _C.INVALID_GROUP_ID,
    Reason.INVALID_SUBSCRIPTION: _C.INVALID_REQUEST,
    Reason.UNKNOWN_GROUP: _C.GROUP_ID_NOT_FOUND,
    Reason.GROUP_NOT_EMPTY: _C.NON_EMPTY_GROUP,
    Reason.UNKNOWN_MEMBER: _C.UNKNOWN_MEMBER_ID,
    Reason.INSTANCE_FENCED: _C.FENCED_INSTANCE_ID,
    Reason.MEMBER_REPLACED: _C.UNKNOWN_MEMBER_ID,
    Reason.STALE_GENERATION: _C.ILLEGAL_GENERATION,
    Reason.PARTITION_NOT_OWNED: _C.ILLEGAL_GENERATION,
    Reason.STALE_COMMIT: _C.ILLEGAL_GENERATION,
    Reason.SUBSCRIPTION_ENDED: _C.INVALID_REQUEST,  # Kafka's clients do not subscribe in this way
    Reason.INVALID_QUEUE_NAME: _C.INVALID_GROUP_ID,
    Reason.UNKNOWN_QUEUE: _C.GROUP_ID_NOT_FOUND,
    Reason.QUEUE_EXISTS: _C.INVALID_REQUEST,  # Kafka's clients create no share group by themselves
    Reason.QUEUE_IN_USE: _C.NON_EMPTY_GROUP,
    Reason.QUEUE_LIMIT: _C.INVALID_REQUEST,
    Reason.MIRROR_FENCED: _C.INVALID_REQUEST,
    Reason.UNKNOWN_SUBJECT: _C.INVALID_REQUEST,  # never sent: Kafka's protocol has no schemas
    Reason.UNKNOWN_SCHEMA: _C.INVALID_REQUEST,
    Reason.INVALID_SCHEMA: _C.INVALID_REQUEST,
    Reason.INCOMPATIBLE_SCHEMA: _C.INVALID_REQUEST,
    Reason.SCHEMA_IN_USE: _C.INVALID_REQUEST,
    Reason.SCHEMAS_READ_ONLY: _C.INVALID_REQUEST,
    Reason.SCHEMA_LIMIT: _C.INVALID_REQUEST,
    Reason.SCHEMA_MISMATCH: _C.INVALID_RECORD,
    Reason.UNAUTHENTICATED: _C.SASL_AUTHENTICATION_FAILED,
    Reason.ACCESS_DENIED: _C.TOPIC_AUTHORIZATION_FAILED,  # for other resource types, see code_of
    Reason.UNKNOWN_USER: _C.RESOURCE_NOT_FOUND,
    Reason.ACCESS_LIMIT: _C.INVALID_REQUEST,
    Reason.REQUEST_TOO_LARGE: _C.INVALID_REQUEST,
    Reason.UNSUPPORTED: _C.UNSUPPORTED_VERSION,
    Reason.NOT_LEADER: _C.NOT_LEADER_OR_FOLLOWER,
    Reason.STALE_LEADER_EPOCH: _C.FENCED_LEADER_EPOCH,
    Reason.LEADER_NOT_AVAILABLE: _C.LEADER_NOT_AVAILABLE,
    Reason.NOT_SERVING: _C.NOT_LEADER_OR_FOLLOWER,  # look for the leader: it may be another node by then
    Reason.NO_CONTROLLER: _C.NOT_CONTROLLER,
    Reason.NOT_ENOUGH_REPLICAS: _C.NOT_ENOUGH_REPLICAS,
    Reason.TRANSACTION_ENDING: _C.CONCURRENT_TRANSACTIONS,
    Reason.GROUP_IN_TRANSACTION: _C.UNSTABLE_OFFSET_COMMIT,
    Reason.NOT_COORDINATOR: _C.NOT_COORDINATOR,
    Reason.COORDINATOR_LOADING: _C.COORDINATOR_LOAD_IN_PROGRESS,
    Reason.INSTANCE_IN_USE: _C.UNRELEASED_INSTANCE_ID,
    Reason.GROUP_FULL: _C.GROUP_MAX_SIZE_REACHED,
    Reason.STORE_FULL: _C.KAFKA_STORAGE_ERROR,
    Reason.OVERLOADED: _C.REQUEST_TIMED_OUT,
    Reason.THROTTLED: _C.REQUEST_TIMED_OUT,  # Kafka's clients are slowed down instead
    Reason.METADATA_BEHIND: _C.REQUEST_TIMED_OUT,
    Reason.OUTCOME_UNKNOWN: _C.REQUEST_TIMED_OUT,
    Reason.INTERNAL: _C.UNKNOWN_SERVER_ERROR,
}


_DENIED = {
    "GROUP": _C.GROUP_AUTHORIZATION_FAILED,
    "CLUSTER": _C.CLUSTER_AUTHORIZATION_FAILED,
    "TRANSACTIONAL_ID": _C.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
"""The code for a denial, by resource type."""


def code_of(error: PenstockError) -> ErrorCode:
    """Return Kafka's code for an error."""
    if error.reason is Reason.ACCESS_DENIED:
        return _DENIED.get(error.metadata.get("resource_type", ""), _C.TOPIC_AUTHORIZATION_FAILED)
    return CODES[error.reason]


# ---- the codes of groups
#
# The codes for groups differ from `CODES` when the unavailable partition belongs to __offsets: its leader is the
# coordinator, which clients look for anew after COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR, and ask again after
# COORDINATOR_LOAD_IN_PROGRESS. As in Kafka, any node that does not serve a group answers its members with
# NOT_COORDINATOR: KafkaJS looks for another coordinator only after that code, and ends its consumer after the others.

GROUP_SUBSCRIBED_TO_TOPIC = 86
_OF_GROUPS = {
    Reason.LEADER_NOT_AVAILABLE: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    Reason.NOT_SERVING: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    Reason.NO_CONTROLLER: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    Reason.NOT_LEADER: ErrorCode.NOT_COORDINATOR,
    Reason.STALE_LEADER_EPOCH: ErrorCode.NOT_COORDINATOR,
    Reason.OVERLOADED: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    Reason.METADATA_BEHIND: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    Reason.STORE_FULL: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    Reason.NOT_ENOUGH_REPLICAS: ErrorCode.COORDINATOR_NOT_AVAILABLE,
}
_OF_MEMBERS = {
    Reason.LEADER_NOT_AVAILABLE: ErrorCode.NOT_COORDINATOR,
    Reason.NOT_SERVING: ErrorCode.NOT_COORDINATOR,
    Reason.NO_CONTROLLER: ErrorCode.NOT_COORDINATOR,
    Reason.OUTCOME_UNKNOWN: ErrorCode.NOT_COORDINATOR,  # the request can be repeated, at the next coordinator
    Reason.UNKNOWN_TOPIC: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,  # created or deleted at this moment
    Reason.UNKNOWN_GROUP: ErrorCode.UNKNOWN_MEMBER_ID,
    Reason.GROUP_NOT_EMPTY: ErrorCode.UNKNOWN_MEMBER_ID,
}
_OF_CLASSIC_MEMBERS = _OF_MEMBERS | {
    Reason.INSTANCE_IN_USE: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,  # a static member waits for its predecessor
}
_OF_CONSUMER_MEMBERS = _OF_MEMBERS | {
    Reason.STALE_GENERATION: ErrorCode.STALE_MEMBER_EPOCH,
    Reason.PARTITION_NOT_OWNED: ErrorCode.STALE_MEMBER_EPOCH,
    Reason.STALE_COMMIT: ErrorCode.STALE_MEMBER_EPOCH,
}


def group_code(error: PenstockError) -> ErrorCode:
    """Return the code for a call about a group."""
    return _OF_GROUPS.get(error.reason) or code_of(error)


def join_code(error: PenstockError, *, is_classic: bool) -> ErrorCode:
    """Return the code for a process that wants to join."""
    if error.reason is Reason.GROUP_NOT_EMPTY:  # its members are of another kind
        return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    return member_code(error, is_classic=is_classic)


def member_code(error: PenstockError, *, is_classic: bool) -> ErrorCode:
    """Return the code for a call of a member."""
    codes = _OF_CLASSIC_MEMBERS if is_classic else _OF_CONSUMER_MEMBERS
    return codes.get(error.reason) or group_code(error)


# ---- the codes that clients expect, by API
#
# A client that gets a code which its handler for this request does not expect gives up: Java's `poll()` throws an
# exception, and most programs end. So the most accurate code is not always the one to send. The table has the codes
# that all of these clients handle correctly: Java's client, librdkafka, aiokafka, kafka-python, franz-go, sarama,
# KafkaJS.


class ExpectedErrorCodes(NamedTuple):
    """The error codes that clients handle for one API. Any other is replaced by the first of `goes_on` or `ends`."""

    goes_on: tuple[ErrorCode, ...]
    """Codes from which the client recovers by itself: it retries, looks for another node, or rejoins."""
    ends: tuple[ErrorCode, ...]
    """Codes that the client reports to the application."""

    @property
    def codes(self) -> frozenset[ErrorCode]:
        """The codes of both kinds."""
        return frozenset((*self.goes_on, *self.ends))


_OF_TRANSACTIONS = (_C.COORDINATOR_NOT_AVAILABLE, _C.NOT_COORDINATOR, _C.COORDINATOR_LOAD_IN_PROGRESS)
_ENDS_TRANSACTIONS = (
    _C.INVALID_TXN_STATE,
    _C.INVALID_PRODUCER_EPOCH,
    _C.INVALID_PRODUCER_ID_MAPPING,
    _C.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
)
EXPECTED_CODES: dict[str, ExpectedErrorCodes] = {
    "Produce": ExpectedErrorCodes(
        (
            _C.NOT_ENOUGH_REPLICAS,  # also while a transaction has no coordinator, as in Kafka
            _C.LEADER_NOT_AVAILABLE,
            _C.NOT_LEADER_OR_FOLLOWER,
            _C.REQUEST_TIMED_OUT,
            _C.KAFKA_STORAGE_ERROR,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.UNKNOWN_TOPIC_ID,
            _C.OUT_OF_ORDER_SEQUENCE_NUMBER,
            _C.DUPLICATE_SEQUENCE_NUMBER,
        ),
        (
            _C.INVALID_RECORD,
            _C.CORRUPT_MESSAGE,
            _C.MESSAGE_TOO_LARGE,
            _C.INVALID_TIMESTAMP,
            _C.INVALID_TOPIC_EXCEPTION,
            _C.INVALID_REQUIRED_ACKS,
            _C.TRANSACTION_ABORTABLE,
            _C.TOPIC_AUTHORIZATION_FAILED,
            _C.CLUSTER_AUTHORIZATION_FAILED,
            _C.UNSUPPORTED_VERSION,
            *_ENDS_TRANSACTIONS,
        ),
    ),
    "Fetch": ExpectedErrorCodes(
        (
            _C.NOT_LEADER_OR_FOLLOWER,
            _C.FENCED_LEADER_EPOCH,
            _C.UNKNOWN_LEADER_EPOCH,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.UNKNOWN_TOPIC_ID,
            _C.KAFKA_STORAGE_ERROR,
            _C.FETCH_SESSION_ID_NOT_FOUND,  # these three apply to the whole response
            _C.INVALID_FETCH_SESSION_EPOCH,
            _C.FETCH_SESSION_TOPIC_ID_ERROR,
        ),
        (_C.UNKNOWN_SERVER_ERROR, _C.OFFSET_OUT_OF_RANGE, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "ListOffsets": ExpectedErrorCodes(
        (
            _C.LEADER_NOT_AVAILABLE,
            _C.NOT_LEADER_OR_FOLLOWER,
            _C.FENCED_LEADER_EPOCH,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.KAFKA_STORAGE_ERROR,
        ),
        (_C.UNSUPPORTED_VERSION, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "OffsetForLeaderEpoch": ExpectedErrorCodes(
        (
            _C.LEADER_NOT_AVAILABLE,
            _C.NOT_LEADER_OR_FOLLOWER,
            _C.FENCED_LEADER_EPOCH,
            _C.UNKNOWN_LEADER_EPOCH,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.KAFKA_STORAGE_ERROR,
        ),
        (_C.UNKNOWN_SERVER_ERROR, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "Metadata": ExpectedErrorCodes(
        (_C.LEADER_NOT_AVAILABLE, _C.UNKNOWN_TOPIC_OR_PARTITION, _C.UNKNOWN_TOPIC_ID),
        (_C.INVALID_TOPIC_EXCEPTION, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "FindCoordinator": ExpectedErrorCodes(
        (_C.COORDINATOR_NOT_AVAILABLE,),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_GROUP_ID,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ),
    ),
    "JoinGroup": ExpectedErrorCodes(
        (
            _C.COORDINATOR_LOAD_IN_PROGRESS,
            _C.NOT_COORDINATOR,
            _C.REBALANCE_IN_PROGRESS,
            _C.UNKNOWN_MEMBER_ID,
            _C.MEMBER_ID_REQUIRED,
        ),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_GROUP_ID,
            _C.INVALID_SESSION_TIMEOUT,
            _C.INCONSISTENT_GROUP_PROTOCOL,
            _C.GROUP_MAX_SIZE_REACHED,
            _C.FENCED_INSTANCE_ID,
            _C.GROUP_AUTHORIZATION_FAILED,
        ),
    ),
    "SyncGroup": ExpectedErrorCodes(
        (_C.REBALANCE_IN_PROGRESS, _C.NOT_COORDINATOR, _C.ILLEGAL_GENERATION),
        (_C.UNKNOWN_MEMBER_ID, _C.FENCED_INSTANCE_ID, _C.GROUP_AUTHORIZATION_FAILED),
    ),
    "Heartbeat": ExpectedErrorCodes(
        (_C.NONE, _C.NOT_COORDINATOR, _C.REBALANCE_IN_PROGRESS, _C.ILLEGAL_GENERATION),
        (_C.UNKNOWN_MEMBER_ID, _C.FENCED_INSTANCE_ID, _C.GROUP_AUTHORIZATION_FAILED),
    ),
    "LeaveGroup": ExpectedErrorCodes(
        (_C.COORDINATOR_LOAD_IN_PROGRESS, _C.NOT_COORDINATOR),
        (_C.UNKNOWN_MEMBER_ID, _C.FENCED_INSTANCE_ID, _C.GROUP_AUTHORIZATION_FAILED, _C.INVALID_REQUEST),
    ),
    "ConsumerGroupHeartbeat": ExpectedErrorCodes(
        (
            _C.COORDINATOR_LOAD_IN_PROGRESS,
            _C.NOT_COORDINATOR,
            _C.COORDINATOR_NOT_AVAILABLE,  # asks for a full request; KafkaJS does not have this API
            _C.UNKNOWN_MEMBER_ID,
            _C.FENCED_MEMBER_EPOCH,
        ),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_REGULAR_EXPRESSION,
            _C.INCONSISTENT_GROUP_PROTOCOL,
            _C.UNSUPPORTED_ASSIGNOR,
            _C.GROUP_MAX_SIZE_REACHED,
            _C.FENCED_INSTANCE_ID,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "ShareGroupHeartbeat": ExpectedErrorCodes(
        (
            _C.COORDINATOR_LOAD_IN_PROGRESS,
            _C.NOT_COORDINATOR,
            _C.COORDINATOR_NOT_AVAILABLE,
            _C.UNKNOWN_MEMBER_ID,
            _C.FENCED_MEMBER_EPOCH,
        ),
        (
            _C.INVALID_REQUEST,
            _C.GROUP_ID_NOT_FOUND,  # the name is that of a consumer group
            _C.GROUP_MAX_SIZE_REACHED,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "ShareFetch": ExpectedErrorCodes(  # for a partition's fetch
        (_C.NOT_LEADER_OR_FOLLOWER, _C.UNKNOWN_TOPIC_ID, _C.UNKNOWN_TOPIC_OR_PARTITION),
        (_C.TOPIC_AUTHORIZATION_FAILED,),
    ),
    "ShareAcknowledge": ExpectedErrorCodes(  # for a partition's acknowledgements, also in ShareFetch
        (_C.NOT_LEADER_OR_FOLLOWER,),  # after most other retriable codes, clients would send the acknowledgements again
        (
            _C.INVALID_REQUEST,
            _C.INVALID_RECORD_STATE,
            _C.UNKNOWN_TOPIC_ID,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "OffsetCommit": ExpectedErrorCodes(
        (
            _C.COORDINATOR_LOAD_IN_PROGRESS,
            _C.COORDINATOR_NOT_AVAILABLE,
            _C.NOT_COORDINATOR,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.UNKNOWN_TOPIC_ID,
        ),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_GROUP_ID,
            _C.ILLEGAL_GENERATION,
            _C.REBALANCE_IN_PROGRESS,
            _C.STALE_MEMBER_EPOCH,
            _C.UNKNOWN_MEMBER_ID,
            _C.FENCED_INSTANCE_ID,
            _C.OFFSET_OUT_OF_RANGE,
            _C.OFFSET_METADATA_TOO_LARGE,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "OffsetFetch": ExpectedErrorCodes(
        (_C.COORDINATOR_LOAD_IN_PROGRESS, _C.NOT_COORDINATOR, _C.UNSTABLE_OFFSET_COMMIT, _C.UNKNOWN_TOPIC_ID),
        (
            _C.INVALID_GROUP_ID,
            _C.STALE_MEMBER_EPOCH,
            _C.UNKNOWN_MEMBER_ID,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "InitProducerId": ExpectedErrorCodes(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_TRANSACTION_TIMEOUT,
            _C.PRODUCER_FENCED,
            _C.TRANSACTION_ABORTABLE,
            _C.CLUSTER_AUTHORIZATION_FAILED,
            *_ENDS_TRANSACTIONS,
        ),
    ),
    "AddPartitionsToTxn": ExpectedErrorCodes(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS, _C.UNKNOWN_TOPIC_OR_PARTITION),
        (*_ENDS_TRANSACTIONS, _C.UNKNOWN_PRODUCER_ID, _C.OPERATION_NOT_ATTEMPTED, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "AddOffsetsToTxn": ExpectedErrorCodes(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS),
        (*_ENDS_TRANSACTIONS, _C.UNKNOWN_PRODUCER_ID, _C.GROUP_AUTHORIZATION_FAILED),
    ),
    "TxnOffsetCommit": ExpectedErrorCodes(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS, _C.UNKNOWN_TOPIC_OR_PARTITION),
        (
            *_ENDS_TRANSACTIONS,
            _C.PRODUCER_FENCED,
            _C.TRANSACTION_ABORTABLE,
            _C.ILLEGAL_GENERATION,
            _C.UNKNOWN_MEMBER_ID,
            _C.FENCED_INSTANCE_ID,
            _C.OFFSET_OUT_OF_RANGE,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "EndTxn": ExpectedErrorCodes(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS),
        (*_ENDS_TRANSACTIONS, _C.UNKNOWN_PRODUCER_ID, _C.PRODUCER_FENCED, _C.TRANSACTION_ABORTABLE),
    ),
}
"""The expected codes by API name, only for the APIs of producers and consumers: admin tools show any code."""

LIMITS = frozenset({Reason.GROUP_FULL})
"""Reasons that may be temporary, but that the application should be told about."""


def expected(api: str, error: PenstockError, code: ErrorCode) -> ErrorCode:
    """Return `code` if the API's clients handle it as intended, or else a substitute that they do handle."""
    handled = EXPECTED_CODES[api]
    may_report = error.reason.outcome is Outcome.DEFINITE or error.reason in LIMITS
    if code in handled.goes_on or (may_report and code in handled.ends):
        return code
    return handled.ends[0] if may_report else handled.goes_on[0]
